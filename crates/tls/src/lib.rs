//! TLS for all of pgherd. Certificates, keys and CAs are read from the configured PEM files and
//! converted to rustls configurations. Errors name the file and suggest a remedy. The crypto
//! provider is selected explicitly, so that behavior does not depend on a default that another
//! crate has installed. HTTP/1.1 is the only HTTP version offered through ALPN.
//!
//! File contents are retained (`ClientMaterial`, `ServerMaterial`) and can be compared. A reload
//! can therefore detect changes, and invalid files never replace a working configuration. This
//! crate opens no connections.
//!
//! - rustls configurations: `client`, `server`, `ciphers`, and `members` for TLS between cluster
//!   members.
//! - Files: `pem`, `identity`, `encrypted`, `authorities`, `revocation`.
//! - Verification: `verify_server`, `verify_client`, and `legacy` for X.509 version 1.
//! - Issuing certificates from a shared secret: `issuer`, `postgres_ca`.
//! - Inspecting certificates: `expiry`, `fingerprint`, `host_names`, `served`.

mod authorities;
pub mod ciphers;
pub mod client;
mod encrypted;
mod expiry;
pub mod fingerprint;
mod host_names;
pub mod identity;
mod issuer;
mod legacy;
pub mod members;
mod pem;
mod postgres_ca;
mod revocation;
mod served;
pub mod server;
#[cfg(test)]
mod testing;
mod verify_client;
mod verify_server;

pub use client::{ClientFiles, ClientMaterial};

pub use encrypted::Password;
pub use expiry::Expiry;
pub use fingerprint::fingerprint_of;
pub use host_names::host_names_in;
pub use identity::IdentityFiles;
pub use issuer::Issuer;
pub use members::{MemberTls, Unnamed};
pub use pem::PemFile;
pub use postgres_ca::PostgresCa;
pub use revocation::Revocations;
pub use rustls::{ClientConfig, ServerConfig};
pub use served::served_certificates;
pub use server::{ServerFiles, ServerIdentity, ServerMaterial, VerifyClient};
pub use verify_server::Names;

use rustls::crypto::CryptoProvider;
use std::sync::Arc;

/// ALPN protocol identifiers.
const POSTGRESQL: &[u8] = b"postgresql";
const HTTP_1_1: &[u8] = b"http/1.1";

#[expect(
    deprecated,
    reason = "only because ring has no post-quantum key exchange"
)]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
