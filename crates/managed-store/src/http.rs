//! JSON over HTTP, with a limit on time and size.

use crate::RequestError;
use awc::http::StatusCode;
use pgherd_tls::ClientConfig;
use pgherd_types::{Error, Result, err};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

/// Time allowed for one request of a health check.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const BODY_BYTES_MAX: usize = 8 << 20;
const MESSAGE_CHARS_MAX: usize = 300;
/// A TLS handshake costs much more than a health check.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(3600);

pub(crate) fn client(tls: Option<Arc<ClientConfig>>) -> awc::Client {
    let connector = awc::Connector::new().conn_lifetime(CONNECTION_LIFETIME);
    pgherd_http_client::builder(connector, tls)
        .disable_timeout()
        .finish()
}

/// Any status other than 200 is an error, with the server's message.
pub(crate) async fn fetch(
    request: awc::SendClientRequest,
    timeout: Duration,
) -> Result<Value, RequestError> {
    let exchange = async {
        let mut response = request.await.map_err(Error::new)?;
        let body = response.body().limit(BODY_BYTES_MAX).await;
        let body = body.map_err(Error::new)?;
        let document = serde_json::from_slice::<Value>(&body);
        if response.status() == StatusCode::OK {
            return document.map_err(|e| err!("invalid response", source = e).into());
        }
        let document = document.unwrap_or_default();
        let plain = str::from_utf8(&body)
            .ok()
            .filter(|it| !it.starts_with(['{', '<']));
        Err(
            match document["message"]
                .as_str()
                .or(plain)
                .filter(|it| !it.is_empty())
            {
                Some(message) => RequestError::from_wire(&printable(message)),
                None => err!("HTTP status {}", response.status()).into(),
            },
        )
    };
    let result = tokio::time::timeout(timeout, exchange).await;
    result.unwrap_or(Err(RequestError::Timeout(timeout)))
}

/// Makes text from another process safe for a log line or a terminal.
pub(crate) fn printable(text: &str) -> String {
    let characters = text.chars().filter(|c| !c.is_control());
    characters.take(MESSAGE_CHARS_MAX).collect()
}
