//! A client for the members' REST APIs. Each request has a deadline for the complete response.

mod event_stream;

use awc::error::{ConnectError, SendRequestError};
use awc::http::header::HeaderValue;
use awc::http::{Method, StatusCode, Uri};
use pgherd_api::Verbatim;
use pgherd_api::events::CloudEvent;
use pgherd_api::status::Status;
use pgherd_messages::cluster_requests::USER_HEADER;
use pgherd_messages::node::STAND_IN_HEADER;
use pgherd_tls::{ClientConfig, ClientFiles, MemberTls, Unnamed};
use pgherd_types::{Error, MEMBER_HEADER, Member, Result, ResultExt, addressee, bail, err};
use serde_json::Value;
use std::cell::{OnceCell, RefCell};
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const BODY_BYTES_MAX: usize = 1 << 20;

/// Timeout for requests that members respond to immediately.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Response {
    pub status: u16,
    pub body: String,
}

impl Response {
    /// Formats the response for messages: `status code=503, (body)`.
    pub fn summary(&self) -> String {
        format!("status code={}, ({})", self.status, printable(&self.body))
    }
}

/// Replaces control characters and line breaks, because text from members is untrusted.
pub fn printable(text: impl ToString) -> String {
    text.to_string()
        .trim()
        .chars()
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect()
}

/// A request that received no response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RequestError {
    /// The member has not received the request.
    NotSent(Error),
    /// The member may have received the request and may execute it.
    OutcomeUnknown(Error),
}

impl RequestError {
    /// The address and the error.
    pub fn text(&self) -> &Error {
        let (Self::NotSent(text) | Self::OutcomeUnknown(text)) = self;
        text
    }
}

/// The reason an event stream was interrupted.
pub enum FollowError<S> {
    /// The consumer of the events has returned this error.
    Stop(S),
    ConnectionLost(RequestError),
}

/// Credentials for basic authentication. Has no `Debug`, so it cannot be logged.
pub struct Login {
    pub username: String,
    pub password: String,
    /// Whether a read over plain HTTP is repeated with the password after status 401.
    pub for_plain_reads: bool,
}

#[derive(Clone)]
pub struct Request<'a> {
    pub method: Method,
    /// Begins with a slash.
    pub path: &'a str,
    /// Sent as JSON.
    pub body: Option<Value>,
    /// Time allowed for the complete response.
    pub timeout: Duration,
}

impl<'a> Request<'a> {
    /// A request without a body.
    pub fn new(method: Method, path: &'a str, timeout: Duration) -> Self {
        Self {
            method,
            path,
            body: None,
            timeout,
        }
    }
}

/// The client. It cannot be moved to another thread.
pub struct Rest {
    http: awc::Client,
    /// Created on the first HTTPS request, because the certificate files are not needed earlier.
    https: OnceCell<Result<MemberTls>>,
    files: ClientFiles,
    /// The cluster whose members get the requests.
    scope: RefCell<String>,
    login: Option<Login>,
    user: Option<HeaderValue>,
}

impl Rest {
    pub fn new(files: ClientFiles, login: Option<Login>) -> Self {
        let (http, https) = (client(None), OnceCell::new());
        Self {
            http,
            https,
            files,
            scope: RefCell::default(),
            login,
            user: None,
        }
    }

    /// The members record this user as the requester of changes.
    #[must_use]
    pub fn with_user(self, user: &str) -> Self {
        Self {
            user: HeaderValue::from_str(user).ok(),
            ..self
        }
    }

    /// Later requests go to members of this cluster.
    pub fn set_cluster(&self, scope: &str) {
        scope.clone_into(&mut self.scope.borrow_mut());
    }

    /// Builds a request with the member's name in a header, so that any other member rejects it.
    /// An empty name stands for whichever member is at the address.
    fn request(
        &self,
        member: &Member,
        method: Method,
        url: &str,
    ) -> Result<awc::ClientRequest, RequestError> {
        let client = match url.starts_with("https:") {
            true => client(Some(self.tls()?.for_member(&member.doc.certificates))),
            false => self.http.clone(),
        };
        let user = self.user.clone().filter(|_| !method.is_safe());
        let mut request = client.request(method, url);
        if let Some(user) = user {
            request = request.insert_header((USER_HEADER, user));
        }
        if !member.name.as_str().is_empty()
            && let Ok(name) =
                HeaderValue::from_bytes(addressee(&self.scope.borrow(), &member.name).as_bytes())
        {
            request = request.insert_header((MEMBER_HEADER, name));
        }
        Ok(request)
    }

