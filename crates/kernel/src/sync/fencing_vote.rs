//! Counts fencing votes for an early failover. A voter that has given its vote acknowledges no more
//! WAL to the old leader.
//!
//! The `sync` key guarantees that at most `quorum` voters lack an acknowledged commit, so every
//! commit needs an acknowledgement from one of any `quorum + 1` voters. While that many have
//! suspended replication, the old leader cannot acknowledge new commits, and each commit that it
//! ever acknowledged is on one of them (`crate::early`).

use super::plan::{KeyWrite, key_write_of};
use alloc::collections::BTreeMap;
pub use pgherd_types::FencingVote;
use pgherd_types::{Lsn, SyncKey, SyncName, Timeline};

/// The result of counting fencing votes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Tally {
    /// This node has every acknowledged commit, and the old leader can acknowledge nothing more.
    Enough,
    /// This many more votes are required.
    Missing(u32),
    /// This voter has more WAL, so it is the candidate.
    Behind(SyncName),
    /// This node has not voted, which is a precondition for taking over.
    NotVoted,
}

/// Counts the fencing votes for `me`, ignoring votes for another revision of the key and votes from
/// members that are not its voters.
pub fn tally(key: &SyncKey, me: &SyncName, fencing_votes: &[FencingVote]) -> Tally {
    let is_valid = |fencing_vote: &&FencingVote| {
        fencing_vote.revision == key.mod_revision
            && key.standbys.contains(&fencing_vote.voter)
            && !key.is_led_by(&fencing_vote.voter)
            && fencing_vote.timeline.is_some()
            && !fencing_vote.position.is_zero()
    };
    // Keyed by name, so that duplicate responses count once.
    let positions: BTreeMap<&SyncName, (Option<Timeline>, Lsn)> = fencing_votes
        .iter()
        .filter(is_valid)
        .map(|fencing_vote| {
            (
                &fencing_vote.voter,
                (fencing_vote.timeline, fencing_vote.position),
            )
        })
        .collect();
    let Some(ours) = positions.get(me) else {
        return Tally::NotVoted;
    };
    if let Some((voter, _)) = positions.iter().find(|(_, theirs)| *theirs > ours) {
        return Tally::Behind((*voter).clone());
    }
    let needed = key.quorum.saturating_add(1);
    match needed.saturating_sub(u32::try_from(positions.len()).unwrap_or(u32::MAX)) {
        0 => Tally::Enough,
        missing => Tally::Missing(missing),
    }
}

/// The `sync` key after a takeover, in which the voter and the old leader swap places. Both have
/// every commit, so the quorum guarantee still holds, and the old leader stays eligible if the
/// promotion fails.
pub fn key_of_new_leader(key: &SyncKey, me: &SyncName) -> KeyWrite {
    let old_leader = key.leader.as_ref().map(SyncName::from);
    let members = key.standbys.iter().cloned().chain(old_leader);
    let standbys = members.filter(|name| name != me).collect();
    key_write_of(me, key.quorum as usize, standbys, Some(key.mod_revision))
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_types::{Revision, SyncNames};

    fn key(quorum: u32, voters: &[&str]) -> SyncKey {
        SyncKey {
            mod_revision: Revision::new(7),
            leader: Some("a".into()),
            quorum,
            standbys: voters.iter().map(|name| SyncName::from(*name)).collect(),
        }
    }

    fn fencing_vote(voter: &str, timeline: u32, position: u64) -> FencingVote {
        FencingVote {
            voter: voter.into(),
            revision: Revision::new(7),
            timeline: Some(Timeline(timeline)),
            position: Lsn(position),
        }
    }

    #[test]
    fn a_takeover_requires_quorum_plus_one_votes() {
        let count = |quorum, fencing_votes: &[FencingVote]| {
            tally(&key(quorum, &["b", "c", "d"]), &"b".into(), fencing_votes)
        };
        let (b, c) = (fencing_vote("b", 1, 100), fencing_vote("c", 1, 100));
        assert_eq!(count(0, std::slice::from_ref(&b)), Tally::Enough);
        assert_eq!(count(1, std::slice::from_ref(&b)), Tally::Missing(1));
        assert_eq!(count(1, &[b.clone(), b.clone()]), Tally::Missing(1));
        assert_eq!(count(1, &[b.clone(), c.clone()]), Tally::Enough);
        assert_eq!(count(2, &[b, c.clone()]), Tally::Missing(1));
        assert_eq!(count(0, &[c]), Tally::NotVoted);
    }

    #[test]
    fn only_valid_votes_for_the_current_revision_count() {
        let b = || fencing_vote("b", 1, 100);
        let other = |other: FencingVote| tally(&key(1, &["b", "c"]), &"b".into(), &[b(), other]);
        assert_eq!(other(fencing_vote("c", 1, 100)), Tally::Enough);
        for useless in [
            FencingVote {
                revision: Revision::new(6),
                ..fencing_vote("c", 1, 100)
            },
            FencingVote {
                timeline: None,
                ..fencing_vote("c", 1, 100)
            },
            fencing_vote("c", 1, 0),
            fencing_vote("a", 1, 100),
            fencing_vote("d", 1, 100),
        ] {
            assert_eq!(other(useless.clone()), Tally::Missing(1), "{useless:?}");
        }
    }

    #[test]
    fn the_voter_with_the_most_wal_takes_over() {
        let other = |other| {
            tally(
                &key(0, &["b", "c"]),
                &"b".into(),
                &[fencing_vote("b", 2, 100), other],
            )
        };
        assert_eq!(other(fencing_vote("c", 2, 101)), Tally::Behind("c".into()));
        assert_eq!(other(fencing_vote("c", 3, 90)), Tally::Behind("c".into()));
        assert_eq!(
            other(fencing_vote("c", 1, 900)),
            Tally::Enough,
            "an older timeline"
        );
    }

    #[test]
    fn the_new_leader_swaps_places_with_the_old_one() {
        for quorum in [0, 1] {
            let write = key_of_new_leader(&key(quorum, &["b", "c"]), &"b".into());
            assert_eq!(
                (write.leader.as_str(), write.seen),
                ("b", Some(Revision::new(7)))
            );
            let others = SyncNames::from(["a".into(), "c".into()]);
            assert_eq!((write.quorum, write.standbys), (quorum, others));
        }
    }
}
