//! Queries other members for their status before an election, concurrently and each with its own
//! timeout.

mod early;
mod failsafe;

use crate::mailbox;
use crate::peer_client::{PeerClient, SharedPeers, failure};
use actix::fut::wrap_future;
use actix::prelude::*;
use awc::http::{Method, StatusCode};
use futures_util::future::join_all;
use pgherd_api::status::Status;
use pgherd_http_client::resolver::Resolution;
use pgherd_messages::coordinator::{EarlyResponse, FailsafeAcksReceived, PeersProbed};
use pgherd_messages::node::STAND_IN_HEADER;
use pgherd_messages::peer_prober::{ProbePeers, ProberCommand};
use pgherd_types::{
    Error, MemberName, PeerReport, PeerResponse, PeerTarget, RefusedRequest, Silence,
    StoreDescription, err, log_error,
};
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
                mailbox::send(&prober.coordinator, PeersProbed { round, reports });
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
        Resolution::Unknown => PeerResponse::Unreadable(err!(
            "its host name was not resolved within {timeout_ms} ms"
        )),
        Resolution::Current | Resolution::Remembered => {
            PeerResponse::Silent(err!("no response within {timeout_ms} ms").into())
        }
    };
    let url = with_fresh_observation(&api_url);
    let response = tokio::time::timeout(timeout, status_of(&client, &name, &url))
        .await
        .unwrap_or_else(late);
    match &response {
        PeerResponse::Silent(Silence::NoPosition) => {
            log::info!("{purpose}: {name} responds, but its PostgreSQL reports no WAL position")
        }
        PeerResponse::Silent(cause) => {
            log::info!("{purpose}: could not get the status of {name} at {api_url}: {cause}")
        }
        PeerResponse::Unreadable(cause) => log_error!(
            "{purpose}: could not read the status of {name} at {api_url}: {cause}",
            hint = "check that member's certificate and restapi.connect_address"
        ),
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
    let refused = document.pgherd.get()?.refused_request.clone()?;
    Some(RefusedRequest {
        mod_revision: refused.revision?,
        cause: refused.cause?.into(),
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
pub(crate) fn route(api_url: &str, path: &str) -> String {
    let base = api_url
        .rsplit_once("/patroni")
        .map_or(api_url, |(base, _)| base);
    format!("{}/{path}", base.trim_end_matches('/'))
}

async fn status_of(client: &PeerClient, name: &MemberName, url: &str) -> PeerResponse {
    let requested_at = pgherd_clock::boottime();
    match fetch(client, name, url).await {
        Ok(document) => match document.peer_status(requested_at, pgherd_clock::boottime()) {
            Some(reported) => PeerResponse::Status(reported),
            None => PeerResponse::Silent(Silence::NoPosition),
        },
        Err(response) => response,
    }
}

/// Fetches a status document. A response from a different member is an error.
pub(crate) async fn fetch(
    client: &PeerClient,
    name: &MemberName,
    url: &str,
) -> Result<Status, PeerResponse> {
    let unreadable = |cause: Error| PeerResponse::Unreadable(cause);
    let request = client.request(Method::GET, name, url).map_err(unreadable)?;
    let mut response = request
        .send()
        .await
        .map_err(|e| failure::answer_of(url, &e))?;
    if response.headers().contains_key(STAND_IN_HEADER) {
        return Err(PeerResponse::Silent("the agent is not running".into()));
    }
    let status = response.status();
    let body = response
        .body()
        .limit(BODY_LIMIT)
        .await
        .map_err(|e| unreadable(err!("the response was truncated: {e}")))?;
    if status == StatusCode::MISDIRECTED_REQUEST {
        return Err(unreadable(err!(
            "a different member responded: {}",
            String::from_utf8_lossy(&body)
        )));
    }
    Status::of_member(client.scope(), name, status.as_u16(), &body).map_err(unreadable)
}

#[cfg(test)]
mod response_tests;
