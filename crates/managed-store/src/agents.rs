//! Sends signed requests to the agents of the store.

use crate::encryption::{Encrypted, KeyPair};
use crate::http::{self, PROBE_TIMEOUT};
use crate::keys::KeyCopy;
use crate::message::{Command, Position, Request, Response, Signed};
use crate::options::{Access, Agent};
use crate::secret::{Secret, random};
use crate::{RequestError, directory};
use futures_util::future::join_all;
use pgherd_api::status::Status;
use pgherd_membership::{Report, Role};
use pgherd_tls::{ClientFiles, Unnamed};
use pgherd_types::{Result, ResultExt, bail, err};
use serde::Serialize;
use serde_json::Value;
use std::time::Duration;

/// An operator can wait longer than a health check, and a command fails if an agent is missed.
const OPERATOR_QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than the agent waits for its supervisor.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// Cannot move to another thread.
pub struct Agents {
    http: awc::Client,
    access: Access,
    scope: String,
    query_timeout: Duration,
    user: Option<String>,
    pub(crate) secret: Secret,
}

impl Agents {
    /// For a command. Blocks briefly to read files.
    pub fn open(access: &Access, scope: &str) -> Result<Self> {
        let secret = match (&access.secret, &access.own) {
            (Some(secret), _) => secret.clone(),
            (None, Some((_, path))) => directory::generated_secret(path)?,
            (None, None) => bail!(
                "the store section has no members",
                hint = "use the configuration file of a node"
            ),
        };
        Ok(Self {
            query_timeout: OPERATOR_QUERY_TIMEOUT,
            ..Self::new(access, scope, secret)?
        })
    }

    /// Server certificates are not verified, because the signature identifies the agent.
    pub(crate) fn new(access: &Access, scope: &str, secret: Secret) -> Result<Self> {
        // The URL in a member key can use HTTPS even if the store's messages do not.
        let files = ClientFiles {
            insecure: true,
            ..access.https.clone().unwrap_or_default()
        };
        let tls = files.read().and_then(|it| it.for_members(Unnamed::Taken));
        let tls = tls.context("ctl")?;
        Ok(Self {
            http: http::client(Some(tls.for_member(&[]))),
            access: access.clone(),
            scope: scope.to_owned(),
            query_timeout: PROBE_TIMEOUT,
            user: None,
            secret,
        })
    }

    pub async fn query(&self, agent: &Agent) -> Result<Response, RequestError> {
        self.send(agent, None, None, self.query_timeout).await
    }

    /// Also delivers the name and the report of the agent that sends the query.
    pub(crate) async fn query_from(
        &self,
        agent: &Agent,
        from: (String, Report),
    ) -> Result<Response, RequestError> {
        self.send(agent, None, Some(from), self.query_timeout).await
    }

    /// The agents record this user as the requester of commands.
    #[must_use]
    pub fn with_user(self, user: String) -> Self {
        Self {
            user: Some(user),
            ..self
        }
    }

    /// For a command that expects dead machines.
    #[must_use]
    pub fn with_probe_timeout(self) -> Self {
        Self {
            query_timeout: PROBE_TIMEOUT,
            ..self
        }
    }

    /// Queries the agents in parallel.
    pub async fn query_all(
        &self,
        agents: Vec<Agent>,
    ) -> Vec<(Agent, Result<Response, RequestError>)> {
        let query = async |agent: Agent| {
            let response = self.query(&agent).await;
            (agent, response)
        };
        join_all(agents.into_iter().map(query)).await
    }

    /// An error is the agent's refusal, or the cause of a failure.
    pub async fn command(&self, agent: &Agent, command: Command) -> Result<Response> {
        let command = Some((self.query(agent).await?.challenge, command));
        let response = self.send(agent, command, None, COMMAND_TIMEOUT).await?;
        response.error.clone().map_or(Ok(response), Err)
    }

    /// Encrypts a message for the agent, and returns its response. The message depends on its role.
    pub async fn deliver(
        &self,
        agent: &Agent,
        message: impl FnOnce(Role) -> Value,
    ) -> Result<Value> {
        let command = Command::Deliver(self.encrypt(agent, message).await?);
        Ok(self.command(agent, command).await?.result)
    }

    /// The agent's copy of the keys, and the end of its WAL if PostgreSQL is not serving.
    pub async fn keys(&self, agent: &Agent) -> Result<(KeyCopy, Option<Position>)> {
        let own = KeyPair::generate()?;
        let response = self
            .command(agent, Command::Keys(own.public.clone()))
            .await?;
        let keys = response.keys.ok_or("the response has no keys")?;
        Ok((own.decrypt(&keys)?, response.position))
    }

    /// Has the agent create a new store with these keys.
    pub async fn recover(&self, agent: &Agent, keys: &KeyCopy) -> Result<Response> {
        let command = Command::RecoverFrom(self.encrypt(agent, |_| keys).await?);
        self.command(agent, command).await
    }

    async fn encrypt<T: Serialize>(
        &self,
        agent: &Agent,
        message: impl FnOnce(Role) -> T,
    ) -> Result<Encrypted> {
        let response = self.command(agent, Command::NewKey).await?;
        let key: Vec<u8> = serde_json::from_value(response.result)?;
        KeyPair::generate()?.encrypt(&key, &message(response.report.role))
    }

    /// The URL of the status document of an agent that runs a database.
    pub fn api_url(&self, agent: &Agent) -> String {
        format!("{}/patroni", self.access.rest_url(agent))
    }

    /// Reads the status document, which is not signed.
    pub async fn status(&self, url: &str) -> Result<Status> {
        let document = http::fetch(self.http.get(url).send(), self.query_timeout).await?;
        Ok(Status::from(&document))
    }

    /// The `Date` header of an agent's REST API.
    pub async fn date(&self, agent: &Agent) -> Option<String> {
        let url = format!("{}/liveness", self.access.rest_url(agent));
        let sent = tokio::time::timeout(PROBE_TIMEOUT, self.http.get(url).send());
        let response = sent.await.ok()?.ok()?;
        Some(response.headers().get("date")?.to_str().ok()?.to_owned())
    }

    async fn send(
        &self,
        agent: &Agent,
        command: Option<(u64, Command)>,
        from: Option<(String, Report)>,
        timeout: Duration,
    ) -> Result<Response, RequestError> {
        let request = Request {
            scope: self.scope.clone(),
            to: agent.name.clone(),
            nonce: random(),
            command,
            from,
            user: self.user.clone(),
        };
        let url = format!("{}/store", self.access.rest_url(agent));
        let sent = self.http.post(url).send_json(&request.seal(&self.secret));
        let response = Response::open(&http::fetch(sent, timeout).await?, &self.secret)?;
        match response.nonce == request.nonce {
            true => Ok(response),
            false => Err(err!("the response belongs to another request").into()),
        }
    }
}
