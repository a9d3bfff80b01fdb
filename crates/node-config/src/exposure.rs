//! Finds valid configurations that give control of the node to anyone who can reach it. The agent
//! refuses to serve with a sample password, and logs the others. `doctor` reports both.

use crate::NodeSettings;
use crate::restapi::RestApi;
use pgherd_dcs::is_loopback;
use pgherd_tls::VerifyClient;
use pgherd_types::{Error, Result, err};

/// The prefix of every password in the sample configuration and in the manual.
pub const SAMPLE_PASSWORD: &str = "change-me";

pub fn warnings(settings: &NodeSettings) -> Vec<Error> {
    let refusal = require_own_passwords(settings).err();
    let warnings = [
        open_api(&settings.restapi),
        refusal,
        sample_logins(settings),
    ];
    warnings.into_iter().flatten().collect()
}

/// The defaults that are stricter than Patroni's, as far as they apply to this configuration.
pub fn restrictions(settings: &NodeSettings) -> Vec<&'static str> {
    let api = &settings.restapi;
    let is_reachable = !is_loopback(&api.listen.host);
    let all = [
        (
            !has_credentials(api) && api.allowlist.is_empty() && !api.allowlist_include_members,
            "the REST API accepts changes only from this host and the members; for other clients, \
             set restapi.allowlist or restapi.authentication",
        ),
        (
            !api.has_managed_tls(),
            "GET /config masks secrets, except for this host, the members, restapi.allowlist and \
             authenticated clients",
        ),
        (
            api.has_managed_tls(),
            "the REST API accepts the password from other hosts only over HTTPS",
        ),
    ];
    let applicable = all
        .into_iter()
        .filter(|(applies, _)| *applies && is_reachable);
    applicable.map(|(_, text)| text).collect()
}

pub fn log_warnings(settings: &NodeSettings) {
    for warning in warnings(settings) {
        log::warn!("{warning}");
    }
}

fn has_credentials(api: &RestApi) -> bool {
    let needs_certificate = |tls: &pgherd_tls::ServerFiles| tls.verify_client != VerifyClient::None;
    api.authentication.is_some() || api.tls.as_ref().is_some_and(needs_certificate)
}

fn open_api(api: &RestApi) -> Option<Error> {
    let lists_everyone = api.allowlist.iter().any(|it| it.trim().ends_with("/0"));
    let is_protected = is_loopback(&api.listen.host) || has_credentials(api) || !lists_everyone;
    (!is_protected).then(|| {
        err!(
            "the REST API on {} accepts changes without authentication, so anyone who can connect \
             to it can run commands as the PostgreSQL user",
            api.listen,
            hint = "set the same restapi.authentication on all members and reload them"
        )
    })
}

/// Fails if the REST API or PostgreSQL would accept a sample password.
pub fn require_own_passwords(settings: &NodeSettings) -> Result<()> {
    let (api, postgresql) = (&settings.restapi, &settings.postgresql);
    let of_api = api.authentication.iter().map(|it| &it.password);
    let of_api = (of_api.chain(&api.other_passwords)).map(|it| ("restapi.authentication", it));
    let roles = [
        ("postgresql.authentication.superuser", &postgresql.superuser),
        (
            "postgresql.authentication.replication",
            &postgresql.replication,
        ),
        ("postgresql.authentication.rewind", &postgresql.rewind),
    ];
    // The superuser is also the default for the last role.
    let count = roles.len() - usize::from(postgresql.rewind == postgresql.superuser);
    let of_roles = roles[..count].iter();
    let of_roles = of_roles.filter_map(|(key, role)| Some((*key, role.password.as_ref()?)));
    let hint = "for a new cluster, run pgherd init; otherwise replace it on all members, and for a \
                PostgreSQL role also with ALTER ROLE";
    let found = sample_passwords(of_api.chain(of_roles).map(|(key, it)| (key, it.expose())));
    found.map_or(Ok(()), |error| Err(error.with_hint(hint)))
}

/// Other programs accept these passwords.
fn sample_logins(settings: &NodeSettings) -> Option<Error> {
    let dcs_login = settings.dcs.etcd().and_then(|etcd| etcd.login.as_ref());
    let of_dcs = dcs_login.map(|(_, password)| (settings.dcs.section(), password.expose()));
    let poolers = settings.pgbouncer.poolers.iter();
    let of_poolers = poolers.filter_map(|it| Some(("pgbouncer.poolers", it.password()?)));
    let found = sample_passwords(of_dcs.into_iter().chain(of_poolers))?;
    Some(found.with_hint("replace it there and on all members, then reload them"))
}

/// Takes keys and their passwords.
fn sample_passwords<'a>(all: impl Iterator<Item = (&'a str, &'a str)>) -> Option<Error> {
    let samples = all.filter(|(_, password)| password.starts_with(SAMPLE_PASSWORD));
    let mut keys = Vec::from_iter(samples.map(|(key, _)| key));
    keys.dedup();
    let keys = keys.join(", ");
    (!keys.is_empty()).then(|| err!("a publicly known sample password is in use in {keys}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Source, environment};

    fn warnings_of(text: &str) -> Vec<Error> {
        let source = Source {
            path: None,
            variables: vec![(environment::CONFIGURATION.to_owned(), text.to_owned())],
        };
        warnings(&source.load().unwrap().settings)
    }

    fn with_api(keys: &str) -> String {
        format!(
            "scope: a\nname: b\netcd3: {{hosts: 'pg1:2379'}}\n\
             restapi: {{connect_address: 'pg1:8008', {keys}}}\n\
             postgresql: {{listen: 127.0.0.1, data_dir: /data, authentication: \
             {{superuser: {{username: postgres}}, replication: {{username: replicator}}}}}}\n"
        )
    }

    #[test]
    fn an_api_is_open_only_if_its_allowlist_has_every_address() {
        for (keys, is_open) in [
            ("listen: '*:8008'", false),
            ("listen: '*:8008', allowlist: [0.0.0.0/0]", true),
            ("listen: '[::1]:8008', allowlist: ['::/0']", false),
            (
                "listen: '*:8008', allowlist: [0.0.0.0/0], auth: 'admin:wax-seal'",
                false,
            ),
            ("listen: '*:8008', allowlist: [192.0.2.0/24]", false),
            ("listen: '*:8008', allowlist_include_members: true", false),
            (
                "listen: '*:8008', certfile: /a, cafile: /b, verify_client: optional",
                false,
            ),
        ] {
            let warnings = warnings_of(&with_api(keys));
            assert_eq!(warnings.len(), usize::from(is_open), "{keys}: {warnings:?}");
        }
    }

    #[test]
    fn sample_passwords_are_reported_by_key_and_not_quoted() {
        let pooler = "pgbouncer: {poolers: ['host=pg1 user=a password=change-me-3'], \
                      databases: {app: app}, databases_file: /databases.ini}";
        let sample = include_str!("../../../config/pgherd.yml");
        let warning = Error::join(&warnings_of(&format!("{sample}{pooler}\n")));
        for key in ["restapi", "superuser", "replication", "pgbouncer"] {
            assert!(warning.to_string().contains(key), "{key}: {warning}");
        }
        assert!(
            !warning.to_string().contains("rewind")
                && !warning.to_string().contains(SAMPLE_PASSWORD)
        );
    }
}
