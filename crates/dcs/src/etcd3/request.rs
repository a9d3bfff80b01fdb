//! Sends one request to one endpoint. Adds the token if etcd needs one, and finds the path of the
//! API for etcd's version.

use super::client::Client;
use super::endpoint::Endpoint;
use super::etcd_error::EtcdError;
use super::failure::{Failure, from_etcd_error, from_send_error, with_advice};
use super::session::Token;
use super::version::api_for;
use super::watch::{HealthCheck, HealthCheckFuture, SILENCE_MAX};
use super::wire::{TokenReply, parse_header};
use crate::options::EtcdLogin;
use crate::port::WatchEnded;
use pgherd_clock::boottime;
use std::rc::Rc;
use std::time::Duration;

pub(crate) const BODY_LIMIT_BYTES: usize = 64 << 20;

impl Client {
    pub(super) async fn attempt(
        &self,
        at: &Rc<Endpoint>,
        path: &str,
        body: &str,
    ) -> Result<Vec<u8>, Failure> {
        let settings = self.in_force.borrow().clone();
        let Some(login) = &settings.login else {
            return self.request(at, path, body, &None).await;
        };
        let (token, number) = match self.session.token() {
            Some(token) => token,
            None => self.log_in(at, login, self.session.number()).await?,
        };
        let answer = match self.request(at, path, body, &token).await {
            Err(Failure::Refused(e)) if e.is_about_login() => {
                let (token, _) = self.log_in(at, login, number).await?;
                let again = self.request(at, path, body, &token).await;
                again.map_err(|failure| match failure {
                    Failure::Refused(e) if e.is_about_login() => Failure::outcome_unknown(format!(
                        "{at} refuses a token that it gave a moment ago: {}",
                        e.message
                    )),
                    other => other,
                })
            }
            answer => answer,
        };
        if answer.is_ok() {
            self.session.request_succeeded();
        }
        answer
    }

    /// Gets a new token, unless another request has already replaced the one with this number.
    async fn log_in(
        &self,
        at: &Rc<Endpoint>,
        login: &EtcdLogin,
        old_number: u64,
    ) -> Result<(Token, u64), Failure> {
        let login_in_flight = self.session.begin_login(old_number).await?;
        if login_in_flight.is_some() {
            log::debug!("logging in to etcd at {at} as {}", login.username);
            let body =
                serde_json::json!({"name": login.username, "password": login.password}).to_string();
            let token = match self.request(at, "/auth/authenticate", &body, &None).await {
                Ok(answer) => Some(parse_token(&answer, at)?),
                Err(Failure::Refused(e)) if e.auth_is_off() => {
                    log::info!(
                        "etcd's authentication is not enabled; etcd3.username is not needed"
                    );
                    None
                }
                Err(Failure::Refused(e)) => {
                    let why = format!("etcd refuses the user {}: {}", login.username, e.message);
                    self.session.login_refused(why.clone());
                    let advice = "check etcd3.username and etcd3.password";
                    return Err(Failure::Refused(EtcdError {
                        message: format!("{why} ({advice})"),
                        ..e
                    }));
                }
                Err(failure) => return Err(failure),
            };
            self.session.logged_in(token);
        }
        self.session.token().ok_or_else(|| {
            Failure::outcome_unknown("the user for etcd was changed in the meantime")
        })
    }

    async fn request(
        &self,
        at: &Rc<Endpoint>,
        path: &str,
        body: &str,
        token: &Token,
    ) -> Result<Vec<u8>, Failure> {
        if let Some(answer) = self.post(at, path, body, token).await? {
            return Ok(answer);
        }
        self.find_api(at).await?;
        let answer = self.post(at, path, body, token).await?;
        answer.ok_or_else(|| Failure::outcome_unknown(format!("{at}: no etcd API answers there")))
    }

    /// `None` if the endpoint does not know the path.
    async fn post(
        &self,
        at: &Rc<Endpoint>,
        path: &str,
        body: &str,
        token: &Token,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let url = format!("{at}{}{path}", self.api.get());
        let pools = self.pools.borrow().clone();
        let request = pools.http.post(&url);
        let request = match token {
            Some(token) => request.insert_header(("Authorization", &**token)),
            None => request,
        };
        let mut response = request
            .send_body(body.to_owned())
            .await
            .map_err(|e| from_send_error(&url, &e))?;
        let status = response.status();
        let body = response.body().limit(BODY_LIMIT_BYTES).await;
        let body = body
            .map_err(|e| Failure::outcome_unknown(format!("{url}: the answer was cut off: {e}")))?;
        if status.is_success()
            && let Some(header) = parse_header(&body)
        {
            self.record_header(at, &header)?;
            return Ok(Some(body.to_vec()));
        }
        match EtcdError::parse(&body) {
            Some(e) if e.is_inconclusive() => Err(from_etcd_error(&url, &e)),
            Some(e) => Err(Failure::Refused(e)),
            None if status == 404 => Ok(None),
            None if status.is_success() => Err(Failure::outcome_unknown(format!(
                "{url}: the answer is not etcd's: check whether another program listens there"
            ))),
            None => Err(Failure::outcome_unknown(with_advice(format!(
                "{url}: {status}, {}",
                excerpt(&body)
            )))),
        }
    }

