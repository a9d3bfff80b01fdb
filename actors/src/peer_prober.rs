//! Queries other members for their status before an election, concurrently and each with its own
//! timeout.

mod early;
mod failsafe;

use crate::peer_client::resolver::Resolution;
use crate::peer_client::{PeerClient, SharedPeers, failure};
use actix::fut::wrap_future;
use actix::prelude::*;
use awc::http::{Method, StatusCode};
use futures_util::future::join_all;
use pgherd_messages::coordinator::{EarlyResponse, FailsafeAcksReceived, PeersProbed};
use pgherd_messages::node::STAND_IN_HEADER;
use pgherd_messages::peer_prober::{ProbePeers, ProberCommand};
use pgherd_types::{
    Candidacy, Instant, Lsn, MemberName, PeerReport, PeerResponse, PeerStatus, PeerTarget,
    RefusedRequest, Revision, StoreDescription, Tags, Timeline, addressee,
};
use serde_json::Value;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// A status document has a few kilobytes.
const BODY_LIMIT: usize = 1 << 20;

pub struct PeerProber {
    coordinator: Recipient<PeersProbed>,
    agreed: Recipient<FailsafeAcksReceived>,
    early: Recipient<EarlyResponse>,
    client: Rc<PeerClient>,
    failures: Rc<early::RequestFailures>,
    store: StoreDescription,
}

impl PeerProber {
    /// Must be created on the thread that it runs on.
    pub fn new(
        coordinator: Recipient<PeersProbed>,
        agreed: Recipient<FailsafeAcksReceived>,
        early: Recipient<EarlyResponse>,
        peers: SharedPeers,
        store: StoreDescription,
    ) -> Self {
        Self {
            coordinator,
            agreed,
            early,
            client: Rc::new(PeerClient::new(peers)),
            failures: Rc::default(),
            store,
        }
    }
}

impl Actor for PeerProber {
    type Context = Context<Self>;
    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(crate::mailbox::MAILBOX_CAPACITY);
    }
}

impl Handler<ProberCommand> for PeerProber {
    type Result = ();
    fn handle(&mut self, command: ProberCommand, ctx: &mut Self::Context) {
        match command {
            ProberCommand::ProbePeers(query) => self.probe_peers(query, ctx),
            ProberCommand::RequestFailsafeAcks(query) => self.request_failsafe_acks(query, ctx),
            ProberCommand::ContactMember(query) => self.contact_member(query, ctx),
            ProberCommand::PollMembers(query) => self.poll_members(query, ctx),
            ProberCommand::RequestFencingVotes(query) => self.request_fencing_votes(query, ctx),
        }
    }
}

impl PeerProber {
    fn probe_peers(&self, query: ProbePeers, ctx: &mut Context<Self>) {
        let ProbePeers {
            round,
            peers,
            purpose,
        } = query;
        let probes: Vec<_> = peers
            .into_iter()
            .map(|peer| ask(self.client.clone(), peer, purpose))
            .collect();
        ctx.spawn(
            wrap_future::<_, Self>(join_all(probes)).map(move |reports, prober, _| {
                crate::mailbox::send(&prober.coordinator, PeersProbed { round, reports });
            }),
        );
    }
}

/// Queries a member's status. `purpose` prefixes the log message on failure.
pub(crate) async fn ask(client: Rc<PeerClient>, peer: PeerTarget, purpose: &str) -> PeerReport {
    let PeerTarget {
        name,
        api_url,
        timeout_ms,
    } = peer;
    let timeout = Duration::from_millis(timeout_ms);
    let late = |_| match client.resolution(&api_url) {
        Resolution::Unknown => PeerResponse::Unreadable(format!(
            "its host name was not resolved within {timeout_ms} ms"
        )),
        Resolution::Current | Resolution::Remembered => {
            PeerResponse::Silent(format!("no response within {timeout_ms} ms"))
        }
    };
    let url = with_fresh_observation(&api_url);
    let response = tokio::time::timeout(timeout, status_of(&client, &name, &url))
        .await
        .unwrap_or_else(late);
    match &response {
        PeerResponse::Silent(cause) => {
            log::info!("{purpose}: could not get the status of {name} at {api_url}: {cause}")
        }
        PeerResponse::Unreadable(cause) => {
            log::error!(
                "{purpose}: could not read the status of {name} at {api_url}: {cause}; hint: check \
                 that member's certificate and restapi.connect_address"
            );
        }
        PeerResponse::Status(_) => {}
    }
    PeerReport { name, response }
}

/// The last switchover or failover that this member refused. Patroni does not report it.
pub(crate) async fn refused_request(
    client: &PeerClient,
    name: &MemberName,
    api_url: &str,
) -> Option<RefusedRequest> {
    let document = fetch(client, name, api_url).await.ok()?;
    let refused = document.get("pgherd")?.get("refused_request")?;
    let cause = refused.get("why")?.as_str()?.to_owned();
    Some(RefusedRequest {
        mod_revision: Revision::new(refused.get("revision")?.as_i64()?),
        cause,
    })
}

