//! A connection to one server, with one session. It sends nothing in the background, and has no
//! timeouts of its own.

use super::failure::{AUTH_FAILED, invalid_response};
use super::options::{Credential, ZooKeeperServer};
use super::sasl;
use super::wire::{Code, NOTIFICATION, Request, Response, SessionKey};
use crate::emulated_lease::new_lease;
use futures_util::FutureExt;
use std::io::{self, ErrorKind};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

/// One response contains all nodes of the cluster.
const RESPONSE_LIMIT_BYTES: usize = 16 << 20;
const READ_SIZE_BYTES: usize = 4096;

trait Stream: AsyncRead + AsyncWrite + Unpin {}
impl<S: AsyncRead + AsyncWrite + Unpin> Stream for S {}

pub(super) struct Connection {
    stream: Box<dyn Stream>,
    /// Bytes that do not form a complete message yet.
    received: Vec<u8>,
    sequence: i32,
    /// The session as the server granted it.
    pub session: SessionKey,
    /// The session owns no nodes, and is closed with the connection.
    pub closes_session: bool,
    /// A watch notification has arrived since this was last cleared.
    pub was_notified: bool,
}

impl Connection {
    /// Creates or resumes a session. The caller must check whether it has expired, and whether
    /// the server has created another one instead.
    pub async fn open(
        socket: TcpStream,
        host: &str,
        options: &ZooKeeperServer,
        session: SessionKey,
    ) -> io::Result<Self> {
        socket.set_nodelay(true)?;
        let stream: Box<dyn Stream> = match options.tls() {
            Some(tls) => {
                let address = socket.peer_addr()?.ip();
                let name = ServerName::try_from(host.to_owned()).unwrap_or_else(|_| address.into());
                let connector = TlsConnector::from(tls.config.clone());
                Box::new(connector.connect(name, socket).await?)
            }
            None => Box::new(socket),
        };
        let mut connection = Self {
            stream,
            received: Vec::new(),
            sequence: 0,
            session,
            closes_session: false,
            was_notified: false,
        };
        connection.send(&session.encode()).await?;
        let granted = SessionKey::decode(&connection.next_message().await?);
        connection.session = granted.ok_or_else(invalid_response)?;
        connection.closes_session = ![0, session.id].contains(&connection.session.id);
        Ok(connection)
    }

    /// Returns the error code of the server, which is 0 if it accepts the credential.
    pub async fn authenticate(&mut self, credential: &Credential) -> io::Result<Code> {
        if credential.scheme != "sasl" {
            return Ok(self.call(Request::Auth(credential)).await?.code);
        }
        let challenge = self.call(Request::Sasl(&[])).await?;
        let nonce = format!("{:x}{:x}", new_lease(), new_lease());
        let respond = |token| sasl::response(token, &credential.secret, sasl::DIGEST_URI, &nonce);
        match challenge.sasl_token().and_then(respond) {
            Some(token) => Ok(self.call(Request::Sasl(token.as_bytes())).await?.code),
            None => Ok(AUTH_FAILED),
        }
    }

    async fn call(&mut self, request: Request<'_>) -> io::Result<Response> {
        let mut responses = self.call_all(&[request]).await?;
        responses.pop().ok_or_else(invalid_response)
    }

    /// Sends the requests together. The server executes them in this order. There is no response
    /// after one with an error, because the server may close the connection then.
    ///
    /// After an error or a cancellation, the connection must be dropped.
    pub async fn call_all(&mut self, requests: &[Request<'_>]) -> io::Result<Vec<Response>> {
        let (mut ids, mut bytes) = (Vec::new(), Vec::new());
        for request in requests {
            self.sequence = self.sequence % i32::MAX + 1;
            let id = request.id(self.sequence);
            ids.push(id);
            bytes.extend(request.encode(id));
        }
        self.send(&bytes).await?;
        let mut responses: Vec<Response> = Vec::new();
        while responses.len() < ids.len() && responses.last().is_none_or(|it| it.code == 0) {
            match self.next_response().await? {
                Some(response) if response.id == ids[responses.len()] => responses.push(response),
                Some(_) => return Err(invalid_response()),
                None => {}
            }
        }
        Ok(responses)
    }

    /// Waits until `was_notified` is true. The wait can be canceled.
    pub async fn notified(&mut self) -> io::Result<()> {
        if !self.was_notified && self.next_response().await?.is_some() {
            return Err(invalid_response());
        }
        Ok(())
    }

    /// `None` for a watch notification.
    async fn next_response(&mut self) -> io::Result<Option<Response>> {
        let message = self.next_message().await?;
        let response = Response::decode(&message).ok_or_else(invalid_response)?;
        self.was_notified |= response.id == NOTIFICATION;
        Ok((response.id != NOTIFICATION).then_some(response))
    }

    async fn next_message(&mut self) -> io::Result<Vec<u8>> {
        loop {
            if let Some((length, rest)) = self.received.split_first_chunk() {
                let length = u32::from_be_bytes(*length) as usize;
                if length > RESPONSE_LIMIT_BYTES {
                    return Err(invalid_response());
                }
                if let Some((message, rest)) = rest.split_at_checked(length) {
                    let message = message.to_vec();
                    self.received = rest.to_vec();
                    return Ok(message);
                }
            }
            self.received.reserve(READ_SIZE_BYTES);
            if self.stream.read_buf(&mut self.received).await? == 0 {
                let cause = "the server closed the connection";
                return Err(io::Error::new(ErrorKind::UnexpectedEof, cause));
            }
        }
    }

    async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes).await?;
        self.stream.flush().await
    }
}

impl Drop for Connection {
    /// If the request cannot be sent at once, the session expires instead.
    fn drop(&mut self) {
        if self.closes_session {
            let request = Request::CloseSession.encode(self.sequence % i32::MAX + 1);
            let _ = self.send(&request).now_or_never();
        }
    }
}
