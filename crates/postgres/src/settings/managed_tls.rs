//! `postgresql.tls`: the agent issues its server's certificate, and verifies those of other members.

use crate::settings::options::PostgresOptions;
use crate::settings::server_config::ServerConfig;
use pgherd_dynamic_config::RoleClass;
use pgherd_state_file::names;
use pgherd_tls::PostgresCa;
use std::collections::BTreeMap;
use std::path::PathBuf;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ManagedTls {
    pub issuer: PostgresCa,
    /// Further CAs that other members may use during a rotation.
    pub also_trusted: Vec<PostgresCa>,
    /// Names and addresses for the certificate, besides the server's own.
    pub extra_hosts: Vec<String>,
}

impl ManagedTls {
    /// The certificates of all trusted CAs, in PEM format.
    pub fn ca_certificates(&self) -> String {
        let all = [&self.issuer].into_iter().chain(&self.also_trusted);
        all.map(PostgresCa::certificate).collect()
    }
}

impl ServerConfig {
    /// Do the user's parameters replace the issued certificate, or disable TLS, in any role?
    pub fn overrides_managed_tls(&self) -> bool {
        let overrides =
            |role| self.parameter(role, "ssl_cert_file").is_some() || self.disables_tls(role);
        RoleClass::ALL.into_iter().any(overrides)
    }

    pub(crate) fn disables_tls(&self, role: RoleClass) -> bool {
        // PostgreSQL accepts unique prefixes of its Boolean values.
        self.parameter(role, "ssl").is_some_and(|value| {
            let value = value.to_lowercase();
            value.starts_with(['f', 'n', '0']) || value.starts_with("of")
        })
    }
}

impl PostgresOptions {
    pub fn ca_file(&self) -> PathBuf {
        self.state_dir().join(names::TLS_CA)
    }

    /// Adds the libpq keywords that verify a member's issued certificate, unless the user has
    /// configured the certificates or their verification.
    pub fn add_verification(&self, config: &ServerConfig, keywords: &mut BTreeMap<String, String>) {
        let is_configured =
            keywords.contains_key("sslmode") || keywords.contains_key("sslrootcert");
        if self.tls.is_some() && !is_configured && !config.overrides_managed_tls() {
            keywords.insert("sslmode".to_owned(), "verify-full".to_owned());
            keywords.insert(
                "sslrootcert".to_owned(),
                self.ca_file().display().to_string(),
            );
        }
    }
}