    /// etcd before 3.4 serves the API under another path, which versions after 3.5 do not support
    /// any more.
    async fn find_api(&self, at: &Rc<Endpoint>) -> Result<(), Failure> {
        let url = format!("{at}/version");
        let pools = self.pools.borrow().clone();
        let mut response = pools
            .http
            .get(&url)
            .send()
            .await
            .map_err(|e| from_send_error(&url, &e))?;
        let body = response
            .body()
            .limit(BODY_LIMIT_BYTES)
            .await
            .unwrap_or_default();
        let document: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
        let cluster = document["etcdcluster"].as_str().unwrap_or("unknown");
        let api = api_for(cluster).map_err(|why| Failure::not_sent(format!("{url}: {why}")))?;
        if self.api.replace(api) == api {
            return Err(Failure::outcome_unknown(format!(
                "{url}: etcd {cluster}, but its JSON gateway does not answer under {api}. It is switched off there: set \
                 enable-grpc-gateway: true in etcd's configuration file (etcd 3.4 has it off when it is started with one)"
            )));
        }
        Ok(())
    }

    /// Prepares a request whose answer is a stream. It gets its own connection.
    pub async fn stream_request(
        &self,
        at: &Rc<Endpoint>,
        path: &str,
    ) -> Result<awc::ClientRequest, Failure> {
        let settings = self.in_force.borrow().clone();
        let token = match (&settings.login, self.session.token()) {
            (None, _) => None,
            (Some(_), Some((token, _))) => token,
            (Some(login), None) => self.log_in(at, login, self.session.number()).await?.0,
        };
        let url = format!("{at}{}{path}", self.api.get());
        let request = self.pools.borrow().streams.post(url).force_close();
        Ok(match token {
            Some(token) => request.insert_header(("Authorization", &*token)),
            None => request,
        })
    }

    /// If etcd ended the watch because of its token, the next watch needs a new one. etcd 3.5
    /// reports an expired token as a missing permission.
    pub fn watch_ended(&self, ended: &WatchEnded) {
        if let WatchEnded::Canceled(why) = ended
            && (EtcdError::new(2, why).is_about_login() || why.contains("permission denied"))
        {
            self.session.discard_token();
        }
    }

    /// Requests the version, which needs no other member of etcd. Any answer shows that the process
    /// is alive, so a recent answer to another request spares this one.
    pub fn health_check(&self, at: &Rc<Endpoint>, timeout: Duration) -> HealthCheck {
        let (http, url) = (self.pools.borrow().http.clone(), format!("{at}/version"));
        let (endpoints, at) = (self.endpoints.clone(), at.clone());
        Box::new(move || -> HealthCheckFuture {
            if let Some(answered_at) = endpoints.answered_at(&at)
                && boottime().since(answered_at) < SILENCE_MAX
            {
                return Box::pin(std::future::ready(Ok(answered_at)));
            }
            let (request, url) = (http.get(&url), url.clone());
            Box::pin(async move {
                let alive = async { request.send().await.ok()?.body().await.ok() };
                let answer = tokio::time::timeout(timeout, alive).await.ok().flatten();
                answer.map(|_| boottime()).ok_or_else(|| {
                    format!("{url} gives no sign of life, and the watch on it is silent")
                })
            })
        })
    }
}

fn parse_token(answer: &[u8], at: &Endpoint) -> Result<Rc<str>, Failure> {
    let reply: TokenReply = serde_json::from_slice(answer).unwrap_or_default();
    if reply.token.is_empty() || reply.token.contains(|c: char| c.is_control()) {
        return Err(Failure::outcome_unknown(format!(
            "{at} answered a login without a token"
        )));
    }
    Ok(reply.token.into())
}

pub(crate) fn excerpt(body: &[u8]) -> String {
    String::from_utf8_lossy(&body[..body.len().min(200)])
        .chars()
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect()
}
