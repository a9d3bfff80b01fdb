//! Determines which rules of `pg_hba.conf` may apply to connections from other members.

use super::{Finding, Inputs, Replication};
use crate::conditions::{FILE_INVALID, REPLICATION_NOT_ALLOWED};
use crate::server::redaction::without_token;
use crate::sql::server_facts::{AccessRule, ServerFacts};
use pgherd_types::err;
use std::net::IpAddr;

const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
pub(super) const REPLICATION: &str = "replication";

pub(super) fn errors(facts: &ServerFacts) -> Option<Finding> {
    let error = facts.access_error.as_ref()?;
    let text = err!("pg_hba.conf is invalid: {}", without_token(error));
    Some(Finding::new(&FILE_INVALID, "pg_hba.conf", text))
}

/// The addresses of the other members are unknown here, so every remote address counts.
pub(super) struct MemberRules<'a>(Vec<&'a AccessRule>);

impl<'a> MemberRules<'a> {
    /// `None` if the file does not show the rules that this member would use as the primary.
    pub fn of(server: &Inputs, replication: &Replication, facts: &'a ServerFacts) -> Option<Self> {
        let (options, config) = (&server.options, &server.config);
        let depends_on_role = config.overlays.values().any(|overlay| {
            let parameters = overlay.parameters.as_ref();
            overlay.pg_hba.is_some() || parameters.is_some_and(|it| it.contains_key("hba_file"))
        });
        if facts.access_error.is_some() || (replication.in_recovery && depends_on_role) {
            return None;
        }
        let is_loopback = |host: &str| LOOPBACK.contains(&host) || host.starts_with("127.");
        // The members share a host, or connect through a local proxy.
        let members_are_local = is_loopback(&options.connect_host)
            || options
                .listen_hosts
                .split(',')
                .map(str::trim)
                .all(is_loopback)
            || replication.upstream_host.as_ref() == Some(&options.connect_host);
        let rules = facts.access_rules.iter();
        let rules = rules.filter(|it| members_are_local || !LOOPBACK.contains(&&*it.address));
        Some(Self(rules.collect()))
    }

    /// The authentication methods that this connection may meet.
    pub fn methods(&self, database: &str, user: &str) -> Vec<&str> {
        self.matching(database, user)
            .map(|rule| rule.method.as_str())
            .collect()
    }

    fn matching(&self, database: &str, user: &str) -> impl Iterator<Item = &'a AccessRule> {
        // Groups and regular expressions are assumed to match.
        let may_match = |name: &str, wanted: &str| {
            name == wanted || name == "all" || name.starts_with(['+', '/'])
        };
        let has_database = move |name: &String| match database {
            REPLICATION => name == REPLICATION,
            _ => may_match(name, database) || name.starts_with("same"),
        };
        self.0
            .iter()
            .filter(move |rule| rule.databases.iter().any(has_database))
            .filter(move |rule| rule.users.iter().any(|name| may_match(name, user)))
            .copied()
    }

    /// If the rules name only single hosts other than `own_host`, those may be proxies or NAT gateways.
    fn may_admit(&self, user: &str, host: &str, own_host: &str) -> bool {
        let own_rules = || self.matching(REPLICATION, user);
        let is_translated =
            own_rules().all(|it| is_single_host(it) && admits(it, own_host) == Some(false));
        // A rule for exactly that host may name its own role.
        let has_own_role = |rule: &&AccessRule| {
            rule.address == host && rule.databases.iter().any(|it| it == REPLICATION)
        };
        own_rules().any(|it| is_translated || admits(it, host) != Some(false))
            || self.0.iter().any(has_own_role)
    }

    /// Assumes that the upstream would follow this member. The upstream of a standby cluster may
    /// belong to another cluster.
    pub fn check_replication(&self, server: &Inputs, replication: &Replication) -> Option<Finding> {
        let options = &server.options;
        let user = options.user_of(&options.replication);
        let is_member = server.dynamic.settings.standby_cluster.is_none();
        let host = replication
            .upstream_host
            .as_deref()
            .filter(|_| is_member)
            .unwrap_or("another host");

        if self.may_admit(&user, host, &options.connect_host) {
            return None;
        }
        let text = err!(
            "pg_hba.conf allows no replication connection for {user} from {host}, so replication \
             would fail after a promotion of this member"
        );
        Some(Finding::new(&REPLICATION_NOT_ALLOWED, "", text))
    }
}

/// `None` if the host or the rule has a name instead of an address. The source address of a local
/// connection is unknown too.
fn admits(rule: &AccessRule, host: &str) -> Option<bool> {
    let parse = |text: &str| text.parse::<IpAddr>().ok();
    let network = parse(&rule.address).filter(|it| !it.is_loopback())?;
    Some(
        match (parse(host)?, network, parse(rule.netmask.as_ref()?)?) {
            (IpAddr::V4(host), IpAddr::V4(network), IpAddr::V4(mask)) => {
                host & mask == network & mask
            }
            (IpAddr::V6(host), IpAddr::V6(network), IpAddr::V6(mask)) => {
                host & mask == network & mask
            }
            _ => false,
        },
    )
}

fn is_single_host(rule: &AccessRule) -> bool {
    rule.netmask
        .as_ref()
        .is_some_and(|it| it.ends_with(".255") || it.ends_with(":ffff"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_and_a_role_for_each_member_are_not_reported() {
        let (upstream, own, proxy) = ("10.0.0.1", "10.0.0.2", "10.0.0.9");
        let may_admit = |rules: &[(&str, &str)]| {
            let rules = Vec::from_iter(rules.iter().map(|&(user, address)| AccessRule {
                databases: vec![REPLICATION.into()],
                users: vec![user.into()],
                address: address.into(),
                netmask: Some("255.255.255.255".into()),
                method: "md5".into(),
            }));
            MemberRules(rules.iter().collect()).may_admit("own", upstream, own)
        };
        assert!(may_admit(&[("own", proxy)]));
        assert!(may_admit(&[("own", own), ("other", upstream)]));
        assert!(!may_admit(&[("own", own)]));
        assert!(!may_admit(&[("other", proxy)]));
        assert!(!may_admit(&[]));
    }
}
