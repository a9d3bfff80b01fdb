//! Server configuration: the server certificate and the verification of client certificates.

use crate::authorities::Authorities;
use crate::expiry::{Expiry, expiries};
use crate::identity::{Identity, IdentityFiles};
use crate::issuer::Issuer;
use crate::pem::PemFile;
use crate::postgres_ca::PostgresCa;
use crate::verify_client::VerifyClientCertificate;
use crate::{HTTP_1_1, ciphers, provider};
use pgherd_types::{Error, Result, bail};
use rustls::ServerConfig;
use rustls::pki_types::UnixTime;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::SingleCertAndKey;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::sync::Arc;

/// Whether client certificates are requested.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum VerifyClient {
    /// No certificate is requested.
    #[default]
    None,
    /// Clients without a certificate have read-only access. An invalid certificate fails the
    /// handshake.
    Optional,
    /// A missing or invalid certificate fails the handshake.
    Required,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ServerIdentity {
    Files(IdentityFiles),
    /// Each `read` issues a new certificate. The issuer's CA also verifies the clients.
    Issued(Issuer),
    /// Each `read` issues a new certificate from the CA of the PostgreSQL servers.
    Managed {
        ca: PostgresCa,
        hosts: Vec<String>,
    },
}

impl From<IdentityFiles> for ServerIdentity {
    fn from(files: IdentityFiles) -> Self {
        Self::Files(files)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServerFiles {
    pub identity: ServerIdentity,
    /// The CA bundle for verifying client certificates.
    pub authorities: Option<PathBuf>,
    pub verify_client: VerifyClient,
    /// OpenSSL's names of the cipher suites that may be used.
    pub ciphers: Option<String>,
}

/// The serialized form contains the private key. It is meant only for the stand-in process, which
/// may be of another release, so the field names are stable.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ServerMaterial {
    identity: Identity,
    authorities: Option<PemFile>,
    verify_client: VerifyClient,
    ciphers: Option<String>,
}

impl ServerFiles {
    /// Blocks until the files are read.
    pub fn read(&self) -> Result<ServerMaterial> {
        let needed = self.verify_client != VerifyClient::None;
        let (authorities, identity) = match &self.identity {
            ServerIdentity::Issued(issuer) => {
                (Some(issuer.ca_file()?), Identity::issued_by(issuer)?)
            }
            ServerIdentity::Managed { ca, hosts } => (None, Identity::of_pem(ca.issue(hosts)?)),
            ServerIdentity::Files(files) => {
                let path = self.authorities.as_deref().filter(|_| needed);
                (path.map(PemFile::read).transpose()?, Identity::read(files)?)
            }
        };
        Ok(ServerMaterial {
            identity,
            authorities,
            verify_client: self.verify_client,
            ciphers: self.ciphers.clone(),
        })
    }
}

impl ServerMaterial {
    pub fn verify_client(&self) -> VerifyClient {
        self.verify_client
    }

    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The expiry of the server certificate, and that of the CA bundle for clients.
    pub fn expiries(&self) -> [Option<Expiry>; 2] {
        expiries(Some(&self.identity), self.authorities.as_ref())
    }

    /// Returns why a client with this certificate would be rejected. `None` if it is accepted, or
    /// if no certificate is requested.
    pub fn refusal_of_client(&self, identity: &Identity) -> Result<Option<String>> {
        let certificates = identity.certificates()?;
        let (Some(verifier), [own, intermediates @ ..]) =
            (self.client_verifier()?, certificates.as_slice())
        else {
            return Ok(None);
        };
        Ok(verifier
            .verify_client_cert(own, intermediates, UnixTime::now())
            .err()
            .map(|e| e.to_string()))
    }

    /// Builds the rustls configuration.
    pub fn config(&self) -> Result<Arc<ServerConfig>> {
        let mut provider = Arc::unwrap_or_clone(crate::provider());
        if let Some(text) = &self.ciphers {
            provider.cipher_suites = ciphers::chosen(text, &provider.cipher_suites)?;
        }
        let builder = ServerConfig::builder_with_provider(Arc::new(provider));
        let builder = builder
            .with_safe_default_protocol_versions()
            .map_err(Error::new)?;
        let builder = match self.client_verifier()? {
            Some(verifier) => builder.with_client_cert_verifier(verifier),
            None => builder.with_no_client_auth(),
        };
        let certified = SingleCertAndKey::from(self.identity.certified()?);
        let mut config = builder.with_cert_resolver(Arc::new(certified));
        config.alpn_protocols = vec![HTTP_1_1.to_vec()];
        Ok(Arc::new(config))
    }

    fn client_verifier(&self) -> Result<Option<Arc<dyn ClientCertVerifier>>> {
        if self.verify_client == VerifyClient::None {
            return Ok(None);
        }
        let Some(file) = &self.authorities else {
            bail!("verify_client requires a cafile with the CA of the client certificates");
        };
        let authorities = Authorities::of_bundle(file)?;
        let builder =
            WebPkiClientVerifier::builder_with_provider(authorities.roots.clone(), provider());
        let builder = match self.verify_client {
            VerifyClient::Optional => builder.allow_unauthenticated(),
            VerifyClient::None | VerifyClient::Required => builder,
        };
        let verifier = builder.build().map_err(|e| file.error(e.to_string()))?;
        Ok(Some(Arc::new(VerifyClientCertificate {
            verifier,
            authorities,
        })))
    }
}
