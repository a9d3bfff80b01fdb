//! Certificate fingerprints, as printed by `openssl x509 -fingerprint -sha256`, but in lower case
//! and without colons.

use crate::pem::PemFile;
use pgherd_types::Result;
use rustls::pki_types::CertificateDer;
use sha2::{Digest, Sha256};
use std::fmt::Write;
use std::path::Path;

pub fn fingerprint(certificate: &CertificateDer<'_>) -> String {
    let mut text = String::new();
    for byte in Sha256::digest(certificate) {
        // Writing to a `String` cannot fail.
        let _ = write!(text, "{byte:02x}");
    }
    text
}

/// The fingerprint of the first certificate in a file. Blocks until the file is read.
pub fn fingerprint_of(file: &Path) -> Result<String> {
    PemFile::read(file)?
        .certificates()
        .map(|certificates| certificates.first().map(fingerprint).unwrap_or_default())
}
