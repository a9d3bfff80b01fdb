//! Registers the member as a service with the local Consul agent, so that clients can resolve
//! `primary.<scope>.service.consul`. A failure is reported and retried, and never affects the lease.

use super::client::{Client, Request};
use super::failure::Failure;
use super::heartbeat::Heartbeat;
use super::options::Service;
use crate::http::failure::excerpt;
use crate::http::token::Token;
use pgherd_clock::{boottime, left_until};
use pgherd_types::{DcsError, Error, Instant, MemberDoc, MemberName, Role, ServerPhase, err};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(2);
/// How often the registration is compared with that in the Consul agent, which may have lost it.
const VERIFY_INTERVAL: Duration = Duration::from_secs(30);
/// Consul removes a service whose check has failed for this many times the TTL.
const DEREGISTER_AFTER_TTLS: u64 = 5;
const NAME_CHARS_MAX: usize = 230;

pub(super) struct Registrar {
    client: Rc<Client>,
    scope: String,
    me: MemberName,
    member: RefCell<Option<Described>>,
    /// The heartbeat of a leader that this member replaced, and that did not release the lock.
    replaced: RefCell<Option<Heartbeat>>,
    /// Locked during requests, so that they take effect in order.
    registered: tokio::sync::Mutex<Registered>,
    problem: RefCell<Option<Error>>,
    /// Why the health check fails.
    check_failure: RefCell<Option<Error>>,
}

/// This member, as of its last member key.
#[derive(Clone)]
struct Described {
    doc: MemberDoc,
    ttl: Duration,
}

#[derive(Default)]
struct Registered {
    /// The last registration that was sent, even if it failed.
    definition: Option<Value>,
    /// The Consul agent keeps the token of a registration, and updates the catalog with it.
    token: Option<Token>,
    /// `None` if the outcome of the last request is unknown.
    verified_at: Option<Instant>,
}

impl Registrar {
    pub fn new(client: Rc<Client>, scope: &str, me: MemberName) -> Self {
        Self {
            client,
            scope: scope.to_owned(),
            me,
            member: RefCell::default(),
            replaced: RefCell::default(),
            registered: tokio::sync::Mutex::default(),
            problem: RefCell::default(),
            check_failure: RefCell::default(),
        }
    }

    pub fn describe(&self, doc: &MemberDoc, ttl: Duration) {
        self.member.replace(Some(Described {
            doc: doc.clone(),
            ttl,
        }));
    }

    /// Called before this member tries to acquire the leader lock.
    pub fn acquiring(&self, heartbeat: Option<&Heartbeat>) {
        let replaced = heartbeat.filter(|it| it.leader != self.me && !it.node.is_empty());
        self.replaced.replace(replaced.cloned());
    }

    /// The survey reports this as a failure.
    pub fn problem(&self) -> Option<Error> {
        let problem = self.problem.borrow().clone();
        problem.or_else(|| self.check_failure.borrow().clone())
    }

    pub fn reconcile_in_background(self: &Rc<Self>) {
        if self.member.borrow().is_some() {
            let registrar = self.clone();
            tokio::task::spawn_local(
                async move { registrar.reconcile(boottime() + TIMEOUT).await },
            );
        }
    }

    /// Sends no request if the registration is up to date.
    pub async fn reconcile(&self, deadline: Instant) {
        let deadline = deadline.min(boottime() + TIMEOUT);
        let locked = pgherd_clock::timeout(left_until(deadline), self.registered.lock()).await;
        let Some(mut registered) = locked else { return };
        let problem = self
            .update(&mut registered, deadline)
            .await
            .err()
            .map(|failure| {
                err!(
                    "could not update the registration of service {}",
                    service_name(&self.scope),
                    source = &DcsError::from(failure)
                )
            });
        if let (None, Some(problem)) = (self.problem.replace(problem.clone()), problem) {
            log::info!("{problem}; retrying");
        }
    }

    async fn update(&self, registered: &mut Registered, deadline: Instant) -> Result<(), Failure> {
        let (options, member) = (self.client.options(), self.member.borrow().clone());
        let described = options.service.as_ref().zip(member.as_ref());
        let wanted = described.and_then(|(service, member)| self.definition(service, member));
        if registered.token != options.token {
            (registered.token, registered.verified_at) = (options.token.clone(), None);
        }
        let is_recent = |at: Instant| boottime() < at + VERIFY_INTERVAL;
        if wanted == registered.definition
            && (wanted.is_none() || registered.verified_at.is_some_and(is_recent))
        {
            return Ok(());
        }
        let id = self.service_id(&self.me);
        let services: Value = self
            .client
            .send_once(&Request::get("agent/services"), deadline)
            .await?
            .json()?;
        let present = services.get(&id);
        let has_role = present
            .zip(wanted.as_ref())
            .is_some_and(|(present, wanted)| present["Tags"] == wanted["Tags"]);
        let is_current =
            has_role && wanted == registered.definition && registered.verified_at.is_some();
        registered.verified_at = None;
        // A new definition would inherit the state of the check for the previous role.
        if present.is_some() && !has_role {
            self.put(
                &format!("agent/service/deregister/{id}"),
                &Value::Null,
                deadline,
            )
            .await?;
        }
        registered.definition.clone_from(&wanted);
        if let Some(definition) = wanted.filter(|_| !is_current) {
            self.put("agent/service/register", &definition, deadline)
                .await?;
        }
        if member.is_some_and(|it| matches!(it.doc.role, Some(Role::Primary | Role::StandbyLeader)))
        {
            self.deregister_replaced_leader(deadline).await?;
        }
        registered.verified_at = Some(boottime());
        match (is_current, &registered.definition) {
            (true, _) => self.inspect_check(&id, deadline).await,
            (false, None) => drop(self.check_failure.take()),
            (false, Some(_)) => {}
        }
        Ok(())
    }

