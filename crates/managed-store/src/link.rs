//! Access to the supervisor from other threads. Reports come from what the supervisor last
//! published, so they do not wait for it.

use crate::callers::Callers;
use crate::conditions::STALE;
use crate::encryption::KeyPair;
use crate::inbox::{Delivery, Inbox};
use crate::keys::KeyCopy;
use crate::message::{Command, Position, Request, Response, Signed};
use crate::options::MemberOptions;
use crate::secret::{Secret, random};
use crate::{RequestError, problems};
use arc_swap::ArcSwap;
use pgherd_membership::{EtcdMember, Report, Role, StoreProblem, StoreStatus};
use pgherd_types::{Error, Instant, MemberName, Result, err};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

/// Longer than a step of the supervisor.
const STATUS_MAX_AGE: Duration = Duration::from_secs(60);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(50);
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
const START_TIMEOUT: Duration = Duration::from_secs(30);
const START_POLL_INTERVAL: Duration = Duration::from_millis(20);
const POSITION_TIMEOUT: Duration = Duration::from_secs(10);
const INPUTS_MAX: usize = 8;

#[derive(Clone)]
pub(crate) struct Published {
    pub at: Instant,
    pub options: MemberOptions,
    pub secret: Secret,
    pub report: Report,
    pub status: StoreStatus,
    pub members: Vec<EtcdMember>,
    pub keys: Arc<KeyCopy>,
    /// The store does not serve yet, and will soon without the help of another node.
    pub is_starting: bool,
    /// The local etcd, if there is one, trusts `secret` and is in contact with a quorum.
    pub is_settled: bool,
}

impl Published {
    /// Set if the supervisor has stopped publishing.
    pub fn staleness(&self) -> Option<Error> {
        (pgherd_clock::boottime().since(self.at) > STATUS_MAX_AGE).then(|| {
            err!(
                "the store has not been checked for more than {} s",
                STATUS_MAX_AGE.as_secs(),
                hint = "check whether the disk of {} hangs",
                self.options.directory.display()
            )
        })
    }
}

pub(crate) enum Input {
    Command(Command, oneshot::Sender<Result<()>>),
    Reload(Box<MemberOptions>),
    /// Holds the argument of `Link::stop`.
    Stop(Option<bool>, oneshot::Sender<()>),
}

#[derive(Clone)]
pub struct Link {
    pub(crate) published: Arc<ArcSwap<Published>>,
    challenge: Arc<AtomicU64>,
    inputs: mpsc::Sender<Input>,
    pub(crate) instance: u64,
    pub(crate) callers: Callers,
    inbox: Arc<Inbox>,
    read_position: Arc<dyn Fn() -> Option<Position> + Send + Sync>,
}

impl Link {
    pub(crate) fn new(published: Published) -> (Self, mpsc::Receiver<Input>) {
        let (inputs, receiver) = mpsc::channel(INPUTS_MAX);
        let link = Self {
            published: Arc::new(ArcSwap::from_pointee(published)),
            challenge: Arc::new(random().into()),
            inputs,
            instance: random(),
            callers: Callers::default(),
            inbox: Arc::default(),
            read_position: Arc::new(|| None),
        };
        (link, receiver)
    }

    /// `read` provides [`Response::position`], and may block.
    #[must_use]
    pub fn with_position(
        self,
        read: impl Fn() -> Option<Position> + Send + Sync + 'static,
    ) -> Self {
        Self {
            read_position: Arc::new(read),
            ..self
        }
    }

    pub fn status(&self) -> StoreStatus {
        let published = self.published.load();
        let mut status = published.status.clone();
        let stale = published
            .staleness()
            .map(|text| StoreProblem::warning(STALE.id, text));
        status.problems.extend(stale);
        status
    }

    /// The URLs of the REST APIs of `store.members`, with the member records applied.
    pub fn agent_urls(&self) -> BTreeMap<MemberName, String> {
        let published = self.published.load();
        let access = &published.options.access;
        let agents = access.members.iter();
        agents
            .map(|it| (it.name.as_str().into(), access.rest_url(it)))
            .collect()
    }

