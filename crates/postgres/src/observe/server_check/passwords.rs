//! Compares the passwords that a member needs after a leader change with the stored hashes. An open
//! replication connection survives a password change, and a primary uses neither password.

use super::access_rules::{MemberRules, REPLICATION};
use super::{Finding, Inputs};
use crate::conditions::{PASSWORD_EXPIRING, PASSWORD_INVALID};
use crate::server::session::from_hex;
use crate::sql::server_facts::{Role, Scram, ServerFacts};
use pgherd_types::err;
use postgres_protocol::password::md5;
use ring::{digest, hmac, pbkdf2};
use std::num::NonZeroU32;

const PASSWORD_METHODS: [&str; 3] = ["scram-sha-256", "md5", "password"];
/// A more expensive hash is not checked.
const ITERATIONS_MAX: u32 = 1_000_000;

pub(super) fn check(server: &Inputs, rules: &MemberRules<'_>, facts: &ServerFacts) -> Vec<Finding> {
    let options = &server.options;
    let mut logins = vec![("replication", &options.replication, REPLICATION)];
    if let Some(rewind) = &options.rewind {
        logins.push(("rewind", rewind, &options.database));
    } else if server.dynamic.settings.rewind.use_pg_rewind == Some(true) {
        logins.push(("superuser", &options.superuser, &options.database));
    }
    let problems = logins
        .into_iter()
        .filter_map(|(key, credentials, database)| {
            let user = options.user_of(credentials);
            let methods = rules.methods(database, &user);
            if methods.is_empty() || !methods.iter().all(|it| PASSWORD_METHODS.contains(it)) {
                return None;
            }
            let role = facts.roles.iter().find(|role| role.name == user)?;
            let cause = if role.has_expired {
                format!("the password of role {user} has expired")
            } else if !matches(role, credentials.password.as_deref()?)? {
                format!(
                    "postgresql.authentication.{key}.password is not the password of role {user}"
                )
            } else {
                return None;
            };
            let text = err!("{cause}, so this member may fail to rejoin after a leader change");
            Some(Finding::new(&PASSWORD_INVALID, key, text))
        });
    problems.collect()
}

/// `VALID UNTIL` restricts only authentication by password.
pub(super) fn expiring(server: &Inputs, facts: &ServerFacts) -> Vec<Finding> {
    let options = &server.options;
    let logins = [&options.superuser, &options.replication];
    let logins = logins.into_iter().chain(&options.rewind);
    let users: Vec<_> = logins
        .filter(|it| it.password.is_some())
        .map(|it| options.user_of(it))
        .collect();
    let finding = |role: &Role| {
        let (user, at) = (&role.name, role.expires_soon_at.as_ref()?);
        let text = err!("the password of role {user}, which pgherd uses, expires at {at}");
        Some(Finding::new(&PASSWORD_EXPIRING, user, text))
    };
    let used = facts.roles.iter().filter(|it| users.contains(&it.name));
    used.filter_map(finding).collect()
}

/// `None` if that is unknown.
fn matches(role: &Role, password: &str) -> Option<bool> {
    match &role.scram {
        // PostgreSQL normalizes other passwords with SASLprep, so a difference proves nothing.
        Some(scram) => matches_scram(scram, password).filter(|it| *it || password.is_ascii()),
        None => Some(*role.md5.as_ref()? == md5(password.as_bytes(), &role.name)),
    }
}

/// Derives the `StoredKey` of RFC 5802.
fn matches_scram(scram: &Scram, password: &str) -> Option<bool> {
    let iterations: NonZeroU32 = scram.iterations.parse().ok()?;
    if iterations.get() > ITERATIONS_MAX {
        return None;
    }
    let mut salted = [0; digest::SHA256_OUTPUT_LEN];
    pbkdf2::derive(
        pbkdf2::PBKDF2_HMAC_SHA256,
        iterations,
        &from_hex(&scram.salt)?,
        password.as_bytes(),
        &mut salted,
    );
    let client_key = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &salted), b"Client Key");
    let stored_key = digest::digest(&digest::SHA256, client_key.as_ref());
    Some(stored_key.as_ref() == from_hex(&scram.stored_key)?)
}
