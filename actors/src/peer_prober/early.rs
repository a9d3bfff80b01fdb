//! Early failover: probes the leader, and queries the other members about it
//! (`crates/kernel/src/early.rs`).
//!
//! Any response within 1.5 s shows that the leader is alive, including an unexpected HTTP status, a
//! rejected certificate, or a single byte from PostgreSQL. An accepted connection does not: Linux
//! accepts connections for a frozen process, and a proxy accepts them for a dead one. An agent that
//! resigns overrules PostgreSQL, which also responds during crash recovery and on a hung disk. A
//! probe that cannot be sent to both is inconclusive, unless the other one responds.

use super::{PeerProber, route};
use crate::mailbox;
use crate::peer_client::connect::connect;
use crate::peer_client::{PeerClient, failure};
use actix::fut::wrap_future;
use actix::prelude::*;
use awc::http::{Method, StatusCode};
use futures_util::future::{Either, join_all, select};
use pgherd_api::early::{ReachRequest, ReachResponse, VoteRequest, VoteResponse};
use pgherd_http_client::resolver::Resolution;
use pgherd_log_once::LogOnce;
use pgherd_messages::coordinator::EarlyResponse;
use pgherd_messages::node::STAND_IN_HEADER;
use pgherd_types::early::{ContactMember, PollMembers, RequestFencingVotes};
use pgherd_types::{
    Contact, Error, FencingVote, MemberName, PeerTarget, RESIGNATION_HEADER, Reach, Result, bail,
    err,
};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

/// A member that has not responded by then has missed one probe.
const CONTACT_TIMEOUT: Duration = Duration::from_millis(500);
/// A late response is still accepted up to this limit. On a slow network every response is late.
const LATE_RESPONSE_TIMEOUT: Duration = Duration::from_millis(1500);
/// PostgreSQL is probed too if the agent has not responded by then.
const POSTGRES_PROBE_DELAY: Duration = Duration::from_millis(150);

/// Responses are a few dozen bytes long.
const RESPONSE_LIMIT: usize = 1 << 16;

impl PeerProber {
    pub(super) fn contact_member(&self, query: ContactMember, ctx: &mut Context<Self>) {
        let (client, to) = (self.client.clone(), self.early.clone());
        let report = move |member: &MemberName, contact| {
            let member = member.clone();
            mailbox::send(&to, EarlyResponse::Contact { member, contact });
        };
        ctx.spawn(wrap_future(async move {
            let mut response = pin!(contact(&client, &query));
            match tokio::time::timeout(CONTACT_TIMEOUT, &mut response).await {
                Ok(contact) => report(&query.member, contact),
                Err(_) => {
                    report(&query.member, timed_out(&client, &query));
                    let late =
                        tokio::time::timeout(LATE_RESPONSE_TIMEOUT - CONTACT_TIMEOUT, response)
                            .await;
                    if late == Ok(Contact::Responded) {
                        report(&query.member, Contact::Responded);
                    }
                }
            }
        }));
    }
}

/// A probe that is still waiting for its first address has not been sent.
fn timed_out(client: &PeerClient, query: &ContactMember) -> Contact {
    let agent = query.api_url.as_deref().map(|url| client.resolution(url));
    let server = query.server.as_ref();
    let server = server.map(|(host, _)| client.resolver().resolution(host));
    match (agent, server) {
        (None | Some(Resolution::Unknown), _) | (_, Some(Resolution::Unknown)) => {
            Contact::Inconclusive
        }
        _ => Contact::Silent,
    }
}

/// A refusal at a remembered address may come from another host, so it is not definite.
fn qualified(contact: Contact, resolution: Resolution) -> Contact {
    match (contact, resolution) {
        (Contact::Refused, Resolution::Remembered) => Contact::Silent,
        _ => contact,
    }
}

/// Any sign of life suffices: a response from the agent, even an error, or one byte from
/// PostgreSQL.
async fn contact(client: &PeerClient, query: &ContactMember) -> Contact {
    let agent = pin!(probe_agent(client, query));
    let server = pin!(async {
        tokio::time::sleep(POSTGRES_PROBE_DELAY).await;
        probe_server(client, query).await
    });
    match select(agent, server).await {
        Either::Left((Contact::Responded, _)) | Either::Right((Contact::Responded, _)) => {
            Contact::Responded
        }
        Either::Left((Contact::Resigned, _)) => Contact::Resigned,
        // A silent server must not turn this into a timeout.
        Either::Left((Contact::Inconclusive, _)) => {
            let server = tokio::time::timeout(POSTGRES_PROBE_DELAY, probe_server(client, query));
            both(
                Contact::Inconclusive,
                server.await.unwrap_or(Contact::Silent),
            )
        }
        // Nothing is listening on the agent's port, so probe PostgreSQL immediately.
        Either::Left((agent, _)) => both(agent, probe_server(client, query).await),
        Either::Right((server, agent)) => both(agent.await, server),
    }
}

