//! Certificate revocation lists (CRLs) for PostgreSQL connections.
//!
//! A list is a local file and is trusted like the CA file, so its signature and dates are not
//! checked. webpki is not used, because it rejects the version 1 lists that `openssl ca -gencrl`
//! creates without a CRL number.

use crate::pem::PemFile;
use pgherd_types::Result;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use std::path::PathBuf;
use x509_cert::Certificate;
use x509_cert::crl::RevokedCert;
use x509_cert::der::asn1::AnyRef;
use x509_cert::der::{Decode, Tag, Tagged};
use x509_cert::name::Name;

/// The revoked certificates, by issuer.
#[derive(Clone, Debug, Default)]
pub struct Revocations(Vec<(Name, Vec<RevokedCert>)>);

impl Revocations {
    /// Blocks until the PEM files are read.
    pub fn read(files: &[PathBuf]) -> Result<Self> {
        let mut lists = Vec::new();
        for path in files {
            let file = PemFile::read(path)?;
            for list in CertificateRevocationListDer::pem_slice_iter(&file.bytes) {
                let parsed = list.ok().and_then(|list| parse(&list));
                lists
                    .push(parsed.ok_or_else(|| file.error("invalid certificate revocation list"))?);
            }
        }
        Ok(Self(lists))
    }

    pub fn contains(&self, certificate: &CertificateDer<'_>) -> bool {
        self.0.iter().any(|(issuer, revoked)| {
            Certificate::from_der(certificate).is_ok_and(|certificate| {
                let content = certificate.tbs_certificate;
                content.issuer == *issuer
                    && revoked
                        .iter()
                        .any(|it| it.serial_number == content.serial_number)
            })
        })
    }
}

/// The sequences in a `tbsCertList` (RFC 5280) are the signature algorithm, the issuer and, unless
/// the list is empty, the entries.
fn parse(list: &[u8]) -> Option<(Name, Vec<RevokedCert>)> {
    let parts = Vec::<AnyRef<'_>>::from_der(list).ok()?;
    let fields: Vec<AnyRef<'_>> = parts.first()?.decode_as().ok()?;
    let mut sequences = fields.iter().filter(|field| field.tag() == Tag::Sequence);
    let issuer = sequences.nth(1)?.decode_as().ok()?;
    let entries = sequences.next().map(|entries| entries.decode_as());
    Some((issuer, entries.transpose().ok()?.unwrap_or_default()))
}
