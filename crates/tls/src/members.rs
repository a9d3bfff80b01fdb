//! TLS between cluster members.
//!
//! Each member publishes the fingerprints of its certificates in its member key. A matching
//! certificate is accepted regardless of its issuer, names and expiry. This requires no additional
//! trust, because write access to the key already allows changing the member's address. It keeps
//! failover working with self-signed and expired certificates.
//!
//! Any other certificate must be signed for the host by a trusted CA. As in OpenSSL, an unexpired
//! certificate that is itself in the CA file is accepted. If the key has no fingerprint (a Patroni
//! member) and no CA is configured, agents accept any certificate and log a warning, while the CLI
//! uses the system trust store. Agents are more lenient because an election without position
//! comparison can lose commits, whereas the CLI sends passwords and has an operator to report to.

use crate::authorities::Authorities;
use crate::verify_server::VerifyServer;
use rustls::ClientConfig;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use std::sync::Arc;

/// How to treat a member without a fingerprint in its key if no CA is configured. Patroni publishes
/// no fingerprints.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unnamed {
    /// The certificate is verified against the system trust store.
    Verified,
    /// Its certificate is accepted without verification, as Patroni does.
    Taken,
}

/// TLS for requests to members.
#[derive(Clone, Debug)]
pub struct MemberTls {
    config: ClientConfig,
    verifier: VerifyServer,
    has_authorities: bool,
    unnamed: Unnamed,
}

impl MemberTls {
    pub(crate) fn new(
        config: ClientConfig,
        verifier: VerifyServer,
        has_authorities: bool,
        unnamed: Unnamed,
    ) -> Self {
        Self {
            config,
            verifier,
            has_authorities,
            unnamed,
        }
    }

    /// For a member whose key has these fingerprints.
    pub fn for_member(&self, fingerprints: &[String]) -> Arc<ClientConfig> {
        let verifier = match self.takes_any(fingerprints) {
            true => VerifyServer::accept_any(),
            false => self.verifier.knowing(fingerprints),
        };
        let mut config = self.config.clone();
        config
            .dangerous()
            .set_certificate_verifier(Arc::new(verifier));
        Arc::new(config)
    }

    /// True if any certificate is accepted from a member with these fingerprints.
    pub fn takes_any(&self, fingerprints: &[String]) -> bool {
        fingerprints.is_empty() && !self.has_authorities && self.unnamed == Unnamed::Taken
    }

    /// Returns why a client that does not know the fingerprint would reject these certificates for
    /// this host. If no CA is configured, only the validity period is checked, because the client's
    /// trust store is unknown.
    pub fn refusal(&self, certificates: &[CertificateDer<'_>], host: &str) -> Option<String> {
        let (own, intermediates) = certificates.split_first()?;
        let name = match ServerName::try_from(host) {
            Ok(name) => name,
            Err(_) => {
                return Some(format!("{host} is not a valid host name for a certificate"));
            }
        };
        let verifier = match self.has_authorities {
            true => self.verifier.clone(),
            false => VerifyServer::by(Authorities::listing(certificates)),
        };
        verifier
            .verify_server_cert(own, intermediates, &name, &[], UnixTime::now())
            .err()
            .map(|cause| cause.to_string())
    }
}

#[cfg(test)]
mod tests;
