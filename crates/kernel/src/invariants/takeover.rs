//! The invariants of an early failover, which takes the leader lock while another member holds it.

use crate::View;
use crate::early::EarlyStep;
use alloc::collections::BTreeSet;
use pgherd_types::{Cluster, SyncKey, SyncName, SyncWrite, TakeOver};

/// The id of the violated invariant, and what was about to happen.
type Violation = (&'static str, &'static str);

pub(super) fn check(view: &View, step: &EarlyStep) -> Result<(), Violation> {
    let cluster = view.cluster.get();
    let key = cluster.and_then(|cluster| cluster.sync.active());
    match (step, cluster.zip(key)) {
        (EarlyStep::TakeOver(takeover), Some((cluster, key))) => {
            is_permitted(view, cluster, key, takeover)?;
            has_every_commit(view, key)?;
            keeps_guarantee(view, key, &takeover.sync)
        }
        (EarlyStep::RevokeVote(write), Some((_, key))) => require(
            write.seen == Some(key.mod_revision)
                && Some(&write.leader) == key.leader.as_ref()
                && (write.quorum, &write.standbys) == (key.quorum, &key.standbys),
            ("S5", "changing the sync key without the lock"),
        ),
        (EarlyStep::TakeOver(_) | EarlyStep::RevokeVote(_), None) => {
            Err(("S5", "an early failover without a sync key"))
        }
        (
            EarlyStep::ProbeLeader { .. }
            | EarlyStep::ProbeVoter { .. }
            | EarlyStep::PollMembers(_)
            | EarlyStep::RequestFencingVotes(_),
            _,
        ) => Ok(()),
    }
}

fn is_permitted(
    view: &View,
    cluster: &Cluster,
    key: &SyncKey,
    takeover: &TakeOver,
) -> Result<(), Violation> {
    require(
        view.settings.allows_early_failover()
            && !view.settings.pause
            && cluster.members.values().all(|it| it.doc.early_failover),
        ("S1", "taking over from a leader that relies on its lease"),
    )?;
    require(
        cluster.leader.as_ref() == Some(&takeover.from)
            && takeover.from.name != view.me.name
            && key.leader.as_ref() == Some(&takeover.from.name)
            && takeover.sync.seen == Some(key.mod_revision)
            && takeover.config == cluster.config.as_ref().map(|config| config.mod_revision),
        (
            "S2",
            "taking over without comparing the keys as they were read",
        ),
    )
}

/// `quorum + 1` voters, including this one, have suspended replication, and none has more WAL.
fn has_every_commit(view: &View, key: &SyncKey) -> Result<(), Violation> {
    let me = SyncName::from(&view.me.name);
    let own_vote = view.early.fencing_vote.as_ref().map(|vote| vote.revision);
    let running = view.controllable();
    let standby = running
        .filter(|it| it.in_recovery && !it.streaming && it.upstream.is_none())
        .filter(|_| key.standbys.contains(&me) && own_vote == Some(key.mod_revision))
        .ok_or(("S5", "taking over without having suspended replication"))?;
    let own = (standby.timeline, standby.position().unwrap_or_default());
    let mut voters = BTreeSet::from([&me]);
    for vote in view.early.votes() {
        let is_valid = vote.revision == key.mod_revision && key.standbys.contains(&vote.voter);
        if is_valid && (vote.timeline, vote.position) <= own {
            voters.insert(&vote.voter);
        }
    }
    require(
        voters.len() > key.quorum as usize,
        (
            "S5",
            "taking over with too few votes of standbys that have no more WAL",
        ),
    )
}

/// The new key guarantees nothing about a standby that the old key did not guarantee.
fn keeps_guarantee(view: &View, key: &SyncKey, write: &SyncWrite) -> Result<(), Violation> {
    require(
        write.leader == view.me.name
            && write.standbys.iter().all(|name| key.has_member(name))
            && (write.standbys.is_empty() || write.quorum >= key.quorum),
        (
            "S5",
            "taking over with a sync key that guarantees more than the old one",
        ),
    )
}

fn require(holds: bool, violation: Violation) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(violation) }
}
