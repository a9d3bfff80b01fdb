//! Certificates that OpenSSL accepts and webpki does not: X.509 version 1, and a host name that is
//! only in the common name. The recipe in PostgreSQL's manual produces both.
//!
//! Such a certificate is re-encoded as the equivalent version 3 certificate, so that webpki still
//! performs all of the path validation. The issuer has signed the original encoding, so that
//! encoding is substituted when the signature is verified. The re-encoded certificate is never sent
//! to a peer.

use crate::provider;
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, ServerName,
    SignatureVerificationAlgorithm, UnixTime,
};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, OtherError, RootCertStore};
use std::net::IpAddr;
use std::sync::Arc;
use webpki::{EndEntityCert, KeyUsage};
use x509_cert::der::asn1::{AnyRef, Ia5String, OctetString};
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::der::{Decode, Encode};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::{Certificate, TbsCertificate, Version};

/// A legacy certificate in the form that webpki parses.
#[derive(Debug)]
pub struct LegacyCertificate {
    reencoded: CertificateDer<'static>,
    /// The `tbsCertificate` of `reencoded`.
    reencoded_content: Vec<u8>,
    /// The `tbsCertificate` that the issuer has signed.
    signed_content: Vec<u8>,
}

impl LegacyCertificate {
    /// `None` if the certificate has version 3 or cannot be parsed.
    pub fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        Self::reencode(certificate, |_| false)
    }

    /// Also treats the common name as a host name.
    pub fn of_host(certificate: &CertificateDer<'_>) -> Option<Self> {
        Self::reencode(certificate, |content| add_common_name(content).is_some())
    }

    /// `change` returns whether it has changed anything.
    fn reencode(
        original: &CertificateDer<'_>,
        change: impl FnOnce(&mut TbsCertificate) -> bool,
    ) -> Option<Self> {
        let mut certificate = Certificate::from_der(original).ok()?;
        let content = &mut certificate.tbs_certificate;
        if !change(content) && content.version == Version::V3 {
            return None;
        }
        content.version = Version::V3;
        let original_parts = Vec::<AnyRef<'_>>::from_der(original).ok()?;
        Some(Self {
            reencoded_content: content.to_der().ok()?,
            reencoded: certificate.to_der().ok()?.into(),
            signed_content: original_parts.first()?.to_der().ok()?,
        })
    }

    /// Verifies the validity periods, signatures and constraints of a chain to one of `roots`.
    pub fn verify_chain(
        &self,
        roots: &RootCertStore,
        intermediates: &[CertificateDer<'_>],
        usage: KeyUsage,
        now: UnixTime,
    ) -> Result<(), Error> {
        let supported = provider().signature_verification_algorithms.all;
        let substituting: Vec<_> = supported
            .iter()
            .map(|algorithm| OverSignedContent {
                algorithm: *algorithm,
                certificate: self,
            })
            .collect();
        let algorithms: Vec<_> = substituting
            .iter()
            .map(|algorithm| algorithm as &dyn SignatureVerificationAlgorithm)
            .collect();
        EndEntityCert::try_from(&self.reencoded)
            .map_err(refusal)?
            .verify_for_usage(
                &algorithms,
                &roots.roots,
                intermediates,
                now,
                usage,
                None,
                None,
            )
            .map(drop)
            .map_err(refusal)
    }

    pub fn verify_name(&self, name: &ServerName<'_>) -> Result<(), Error> {
        rustls::client::verify_server_name(&ParsedCertificate::try_from(&self.reencoded)?, name)
    }
}

/// A form of the certificate from which rustls can read the public key.
pub fn parsable<'a>(certificate: &CertificateDer<'a>) -> CertificateDer<'a> {
    LegacyCertificate::of(certificate).map_or_else(|| certificate.clone(), |it| it.reencoded)
}

/// Adds the common name to the subject alternative names. As in libpq, it is ignored if they
/// already have an entry of its kind, DNS name or IP address.
fn add_common_name(content: &mut TbsCertificate) -> Option<()> {
    let mut attributes = content.subject.0.iter().flat_map(|name| name.0.iter());
    let common_name = attributes.find(|attribute| attribute.oid == COMMON_NAME)?;
    let text = std::str::from_utf8(common_name.value.value()).ok()?;
    let name = match text.parse::<IpAddr>() {
        Ok(address) => GeneralName::from(address),
        Err(_) => GeneralName::DnsName(Ia5String::new(text).ok()?),
    };
    let alternatives = content.get::<SubjectAltName>().ok()?;
    let mut names = alternatives.map_or_else(Vec::new, |(_, names)| names.0);
    let kind = std::mem::discriminant;
    if names.iter().any(|other| kind(other) == kind(&name)) {
        return None;
    }
    names.push(name);
    let extension = Extension {
        extn_id: SubjectAltName::OID,
        critical: false,
        extn_value: OctetString::new(SubjectAltName(names).to_der().ok()?).ok()?,
    };
    let extensions = content.extensions.get_or_insert_default();
    extensions.retain(|other| other.extn_id != SubjectAltName::OID);
    extensions.push(extension);
    Some(())
}

/// Verifies the signature of the re-encoded certificate over the original content, and any other
/// signature as usual.
#[derive(Debug)]
struct OverSignedContent<'a> {
    algorithm: &'static dyn SignatureVerificationAlgorithm,
    certificate: &'a LegacyCertificate,
}

impl SignatureVerificationAlgorithm for OverSignedContent<'_> {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let message = if message == self.certificate.reencoded_content {
            &self.certificate.signed_content
        } else {
            message
        };
        self.algorithm
            .verify_signature(public_key, message, signature)
    }
    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }
    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

/// The error that rustls reports for a version 3 certificate with the same fault.
fn refusal(error: webpki::Error) -> Error {
    use webpki::Error::{
        CertExpired, CertNotValidYet, InvalidCertValidity, InvalidSignatureForPublicKey,
        UnknownIssuer,
    };
    Error::InvalidCertificate(match error {
        CertExpired { time, not_after } => CertificateError::ExpiredContext { time, not_after },
        CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }
        }
        InvalidCertValidity => CertificateError::Expired,
        UnknownIssuer => CertificateError::UnknownIssuer,
        InvalidSignatureForPublicKey => CertificateError::BadSignature,
        other => CertificateError::Other(OtherError(Arc::new(other))),
    })
}

#[cfg(test)]
mod tests;
