//! Client configuration: the trusted CAs and the client certificate.

use crate::authorities::Authorities;
use crate::expiry::{Expiry, expiries};
use crate::identity::{Identity, IdentityFiles};
use crate::issuer::Issuer;
use crate::members::{MemberTls, Unnamed};
use crate::pem::PemFile;
use crate::revocation::Revocations;
use crate::verify_server::{Names, VerifyServer};
use crate::{HTTP_1_1, POSTGRESQL, provider};
use pgherd_types::{Error, Result, bail};
use rustls::ClientConfig;
use rustls::sign::SingleCertAndKey;
use std::path::PathBuf;
use std::sync::Arc;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClientFiles {
    /// The CA bundle for verifying servers. Defaults to the system trust store.
    pub authorities: Option<PathBuf>,
    /// The client certificate, for servers that require one.
    pub identity: Option<IdentityFiles>,
    /// PEM data that is embedded in a configuration. It is used instead of the file with its path.
    pub inline: Vec<PemFile>,
    /// Disables verification of server certificates.
    pub insecure: bool,
    /// Accepts a certificate from a trusted CA for any host name.
    pub any_name: bool,
    /// Replaces `authorities` and `identity`. Each `read` issues a new certificate.
    pub issuer: Option<Issuer>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientMaterial {
    authorities: Option<PemFile>,
    identity: Option<Identity>,
    insecure: bool,
    any_name: bool,
}

impl ClientFiles {
    pub fn issued_by(issuer: Issuer) -> Self {
        Self {
            issuer: Some(issuer),
            ..Self::default()
        }
    }

    /// Blocks until the files are read.
    pub fn read(&self) -> Result<ClientMaterial> {
        let bundle = |path| PemFile::find_or_read(path, &self.inline);
        let identity = |files| Identity::find_or_read(files, &self.inline);
        let (authorities, identity) = match &self.issuer {
            Some(issuer) => (Some(issuer.ca_file()?), Some(Identity::issued_by(issuer)?)),
            None => (
                self.authorities.as_deref().map(bundle).transpose()?,
                self.identity.as_ref().map(identity).transpose()?,
            ),
        };
        Ok(ClientMaterial {
            authorities,
            identity,
            insecure: self.insecure,
            any_name: self.any_name,
        })
    }
}

impl ClientMaterial {
    /// Builds the rustls configuration. May block while it reads the system trust store.
    pub fn config(&self) -> Result<Arc<ClientConfig>> {
        let authorities = self.authorities()?;
        if !self.insecure && authorities.roots.is_empty() {
            bail!(
                "the system trust store is empty",
                hint = "install the ca-certificates package or configure a CA file"
            );
        }
        self.config_with(self.verifier(authorities)).map(Arc::new)
    }

    /// Like `config`, but a certificate from a trusted CA is accepted for any host name.
    pub fn config_for_any_name(&self) -> Result<Arc<ClientConfig>> {
        let verifier = self.verifier(self.authorities()?).with(Names::Any);
        self.config_with(verifier).map(Arc::new)
    }

    /// Builds the configuration for PostgreSQL connections. A certificate that matches one of the
    /// fingerprints in `known` is accepted unconditionally. May block.
    pub fn for_postgresql(
        &self,
        names: Names,
        known: &[String],
        revocations: Revocations,
    ) -> Result<ClientConfig> {
        let authorities = if self.insecure {
            Authorities::none()
        } else {
            self.authorities()?
        };
        let verifier = self.verifier(authorities).knowing(known).with(names);
        let mut config = self.config_with(verifier.rejecting(revocations))?;
        config.alpn_protocols = vec![POSTGRESQL.to_vec()];
        Ok(config)
    }

    /// Builds the configuration for requests to cluster members. May block. The system trust store
    /// is loaded only if it is needed, because it uses half a megabyte of memory.
    pub fn for_members(&self, unnamed: Unnamed) -> Result<MemberTls> {
        let authorities = match (&self.authorities, unnamed) {
            (None, Unnamed::Taken) => Authorities::none(),
            _ => self.authorities()?,
        };
        let verifier = self.verifier(authorities);
        let has_authorities = self.authorities.is_some();
        Ok(MemberTls::new(
            self.config_with(verifier.clone())?,
            verifier,
            has_authorities,
            unnamed,
        ))
    }

    /// The client certificate.
    pub fn identity(&self) -> Option<&Identity> {
        self.identity.as_ref()
    }

    /// The expiry of the client certificate, and that of the CA bundle.
    pub fn expiries(&self) -> [Option<Expiry>; 2] {
        expiries(self.identity.as_ref(), self.authorities.as_ref())
    }

    fn authorities(&self) -> Result<Authorities> {
        self.authorities
            .as_ref()
            .map_or_else(|| Ok(Authorities::of_machine()), Authorities::of_bundle)
    }

    fn verifier(&self, authorities: Authorities) -> VerifyServer {
        match (self.insecure, self.any_name) {
            (true, _) => VerifyServer::accept_any(),
            (false, true) => VerifyServer::by(authorities).with(Names::Any),
            (false, false) => VerifyServer::by(authorities),
        }
    }

    fn config_with(&self, verifier: VerifyServer) -> Result<ClientConfig> {
        let versions =
            ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let builder = versions.map_err(Error::new)?;
        let builder = builder
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match &self.identity {
            Some(identity) => {
                let certified = SingleCertAndKey::from(identity.certified()?);
                builder.with_client_cert_resolver(Arc::new(certified))
            }
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![HTTP_1_1.to_vec()];
        Ok(config)
    }
}
