//! Finds valid configurations that give control of the node to anyone who can reach it. The agent
//! logs them, and `doctor` reports them.

use crate::NodeSettings;
use crate::restapi::RestApi;
use crate::secret::Secret;
use pgherd_dcs::is_loopback;
use pgherd_tls::VerifyClient;
use pgherd_types::{Error, err};

/// The prefix of every password in the sample configuration and in the manual.
pub const SAMPLE_PASSWORD: &str = "change-me";

pub fn warnings(settings: &NodeSettings) -> Vec<Error> {
    let warnings = [open_api(&settings.restapi), sample_passwords(settings)];
    warnings.into_iter().flatten().collect()
}

pub fn log_warnings(settings: &NodeSettings) {
    for warning in warnings(settings) {
        log::warn!("{warning}");
    }
}

fn open_api(api: &RestApi) -> Option<Error> {
    let needs_certificate = |tls: &pgherd_tls::ServerFiles| tls.verify_client != VerifyClient::None;
    let has_allowlist = api.allowlist_include_members || !api.allowlist.is_empty();
    let lists_everyone = api.allowlist.iter().any(|it| it.trim().ends_with("/0"));
    let is_protected = is_loopback(&api.listen.host)
        || api.authentication.is_some()
        || api.tls.as_ref().is_some_and(needs_certificate)
        || (has_allowlist && !lists_everyone);
    (!is_protected).then(|| {
        err!(
            "the REST API on {} accepts changes without authentication, so anyone who can connect \
             to it can run commands as the PostgreSQL user",
            api.listen,
            hint = "set the same restapi.authentication on all members and reload them"
        )
    })
}

fn sample_passwords(settings: &NodeSettings) -> Option<Error> {
    let is_sample = |password: &str| password.starts_with(SAMPLE_PASSWORD);
    let has_sample = |password: Option<&Secret>| password.is_some_and(|it| is_sample(it.expose()));
    let (api, postgresql) = (&settings.restapi.authentication, &settings.postgresql);
    let rewind = Some(&postgresql.rewind).filter(|role| **role != postgresql.superuser);
    let mut poolers = settings.pgbouncer.poolers.iter();
    let dcs_login = settings.dcs.etcd().and_then(|etcd| etcd.login.as_ref());
    let found = [
        (
            "restapi.authentication",
            has_sample(api.as_ref().map(|login| &login.password)),
        ),
        (
            "postgresql.authentication.superuser",
            has_sample(postgresql.superuser.password.as_ref()),
        ),
        (
            "postgresql.authentication.replication",
            has_sample(postgresql.replication.password.as_ref()),
        ),
        (
            "postgresql.authentication.rewind",
            has_sample(rewind.and_then(|role| role.password.as_ref())),
        ),
        (
            settings.dcs.section(),
            has_sample(dcs_login.map(|(_, password)| password)),
        ),
        (
            "pgbouncer.poolers",
            poolers.any(|pooler| pooler.password().is_some_and(is_sample)),
        ),
    ];
    let keys: Vec<_> = found
        .into_iter()
        .filter_map(|(key, is_sample)| is_sample.then_some(key))
        .collect();
    (!keys.is_empty()).then(|| {
        err!(
            "a publicly known sample password is in use in {}",
            keys.join(", "),
            hint = "replace it on all members, and for a PostgreSQL role also with ALTER ROLE, \
                    then reload them"
        )
    })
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
    fn an_api_is_open_unless_it_is_local_or_restricted() {
        for (keys, is_open) in [
            ("listen: '*:8008'", true),
            ("listen: '192.0.2.1:8008'", true),
            ("listen: '*:8008', certfile: /a", true),
            ("listen: '*:8008', allowlist: [0.0.0.0/0]", true),
            ("listen: '127.0.0.1:8008'", false),
            ("listen: '[::1]:8008'", false),
            ("listen: '*:8008', auth: 'admin:wax-seal'", false),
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
        let [warning] = &warnings_of(&format!("{sample}{pooler}\n"))[..] else {
            panic!("the sample requires authentication, so only its passwords are reported");
        };
        for key in ["restapi", "superuser", "replication", "pgbouncer"] {
            assert!(warning.to_string().contains(key), "{key}: {warning}");
        }
        assert!(
            !warning.to_string().contains("rewind")
                && !warning.to_string().contains(SAMPLE_PASSWORD)
        );
    }
}
