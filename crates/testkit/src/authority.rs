//! A test CA and the server and client certificates that it signs.

use pgherd_tls::{ClientConfig, ClientFiles, IdentityFiles};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, IsCa, KeyPair,
    date_time_ymd,
};
use rcgen::{
    ExtendedKeyUsagePurpose, ExtendedKeyUsagePurpose::ClientAuth,
    ExtendedKeyUsagePurpose::ServerAuth,
};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, UNIX_EPOCH};

/// Makes CA names unique, because CAs with the same name would be confused.
static COUNT: AtomicU32 = AtomicU32::new(0);

pub struct Authority(CertifiedIssuer<'static, KeyPair>);

/// The extended key usage of a certificate.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Usage {
    /// Server authentication.
    Server,
    /// Client authentication.
    Client,
    /// Server and client authentication.
    Both,
}

impl Usage {
    fn purposes(self) -> Vec<ExtendedKeyUsagePurpose> {
        match self {
            Self::Server => vec![ServerAuth],
            Self::Client => vec![ClientAuth],
            Self::Both => vec![ServerAuth, ClientAuth],
        }
    }
}

impl Authority {
    pub fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        params
            .distinguished_name
            .push(DnType::CommonName, format!("test authority {number}"));
        Self(
            CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key"))
                .expect("a CA"),
        )
    }
    pub fn pem(&self) -> String {
        self.0.pem()
    }
    /// A certificate for 127.0.0.1 and its key.
    pub fn signed(&self) -> String {
        let (certificate, key) = self.sign(Usage::Both, None);
        certificate + &key
    }
    /// A certificate for 127.0.0.1 with this usage and optional CommonName, and its key.
    pub fn sign(&self, usage: Usage, common_name: Option<&str>) -> (String, String) {
        self.sign_with(local_host(), usage, common_name)
    }
    /// Like [`Self::signed`], but the certificate expires in a week.
    pub fn expiring(&self) -> String {
        let mut params = local_host();
        let now = date_time_ymd(1970, 1, 1) + UNIX_EPOCH.elapsed().expect("the time");
        params.not_after = now + Duration::from_secs(7 * 24 * 3600);
        let (certificate, key) = self.sign_with(params, Usage::Both, None);
        certificate + &key
    }
    fn sign_with(
        &self,
        mut params: CertificateParams,
        usage: Usage,
        common_name: Option<&str>,
    ) -> (String, String) {
        let key = KeyPair::generate().expect("a key");
        params.extended_key_usages = usage.purposes();
        params.distinguished_name = DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::OrganizationName, "tests");
        if let Some(common_name) = common_name {
            params
                .distinguished_name
                .push(DnType::CommonName, common_name);
        }
        let certificate = params.signed_by(&key, &self.0).expect("a signature");
        (certificate.pem(), key.serialize_pem())
    }
    /// A TLS client configuration that trusts only this CA, optionally with a client certificate.
    /// Its files are written to `directory`.
    pub fn client(&self, directory: &Path, with_certificate: bool) -> Arc<ClientConfig> {
        let identity = with_certificate.then(|| IdentityFiles {
            certificate: write(directory, "client.pem", &self.signed()),
            key: None,
            password: None,
        });
        let authorities = Some(write(directory, "client-ca.crt", &self.pem()));
        let files = ClientFiles {
            authorities,
            identity,
            insecure: false,
            ..ClientFiles::default()
        };
        files
            .read()
            .and_then(|material| material.config())
            .expect("a client")
    }
}

fn local_host() -> CertificateParams {
    CertificateParams::new(["127.0.0.1".to_owned(), "localhost".to_owned()]).expect("names")
}

/// A certificate and key as `openssl req -x509` creates them: marked as a CA, with the host name
/// only in the subject.
pub fn self_signed() -> String {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
        .distinguished_name
        .push(DnType::CommonName, "db.example");
    let key = KeyPair::generate().expect("a key");
    params.self_signed(&key).expect("a signature").pem() + &key.serialize_pem()
}

impl Default for Authority {
    fn default() -> Self {
        Self::new()
    }
}

/// Writes a file into `directory` and returns its path.
pub fn write(directory: &Path, name: &str, text: &str) -> PathBuf {
    let path = directory.join(name);
    fs::write(&path, text).expect("write a certificate");
    path
}
