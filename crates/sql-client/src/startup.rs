//! Adds the parameter `replication` to the startup message of a connection. tokio-postgres has no
//! option for it.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream};
use tokio_postgres_rustls::MakeRustlsConnect;

/// Protocol 3.0. These bytes follow the length in a startup message.
const PROTOCOL: [u8; 4] = [0, 3, 0, 0];
/// The request for TLS comes before the startup message, and is shorter than every startup message.
const SSL_REQUEST_BYTES: usize = 8;

/// The kind of a replication connection.
#[derive(Clone, Copy)]
pub enum Walsender {
    Physical,
    /// For logical replication and SQL.
    Database,
}

impl Walsender {
    /// The last parameter of the startup message, with the end of the message.
    const fn parameter(self) -> &'static [u8] {
        match self {
            Self::Physical => b"replication\0true\0\0",
            Self::Database => b"replication\0database\0\0",
        }
    }
}

/// A stream that adds the parameter of a replication connection to the first message. For other
/// connections it changes nothing.
pub(crate) struct Startup<S> {
    inner: S,
    walsender: Option<Walsender>,
    message: Message,
}

enum Message {
    Awaited,
    /// The complete message, and how many bytes of it are written.
    Sending(Vec<u8>, usize),
    Sent,
}

impl<S> Startup<S> {
    pub fn new(inner: S, walsender: Option<Walsender>) -> Self {
        let message = if walsender.is_some() {
            Message::Awaited
        } else {
            Message::Sent
        };
        Self {
            inner,
            walsender,
            message,
        }
    }
}

impl<S: AsyncWrite + Unpin> Startup<S> {
    fn send_message(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Message::Sending(message, sent) = &mut self.message {
            let n = ready!(Pin::new(&mut self.inner).poll_write(cx, &message[*sent..]))?;
            if n == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            *sent += n;
            if *sent == message.len() {
                self.message = Message::Sent;
            }
        }
        Poll::Ready(Ok(()))
    }
}

/// Adds the parameter to a startup message; `None` if `message` is something else.
fn completed(message: &[u8], walsender: Walsender) -> Option<Vec<u8>> {
    let length = u32::from_be_bytes(message.get(..4)?.try_into().ok()?);
    if usize::try_from(length).ok()? != message.len() || message.get(4..8)? != PROTOCOL.as_slice() {
        return None;
    }
    let mut longer = message[..message.len() - 1].to_vec();
    longer.extend_from_slice(walsender.parameter());
    let length = u32::try_from(longer.len()).ok()?;
    longer[..4].copy_from_slice(&length.to_be_bytes());
    Some(longer)
}

impl<S: AsyncRead + Unpin> AsyncRead for Startup<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Startup<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        if let (Message::Awaited, Some(walsender)) = (&self.message, self.walsender)
            && buf.len() > SSL_REQUEST_BYTES
        {
            let message = completed(buf, walsender)
                .ok_or_else(|| io::Error::other("the first write was not a startup message"))?;
            self.message = Message::Sending(message, 0);
            // The rest of the message is written before anything else.
            let _ = self.send_message(cx)?;
            return Poll::Ready(Ok(buf.len()));
        }
        ready!(self.send_message(cx))?;
        Pin::new(&mut self.inner).poll_write(cx, buf)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.send_message(cx))?;
        Pin::new(&mut self.inner).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

impl<S: TlsStream + Unpin> TlsStream for Startup<S> {
    fn channel_binding(&self) -> ChannelBinding {
        self.inner.channel_binding()
    }
}

/// Puts TLS below the startup message, because the handshake comes first.
pub(crate) struct Encrypted {
    tls: <MakeRustlsConnect as MakeTlsConnect<TcpStream>>::TlsConnect,
    begun: Arc<AtomicBool>,
}

impl Encrypted {
    /// `host` is the name of the server. `begun` becomes true when the server has agreed to TLS.
    pub fn new(make: &MakeRustlsConnect, host: &str, begun: Arc<AtomicBool>) -> Self {
        let Ok(tls) = MakeTlsConnect::<TcpStream>::make_tls_connect(&mut make.clone(), host);
        Self { tls, begun }
    }
}

impl TlsConnect<Startup<TcpStream>> for Encrypted {
    type Stream = Startup<<MakeRustlsConnect as MakeTlsConnect<TcpStream>>::Stream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Stream>> + Send>>;

    fn connect(self, stream: Startup<TcpStream>) -> Self::Future {
        self.begun.store(true, Ordering::Relaxed);
        let handshake = self.tls.connect(stream.inner);
        Box::pin(async move { Ok(Startup::new(handshake.await?, stream.walsender)) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_startup_message_is_completed() {
        let message = b"\0\0\0\x10\0\x03\0\0user\0a\0\0";
        let longer = completed(message, Walsender::Physical).unwrap();
        assert_eq!(&longer[4..], b"\0\x03\0\0user\0a\0replication\0true\0\0");
        assert_eq!(
            u32::from_be_bytes(longer[..4].try_into().unwrap()) as usize,
            longer.len()
        );
        for other in [&message[..10], b"Q\0\0\0\x05x", b""] {
            assert_eq!(completed(other, Walsender::Physical), None);
        }
    }
}
