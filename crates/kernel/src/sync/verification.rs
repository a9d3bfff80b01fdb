//! Probes the members whose replication connections are not verified yet ([`super::identity`]).

use super::identity::{AgentReport, CONFIRMATION_TIMEOUT};
use crate::View;
use alloc::{string::String, vec::Vec};
use pgherd_types::{
    Instant, MemberDoc, MemberName, PeerReport, PeerResponse, PeerTarget, ServerWal, SyncMode,
    SyncName, Tags, millis,
};

/// The members to probe now, and when the next probe is due.
pub(crate) fn due(view: &View, now: Instant) -> (Vec<PeerTarget>, Option<Instant>) {
    if !verifies(view, now) {
        return (Vec::new(), None);
    }
    let round = view.requests.verification.as_ref();
    let pending = round.filter(|round| round.response.is_none());
    if let Some(until) = pending.and_then(|round| round.blocked_until(now, CONFIRMATION_TIMEOUT)) {
        return (Vec::new(), Some(until));
    }
    let unconfirmed = || view.sync.identities.unconfirmed();
    let peer = |name: &SyncName| {
        let mut apis = view.peers.api_urls();
        let (member, api_url) = apis.find(|(member, _)| SyncName::from(*member) == *name)?;
        Some(PeerTarget {
            name: member.clone(),
            api_url: api_url.clone(),
            timeout_ms: millis(CONFIRMATION_TIMEOUT),
        })
    };
    let peers = unconfirmed().filter(|(_, at)| *at <= now);
    let next = unconfirmed().map(|(_, at)| at).filter(|at| now < *at).min();
    (peers.filter_map(|(name, _)| peer(name)).collect(), next)
}

fn verifies(view: &View, now: Instant) -> bool {
    view.settings.sync_mode() != SyncMode::Off && view.leads(now)
}

/// A member and the address of its PostgreSQL.
pub type StandbyAddress = (MemberName, (String, u16));

/// The servers to query now, and when the next query is due.
pub(crate) fn due_queries(view: &View, now: Instant) -> (Vec<StandbyAddress>, Option<Instant>) {
    let queries = || {
        let queries = view.sync.identities.server_queries();
        queries.filter(|_| verifies(view, now))
    };
    // This primary would vouch for any receiver.
    let is_another =
        |it: &&(String, u16)| MemberDoc::endpoint_of(&view.me.conn_url).as_ref() != Some(it);
    let server = |(name, _): (&SyncName, Instant)| {
        let endpoint = view.peers.endpoint(name.member()).filter(is_another)?;
        Some((name.member().clone(), endpoint.clone()))
    };
    let servers = queries().filter(|(_, at)| *at <= now).filter_map(server);
    let next = queries().map(|(_, at)| at).filter(|at| now < *at).min();
    (servers.collect(), next)
}

/// Applies the result of a query. A position of another system or timeline cannot be compared.
pub(crate) fn queried(
    view: &mut View,
    member: &MemberName,
    wal: Option<ServerWal>,
    sent_at: Instant,
) {
    let own = view
        .postgres
        .get()
        .and_then(|it| Some((it.control()?.system_id, it.serving()?.timeline?)));
    let wal = wal.filter(|wal| Some((wal.system_id, wal.timeline)) == own);
    let (name, position) = (SyncName::from(member), wal.map(|wal| wal.flushed));
    let key = view.cluster.get().and_then(|it| it.members.get(member));
    let has_other_source = |tags: &Tags| {
        tags.nostream
            || tags
                .replicatefrom
                .as_ref()
                .is_some_and(|it| *it != view.me.name.0)
    };
    if key.is_some_and(|it| has_other_source(&it.doc.tags)) {
        view.sync.identities.has_other_source(&name);
    }
    view.sync
        .identities
        .server_queried(&name, position, sent_at);
}

/// Applies the responses to the probes that were sent at `probed_at`.
pub(crate) fn responded(view: &mut View, reports: &[PeerReport], probed_at: Instant, now: Instant) {
    for report in reports {
        let agent = agent_report(view, report, probed_at, now);
        let name = SyncName::from(&report.name);
        view.sync.identities.probed(&name, agent, probed_at, now);
    }
}

fn agent_report(view: &View, report: &PeerReport, probed_at: Instant, now: Instant) -> AgentReport {
    let member = view
        .cluster
        .get()
        .and_then(|it| it.members.get(&report.name));
    let key_shows_streaming = member.is_some_and(|it| it.doc.is_streaming());
    let (identities, name) = (&view.sync.identities, SyncName::from(&report.name));
    let since = identities.connected_since(&name);
    match &report.response {
        // Such an agent can never confirm a connection, so its PostgreSQL has to.
        _ if member.is_some_and(|it| it.doc.omits_replication_state()) => AgentReport::Unavailable,
        PeerResponse::Status(status) => {
            let own_address = MemberDoc::endpoint_of(&view.me.conn_url);
            // Patroni and older releases do not report their upstream.
            let from_here = status.upstream.is_none() || status.upstream == own_address;
            let may_stream = from_here
                && (status.upstream.is_some() || status.streams.is_none())
                && status.timeline == view.serving().and_then(|primary| primary.timeline);
            let has_acknowledged_wal =
                Some(status.position) >= identities.acknowledged_at_probe(&name);
            match status.streams.unwrap_or(key_shows_streaming) && from_here {
                // The member may stream under another name, beside a receiver that uses its own.
                true if status.recovery_parameters_outdated => AgentReport::Unavailable,
                false if may_stream && has_acknowledged_wal => AgentReport::Inconclusive,
                false if may_stream && status.observed_at < probed_at => AgentReport::Unavailable,
                // An older health check describes an earlier connection, or its absence.
                _ if Some(status.observed_at) < since => AgentReport::Unavailable,
                true => AgentReport::Confirms,
                false => AgentReport::Denies,
            }
        }
        // The key of a dead member remains for up to a `ttl`.
        PeerResponse::Silent(_) | PeerResponse::Unreadable(_) => {
            let read_at = view.cluster.when().unwrap_or_default().min(now);
            let is_current = since.is_some_and(|since| read_at >= since + view.settings.ttl);
            match key_shows_streaming && is_current {
                true => AgentReport::PublishesStreaming,
                false => AgentReport::Unavailable,
            }
        }
    }
}

#[cfg(test)]
mod tests;