    /// Waits while this node creates or restarts a store that no other node could provide.
    pub async fn started(&self) {
        let started = async {
            while self.published.load().is_starting {
                sleep(START_POLL_INTERVAL).await;
            }
        };
        let _ = timeout(START_TIMEOUT, started).await;
    }

    /// Applies the reloadable options, or none if that would be unsafe.
    pub fn reload(&self, new: &MemberOptions) -> Result<()> {
        let published = self.published.load();
        let options = published.options.reloaded(new, published.members.len())?;
        let sent = self.inputs.try_send(Input::Reload(Box::new(options)));
        sent.map_err(|_| busy())
    }

    /// Waits until a reload with this secret has taken effect.
    pub async fn settled(&self, secret: &Secret) -> Result<()> {
        let is_settled = |it: &Published| it.secret == *secret && it.is_settled;
        let settled = async {
            while !is_settled(&self.published.load()) {
                sleep(START_POLL_INTERVAL).await;
            }
        };
        timeout(START_TIMEOUT, settled).await.map_err(|_| {
            err!(
                "etcd has not reached a quorum",
                hint = "see pgherd store status"
            )
        })
    }

    /// The messages that other agents send with [`crate::Agents::deliver`].
    pub fn deliveries(&self) -> mpsc::Receiver<Delivery> {
        self.inbox.open()
    }

    /// Stops the supervisor, and etcd too unless the cluster is in maintenance mode. A witness does
    /// not know whether it is, and passes `None`.
    pub async fn stop(&self, is_paused: Option<bool>) {
        let (done, stopped) = oneshot::channel();
        let stop = async {
            let _ = self.inputs.send(Input::Stop(is_paused, done)).await;
            let _ = stopped.await;
        };
        if timeout(STOP_TIMEOUT, stop).await.is_err() {
            log::warn!("could not stop etcd: {}", busy());
        }
    }

    /// Handles the body of `POST /store`. An error means that the request is not authentic or not
    /// meant for this agent. After an operator's command, the field `audit` describes it to the caller.
    pub async fn receive(&self, envelope: &Value) -> Result<Value> {
        let received = self.published.load_full();
        let request = Request::open(envelope, &received.secret).map_err(RequestError::into_wire)?;
        let MemberOptions { scope, name, .. } = &received.options;
        if request.scope != *scope || request.to != *name {
            let (name, scope) = (name.clone(), scope.clone());
            return Err(RequestError::OtherAgent { name, scope }.into());
        }
        if let Some((name, report)) = request.from {
            self.callers.note(name, report);
        }
        let operation = request.command.as_ref().and_then(|(_, it)| it.operation());
        let keys = match &request.command {
            Some((_, Command::Keys(reader))) => {
                Some(KeyPair::generate()?.encrypt(reader, &*received.keys)?)
            }
            _ => None,
        };
        let wants_keys = keys.is_some();
        let result = match request.command.filter(|_| !wants_keys) {
            Some((challenge, command)) => self.execute(challenge, command).await,
            None => Ok(Value::Null),
        };
        let read = self.read_position.clone();
        let position = match wants_keys {
            true => timeout(POSITION_TIMEOUT, crate::blocking(move || read())).await,
            false => Ok(None),
        };
        let published = self.published.load();
        let response = Response {
            position: position.unwrap_or_else(|_| Some(Err(err!("reading the WAL has timed out")))),
            conditions: match published.report.role {
                Role::Witness => problems::to_relay(),
                Role::Primary | Role::Replica => Vec::new(),
            },
            instance: Some(self.instance),
            time_ms: Some(crate::message::system_time_ms()),
            nonce: request.nonce,
            challenge: self.challenge.load(Ordering::SeqCst),
            report: published.report.clone(),
            status: self.status(),
            members: published.members.clone(),
            keys,
            error: result.as_ref().err().cloned(),
            result: result.unwrap_or_default(),
        };
        let mut envelope = response.seal(&received.secret);
        if let Some(operation) = operation {
            let refusal = response.error.map(|it| it.to_string());
            envelope["audit"] =
                json!({"operation": operation, "user": request.user, "refusal": refusal});
        }
        Ok(envelope)
    }