fn both(agent: Contact, server: Contact) -> Contact {
    match (agent, server) {
        (Contact::Resigned, _) => Contact::Resigned,
        (Contact::Responded, _) | (_, Contact::Responded) => Contact::Responded,
        (Contact::Inconclusive, _) | (_, Contact::Inconclusive) => Contact::Inconclusive,
        (Contact::Refused, Contact::Refused) => Contact::Refused,
        _ => Contact::Silent,
    }
}

async fn probe_agent(client: &PeerClient, query: &ContactMember) -> Contact {
    let Some(api_url) = &query.api_url else {
        return Contact::Inconclusive;
    };
    let url = route(api_url, "liveness");
    let Ok(request) = client.repeated_request(Method::GET, &query.member, &url) else {
        return Contact::Inconclusive;
    };
    match request.timeout(LATE_RESPONSE_TIMEOUT).send().await {
        Ok(response) if response.headers().contains_key(RESIGNATION_HEADER) => Contact::Resigned,
        Ok(response) if response.headers().contains_key(STAND_IN_HEADER) => Contact::Refused,
        Ok(_) => Contact::Responded,
        Err(e) => qualified(failure::contact_of(&url, &e), client.resolution(&url)),
    }
}

async fn probe_server(client: &PeerClient, query: &ContactMember) -> Contact {
    let Some((host, port)) = &query.server else {
        return Contact::Silent;
    };
    let resolver = client.resolver();
    let probe =
        async { pgherd_postgres::probe_member(connect(resolver, host, *port).await?).await };
    match probe.await {
        Ok(()) => Contact::Responded,
        Err(e) => qualified(failure::contact_of_io(&e), resolver.resolution(host)),
    }
}

impl PeerProber {
    pub(super) fn poll_members(&self, query: PollMembers, ctx: &mut Context<Self>) {
        let PollMembers {
            round,
            leader,
            members,
        } = query;
        let body = json!(ReachRequest { leader }).to_string();
        let requests = members.into_iter().map(|member| {
            let (client, body) = (self.client.clone(), body.clone());
            let failures = self.failures.clone();
            async move {
                let payload = ask(&client, &member, "reach", body).await;
                let reach = payload.and_then(|payload| read_reach(&payload, &member.name));
                failures.note(&member.name, "could not query leader reachability", &reach);
                Some((member.name, reach.ok()?))
            }
        });
        let requests: Vec<_> = requests.collect();
        ctx.spawn(
            wrap_future::<_, Self>(join_all(requests)).map(move |payload, prober, _| {
                let responses = payload.into_iter().flatten().collect();
                mailbox::send(&prober.early, EarlyResponse::Members { round, responses });
            }),
        );
    }

    pub(super) fn request_fencing_votes(
        &self,
        query: RequestFencingVotes,
        ctx: &mut Context<Self>,
    ) {
        let RequestFencingVotes {
            round,
            revision,
            leader,
            voters,
        } = query;
        let revision = Some(revision);
        let body = json!(VoteRequest { leader, revision }).to_string();
        let requests = voters.into_iter().map(|voter| {
            let (client, body) = (self.client.clone(), body.clone());
            let failures = self.failures.clone();
            async move {
                let payload = ask(&client, &voter, "pledge", body).await;
                let fencing_vote =
                    payload.and_then(|payload| read_fencing_vote(&payload, &voter.name));
                failures.note(&voter.name, "could not get a fencing vote", &fencing_vote);
                fencing_vote.ok()
            }
        });
        let requests: Vec<_> = requests.collect();
        ctx.spawn(
            wrap_future::<_, Self>(join_all(requests)).map(move |payload, prober, _| {
                let fencing_votes = payload.into_iter().flatten().collect();
                mailbox::send(
                    &prober.early,
                    EarlyResponse::FencingVotes {
                        round,
                        fencing_votes,
                    },
                );
            }),
        );
    }
}

