//! The trusted certificate authorities (CAs): a CA bundle, or the system trust store.

use crate::pem::PemFile;
use pgherd_types::Result;
use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, Error, RootCertStore};
use std::sync::Arc;

#[derive(Clone, Debug)]
pub struct Authorities {
    /// The trust anchors.
    pub roots: Arc<RootCertStore>,
    /// The certificates of the bundle.
    listed: Vec<CertificateDer<'static>>,
}

impl Authorities {
    /// Loads a CA bundle. Every certificate in it must be usable.
    pub fn of_bundle(file: &PemFile) -> Result<Self> {
        let listed = file.certificates()?;
        let mut roots = RootCertStore::empty();
        for certificate in listed.iter().cloned() {
            roots
                .add(certificate)
                .map_err(|e| file.error(format!("contains an invalid CA certificate: {e}")))?;
        }
        Ok(Self {
            roots: Arc::new(roots),
            listed,
        })
    }

    /// Treats these certificates as a CA bundle. An unusable certificate is not a trust anchor.
    pub fn listing(certificates: &[CertificateDer<'_>]) -> Self {
        let listed: Vec<_> = certificates
            .iter()
            .map(|certificate| certificate.clone().into_owned())
            .collect();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(listed.iter().cloned());
        Self {
            roots: Arc::new(roots),
            listed,
        }
    }

    /// An empty trust store.
    pub fn none() -> Self {
        Self {
            roots: Arc::new(RootCertStore::empty()),
            listed: Vec::new(),
        }
    }

    /// Loads the system trust store, skipping unusable certificates. The result may be empty.
    pub fn of_machine() -> Self {
        let found = rustls_native_certs::load_native_certs();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(found.certs);
        Self {
            roots: Arc::new(roots),
            listed: Vec::new(),
        }
    }

    /// Accepts a certificate that is itself in the bundle. `openssl req -x509` creates certificates
    /// that are marked as a CA and name no host, which regular chain validation rejects. The
    /// validity period is still enforced, as other users of the bundle do.
    pub fn accept_listed(
        &self,
        certificate: &CertificateDer<'_>,
        refusal: Error,
    ) -> Result<(), Error> {
        let listed = self
            .listed
            .iter()
            .any(|known| known.as_ref() == certificate.as_ref());
        if listed && !is_out_of_date(&refusal) {
            Ok(())
        } else {
            Err(refusal)
        }
    }
}

/// The validity period is checked first, so no other error can mask it.
fn is_out_of_date(refusal: &Error) -> bool {
    use CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
    matches!(
        refusal,
        Error::InvalidCertificate(
            Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. }
        )
    )
}