    /// Returns the head of the response. A read over plain HTTP carries the password only after the
    /// server has demanded it, as an authenticating proxy does.
    async fn send_with_login(
        &self,
        member: &Member,
        method: Method,
        url: &str,
        send: impl Fn(awc::ClientRequest) -> awc::SendClientRequest,
    ) -> Result<<awc::SendClientRequest as Future>::Output, RequestError> {
        let attempt = async |login: Option<&Login>| {
            let mut request = self.request(member, method.clone(), url)?;
            if let Some(login) = login {
                request = request.basic_auth(&login.username, &login.password);
            }
            Ok(send(request).await)
        };
        if url.starts_with("https:") || !method.is_safe() {
            return attempt(self.login.as_ref()).await;
        }
        let sent = attempt(None).await?;
        let is_demanded = sent
            .iter()
            .any(|it| it.status() == StatusCode::UNAUTHORIZED);
        match &self.login {
            Some(login) if is_demanded && login.for_plain_reads => attempt(Some(login)).await,
            _ => Ok(sent),
        }
    }

    fn tls(&self) -> Result<&MemberTls, RequestError> {
        let create = || {
            let tls = self
                .files
                .read()
                .and_then(|material| material.for_members(Unnamed::Verified));
            tls.context("ctl")
        };
        self.https
            .get_or_init(create)
            .as_ref()
            .map_err(|cause| RequestError::NotSent(cause.clone()))
    }

    /// Sends a request to a member, without retries.
    pub async fn call(
        &self,
        member: &Member,
        request: Request<'_>,
    ) -> Result<Response, RequestError> {
        let url = url(member, request.path).map_err(RequestError::NotSent)?;
        let timeout = request.timeout;
        let timed_out = |_| {
            RequestError::OutcomeUnknown(err!("{url}: no response within {} s", timeout.as_secs()))
        };
        tokio::time::timeout(timeout, self.send(member, &url, request))
            .await
            .unwrap_or_else(|e| Err(timed_out(e)))
    }

    /// Sends a request after verifying the identity of the member at this address. Used for
    /// requests that stop a server or discard data. The name header is not sufficient for these,
    /// because Patroni members ignore it.
    pub async fn call_verified(
        &self,
        member: &Member,
        request: Request<'_>,
    ) -> Result<Response, RequestError> {
        let identity = Request {
            method: Method::GET,
            path: "/patroni",
            body: None,
            timeout: RESPONSE_TIMEOUT,
        };
        let response = self
            .call(member, identity)
            .await
            .map_err(|cause| RequestError::NotSent(cause.text().into()))?;
        let document: Status = serde_json::from_str(&response.body).unwrap_or_default();
        let (name, scope) = (document.name(), document.scope());
        let has_other_name = name.is_some_and(|name| name != member.name.as_str());
        let has_other_scope = scope.is_some_and(|scope| scope != *self.scope.borrow());
        if has_other_name || has_other_scope {
            let other = addressee(scope.unwrap_or_default(), &name.unwrap_or_default().into());
            return Err(wrong_member(member, &other));
        }
        self.call(member, request).await
    }

    /// Calls `on_event` for each event of a member, until the stream ends or the connection is
    /// lost.
    pub async fn follow<S>(
        &self,
        member: &Member,
        path: &str,
        on_event: impl FnMut(&Verbatim<CloudEvent>) -> Result<(), S>,
    ) -> Result<(), FollowError<S>> {
        let lost = |cause: Error| FollowError::ConnectionLost(RequestError::OutcomeUnknown(cause));
        let url = url(member, path).map_err(lost)?;
        let sent = self.send_with_login(member, Method::GET, &url, |it| {
            it.insert_header(("Accept", "text/event-stream")).send()
        });
        let response = match tokio::time::timeout(RESPONSE_TIMEOUT, sent).await {
            Ok(response) => {
                let response = response.map_err(FollowError::ConnectionLost)?;
                response.map_err(|e| FollowError::ConnectionLost(send_failure(&url, &e)))?
            }
            Err(_) => {
                return Err(lost(err!(
                    "{url}: no response within {} s",
                    RESPONSE_TIMEOUT.as_secs()
                )));
            }
        };
        match response.status().as_u16() {
            200 => event_stream::read(response, on_event).await,
            code => Err(lost(err!("{url}: status code={code}"))),
        }
    }