/// `look=now` makes pgherd check PostgreSQL before responding. Patroni always does, and ignores the
/// parameter.
fn with_fresh_observation(api_url: &str) -> String {
    format!(
        "{api_url}{}look=now",
        if api_url.contains('?') { '&' } else { '?' }
    )
}

/// `http://host:port/failsafe` of `http://host:port/patroni`.
fn route(api_url: &str, path: &str) -> String {
    let base = api_url
        .rsplit_once("/patroni")
        .map_or(api_url, |(base, _)| base);
    format!("{}/{path}", base.trim_end_matches('/'))
}

async fn status_of(client: &PeerClient, name: &MemberName, url: &str) -> PeerResponse {
    let requested_at = pgherd_clock::boottime();
    match fetch(client, name, url).await {
        Ok(document) => match read_status(&document, requested_at, pgherd_clock::boottime()) {
            Some(reported) => PeerResponse::Status(reported),
            None => PeerResponse::Silent(PeerResponse::NO_POSITION.to_owned()),
        },
        Err(response) => response,
    }
}

/// Fetches a status document. A response from a different member is an error.
pub(crate) async fn fetch(
    client: &PeerClient,
    name: &MemberName,
    url: &str,
) -> Result<Value, PeerResponse> {
    let unreadable = |cause: String| PeerResponse::Unreadable(cause);
    let request = client.request(Method::GET, name, url).map_err(unreadable)?;
    let mut response = request
        .send()
        .await
        .map_err(|e| failure::answer_of(url, &e))?;
    if response.headers().contains_key(STAND_IN_HEADER) {
        return Err(PeerResponse::Silent("the agent is not running".to_owned()));
    }
    let status = response.status();
    let body = response
        .body()
        .limit(BODY_LIMIT)
        .await
        .map_err(|e| unreadable(format!("the response was truncated: {e}")))?;
    if status == StatusCode::MISDIRECTED_REQUEST {
        return Err(unreadable(format!(
            "a different member responded: {}",
            String::from_utf8_lossy(&body)
        )));
    }
    let document = serde_json::from_slice(&body).ok().filter(is_status);
    let document =
        document.ok_or_else(|| unreadable(format!("status {status} without a status document")))?;
    match other_identity(&document, client.scope(), name) {
        Some(other) => Err(unreadable(format!("a different member responded: {other}"))),
        None => Ok(document),
    }
}

/// The status code only reflects the member's role, so the body is checked instead.
fn is_status(document: &Value) -> bool {
    ["state", "role", "xlog", "wal"]
        .iter()
        .any(|key| document.get(key).is_some())
}

/// The member that the document describes, if it is not the expected one. Old versions omit the
/// name.
fn other_identity(document: &Value, scope: &str, name: &MemberName) -> Option<String> {
    let about = document.get("patroni")?;
    let text = |key: &str| about.get(key).and_then(Value::as_str);
    let is_other = |reported: Option<&str>, wanted: &str| {
        reported.is_some_and(|reported| !wanted.is_empty() && reported != wanted)
    };
    let other = is_other(text("name"), name.as_str()) || is_other(text("scope"), scope);
    other.then(|| {
        addressee(
            text("scope").unwrap_or_default(),
            &text("name").unwrap_or(name.as_str()).into(),
        )
    })
}

/// Reads what an election needs from a status document.
fn read_status(
    document: &Value,
    requested_at: Instant,
    responded_at: Instant,
) -> Option<PeerStatus> {
    let xlog = document.get("xlog").or_else(|| document.get("wal"))?;
    let lsn = |key: &str| xlog.get(key).and_then(Value::as_u64).map(Lsn);
    let location = lsn("location");
    let role = document
        .get("role")
        .and_then(Value::as_str)
        .unwrap_or_default();
    let position = location
        .or_else(|| lsn("received_location").max(lsn("replayed_location")))
        .unwrap_or_default();
    let tags = document
        .get("tags")
        .and_then(Value::as_object)
        .map(|given| Tags::read(given).0)
        .unwrap_or_default();
    // pgherd reports the age of its observation. Patroni queries PostgreSQL for every response.
    let own = |name: &str| document.get("pgherd").and_then(|own| own.get(name));
    let age = own("looked_ms_ago").and_then(Value::as_u64);
    Some(PeerStatus {
        is_primary: location.is_some() || matches!(role, "primary" | "master"),
        position,
        timeline: document
            .get("timeline")
            .and_then(Value::as_u64)
            .and_then(|t| u32::try_from(t).ok())
            .map(Timeline),
        streams: streams(document),
        upstream: own("upstream").and_then(|upstream| {
            let port = u16::try_from(upstream.get("port")?.as_u64()?).ok()?;
            Some((upstream.get("host")?.as_str()?.to_owned(), port))
        }),
        recovery_parameters_outdated: own("recovery_parameters_outdated")
            == Some(&Value::Bool(true)),
        priority: tags.priority(),
        safe_slots: safe_slots(document),
        watchdog_failed: document
            .get("watchdog_failed")
            .and_then(Value::as_bool)
            .unwrap_or(false),
        candidacy: own("candidacy")
            .and_then(Value::as_str)
            .map_or_else(Candidacy::default, Candidacy::parse),
        failsafe_ack_ms: own("promised_ms")
            .and_then(Value::as_u64)
            .unwrap_or_default(),
        observed_at: age.map_or(requested_at, |ms| {
            responded_at.minus(Duration::from_millis(ms))
        }),
    })
}

