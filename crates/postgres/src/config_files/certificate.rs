//! Writes and renews the certificate files of `postgresql.tls`.
//!
//! They are in the state directory, so that no clone, rewind, upgrade or backup copies a private
//! key. So are the parameters that name them: the main file includes those only if they exist, and
//! a backup therefore starts on any machine.

use crate::conditions::FILE_NOT_WRITTEN;
use crate::config_files::format::{quoted, render};
use crate::process::error::{Outcome, Tried};
use crate::server::Postgres;
use crate::settings::managed_tls::ManagedTls;
use crate::settings::options::PostgresOptions;
use pgherd_state_file::names;
use pgherd_types::ResultExt;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

/// A certificate is valid for a year, because PostgreSQL can run for months without its agent.
const RENEWAL_PERIOD: Duration = Duration::from_secs(30 * 24 * 3600);

/// The line of the main file that enables TLS. The user's parameters follow it, and override it.
pub(crate) fn include(server: &Postgres) -> String {
    if server.current().tls.is_none() {
        return String::new();
    }
    let path = server.state.path().join(names::TLS_PARAMETERS);
    format!("include_if_exists '{}'\n", quoted(&path.to_string_lossy()))
}

impl Postgres {
    /// Replaces missing or outdated certificate files, and makes a running server load them. Blocks
    /// on disk I/O. A failure is only a condition, because it must not prevent a start or a
    /// promotion.
    pub fn renew_certificate(&self) {
        if self.current().tls.is_none() {
            return self.conditions.clear(&FILE_NOT_WRITTEN, "certificate");
        }
        let _one_writer = self.config_writers.lock();
        let written = write(self, UNIX_EPOCH.elapsed().unwrap_or_default());
        if matches!(written, Ok(true)) {
            log::info!("issued a new TLS certificate for PostgreSQL");
            self.reload();
        }
        let result = written.context("could not renew the TLS certificate of PostgreSQL");
        self.conditions
            .record(&FILE_NOT_WRITTEN, "certificate", result);
    }
}

/// Returns true if the server must reload. `now` is the time since the Unix epoch.
fn write(server: &Postgres, now: Duration) -> Outcome<bool> {
    let options = server.current();
    let Some(tls) = &options.tls else {
        return Ok(false);
    };
    write_if_changed(server, &options.ca_file(), &tls.ca_certificates())?;
    let (identity, hosts) = (
        server.state.path().join(names::TLS_IDENTITY),
        hosts(&options, tls),
    );
    // PEM readers skip this line. The period also changes when a wrong clock is corrected.
    let inputs = format!(
        "# Issued by {} in period {} for {}\n",
        tls.issuer.name(),
        now.as_secs() / RENEWAL_PERIOD.as_secs(),
        hosts.join(" ")
    );
    let is_outdated = !is_usable(&identity, &inputs);
    if is_outdated {
        let pem = tls
            .issuer
            .issue(&hosts)
            .tried(|| format!("create {}", identity.display()))?;
        server.state.write(&identity, &(inputs + &pem))?;
    }
    let path = identity.to_string_lossy();
    let parameters = [
        ("ssl", "on"),
        ("ssl_cert_file", &path),
        ("ssl_key_file", &path),
    ];
    let text = render(
        &parameters
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into(),
    );
    Ok(write_if_changed(
        server,
        &server.state.path().join(names::TLS_PARAMETERS),
        &text,
    )? || is_outdated)
}

/// PostgreSQL refuses a key that other users can access.
fn is_usable(identity: &Path, inputs: &str) -> bool {
    let text = fs::read_to_string(identity).unwrap_or_default();
    text.starts_with(inputs)
        && text.ends_with("-----END PRIVATE KEY-----\n")
        && identity.metadata().is_ok_and(|it| it.mode() & 0o077 == 0)
}

fn write_if_changed(server: &Postgres, path: &Path, text: &str) -> Outcome<bool> {
    if fs::read_to_string(path).is_ok_and(|old| old == text) {
        return Ok(false);
    }
    server.state.write(path, text).map(|()| true)
}

fn hosts(options: &PostgresOptions, tls: &ManagedTls) -> Vec<String> {
    let all: BTreeSet<&str> = [&options.connect_host, "localhost", "127.0.0.1", "::1"]
        .into_iter()
        .chain(options.listen_hosts.split(',').map(str::trim))
        .chain(tls.extra_hosts.iter().map(String::as_str))
        .filter(|host| host.is_ascii() && !matches!(*host, "" | "*" | "0.0.0.0" | "::"))
        .collect();
    all.into_iter().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_dynamic_config::DynamicConfig;
    use pgherd_testkit::postgres::TestDir;
    use pgherd_tls::PostgresCa;
    use std::os::unix::fs::PermissionsExt;

    fn options(dir: &TestDir) -> PostgresOptions {
        PostgresOptions {
            tls: Some(ManagedTls {
                issuer: PostgresCa::parse(&PostgresCa::generate().unwrap()).unwrap(),
                also_trusted: Vec::new(),
                extra_hosts: Vec::new(),
            }),
            ..PostgresOptions::new("a".into(), "s", &dir.path().join("data"))
        }
    }

    #[test]
    fn a_certificate_is_replaced_once_for_each_cause() {
        let dir = TestDir::new();
        let server = Postgres::open(options(&dir)).unwrap();
        let is_replaced_once = |period: u32| {
            [(); 2].map(|()| write(&server, RENEWAL_PERIOD * period).unwrap()) == [true, false]
        };
        assert_eq!([7, 8, 1].map(is_replaced_once), [true; 3]);
        let mut new = options(&dir);
        server.take_local(new.clone());
        assert!(is_replaced_once(1), "another CA");
        new.tls.as_mut().unwrap().extra_hosts.push("db".to_owned());
        server.take_local(new);
        assert!(is_replaced_once(1), "another host");
        let identity = server.state.path().join(names::TLS_IDENTITY);
        fs::set_permissions(&identity, fs::Permissions::from_mode(0o660)).unwrap();
        assert!(is_replaced_once(1), "a readable key");
        fs::write(&identity, &fs::read(&identity).unwrap()[..300]).unwrap();
        assert!(is_replaced_once(1), "a truncated file");
    }

    #[test]
    fn only_servers_with_issued_certificates_are_verified() {
        let dir = TestDir::new();
        let server = Postgres::open(options(&dir)).unwrap();
        let mode = |dynamic: &str| {
            server.take_dynamic(DynamicConfig::first(dynamic).unwrap().into());
            let options = server.options_for_source();
            options
                .replication
                .extra
                .get("sslmode")
                .cloned()
                .unwrap_or_default()
        };
        let standby = r#"{"standby_cluster": {"host": "x,y", "port": 5432}}"#;
        assert_eq!(mode(standby), "verify-full");
        for (parameter, expected) in [
            (r#""ssl": true, "ssl_ciphers": "HIGH""#, "verify-full"),
            (r#""ssl": false"#, ""),
            (r#""ssl_cert_file": "own.crt""#, ""),
        ] {
            let dynamic = format!(r#"{{"postgresql": {{"parameters": {{{parameter}}}}}}}"#);
            assert_eq!(mode(&dynamic), expected, "{parameter}");
        }
        let mut new = options(&dir);
        new.replication
            .extra
            .insert("sslmode".to_owned(), "require".to_owned());
        server.take_local(new);
        assert_eq!(mode("{}"), "require");
    }
}