    async fn send(
        &self,
        member: &Member,
        url: &str,
        request: Request<'_>,
    ) -> Result<Response, RequestError> {
        let send = |it: awc::ClientRequest| match &request.body {
            Some(body) => it
                .content_type("application/json")
                .send_body(body.to_string()),
            None => it.send(),
        };
        let sent = self
            .send_with_login(member, request.method, url, send)
            .await?;
        let mut response = sent.map_err(|e| send_failure(url, &e))?;
        if response.headers().contains_key(STAND_IN_HEADER) {
            let name = Some(member.name.as_str()).filter(|it| !it.is_empty());
            return Err(RequestError::NotSent(err!(
                "{url}: the agent is not running",
                hint = "start pgherd on {}",
                name.unwrap_or("that host")
            )));
        }
        let body = response.body().limit(BODY_BYTES_MAX).await;
        let body = body.map_err(|e| {
            RequestError::OutcomeUnknown(err!("{url}: could not read the response body: {e}"))
        })?;
        let body = String::from_utf8_lossy(&body).into_owned();
        match response.status() {
            StatusCode::MISDIRECTED_REQUEST => Err(wrong_member(member, &printable(&body))),
            status => Ok(Response {
                status: status.as_u16(),
                body,
            }),
        }
    }
}

/// The error for a request that reached another member.
fn wrong_member(member: &Member, response: &str) -> RequestError {
    let (name, api) = (
        &member.name,
        member.doc.api_url.as_deref().unwrap_or_default(),
    );
    RequestError::NotSent(err!(
        "another member responded at the address of {name}, {api} ({response})",
        hint = "correct restapi.connect_address of {name}"
    ))
}

fn client(tls: Option<Arc<ClientConfig>>) -> awc::Client {
    let agent = (
        "User-Agent",
        format!("pgherd/{}", pgherd_types::PRODUCT_VERSION),
    );
    let connector = awc::Connector::new()
        .timeout(CONNECT_TIMEOUT)
        .handshake_timeout(CONNECT_TIMEOUT);
    pgherd_http_client::builder(connector, tls)
        .disable_timeout()
        .add_default_header(agent)
        .finish()
}

/// Joins the host and port of the member's API with a path.
fn url(member: &Member, path: &str) -> Result<String> {
    let name = &member.name;
    let api = member
        .doc
        .api_url
        .as_deref()
        .ok_or_else(|| format!("member {name} has no api_url"))?;
    let uri: Uri = api
        .parse()
        .map_err(|e| err!("invalid api_url {api} of member {name}: {e}"))?;
    match (uri.scheme_str(), uri.authority()) {
        (Some(scheme @ ("http" | "https")), Some(authority)) => {
            Ok(format!("{scheme}://{authority}{path}"))
        }
        _ => bail!("invalid api_url {api} of member {name}: expected http[s]://host:port"),
    }
}

/// A request is known to be undelivered only if no connection was established.
fn send_failure(url: &str, error: &SendRequestError) -> RequestError {
    let text = err!("{url}: {error}");
    let refused = |e: &std::io::Error| {
        matches!(
            e.kind(),
            ErrorKind::ConnectionRefused
                | ErrorKind::HostUnreachable
                | ErrorKind::NetworkUnreachable
        )
    };
    match error {
        SendRequestError::Url(_) => RequestError::NotSent(text),
        SendRequestError::Connect(ConnectError::Io(e)) if refused(e) => RequestError::NotSent(text),
        SendRequestError::Connect(
            ConnectError::Resolver(_)
            | ConnectError::NoRecords
            | ConnectError::Timeout
            | ConnectError::Unresolved,
        ) => RequestError::NotSent(text),
        _ => RequestError::OutcomeUnknown(text),
    }
}

impl From<RequestError> for Error {
    fn from(error: RequestError) -> Self {
        error.text().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_types::MemberDoc;

    #[test]
    fn only_host_and_port_of_the_address_are_used() {
        let of = |api: Option<&str>| {
            let doc = MemberDoc {
                api_url: api.map(str::to_owned),
                ..MemberDoc::default()
            };
            url(
                &Member {
                    name: "a".into(),
                    lease: None,
                    doc,
                },
                "/restart",
            )
        };
        assert_eq!(
            of(Some("http://10.0.0.1:8008/patroni")).as_deref(),
            Ok("http://10.0.0.1:8008/restart")
        );
        assert_eq!(
            of(Some("http://[::1]:8008/patroni")).as_deref(),
            Ok("http://[::1]:8008/restart")
        );
        assert_eq!(
            of(Some("https://db1:8008/patroni")).as_deref(),
            Ok("https://db1:8008/restart")
        );
        for bad in [
            None,
            Some("x y"),
            Some("10.0.0.1:8008"),
            Some("ftp://h:1/"),
            Some("/patroni"),
        ] {
            assert!(
                of(bad).unwrap_err().to_string().contains("member a"),
                "{bad:?}"
            );
        }
    }
}