/// The last error for each member and request type. A partitioned standby retries every second,
/// possibly for hours.
#[derive(Default)]
pub(super) struct RequestFailures(RefCell<BTreeMap<(MemberName, &'static str), LogOnce<Error>>>);

impl RequestFailures {
    /// Logs a failure unless it repeats the previous one. Returns whether it was logged.
    fn note<T>(&self, member: &MemberName, what: &'static str, response: &Result<T>) -> bool {
        let (mut known, query) = (self.0.borrow_mut(), (member.clone(), what));
        let Err(cause) = response else {
            known.remove(&query);
            return false;
        };
        let is_new = known.entry(query).or_default().is_new(cause);
        if is_new {
            log::info!("early failover: {what} from {member}: {cause}");
        }
        is_new
    }
}

/// Sends a request to one member, with that member's timeout.
async fn ask(client: &PeerClient, member: &PeerTarget, path: &str, body: String) -> Result<Value> {
    let timeout = Duration::from_millis(member.timeout_ms);
    let response = tokio::time::timeout(timeout, post(client, member, path, body)).await;
    response.map_err(|_| err!("no response within {} ms", member.timeout_ms))?
}

async fn post(client: &PeerClient, member: &PeerTarget, path: &str, body: String) -> Result<Value> {
    let url = route(&member.api_url, path);
    let request = client
        .request_with_login(Method::POST, &member.name, &url)?
        .timeout(Duration::from_millis(member.timeout_ms))
        .content_type("application/json");
    let mut response = request.send_body(body).await.map_err(Error::new)?;
    let payload = response
        .body()
        .limit(RESPONSE_LIMIT)
        .await
        .map_err(Error::new)?;
    if response.status() != StatusCode::OK {
        let status = response.status();
        bail!("{status}: {}", String::from_utf8_lossy(&payload));
    }
    serde_json::from_slice(&payload).map_err(Error::from)
}

fn read_reach(payload: &Value, member: &MemberName) -> Result<Reach> {
    let reach = ReachResponse::from(payload).reach_of(member);
    reach.map_err(Error::new)
}

fn read_fencing_vote(payload: &Value, voter: &MemberName) -> Result<FencingVote> {
    let vote = VoteResponse::from(payload).vote_of(voter);
    vote.map_err(Error::new)
}

#[cfg(test)]
mod tests {
    use super::super::response_tests::{Behaviour, http, member};
    use super::*;
    use crate::peer_client::Peers;
    use pgherd_http_client::resolver::Resolver;
    use pgherd_testkit::ports::lasting_port;
    use pgherd_types::{Lsn, Revision, Timeline};
    use std::sync::atomic::{AtomicBool, Ordering};

    /// Probes a leader with this agent URL and PostgreSQL port.
    async fn of(agent: String, server: u16) -> Contact {
        let client = PeerClient::new(Default::default());
        let query = ContactMember {
            member: "pg1".into(),
            api_url: Some(agent),
            server: Some(("127.0.0.1".to_owned(), server)),
        };
        contact(&client, &query).await
    }

    async fn server(behaviour: Behaviour) -> u16 {
        let url = member(behaviour, None).await;
        let port = url
            .rsplit(':')
            .next()
            .and_then(|rest| rest.split('/').next());
        port.expect("a port").parse().expect("a port")
    }

    #[actix_rt::test]
    async fn any_response_shows_that_the_leader_is_alive() {
        let closed_port = || format!("http://127.0.0.1:{}/patroni", lasting_port());
        for status_line in ["200 OK", "421 Misdirected Request", "503 Any"] {
            let agent = member(http(status_line, ""), None).await;
            assert_eq!(
                of(agent, lasting_port()).await,
                Contact::Responded,
                "{status_line}"
            );
        }
        let says_a_byte = server(Behaviour::Says("N".to_owned())).await;
        assert_eq!(of(closed_port(), says_a_byte).await, Contact::Responded);
        assert_eq!(of(closed_port(), lasting_port()).await, Contact::Refused);
        // a proxy accepts for a server that is down
        let hangs_up = server(Behaviour::HangsUp).await;
        assert_eq!(of(closed_port(), hangs_up).await, Contact::Refused);
    }

    #[actix_rt::test]
    async fn a_name_that_does_not_resolve_is_no_evidence_against_the_leader() {
        static RESOLVES: AtomicBool = AtomicBool::new(false);
        let client = PeerClient::new(Peers::with_resolver(Resolver::with(|_| {
            let address = RESOLVES.load(Ordering::SeqCst).then_some([127, 0, 0, 1]);
            Ok(vec![address.ok_or(std::io::ErrorKind::NotFound)?.into()])
        })));
        let at = |agent: u16, server: u16| ContactMember {
            member: "pg1".into(),
            api_url: Some(format!("http://pg1:{agent}/patroni")),
            server: Some(("pg1".to_owned(), server)),
        };
        let dead = at(lasting_port(), lasting_port());
        assert_eq!(contact(&client, &dead).await, Contact::Inconclusive);
        assert_eq!(timed_out(&client, &dead), Contact::Inconclusive);
        let status = super::super::fetch(&client, &dead.member, "http://pg1:1/patroni").await;
        assert!(
            matches!(status, Err(pgherd_types::PeerResponse::Unreadable(_))),
            "{status:?}"
        );
        RESOLVES.store(true, Ordering::SeqCst);
        client
            .resolver()
            .addresses("pg1", Duration::from_secs(5))
            .await
            .unwrap();
        RESOLVES.store(false, Ordering::SeqCst);
        let alive = at(server(http("200 OK", "")).await, lasting_port());
        assert_eq!(contact(&client, &alive).await, Contact::Responded);
        assert_eq!(contact(&client, &dead).await, Contact::Silent);
        assert_eq!(timed_out(&client, &dead), Contact::Silent);
    }

    #[actix_rt::test]
    async fn a_leader_resigns_with_a_header() {
        let head = format!("200 OK\r\n{RESIGNATION_HEADER}: hung_disk");
        let agent = member(http(&head, ""), None).await;
        assert_eq!(of(agent, lasting_port()).await, Contact::Resigned);
    }

    #[actix_rt::test]
    async fn a_stand_in_is_treated_as_a_dead_agent() {
        let head = format!("503 Any\r\n{STAND_IN_HEADER}: true");
        let stand_in = async || member(http(&head, ""), None).await;
        assert_eq!(of(stand_in().await, lasting_port()).await, Contact::Refused);
        let (client, url) = (PeerClient::new(Default::default()), stand_in().await);
        let status = super::super::fetch(&client, &"pg1".into(), &url).await;
        assert!(
            matches!(status, Err(pgherd_types::PeerResponse::Silent(_))),
            "{status:?}"
        );
    }

    #[actix_rt::test]
    async fn a_frozen_process_does_not_respond() {
        let (agent, server) = (
            member(Behaviour::SaysNothing, None).await,
            server(Behaviour::SaysNothing).await,
        );
        let response = tokio::time::timeout(CONTACT_TIMEOUT, of(agent, server)).await;
        assert!(
            response.is_err(),
            "the kernel accepted both connections: {response:?}"
        );
    }

    #[test]
    fn an_unresponsive_member_is_logged_once() {
        let (failures, pg2) = (RequestFailures::default(), MemberName::from("pg2"));
        let is_logged = |response: Result<(), &str>| {
            let response = response.map_err(Into::into);
            failures.note(&pg2, "could not get a fencing vote", &response)
        };
        let (late, refused) = (Err("no answer within 500 ms"), Err("refused"));
        let responses = [late, late, refused, refused, Ok(()), refused];
        assert_eq!(
            responses.map(is_logged),
            [true, false, true, false, false, true]
        );
    }

    async fn fencing_vote_of(document: &Value) -> Result<FencingVote> {
        let voter = PeerTarget {
            name: "pg2".into(),
            api_url: member(http("200 OK", &document.to_string()), None).await,
            timeout_ms: 60_000,
        };
        let client = PeerClient::new(Default::default());
        let payload = ask(&client, &voter, "pledge", "{}".to_owned()).await?;
        read_fencing_vote(&payload, &voter.name)
    }

    #[actix_rt::test]
    async fn only_a_complete_response_from_the_voter_is_a_fencing_vote() {
        let payload = json!({"member": "pg2", "revision": 7, "timeline": 3, "position": 1000});
        let fencing_vote = fencing_vote_of(&payload).await.unwrap();
        assert_eq!(
            (
                fencing_vote.revision,
                fencing_vote.timeline,
                fencing_vote.position
            ),
            (Revision::new(7), Some(Timeline(3)), Lsn(1000))
        );
        for (field, value) in [
            ("member", json!("pg3")),
            ("revision", Value::Null),
            ("timeline", Value::Null),
            ("position", json!("1000")),
        ] {
            let mut damaged = payload.clone();
            damaged[field] = value;
            assert!(fencing_vote_of(&damaged).await.is_err(), "{damaged}");
        }
    }
}
