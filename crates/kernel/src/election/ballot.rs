//! The leader election in a synchronous mode. Only a node that is certain to have every
//! acknowledged commit may be promoted; the `sync` key determines which nodes qualify.

use crate::election::backoff;
use crate::election::ranking::{Order, Rank, awaits_position, counts, recent_candidacy};
use crate::eligibility::facts::Facts;
use crate::eligibility::synchronous::{self, names};
use crate::sync::{Ballot, Bar, Count, Peer, votes};
use crate::{Reason, View};
use alloc::vec::Vec;
use pgherd_types::{
    Candidacy, Instant, MemberName, PeerReport, PeerResponse, PeerStatus, RunningServer, SyncName,
    Timeline,
};

/// The timeline of this node and the last reserved one, if its election proves that this node has
/// every acknowledged commit.
///
/// Every leader writes the `sync` key before its promotion, so the winner of the next synchronous
/// election has all commits that were acknowledged on that leader's timeline. If the winner is still
/// on an earlier one, there were none. This holds only for the last reserved timeline: an earlier
/// one may have been skipped by a manual failover.
pub(crate) fn proof(view: &View) -> Option<(Timeline, Option<Timeline>)> {
    let cluster = view.cluster.get()?;
    let standby = view.serving().filter(|it| it.in_recovery)?;
    let ballot = synchronous::ballot(view, cluster, None).ok()??;
    let is_forced = cluster.manual().is_some_and(|key| key.leader.is_none());
    let is_proof = !ballot.remembered
        && !is_forced
        && (view.server.commits_wait() || view.postgres.get()?.is_warm_standby())
        && !view.settings.pause
        && view.settings.standby_cluster.is_none();
    is_proof.then_some((standby.timeline?, cluster.timeline_reserved))
}

/// Ranks this node against the responses. A position sampled before the leader was lost is not a
/// vote, because more WAL may have arrived since.
pub fn rank(
    view: &View,
    running: &RunningServer,
    ballot: &Ballot,
    reports: &[PeerReport],
    (lost_at, stale_before): (Instant, Instant),
    now: Instant,
) -> Rank {
    let responses: Vec<(MemberName, PeerStatus)> = reports.iter().filter_map(status).collect();
    if let Some((peer, _)) = responses.iter().find(|(_, status)| status.is_primary) {
        return Rank::NotFirst(Reason::PrimaryStillAlive { peer: peer.clone() });
    }
    let me = SyncName::from(&view.me.name);
    let ours = (running.timeline, running.position().unwrap_or_default());
    let ahead = candidate_ahead(view, ballot, ours, reports, lost_at, now);
    let count = Count {
        ahead,
        ..votes(ballot, &me, ours, &voters(view, reports, lost_at))
    };
    if let Some(ahead) = &count.ahead
        && let Some((peer, status)) = responses
            .iter()
            .find(|(name, _)| SyncName::from(name) == *ahead)
    {
        return Rank::NotFirst(Reason::PeerAhead {
            peer: peer.clone(),
            theirs: (status.timeline, status.position),
            ours,
        });
    }
    // A crashed leader reports a position only after its recovery, and would not take precedence.
    let is_stale = |(_, status): &&(MemberName, PeerStatus)| {
        (counts(status) && status.observed_at < lost_at)
            || (awaits_position(status, stale_before) && !defers(view, ballot, status, now))
    };
    let requires_fresh = stale_before > Instant::default();
    match (count.wins(), responses.iter().find(is_stale)) {
        (true, Some((peer, _))) if requires_fresh => Rank::Undecided(peer.clone()),
        (true, _) => Rank::First,
        (false, Some((peer, _))) => Rank::Undecided(peer.clone()),
        (false, None) if ballot.members_only && !ballot.key.has_member(&me) => {
            Rank::NotFirst(Reason::NotSynchronous {
                bar: Bar::NotListed,
                members: names(Some(&ballot.key)),
            })
        }
        (false, None) => Rank::NotFirst(Reason::QuorumNotReached {
            votes: count.votes,
            needed: count.needed,
            missing: missing(view, ballot, &responses),
        }),
    }
}

/// The members whose responses can be votes.
pub(super) fn voters(view: &View, reports: &[PeerReport], lost_at: Instant) -> Vec<Peer> {
    reports
        .iter()
        .filter_map(status)
        .filter(|(name, status)| status.observed_at >= lost_at && may_vote(view, name, status))
        .map(|response| peer(&response))
        .collect()
}

fn status(report: &PeerReport) -> Option<(MemberName, PeerStatus)> {
    match &report.response {
        PeerResponse::Status(status) => Some((report.name.clone(), status.clone())),
        PeerResponse::Silent(_) | PeerResponse::Unreadable(_) => None,
    }
}

fn may_vote(view: &View, name: &MemberName, status: &PeerStatus) -> bool {
    let cluster = view.cluster.get();
    cluster.is_some_and(|it| Facts::reported(&view.settings, it, name, status).votes())
}

/// Whether this peer is a last resort that defers to this node regardless of its position.
fn defers(view: &View, ballot: &Ballot, peer: &PeerStatus, now: Instant) -> bool {
    peer.candidacy == Candidacy::LastResort
        && recent_candidacy(view, now) != Candidacy::LastResort
        && backoff::overrules_position(Some(ballot))
}

/// A member with more WAL that takes precedence. Members that cannot or would not be promoted are
/// ignored, which is safe because the winner of the ballot has every acknowledged commit.
fn candidate_ahead(
    view: &View,
    ballot: &Ballot,
    ours: Position,
    reports: &[PeerReport],
    lost_at: Instant,
    now: Instant,
) -> Option<SyncName> {
    let order = Order::of(ours, reports);
    let is_candidate = |status: &PeerStatus| {
        status.observed_at >= lost_at
            && counts(status)
            && status.candidacy != Candidacy::Barred
            && !defers(view, ballot, status, now)
    };
    // A node that does not know its timeline receives no votes.
    let may_win = |name: &MemberName, status: &PeerStatus| {
        ballot.key.has_member(&SyncName::from(name))
            && (status.timeline.is_some() || ballot.key.quorum == 0)
    };
    let as_candidate = |report: &PeerReport| match &report.response {
        PeerResponse::Status(status) if is_candidate(status) && may_win(&report.name, status) => {
            let status = PeerStatus {
                timeline: order.timeline(status.timeline),
                ..status.clone()
            };
            Some(peer(&(report.name.clone(), status)))
        }
        PeerResponse::Status(_) | PeerResponse::Silent(_) | PeerResponse::Unreadable(_) => None,
    };
    let candidates: Vec<Peer> = reports.iter().filter_map(as_candidate).collect();
    votes(
        ballot,
        &SyncName::from(&view.me.name),
        (order.timeline(ours.0), ours.1),
        &candidates,
    )
    .ahead
}

fn peer((name, status): &(MemberName, PeerStatus)) -> Peer {
    Peer {
        name: SyncName::from(name),
        position: status.position,
        timeline: status.timeline,
        in_recovery: !status.is_primary,
    }
}

type Position = (Option<Timeline>, pgherd_types::Lsn);

/// Members of the key that did not respond. At least one of them is needed.
fn missing(
    view: &View,
    ballot: &Ballot,
    responses: &[(MemberName, PeerStatus)],
) -> Vec<MemberName> {
    let is_missing = |name: &MemberName| {
        *name != view.me.name && responses.iter().all(|(responder, _)| responder != name)
    };
    names(Some(&ballot.key))
        .into_iter()
        .filter(is_missing)
        .collect()
}

#[cfg(test)]
mod tests;