    /// Called at least `VERIFY_INTERVAL` after the registration. A check that has not run yet has
    /// no output. A standby that the agent itself reports as unavailable is not a fault of the check.
    async fn inspect_check(&self, id: &str, deadline: Instant) {
        let response = self
            .client
            .send_once(&Request::get("agent/checks"), deadline)
            .await;
        let Ok(checks) = response.and_then(|it| it.json::<Value>()) else {
            return;
        };
        let check = &checks[format!("service:{id}")];
        let output = check["Output"].as_str().unwrap_or_default();
        let fails =
            check["Status"] == "critical" && !output.is_empty() && !output.contains(": 503 ");
        let failure = fails.then(|| {
            err!(
                "the health check of service {} fails, so DNS does not return this member: {}",
                service_name(&self.scope),
                excerpt(output.as_bytes()),
                hint = "make sure that the Consul agent can reach and trust the REST API"
            )
        });
        self.check_failure.replace(failure);
    }

    /// The check of a failed node passes until Consul detects the failure, so DNS would return both
    /// primaries. If the node's Consul agent is alive, it restores the entry with the check's state.
    async fn deregister_replaced_leader(&self, deadline: Instant) -> Result<(), Failure> {
        let Some(former) = self.replaced.take() else {
            return Ok(());
        };
        let entry = json!({"Node": former.node, "ServiceID": self.service_id(&former.leader)});
        match self.put("catalog/deregister", &entry, deadline).await {
            Err(Failure::NoResponse { cause, .. }) if cause.cause().contains("Unknown service") => {
                Ok(())
            }
            result => result,
        }
    }

    async fn put(&self, path: &str, body: &Value, deadline: Instant) -> Result<(), Failure> {
        self.client
            .send_once(&Request::put(path, body), deadline)
            .await
            .map(drop)
    }

    fn service_id(&self, member: &MemberName) -> String {
        format!("{}/{member}", self.scope)
    }

    /// `None` if the member serves no clients.
    fn definition(&self, service: &Service, Described { doc, ttl }: &Described) -> Option<Value> {
        let is_running = doc.state == ServerPhase::Running.as_str();
        let roles: &[&str] = match doc.role.filter(|_| is_running)? {
            Role::Primary => &["primary", "master"],
            Role::Replica => &["replica"],
            Role::StandbyLeader => &["standby-leader"],
            Role::Promoted | Role::Demoted | Role::Uninitialized => return None,
        };
        let mut tags = service.tags.clone();
        tags.sort();
        tags.extend(roles.iter().map(|&role| role.to_owned()));
        let (address, port) = doc.endpoint()?;
        let api_url = doc.api_url.as_deref()?;
        let mut check = json!({
            "HTTP": format!("{}/{}", api_url.strip_suffix("/patroni").unwrap_or(api_url), roles[0]),
            "Interval": service.check_interval,
            "DeregisterCriticalServiceAfter": format!("{}s", ttl.as_secs() * DEREGISTER_AFTER_TTLS),
        });
        // A check fails until its first run, which can take a whole interval.
        if doc.role != Some(Role::Replica) {
            check["Status"] = "passing".into();
        }
        if let Some(name) = &service.check_tls_server_name {
            check["TLSServerName"] = name.as_str().into();
        }
        // With `EnableTagOverride`, the catalog could bring back the tags of an earlier role.
        Some(json!({
            "ID": self.service_id(&self.me),
            "Name": service_name(&self.scope),
            "Address": address,
            "Port": port,
            "Tags": tags,
            "Check": check,
        }))
    }
}

/// A valid DNS label, by the rule that Patroni uses.
fn service_name(scope: &str) -> String {
    let mut name = String::new();
    for c in scope.chars().flat_map(char::to_lowercase) {
        match c {
            'a'..='z' | '0'..='9' | '-' => name.push(c),
            '.' | '_' | ' ' => name.push('-'),
            other => name.push_str(&format!("u{:04}", u32::from(other))),
        }
    }
    name.truncate(NAME_CHARS_MAX);
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_service_name_is_a_dns_label() {
        assert_eq!(service_name("Shop_DB.eu 1/ä"), "shop-db-eu-1u0047u0228");
        assert_eq!(service_name(&"a".repeat(300)).len(), NAME_CHARS_MAX);
    }
}
