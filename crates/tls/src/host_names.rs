//! The names for which a server's certificate is valid.

use crate::PemFile;
use std::net::IpAddr;
use std::path::Path;
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

/// The subject alternative names of the first certificate in a file. Blocks until the file is read.
pub fn host_names_in(file: &Path) -> Option<Vec<String>> {
    let chain = PemFile::read(file).ok()?.certificates().ok()?;
    let content = Certificate::from_der(chain.first()?).ok()?.tbs_certificate;
    let (_, SubjectAltName(names)) = content.get().ok()??;
    let text = |name| match name {
        GeneralName::DnsName(name) => Some(name.as_str().to_ascii_lowercase()),
        GeneralName::IpAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes.as_bytes()).map(IpAddr::from);
            let v6 = <[u8; 16]>::try_from(bytes.as_bytes()).map(IpAddr::from);
            Some(v4.or(v6).ok()?.to_string())
        }
        _ => None,
    };
    Some(names.into_iter().filter_map(text).collect())
}