/// A standby that does not stream has no `replication_state`. Patroni also leaves it out when it
/// does not know.
fn streams(document: &Value) -> Option<bool> {
    // The WAL receiver of a standby that has just lost its upstream may not have exited yet.
    if document
        .pointer("/pgherd/upstream")
        .is_some_and(Value::is_null)
    {
        return Some(false);
    }
    match document.get("replication_state").and_then(Value::as_str) {
        Some(state) => Some(state == "streaming"),
        None => document.get("pgherd").map(|_| false),
    }
}

/// Only pgherd reports which logical slots are safe to use.
fn safe_slots(document: &Value) -> Option<BTreeSet<String>> {
    let names = document.get("pgherd")?.get("safe_slots")?.as_array()?;
    Some(
        names
            .iter()
            .filter_map(Value::as_str)
            .map(str::to_owned)
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_standby_streams_only_if_it_has_an_upstream() {
        let standby = |upstream: Value| {
            let reported = read(
                json!({"xlog": {}, "replication_state": "streaming", "pgherd": {"upstream": upstream}}),
            );
            reported.map(|reported| (reported.streams, reported.upstream))
        };
        let connected = standby(json!({"host": "pg1", "port": 5432}));
        assert_eq!(
            connected,
            Some((Some(true), Some(("pg1".to_owned(), 5432))))
        );
        assert_eq!(standby(Value::Null), Some((Some(false), None)));
    }

    fn read(document: Value) -> Option<PeerStatus> {
        read_status(
            &document,
            Instant::from_millis(1_000),
            Instant::from_millis(1_400),
        )
    }

    #[test]
    fn the_status_of_patroni_and_pgherd_replicas_is_parsed() {
        let patroni = json!({"role": "replica", "timeline": 3, "xlog": {"received_location": 10, "replayed_location": 12}});
        let reported = read(patroni).unwrap();
        assert_eq!(
            (reported.is_primary, reported.position, reported.timeline),
            (false, Lsn(12), Some(Timeline(3)))
        );
        assert_eq!(
            reported.observed_at,
            Instant::from_millis(1_000),
            "the observation is no older than the request"
        );
        let ours = json!({"role": "replica", "xlog": {"received_location": 10}, "pgherd": {"looked_ms_ago": 900}});
        assert_eq!(read(ours).unwrap().observed_at, Instant::from_millis(500));
    }

    #[test]
    fn only_pgherd_reports_safe_slots() {
        let of =
            |own: Value| read(json!({"xlog": {"received_location": 1}, "pgherd": own})).unwrap();
        let needed = ["a".to_owned(), "b".to_owned()].into();
        assert_eq!(of(json!({"safe_slots": ["a", "x"]})).lacks(&needed), ["b"]);
        assert_eq!(of(json!({"safe_slots": []})).lacks(&needed), ["a", "b"]);
        assert_eq!(of(json!({})).lacks(&needed), [""; 0]);
    }

    #[test]
    fn whether_wal_is_streamed_to_a_member_is_in_its_status() {
        let of = |more: Value| {
            let mut document = json!({"role": "replica", "xlog": {"received_location": 1}});
            document
                .as_object_mut()
                .unwrap()
                .extend(more.as_object().unwrap().clone());
            read(document).unwrap().streams
        };
        assert_eq!(of(json!({"replication_state": "streaming"})), Some(true));
        assert_eq!(
            of(json!({"replication_state": "in archive recovery"})),
            Some(false)
        );
        assert_eq!(
            (of(json!({"pgherd": {}})), of(json!({}))),
            (Some(false), None)
        );
    }

    #[test]
    fn a_primary_is_recognised_by_role_or_position() {
        assert!(read(json!({"xlog": {"location": 5}})).unwrap().is_primary);
        assert!(
            read(json!({"role": "master", "wal": {"received_location": 5}}))
                .unwrap()
                .is_primary
        );
    }

    #[test]
    fn tags_determine_the_priority_and_a_position_is_required() {
        let with = |tags: Value| {
            read(json!({"tags": tags, "xlog": {"received_location": 1}}))
                .unwrap()
                .priority
        };
        assert_eq!(with(json!({})), 1);
        assert_eq!(with(json!({"failover_priority": 5})), 5);
        assert_eq!(
            with(json!({"failover_priority": "0"})),
            0,
            "as its own node reads it"
        );
        assert_eq!(with(json!({"nofailover": true, "failover_priority": 5})), 0);
        for useless in [
            json!({}),
            json!([]),
            json!("text"),
            json!({"role": "replica"}),
        ] {
            assert_eq!(read(useless.clone()), None, "{useless}");
        }
    }
}

#[cfg(test)]
mod response_tests;
