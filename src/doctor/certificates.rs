//! Checks for certificates that expire soon. The agent's startup checks detect other certificate
//! problems.

use super::Diagnosis;
use pgherd_node_config::ctl::Ctl;
use pgherd_node_config::restapi::RestApi;
use pgherd_node_config::{Dcs, NodeSettings};
use pgherd_tls::{ClientFiles, ServerIdentity};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A certificate that expires within this time should be renewed.
const RENEW_BEFORE: Duration = Duration::from_secs(30 * 24 * 3600);

pub fn check(settings: &NodeSettings) -> Vec<Diagnosis> {
    problems(settings, now())
}

pub fn check_rest(restapi: &RestApi, ctl: &Ctl) -> Vec<Diagnosis> {
    rest_problems(restapi, ctl, now())
}

fn now() -> Duration {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
}

/// `now` is measured from the Unix epoch.
fn problems(settings: &NodeSettings, now: Duration) -> Vec<Diagnosis> {
    let key = match &settings.dcs {
        Dcs::Kubernetes(_) => "the kubeconfig file".to_owned(),
        other => format!("{}.cert", other.section()),
    };
    let expiry = settings.dcs.tls().and_then(client_expiry);
    let mut problems = rest_problems(&settings.restapi, &settings.ctl, now);
    problems.extend(expiry.and_then(|expiry| expiry_problem(&key, expiry, now)));
    problems
}

/// Only files are checked, because the agent renews the certificates that it issues.
fn rest_problems(restapi: &RestApi, ctl: &Ctl, now: Duration) -> Vec<Diagnosis> {
    let server = restapi
        .tls
        .as_ref()
        .filter(|it| matches!(it.identity, ServerIdentity::Files(_)));
    let client = ctl.tls.as_ref().filter(|files| files.issuer.is_none());
    let expiries = [
        (
            "restapi.certfile",
            server.and_then(|files| files.read().ok()?.identity().valid_until()),
        ),
        ("ctl.certfile", client.and_then(client_expiry)),
    ];
    expiries
        .into_iter()
        .filter_map(|(key, expiry)| expiry_problem(key, expiry?, now))
        .collect()
}

fn client_expiry(files: &ClientFiles) -> Option<Duration> {
    files.read().ok()?.identity()?.valid_until()
}

/// Both times are measured from the Unix epoch.
fn expiry_problem(key: &str, expiry: Duration, now: Duration) -> Option<Diagnosis> {
    let left = expiry.saturating_sub(now);
    let message = if left.is_zero() {
        format!("the certificate in {key} has expired")
    } else if left < RENEW_BEFORE {
        let days = left.as_secs() / (24 * 3600);
        let unit = if days == 1 { "day" } else { "days" };
        format!("the certificate in {key} expires in {days} {unit}")
    } else {
        return None;
    };
    Some(Diagnosis::new(
        message,
        "renew the certificate, then run pgherd reload",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_testkit::authority::{self_signed, write};
    use pgherd_testkit::postgres::TestDir;

    #[test]
    fn a_dcs_certificate_is_reported_under_the_configured_section() {
        let directory = TestDir::new();
        let certificate = write(directory.path(), "client.pem", &self_signed());
        for section in ["etcd3", "etcd", "consul"] {
            let text = format!(
                "scope: demo\nname: pg1\n{section}: {{url: 'https://localhost', cert: {0}, cacert: {0}}}\n\
                 restapi: {{listen: '127.0.0.1:8008'}}\npostgresql:\n  listen: 127.0.0.1\n  \
                 data_dir: /data\n  authentication:\n    superuser: {{username: a}}\n    \
                 replication: {{username: b}}\n",
                certificate.display()
            );
            let loaded = pgherd_node_config::load(&write(directory.path(), "pg.yml", &text), []);
            let found = problems(&loaded.unwrap().settings, Duration::MAX);
            let messages: Vec<_> = found.into_iter().map(|problem| problem.message).collect();
            assert_eq!(
                messages,
                [format!("the certificate in {section}.cert has expired")]
            );
        }
    }

    #[test]
    fn certificate_is_reported_a_month_before_expiry() {
        let day = |number: u64| Duration::from_secs(number * 24 * 3600);
        let message = |expiry| {
            expiry_problem("restapi.certfile", expiry, day(100)).map(|problem| problem.message)
        };
        assert_eq!(message(day(200)), None);
        assert_eq!(
            message(day(107)).as_deref(),
            Some("the certificate in restapi.certfile expires in 7 days")
        );
        assert_eq!(
            message(day(99)).as_deref(),
            Some("the certificate in restapi.certfile has expired")
        );
    }
}
