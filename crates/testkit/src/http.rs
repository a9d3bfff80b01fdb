//! A blocking HTTP client for the REST API and etcd's gateway, with one connection per request.

use crate::eventually::PATIENCE;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

/// The TLS client configuration; `None` for plain HTTP.
pub type Tls = Option<Arc<ClientConfig>>;

/// A connection, encrypted or not.
pub trait Stream: Read + Write {}
impl<S: Read + Write> Stream for S {}

/// An HTTP response.
#[derive(Clone, Debug)]
pub struct Response {
    pub status: u16,
    /// The status line and headers, in lower case.
    pub head: String,
    pub body: Vec<u8>,
}

impl Response {
    /// The body as JSON; null if it is invalid.
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    /// True if the stand-in of a dead agent has responded.
    pub fn is_from_stand_in(&self) -> bool {
        self.head.contains("\r\nx-pgherd-stand-in:")
    }
}

/// Sends a request to a local port. Returns `None` if no complete response arrives in time.
pub fn request(
    port: u16,
    method: &str,
    path: &str,
    body: &str,
    patience: Duration,
) -> Option<Response> {
    request_with(port, method, path, "", body, patience)
}

/// Like `request`, with additional header lines. Each must end with `\r\n`.
pub fn request_with(
    port: u16,
    method: &str,
    path: &str,
    lines: &str,
    body: &str,
    patience: Duration,
) -> Option<Response> {
    request_over(open(port, &None, patience)?, method, path, lines, body)
}

/// Sends a request on this connection and closes it.
pub fn request_over(
    mut stream: Box<dyn Stream>,
    method: &str,
    path: &str,
    lines: &str,
    body: &str,
) -> Option<Response> {
    let length = body.len();
    let head = format!(
        "{method} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{lines}Content-Length: {length}\r\n\r\n{body}"
    );
    stream.write_all(head.as_bytes()).ok()?;
    let mut bytes = Vec::new();
    match stream.read_to_end(&mut bytes) {
        // With `Connection: close` the server may omit the TLS close_notify.
        Err(e) if e.kind() != ErrorKind::UnexpectedEof => return None,
        _ => {}
    }
    parse(&bytes)
}

/// Connects to a local port. Returns `None` if the connection or the handshake fails.
pub fn open(port: u16, tls: &Tls, patience: Duration) -> Option<Box<dyn Stream>> {
    let mut stream = TcpStream::connect_timeout(&([127, 0, 0, 1], port).into(), PATIENCE).ok()?;
    stream.set_read_timeout(Some(patience)).ok()?;
    stream.set_write_timeout(Some(patience)).ok()?;
    let Some(config) = tls else {
        return Some(Box::new(stream));
    };
    let name = ServerName::try_from("127.0.0.1").ok()?;
    let mut connection = ClientConnection::new(config.clone(), name).ok()?;
    connection.complete_io(&mut stream).ok()?;
    Some(Box::new(StreamOwned::new(connection, stream)))
}

/// Sends a GET request.
pub fn get(port: u16, path: &str) -> Option<Response> {
    request(port, "GET", path, "", PATIENCE)
}

fn parse(bytes: &[u8]) -> Option<Response> {
    let end = bytes.windows(4).position(|w| w == b"\r\n\r\n")?;
    let head = String::from_utf8_lossy(&bytes[..end]).to_lowercase();
    let status = head.split(' ').nth(1)?.parse().ok()?;
    let body = &bytes[end + 4..];
    let body = if head.contains("transfer-encoding: chunked") {
        unchunked(body)?
    } else {
        body.to_vec()
    };
    Some(Response { status, head, body })
}

fn unchunked(mut bytes: &[u8]) -> Option<Vec<u8>> {
    let mut whole = Vec::new();
    loop {
        let end = bytes.windows(2).position(|w| w == b"\r\n")?;
        let size =
            usize::from_str_radix(std::str::from_utf8(&bytes[..end]).ok()?.trim(), 16).ok()?;
        if size == 0 {
            return Some(whole);
        }
        whole.extend_from_slice(bytes.get(end + 2..end + 2 + size)?);
        bytes = bytes.get(end + 2 + size + 2..)?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_and_chunked_bodies_are_read() {
        let plain = parse(b"HTTP/1.1 503 Oh\r\nContent-Length: 2\r\n\r\n{}").unwrap();
        assert_eq!(
            (plain.status, plain.body.as_slice()),
            (503, b"{}".as_slice())
        );
        let chunked = parse(
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n1\r\nd\r\n0\r\n\r\n",
        )
        .unwrap();
        assert_eq!(chunked.body, b"abcd");
        assert!(parse(b"HTTP/1.1 200").is_none());
    }
}
