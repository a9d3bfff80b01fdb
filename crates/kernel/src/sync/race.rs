//! Determines which members may compete for the leader lock in a synchronous mode.
//!
//! In mode `on`, the members in the key may be promoted. If all of them are ineligible or have no
//! member key, so may any member with at least as much WAL as one of them. In mode `quorum`, a
//! candidate must find `quorum` other members of the key with no more WAL than its own. One of
//! these `quorum + 1` members has each acknowledged commit, so the candidate has them all.
//!
//! - The leader key is created only if the `sync` key is unchanged since the election was
//!   evaluated.
//! - Replication lag does not disqualify a member that has every commit.
//! - A former primary with less WAL than it published is neither a candidate nor counted.
//!
//! The key applies as written, regardless of the configured mode: a quorum still requires votes
//! after a switch to mode `on`. If the key is unreadable or has disappeared, the last valid key
//! still applies.

use alloc::vec::Vec;
use pgherd_types::{Lsn, SyncKey, SyncMode, SyncName, SyncNames, SyncSeen, Timeline};

/// The election rule for one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RaceRule {
    /// Synchronous mode is off or not active yet, so the asynchronous rules apply.
    Asynchronous,
    /// This node may not compete.
    Barred(Bar),
    /// This node must win the ballot.
    Ballot(Ballot),
}

/// Why a node may not compete.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Bar {
    /// The key does not list this node.
    NotListed,
    /// The key is missing or has no leader, and the last valid key does not list this node.
    NotInLastKey,
    /// The key is unreadable, and no earlier valid key lists this node. An operator has to inspect
    /// the key.
    KeyUnreadable,
}

/// The requirements that the key places on a candidate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ballot {
    /// The key that applies.
    pub key: SyncKey,
    /// The key is a remembered one rather than the current one, which must be reported.
    pub remembered: bool,
    /// Only members listed in the key are considered (mode `on`).
    pub members_only: bool,
}

/// The key to remember: the last valid one that named a leader, unless synchronous mode was
/// disabled.
pub fn remember(last: Option<SyncKey>, mode: SyncMode, seen: &SyncSeen) -> Option<SyncKey> {
    match (seen.active(), mode) {
        (Some(key), _) => Some(key.clone()),
        (None, SyncMode::Off) => None,
        (None, SyncMode::On | SyncMode::Quorum) => last,
    }
}

/// May `me` compete? `last` is the result of [`remember`].
pub fn may_race(
    seen: &SyncSeen,
    last: Option<&SyncKey>,
    mode: SyncMode,
    me: &SyncName,
) -> RaceRule {
    let members_only = mode == SyncMode::On;
    let ballot = |key: &SyncKey, remembered| {
        RaceRule::Ballot(Ballot {
            key: key.clone(),
            remembered,
            members_only,
        })
    };
    if mode == SyncMode::Off {
        return RaceRule::Asynchronous;
    }
    if let Some(key) = seen.active() {
        let free = !members_only || key.has_member(me);
        return if free {
            ballot(key, false)
        } else {
            RaceRule::Barred(Bar::NotListed)
        };
    }
    match (last, seen) {
        (Some(key), _) if key.has_member(me) => ballot(key, true),
        (_, SyncSeen::Garbage { .. }) => RaceRule::Barred(Bar::KeyUnreadable),
        (Some(_), SyncSeen::Absent | SyncSeen::Valid(_)) => RaceRule::Barred(Bar::NotInLastKey),
        (None, SyncSeen::Absent | SyncSeen::Valid(_)) => RaceRule::Asynchronous,
    }
}

/// A peer's status in an election.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Peer {
    pub name: SyncName,
    /// The WAL position; zero if unknown.
    pub position: Lsn,
    /// The timeline of `position`. It is compared first, because a higher position on an older
    /// timeline is on an abandoned branch. A peer with an unknown timeline has no vote.
    pub timeline: Option<Timeline>,
    pub in_recovery: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Count {
    /// A member that is not in the key starts at -1.
    pub votes: i64,
    /// The number of votes required.
    pub needed: i64,
    /// A peer that is ahead.
    pub ahead: Option<SyncName>,
    /// This node is the key's leader, which always has every commit.
    pub is_key_leader: bool,
}

impl Count {
    /// May this node acquire the leader lock?
    pub fn wins(&self) -> bool {
        self.ahead.is_none() && (self.votes >= self.needed || self.is_key_leader)
    }
}

/// Counts the votes for `me` at `position` on `timeline`. Unresponsive peers are not in `peers`. A
/// peer that is out of recovery aborts the election, which the caller handles.
pub fn votes(
    ballot: &Ballot,
    me: &SyncName,
    (timeline, position): (Option<Timeline>, Lsn),
    peers: &[Peer],
) -> Count {
    let key = &ballot.key;
    let ahead = |peer: &Peer| match peer.timeline {
        Some(_) => (peer.timeline, peer.position) > (timeline, position),
        None => peer.position > position,
    };
    let counts = |peer: &&Peer| peer.name != *me && !peer.position.is_zero();
    let peers = || peers.iter().filter(counts);
    let votes = |peer: &&Peer| peer.in_recovery && peer.timeline.is_some() && !ahead(peer);
    let level = peers()
        .filter(votes)
        .filter(|peer| key.has_member(&peer.name));
    // Deduplicated by name, so that a peer listed twice has one vote.
    let votes = level
        .map(|peer| &peer.name)
        .collect::<alloc::collections::BTreeSet<_>>()
        .len();
    let blocks = |peer: &&Peer| {
        let is_considered = !ballot.members_only || key.has_member(&peer.name);
        is_considered && ahead(peer) && !key.is_led_by(&peer.name)
    };
    Count {
        votes: i64::try_from(votes).unwrap_or(i64::MAX) - i64::from(!key.has_member(me)),
        needed: i64::from(key.quorum),
        ahead: peers().find(blocks).map(|peer| peer.name.clone()),
        is_key_leader: key.is_led_by(me),
    }
}

/// Whether the most advanced of these members is certain to have every commit that was acknowledged
/// under this key. That is the case if it would win a ballot among them, whatever its tags.
pub fn have_all_commits(key: &SyncKey, members: &SyncNames) -> bool {
    let ballot = Ballot {
        key: key.clone(),
        remembered: false,
        members_only: false,
    };
    let (timeline, position) = (Some(Timeline(1)), Lsn(1));
    let peer = |name: &SyncName| Peer {
        name: name.clone(),
        position,
        timeline,
        in_recovery: true,
    };
    let peers = Vec::from_iter(members.iter().map(peer));
    (members.iter()).any(|name| votes(&ballot, name, (timeline, position), &peers).wins())
}

#[cfg(test)]
mod tests;