    async fn execute(&self, challenge: u64, command: Command) -> Result<Value> {
        self.challenge
            .compare_exchange(challenge, random(), Ordering::SeqCst, Ordering::SeqCst)
            .map_err(|_| {
                err!(
                    "another command was received at the same time",
                    hint = "try again"
                )
            })?;
        match command {
            Command::NewKey => self.inbox.new_key(),
            Command::Deliver(message) => timeout(COMMAND_TIMEOUT, self.inbox.deliver(&message))
                .await
                .map_err(|_| busy())?,
            Command::RecoverFrom(keys) => {
                let command = Command::Recover(self.inbox.decrypt(&keys)?);
                self.command(command).await.map(|()| Value::Null)
            }
            command => self.command(command).await.map(|()| Value::Null),
        }
    }

    /// Has the supervisor execute a command.
    pub async fn command(&self, command: Command) -> Result<()> {
        let (responder, result) = oneshot::channel();
        let sent = self.inputs.try_send(Input::Command(command, responder));
        sent.map_err(|_| busy())?;
        match timeout(COMMAND_TIMEOUT, result).await {
            Ok(Ok(result)) => result,
            _ => Err(busy()),
        }
    }
}

fn busy() -> Error {
    err!(
        "the supervisor of the managed store does not respond",
        hint = "check this node's disks and log"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Access;

    fn link() -> (Link, mpsc::Receiver<Input>, Secret) {
        let secret = Secret::generate();
        let options = MemberOptions {
            access: Access {
                members: Vec::new(),
                secret: Some(secret.clone()),
                own: None,
                https: None,
            },
            namespace: "/service".into(),
            scope: "demo".into(),
            name: "a".into(),
            directory: "/none".into(),
            data_dir: "/none".into(),
            binary: "etcd".into(),
            host: "a".into(),
            listen_host: None,
            port: 2479,
            ctl: Value::Null,
            site: None,
        };
        let (link, inputs) = Link::new(Published {
            at: pgherd_clock::boottime(),
            options,
            secret: secret.clone(),
            report: Report::default(),
            status: StoreStatus::default(),
            members: Vec::new(),
            keys: Arc::default(),
            is_starting: false,
            is_settled: false,
        });
        (link, inputs, secret)
    }

    fn request(to: &str, command: Option<(u64, Command)>) -> Request {
        Request {
            scope: "demo".into(),
            to: to.into(),
            nonce: 7,
            command,
            from: None,
            user: None,
        }
    }

    #[tokio::test]
    async fn only_a_signed_request_for_this_agent_gets_a_response() {
        let (link, _inputs, secret) = link();
        let response = link.receive(&request("a", None).seal(&secret)).await;
        let response = response.unwrap();
        assert_eq!(Response::open(&response, &secret).unwrap().nonce, 7);
        let other_secret = request("a", None).seal(&Secret::generate());
        let other_agent = request("b", None).seal(&secret);
        for rejected in [other_secret, other_agent, response, Value::Null] {
            assert!(link.receive(&rejected).await.is_err(), "{rejected}");
        }
    }

    #[tokio::test]
    async fn a_command_that_is_sent_twice_is_executed_once() {
        let (link, mut inputs, secret) = link();
        let challenge = link.challenge.load(Ordering::SeqCst);
        let envelope = request("a", Some((challenge, Command::Restart))).seal(&secret);
        let error = async || {
            let response = link.receive(&envelope).await.unwrap();
            Response::open(&response, &secret).unwrap().error
        };
        let supervisor = async {
            let Some(Input::Command(Command::Restart, responder)) = inputs.recv().await else {
                panic!("the command must reach the supervisor");
            };
            responder.send(Ok(())).unwrap();
        };
        assert_eq!(tokio::join!(error(), supervisor).0, None);
        assert!(error().await.is_some());
        assert!(inputs.is_empty());
    }

    #[test]
    fn a_reload_cannot_cut_a_member_off_from_its_store() {
        let single = link().0.published.load().options.clone();
        let mut listed = single.clone();
        listed.access.members = vec![crate::Agent {
            name: "a".into(),
            address: "a:8008".into(),
        }];
        listed.access.secret = Some(Secret::generate());
        assert_eq!(single.reloaded(&listed, 1), Ok(listed.clone()));
        assert!(single.reloaded(&listed, 3).is_err(), "another secret");
        assert!(single.reloaded(&single, 3).is_err(), "no list");
    }
}
