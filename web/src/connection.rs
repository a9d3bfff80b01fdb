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
use pgherd_tls::{ServerConfig, ServerMaterial, TlsError, VerifyClient};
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

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub struct ListenerTls {
    /// Certificate, key and CA certificates.
    pub config: Arc<ServerConfig>,
    pub verify_client: VerifyClient,
    /// The certificate's expiry time, since the Unix epoch.
    pub valid_until: Option<Duration>,
}

impl ListenerTls {
    pub fn new(material: &ServerMaterial) -> Result<Self, TlsError> {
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
}

impl Client {
    pub fn of(request: &HttpRequest) -> Self {
        request.conn_data().copied().unwrap_or_default()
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
    host_header: HostHeader,
    aborted: Aborted,
}

enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

impl From<Stream> for Connection {
    fn from(stream: Stream) -> Self {
        Self {
            stream,
            host_header: HostHeader::default(),
            aborted: Aborted::default(),
        }
    }
}

/// Performs the TLS handshake. An unresponsive client occupies only one connection slot.
pub async fn open(
    tcp: TcpStream,
    tls: Option<Arc<ListenerTls>>,
) -> Result<(Connection, Option<SocketAddr>), DispatchError> {
    let peer = tcp.peer_addr().ok();
    let Some(tls) = tls else {
        return Ok((Stream::Plain(tcp).into(), peer));
    };
    let handshake = TlsAcceptor::from(tls.config.clone()).accept(tcp);
    let late = || io::Error::new(io::ErrorKind::TimedOut, "the TLS handshake timed out");
    let done = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake)
        .await
        .unwrap_or_else(|_| Err(late()));
    match done {
        Ok(stream) => Ok((Stream::Tls(Box::new(stream)).into(), peer)),
        Err(e) => {
            refused_handshakes::report(peer.map(|peer| peer.ip()), &e);
            Err(DispatchError::Io(e))
        }
    }
}

/// Stores the client's data with its connection.
pub fn remember(connection: &Connection, beside: &mut Extensions) {
    let client = match &connection.stream {
        Stream::Plain(_) => Client::default(),
        // An unverifiable certificate would have failed the handshake.
        Stream::Tls(stream) => Client {
            encrypted: true,
            verified: stream
                .get_ref()
                .1
                .peer_certificates()
                .is_some_and(|c| !c.is_empty()),
        },
    };
    beside.insert(client);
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
