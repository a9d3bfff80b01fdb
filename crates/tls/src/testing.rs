//! Certificates and handshakes for tests.

use pgherd_types::{Result, err};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair, date_time_ymd};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection};
use std::path::PathBuf;
use std::sync::Arc;
use tempfile::TempDir;

/// A certificate and its key, as PEM.
pub struct TestCertificate {
    pub certificate: String,
    pub key: String,
}

/// A self-signed certificate.
pub fn made(name: &str) -> TestCertificate {
    let key = KeyPair::generate().expect("a key");
    let certificate = CertificateParams::new([name.to_owned()])
        .expect("a name")
        .self_signed(&key)
        .expect("a signature");
    TestCertificate {
        certificate: certificate.pem(),
        key: key.serialize_pem(),
    }
}

/// A certificate as created by `openssl req -x509`: marked as a CA, and with a name only in its
/// subject.
pub fn openssl_style(last_year: i32) -> TestCertificate {
    let key = KeyPair::generate().expect("a key");
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
        .distinguished_name
        .push(DnType::CommonName, "db.example");
    params.not_after = date_time_ymd(last_year, 1, 1);
    let certificate = params.self_signed(&key).expect("a signature");
    TestCertificate {
        certificate: certificate.pem(),
        key: key.serialize_pem(),
    }
}

/// Performs a full handshake with a server addressed as `host`. Returns the error of the side that
/// rejects it.
pub fn handshake_with(
    host: &str,
    client: Arc<ClientConfig>,
    server: &Arc<ServerConfig>,
) -> Result<()> {
    let name = ServerName::try_from(host.to_owned()).unwrap();
    let mut client = ClientConnection::new(client, name).unwrap();
    let mut server = ServerConnection::new(server.clone()).unwrap();
    while client.is_handshaking() || server.is_handshaking() {
        let mut sent = Vec::new();
        while client.wants_write() {
            client.write_tls(&mut sent).unwrap();
        }
        let mut unread = sent.as_slice();
        while !unread.is_empty() {
            server.read_tls(&mut unread).unwrap();
            server
                .process_new_packets()
                .map_err(|e| err!("server: {e}"))?;
        }
        let mut sent = Vec::new();
        while server.wants_write() {
            server.write_tls(&mut sent).unwrap();
        }
        let mut unread = sent.as_slice();
        while !unread.is_empty() {
            client.read_tls(&mut unread).unwrap();
            client
                .process_new_packets()
                .map_err(|e| err!("client: {e}"))?;
        }
    }
    Ok(())
}

/// A temporary directory that is removed on drop.
pub struct Directory(TempDir);

impl Directory {
    pub fn new() -> Self {
        Self(TempDir::new().expect("a directory"))
    }
    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }
    pub fn write(&self, name: &str, text: &str) {
        std::fs::write(self.path(name), text).expect("write a file");
    }
}

/// A key encrypted by `openssl pkcs8 -topk8 -v2 aes-256-cbc` with the password `hunter2`, and its
/// certificate.
pub const ENCRYPTED: &str = "\
-----BEGIN ENCRYPTED PRIVATE KEY-----
MIHsMFcGCSqGSIb3DQEFDTBKMCkGCSqGSIb3DQEFDDAcBAhjLknAok7C1wICCAAw
DAYIKoZIhvcNAgkFADAdBglghkgBZQMEASoEEO+M9nyguS6E8KvOmKy4Ae4EgZCN
/50nq+tBDZy7cvmIdLq+mcVhvxZy+Vfe5AUGf8jpTIz/2LV/8L7W1g4a9NdIhN0E
BtlAKQIgFZfFI1vgST4578Mtut7ihOx7LKylpSeStbQxK/SkAnHLYP0G4Lqq3M+r
wP6hszASv6XdwhmWlEqUj+fEvBvezZe8dOh/VxdMsuENobZ4AYlDZrumLqQ7OyE=
-----END ENCRYPTED PRIVATE KEY-----
-----BEGIN CERTIFICATE-----
MIIBeTCCAR+gAwIBAgIUQnPWbbXhTZxSRAEHbYVDUjZ4ovgwCgYIKoZIzj0EAwIw
ETEPMA0GA1UEAwwGc2VhbGVkMCAXDTI2MTEyNjAzMTI1N1oYDzIxMjYxMTAyMDMx
MjU3WjARMQ8wDQYDVQQDDAZzZWFsZWQwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNC
AAQWz5bq6JBQVgQ71zeVCuADhEGG54TltDjAqFoXOcBYXnLpx3o8BRB/LT1r6CCr
GO31E/OFsYBNdhX2CAWVlvNUo1MwUTAdBgNVHQ4EFgQUlzrkVfrWvJ5yYI6Wed+Z
TaJedekwHwYDVR0jBBgwFoAUlzrkVfrWvJ5yYI6Wed+ZTaJedekwDwYDVR0TAQH/
BAUwAwEB/zAKBggqhkjOPQQDAgNIADBFAiB/aKe0mbPn0oeeiaJTjTmpXzmDv5LR
gMybwNPCvI8n3QIhAKlY+pJwncupQO56s0JwM49+spdbKffQ3qP82IoMnRAX
-----END CERTIFICATE-----
";

/// A key in OpenSSL's traditional format.
pub const TRADITIONAL: &str = "\
-----BEGIN EC PRIVATE KEY-----
Proc-Type: 4,ENCRYPTED
DEK-Info: AES-128-CBC,860295415F12E0AAA3FECFC723B5D852

smfexRRhUyzQ3evUjwCy37eBt4CbnoWRHIshu68yTt8IVzzB2I0TKetW1OinZPAR
-----END EC PRIVATE KEY-----
";
