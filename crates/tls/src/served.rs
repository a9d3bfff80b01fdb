//! Reads the certificates that a running server presents, which may no longer be those on disk.

use crate::client::ClientFiles;
use crate::revocation::Revocations;
use crate::verify_server::Names;
use rustls::ClientConnection;
use rustls::pki_types::CertificateDer;
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

/// Performs a handshake with PostgreSQL, without verification, and closes the connection. The caller
/// has sent the `SSLRequest`, and sets the timeouts.
pub fn served_certificates(
    stream: &mut (impl Read + Write),
) -> Option<Vec<CertificateDer<'static>>> {
    let files = ClientFiles {
        insecure: true,
        ..ClientFiles::default()
    };
    let material = files.read().ok()?;
    let config = material.for_postgresql(Names::Any, &[], Revocations::default());
    let name = IpAddr::from(Ipv4Addr::LOCALHOST).into();
    let mut connection = ClientConnection::new(Arc::new(config.ok()?), name).ok()?;
    connection.complete_io(stream).ok()?;
    let certificates = connection.peer_certificates()?.to_vec();
    // PostgreSQL logs a connection that is reset, or that ends without this alert.
    connection.send_close_notify();
    let _ = connection.complete_io(stream);
    let _ = stream.read_to_end(&mut Vec::new());
    Some(certificates)
}
