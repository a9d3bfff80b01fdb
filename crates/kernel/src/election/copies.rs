//! Keeps a copy of a member's machine or volume from being promoted under that member's name. A
//! copy may lack commits that its original has acknowledged, and does not know of the original's
//! failsafe acknowledgements.
//!
//! A copy is indistinguishable from a member that has moved: both have another address than the
//! `failsafe` key lists, until a leader lists the new one ([`crate::registry`]).
//! The name of a moved member therefore proves nothing, and neither does the silence of the listed
//! address. An election needs positive evidence:
//!
//! - A moved candidate needs a witness, which is a standby at its listed address that has no
//!   failsafe acknowledgement. A primary that runs without the DCS would have needed one.
//! - In a synchronous mode, the ballot must be won as if the `sync` key listed no moved member.
//!   Such a member gives no fencing vote either.
//!
//! So that a whole cluster can move, all names are trusted if every listed member has moved and
//! responds, and none has more WAL than the candidate, at either address.

use crate::election::ballot;
use crate::election::ranking::Order;
use crate::registry::{has_moved, omits_this_node, trusted_addresses};
use crate::sync::{Ballot, Count, votes};
use crate::{Reason, View};
use alloc::vec::Vec;
use pgherd_types::{
    Cluster, Instant, Lsn, MemberName, PeerReport, PeerResponse, PeerStatus, RunningServer,
    Silence, SyncName, Timeline,
};

/// Whether this node has moved or is unregistered while a primary may be running without the DCS.
/// This also prevents a manual failover. A response under this node's name can be its own, but not
/// if it is from a primary, or from a server that is down.
pub(super) fn original_may_run(view: &View, cluster: &Cluster, reports: &[PeerReport]) -> bool {
    let shows_primary =
        |(_, status): (&MemberName, &PeerStatus)| status.failsafe_ack_ms > 0 || status.is_primary;
    let is_down =
        |(name, position): (&MemberName, Lsn)| *name == view.me.name && position.is_zero();
    let members = cluster.members.values();
    let mut others = members.filter(|it| it.name != view.me.name);
    omits_this_node(view, cluster)
        && (statuses(reports).any(shows_primary)
            || positions(reports).any(is_down)
            || others.any(|it| it.doc.failsafe_ack.is_some()))
}

/// Why a candidate that has won the election must not acquire the lock, if its victory rests on the
/// name of a moved member.
pub(super) fn objection(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
    ballot: Option<&Ballot>,
    reports: &[PeerReport],
    lost_at: Instant,
) -> Option<Reason> {
    let listed = trusted_addresses(view, cluster)?;
    let moved = listed.keys().filter(|it| has_moved(view, cluster, it));
    let moved: Vec<MemberName> = moved.cloned().collect();
    if moved.is_empty() {
        return None;
    }
    let evidence = Evidence {
        view,
        cluster,
        ours: (running.timeline, running.position().unwrap_or_default()),
        others: listed.keys().filter(|it| **it != view.me.name).collect(),
        moved: &moved,
        reports,
        lost_at,
    };
    let has_all_commits = |it| evidence.all_are_current(it) || evidence.wins_without_moved(it);
    let is_proven = evidence.no_primary_runs() && ballot.is_none_or(has_all_commits);
    (!is_proven).then_some(Reason::AddressChanged { members: moved })
}

/// The responses in an election with moved members. Such a member is probed at both addresses.
struct Evidence<'a> {
    view: &'a View,
    cluster: &'a Cluster,
    ours: (Option<Timeline>, Lsn),
    /// The other members in the `failsafe` key.
    others: Vec<&'a MemberName>,
    moved: &'a [MemberName],
    reports: &'a [PeerReport],
    lost_at: Instant,
}

impl Evidence<'_> {
    /// `None` without a response, or if two nodes with this name have different positions.
    fn position(&self, name: &MemberName) -> Option<Lsn> {
        let mut responses = positions(self.reports).filter(|(responder, _)| *responder == name);
        let (_, first) = responses.next()?;
        responses.all(|(_, it)| it == first).then_some(first)
    }

    /// Whether every member responds at a new address.
    fn all_have_moved(&self) -> bool {
        let responds =
            |name: &&MemberName| self.moved.contains(name) && self.position(name).is_some();
        self.moved.contains(&self.view.me.name) && self.others.iter().all(responds)
    }

    fn no_primary_runs(&self) -> bool {
        // Patroni does not report its acknowledgements.
        let is_witness = |name: &&MemberName| {
            let member = self.cluster.members.get(*name);
            !self.moved.contains(name)
                && self.position(name).is_some_and(|it| !it.is_zero())
                && member.is_some_and(|it| it.doc.pgherd.is_some())
        };
        let has_seen_primary = self.view.peers.primary_responded_at() >= Some(self.lost_at);
        !self.moved.contains(&self.view.me.name)
            || self.others.iter().any(is_witness)
            || (self.all_have_moved() && !has_seen_primary)
    }

    /// Whether the whole cluster has moved with its data. A member outside the `sync` key may be
    /// waiting for a leader to clone.
    fn all_are_current(&self, ballot: &Ballot) -> bool {
        let lacks_data = |(name, position): (&MemberName, Lsn)| {
            position.is_zero() && ballot.key.has_member(&SyncName::from(name))
        };
        let order = Order::of(self.ours, self.reports);
        let ours = (order.timeline(self.ours.0), self.ours.1);
        let is_ahead = |(_, status): (&MemberName, &PeerStatus)| {
            !status.position.is_zero() && (order.timeline(status.timeline), status.position) > ours
        };
        self.all_have_moved()
            && !positions(self.reports).any(lacks_data)
            && !statuses(self.reports).any(is_ahead)
    }

    fn wins_without_moved(&self, ballot: &Ballot) -> bool {
        let me = SyncName::from(&self.view.me.name);
        let is_moved = |name: &SyncName| self.moved.iter().any(|it| SyncName::from(it) == *name);
        let mut voters = ballot::voters(self.view, self.reports, self.lost_at);
        voters.retain(|peer| !is_moved(&peer.name));
        let count = votes(ballot, &me, self.ours, &voters);
        let loses_own_vote = is_moved(&me) && ballot.key.has_member(&me);
        let count = Count {
            votes: count.votes - i64::from(loses_own_vote),
            is_key_leader: count.is_key_leader && !loses_own_vote,
            // The ballot has already decided who takes precedence.
            ahead: None,
            ..count
        };
        count.wins()
    }
}

/// The position of each agent that responds; zero if its PostgreSQL is not running.
fn positions(reports: &[PeerReport]) -> impl Iterator<Item = (&MemberName, Lsn)> {
    reports.iter().filter_map(|report| match &report.response {
        PeerResponse::Status(status) => Some((&report.name, status.position)),
        PeerResponse::Silent(Silence::NoPosition) => Some((&report.name, Lsn(0))),
        PeerResponse::Silent(_) | PeerResponse::Unreadable(_) => None,
    })
}

fn statuses(reports: &[PeerReport]) -> impl Iterator<Item = (&MemberName, &PeerStatus)> {
    reports.iter().filter_map(|report| match &report.response {
        PeerResponse::Status(status) => Some((&report.name, status)),
        PeerResponse::Silent(_) | PeerResponse::Unreadable(_) => None,
    })
}

#[cfg(test)]
mod tests;
