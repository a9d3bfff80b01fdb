//! Verification of server certificates.

use crate::authorities::Authorities;
use crate::fingerprint::fingerprint;
use crate::legacy::{LegacyCertificate, parsable};
use crate::provider;
use crate::revocation::Revocations;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};
use std::sync::Arc;
use webpki::KeyUsage;

/// Whether the certificate must match the host name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Names {
    Checked,
    /// A signature by a trusted CA is sufficient.
    Any,
}

/// The server must prove possession of the certificate's key, unless verification is disabled.
#[derive(Clone, Debug)]
pub struct VerifyServer {
    provider: Arc<CryptoProvider>,
    trust: Trust,
    /// Fingerprints of certificates that are known to be this server's.
    known: Vec<String>,
    names: Names,
    revocations: Revocations,
}

/// Which certificates are trusted in addition to those with a known fingerprint.
#[derive(Clone, Debug)]
enum Trust {
    /// All certificates, because the user has disabled verification.
    Every,
    /// Certificates that these CAs have signed for the host, and those that are in the bundle.
    Of(Option<Arc<WebPkiServerVerifier>>, Authorities),
}

impl VerifyServer {
    pub fn accept_any() -> Self {
        Self {
            provider: provider(),
            trust: Trust::Every,
            known: Vec::new(),
            names: Names::Any,
            revocations: Revocations::default(),
        }
    }

    /// Accepts certificates signed by these CAs, and none if the trust store is empty.
    pub fn by(authorities: Authorities) -> Self {
        let builder =
            WebPkiServerVerifier::builder_with_provider(authorities.roots.clone(), provider());
        // Without revocation lists, the builder fails only if there is no CA.
        let trust = Trust::Of(builder.build().ok(), authorities);
        let names = Names::Checked;
        Self {
            provider: provider(),
            trust,
            known: Vec::new(),
            names,
            revocations: Revocations::default(),
        }
    }

    /// Sets the rule for host name verification.
    pub fn with(self, names: Names) -> Self {
        Self { names, ..self }
    }

    /// Rejects a chain with one of these certificates.
    pub fn rejecting(self, revocations: Revocations) -> Self {
        Self {
            revocations,
            ..self
        }
    }

    /// Also accepts certificates with one of these fingerprints.
    pub fn knowing(&self, fingerprints: &[String]) -> Self {
        Self {
            known: fingerprints.to_vec(),
            ..self.clone()
        }
    }
}

fn is_about_names(refusal: &Error) -> bool {
    use CertificateError::{NotValidForName, NotValidForNameContext};
    matches!(
        refusal,
        Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. })
    )
}

impl ServerCertVerifier for VerifyServer {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let is_known = !self.known.is_empty() && self.known.contains(&fingerprint(certificate));
        let (verifier, authorities) = match &self.trust {
            _ if is_known => return Ok(ServerCertVerified::assertion()),
            Trust::Every => return Ok(ServerCertVerified::assertion()),
            Trust::Of(verifier, authorities) => (verifier, authorities),
        };
        let mut chain = std::iter::once(certificate).chain(intermediates);
        if chain.any(|link| self.revocations.contains(link)) {
            return Err(Error::InvalidCertificate(CertificateError::Revoked));
        }
        let verdict = match verifier {
            Some(verifier) => {
                verifier.verify_server_cert(certificate, intermediates, name, ocsp, now)
            }
            None => Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)),
        };
        let verdict = verdict.map(drop).or_else(|refusal| {
            let legacy = match self.names {
                Names::Checked => LegacyCertificate::of_host(certificate),
                Names::Any => LegacyCertificate::of(certificate),
            };
            let legacy = legacy.ok_or(refusal)?;
            legacy.verify_chain(
                &authorities.roots,
                intermediates,
                KeyUsage::server_auth(),
                now,
            )?;
            legacy.verify_name(name)
        });
        // The host name is checked last, so a name error implies a valid chain.
        let verdict = match verdict {
            Err(refusal) if self.names == Names::Any && is_about_names(&refusal) => Ok(()),
            verdict => verdict,
        };
        let verdict = verdict.or_else(|refusal| authorities.accept_listed(certificate, refusal));
        verdict.map(|()| ServerCertVerified::assertion())
    }
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if matches!(self.trust, Trust::Every) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls12_signature(message, &parsable(certificate), signed, algorithms)
    }
    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if matches!(self.trust, Trust::Every) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, &parsable(certificate), signed, algorithms)
    }
    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}
