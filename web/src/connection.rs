//! Connection setup before HTTP: the TLS handshake, its timeout, and the client's identity.
//!
//! The handshake is implemented here because the one in `actix-http` cannot reload its
//! configuration and always offers HTTP/2, whose library has an open security advisory.

use crate::host_header::HostHeader;
use crate::refused_handshakes;
use actix_http::error::DispatchError;
use actix_web::HttpRequest;
use actix_web::dev::Extensions;
use arc_swap::ArcSwapOption;
use pgherd_tls::{ServerConfig, ServerMaterial, VerifyClient};
use pgherd_types::Result;
use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

/// The first byte of every TLS connection. No HTTP request begins with it.
const HANDSHAKE_RECORD: u8 = 0x16;

#[derive(Clone, Debug)]
pub struct ListenerTls {
    /// Certificate, key and CA certificates.
    pub config: Arc<ServerConfig>,
    pub verify_client: VerifyClient,
    /// The certificate's expiry time, since the Unix epoch.
    pub valid_until: Option<Duration>,
}

impl ListenerTls {
    pub fn new(material: &ServerMaterial) -> Result<Self> {
        Ok(Self {
            config: material.config()?,
            verify_client: material.verify_client(),
            valid_until: material.identity().valid_until(),
        })
    }
}

/// `None` for plain HTTP.
pub type SharedTls = Arc<ArcSwapOption<ListenerTls>>;

/// Properties of the client's connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Client {
    /// The connection uses TLS.
    pub encrypted: bool,
    /// The client has a verified certificate.
    pub verified: bool,
    /// The connection is plain HTTP, although the port serves HTTPS.
    pub could_encrypt: bool,
    /// The client is on this host.
    pub local: bool,
}

impl Client {
    pub fn of(request: &HttpRequest) -> Self {
        request.conn_data().copied().unwrap_or_default()
    }

    /// Whether the request has crossed the network unencrypted although HTTPS is available.
    pub const fn is_exposed(self) -> bool {
        self.could_encrypt && !self.local
    }
}

/// Once set, every write fails, which closes the connection.
#[derive(Clone, Default)]
struct Aborted(Rc<Cell<bool>>);

impl Aborted {
    fn check(&self) -> io::Result<()> {
        match self.0.get() {
            true => Err(io::ErrorKind::ConnectionAborted.into()),
            false => Ok(()),
        }
    }
}

/// Closes the connection of this request instead of sending the response.
pub(crate) fn abort(request: &HttpRequest) {
    if let Some(Aborted(aborted)) = request.conn_data() {
        aborted.set(true);
    }
}

pub struct Connection {
    stream: Stream,
    client: Client,
    host_header: HostHeader,
    aborted: Aborted,
}

enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

/// Performs the TLS handshake. An unresponsive client occupies only one connection slot.
pub async fn open(
    tcp: TcpStream,
    tls: Option<Arc<ListenerTls>>,
    also_plain: bool,
    timeout: Duration,
) -> Result<(Connection, Option<SocketAddr>), DispatchError> {
    let peer = tcp.peer_addr().ok();
    let from = peer.map(|peer| peer.ip());
    let local = from.is_some_and(|from| {
        from.to_canonical().is_loopback() || tcp.local_addr().is_ok_and(|own| own.ip() == from)
    });
    let stream = match &tls {
        None => Stream::Plain(tcp),
        Some(_) if also_plain && !begins_with_tls(&tcp, timeout).await? => Stream::Plain(tcp),
        Some(tls) => handshake(tcp, tls, timeout)
            .await
            .inspect_err(|e| refused_handshakes::report(from, e))?,
    };
    let session = match &stream {
        Stream::Plain(_) => None,
        Stream::Tls(stream) => Some(stream.get_ref().1),
    };
    let certificates = session.and_then(|it| it.peer_certificates());
    let connection = Connection {
        client: Client {
            encrypted: session.is_some(),
            // An unverifiable certificate would have failed the handshake.
            verified: certificates.is_some_and(|it| !it.is_empty()),
            could_encrypt: tls.is_some() && session.is_none(),
            local,
        },
        stream,
        host_header: HostHeader::default(),
        aborted: Aborted::default(),
    };
    Ok((connection, peer))
}

async fn begins_with_tls(tcp: &TcpStream, timeout: Duration) -> io::Result<bool> {
    let mut first = [0];
    tokio::time::timeout(timeout, tcp.peek(&mut first)).await??;
    Ok(first == [HANDSHAKE_RECORD])
}

async fn handshake(tcp: TcpStream, tls: &ListenerTls, timeout: Duration) -> io::Result<Stream> {
    let accepted = TlsAcceptor::from(tls.config.clone()).accept(tcp);
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, "the TLS handshake timed out");
    let stream = tokio::time::timeout(timeout, accepted).await;
    Ok(Stream::Tls(Box::new(stream.map_err(late)??)))
}

/// Stores the client's data with its connection.
pub fn remember(connection: &Connection, beside: &mut Extensions) {
    beside.insert(connection.client);
    beside.insert(connection.aborted.clone());
}

impl AsyncRead for Connection {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self {
            stream,
            host_header,
            ..
        } = self.get_mut();
        if host_header.read_rest(buf) {
            return Poll::Ready(Ok(()));
        }
        let before = buf.filled().len();
        ready!(match stream {
            Stream::Plain(stream) => Pin::new(stream).poll_read(cx, buf),
            Stream::Tls(stream) => Pin::new(stream).poll_read(cx, buf),
        })?;
        host_header.complete(buf, before);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.aborted.check()?;
        match &mut self.get_mut().stream {
            Stream::Plain(stream) => Pin::new(stream).poll_write(cx, buf),
            Stream::Tls(stream) => Pin::new(stream).poll_write(cx, buf),
        }
    }
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().stream {
            Stream::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Stream::Tls(stream) => Pin::new(stream).poll_flush(cx),
        }
    }
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().stream {
            Stream::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Stream::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.aborted.check()?;
        match &mut self.get_mut().stream {
            Stream::Plain(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
            Stream::Tls(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
        }
    }
    fn is_write_vectored(&self) -> bool {
        match &self.stream {
            Stream::Plain(stream) => stream.is_write_vectored(),
            Stream::Tls(stream) => stream.is_write_vectored(),
        }
    }
}

#[cfg(test)]
mod tests;
