//! Failsafe mode: the primary keeps accepting writes during a DCS outage as long as every member
//! acknowledges it. A member that gives a failsafe acknowledgement stays out of elections for
//! `ttl`, or until the leader releases it.
//!
//! The leader measures `ttl` from before its request, and each member from its response. A complete
//! round therefore sets the same fence deadline as a lease renewal.
//!
//! - The members are those in the [`crate::registry`].
//! - If the last write of the `failsafe` key is unconfirmed, the leader needs acknowledgements from
//!   the members of both versions.
//! - A member writes its acknowledgement to disk (`failsafe_acks` in the state directory) before it
//!   responds, and refuses if the write fails. After a reboot the age of the record is unknown, so
//!   the member stays out of elections for a full `ttl`.
//! - The leader records only its lease grant, so a restart of its agent discards the
//!   acknowledgements.
//! - Acknowledgements are void, on both sides, as soon as another member is seen holding the lock.
//! - A primary never gives an acknowledgement.
//!
//! The first round starts after `retry_timeout` or a quarter of the usable lease time, whichever is
//! shorter, which leaves time for retries. A refused request is retried every 0.5 s.
//!
//! # Release
//!
//! A member that stays out of elections publishes an ID of its latest acknowledgement. The leader
//! repeats that ID in its own member key once a lease grant has superseded its last round. Having
//! read the ID, the leader made that statement after the acknowledgement, and any later round needs
//! a new one. From then on the leader lock alone protects the primary. Patroni and older agents
//! release nothing.
//!
//! # Rejected design: a majority instead of all members
//!
//! A majority would tolerate a failed replica during the outage, but would require that:
//!
//! 1. the member list is versioned and changes by one member at a time, so that majorities of
//!    successive lists intersect;
//! 2. each member durably records the leader, the list version and the time before it responds;
//! 3. every candidate, in addition to acquiring the lock, has a majority confirm that it has
//!    acknowledged no other leader, even while the DCS is healthy, because a candidate cannot rule
//!    out a leader that is running on acknowledgements.
//!
//! The last condition weakens every failover to improve a rare case: the sole survivor of three
//! nodes could no longer be promoted. Two-node clusters would gain nothing, a single Patroni member
//! would make the protocol unsafe, and it would amount to a second consensus system beside the DCS.

use crate::state::failsafe::Topology;
use crate::state::requests::{RESPONSE_GRACE, TrackedRequest};
use crate::{LeaderLock, View, early};
use alloc::collections::BTreeMap;
use alloc::string::String;
use core::time::Duration;
use pgherd_types::{Cluster, DcsWrite, Instant, MemberName, SyncMode, SyncName};

/// How long a member may take to give a failsafe acknowledgement.
pub const FAILSAFE_ACK_TIMEOUT: Duration = Duration::from_secs(2);

/// The delay before a failed round is retried.
const FAILSAFE_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// How long before an isolated primary is suspended its first round starts.
const ISOLATION_ROUND_LEAD: Duration = Duration::from_millis(500);

/// Keeps the member key small. Further members are released in turn.
const RELEASES_MAX: usize = 16;

/// During a DCS outage: when the next round is due, and which members it includes. Rounds are
/// frequent enough that a failed one can be retried before the fence deadline.
pub fn question(view: &View, cluster: &Cluster, now: Instant) -> Option<(Instant, Topology)> {
    let lost_since = [view.dcs_lost_since, unrenewed_since(view, now)]
        .into_iter()
        .flatten()
        .min();
    let lost_since = lost_since.filter(|_| view.settings.failsafe_mode && !view.settings.pause)?;
    let members = topology(view, cluster).filter(|members| members.contains_key(&view.me.name))?;
    let usable = view.lease.usable()?;
    let due = match &view.requests.failsafe {
        Some(request) if request.at >= lost_since => match request.response {
            None => request.at + FAILSAFE_ACK_TIMEOUT + RESPONSE_GRACE,
            Some((_, true)) => request.at + view.lease.renewal_interval(view.settings.loop_wait)?,
            Some((at, false)) => at + FAILSAFE_RETRY_INTERVAL,
        },
        _ => {
            let usual = lost_since + view.settings.retry_timeout.min(usable / 4);
            // A leader that is also partitioned from its standbys would be suspended before the
            // usual time. The round must complete before that.
            early::isolated_at(view).map_or(usual, |at| usual.min(at.minus(ISOLATION_ROUND_LEAD)))
        }
    };
    Some((due, members))
}

/// Since when the lock should have been renewed. An overloaded DCS may serve some reads and no
/// renewal, which is an outage, too. A leader that gives up the lock on purpose has none.
fn unrenewed_since(view: &View, now: Instant) -> Option<Instant> {
    let due =
        view.lease.leader?.grant.sent_at + view.lease.renewal_interval(view.settings.loop_wait)?;
    let keeps_lock = !view.disks.lets_lease_expire && view.leadership.releasing().is_none();
    (due <= now && keeps_lock).then_some(due)
}

/// Every member that the DCS may currently allow to stand for election: the union of the key as
/// last read and as written since. An omitted member would not be bound by an acknowledgement. If
/// only an unconfirmed write is known, the key may be absent, and then it restricts no member. If
/// such a write changes an address, either of two nodes may be the listed one.
fn topology(view: &View, cluster: &Cluster) -> Option<Topology> {
    let read_at = view.cluster.when()?;
    let unsettled = |request: &&TrackedRequest<DcsWrite>| {
        let lost_at = request.at + view.settings.retry_timeout + RESPONSE_GRACE;
        read_at < request.response.map_or(lost_at, |(at, _)| at)
    };
    let written = view.requests.writes.get("failsafe").filter(unsettled);
    let (granted, written) = match written.map(|request| (request.response, &request.what)) {
        Some((response, DcsWrite::Failsafe(members))) => (
            response.is_some_and(|(_, succeeded)| succeeded),
            Some(members),
        ),
        _ => (false, None),
    };
    match (&cluster.failsafe, written) {
        (None, written) => written.filter(|_| granted).cloned(),
        (Some(read), None) => Some(read.clone()),
        (Some(read), Some(written)) => {
            let mut all = read.clone();
            all.extend(written.clone());
            let is_unchanged = |(name, url): (&MemberName, &String)| {
                *name == view.me.name || all.get(name) == Some(url)
            };
            (granted || read.iter().all(is_unchanged)).then_some(all)
        }
    }
}

/// The acknowledgements on which this leader does not rely, by member. The fence may still have a
/// deadline from the previous agent's rounds until this agent has renewed the lease.
///
/// A second agent can adopt the lease from a copy of the volume while the primary still relies on
/// the acknowledgements. Only the agent that runs the cluster's primary therefore releases them.
pub fn releases(view: &View, cluster: &Cluster, now: Instant) -> BTreeMap<MemberName, u64> {
    let renewed_at = view.lease.leader.map(|proof| proof.grant.sent_at);
    let needs_only_lease =
        view.leads(now) && renewed_at >= Some(view.began) && view.requests.failsafe.is_none();
    let server = view.serving();
    let runs_primary =
        server.is_some_and(|it| !it.in_recovery || view.settings.standby_cluster.is_some());
    let members = cluster.members.values();
    members
        .filter(|_| needs_only_lease && runs_primary)
        .filter_map(|member| Some((member.name.clone(), member.doc.failsafe_ack?)))
        .take(RELEASES_MAX)
        .collect()
}

/// Whether the DCS is reachable and shows that another member has succeeded `requester`. An
/// acknowledgement would keep a deposed primary running, and this node out of the next election.
pub fn is_deposed(view: &View, requester: &MemberName) -> bool {
    let Some(cluster) = view.reachable_cluster() else {
        return false;
    };
    let sync = cluster.sync.active();
    let sync = sync.filter(|_| view.settings.sync_mode() != SyncMode::Off);
    match &cluster.leader {
        Some(key) => key.name != *requester,
        None => sync
            .and_then(|key| key.leader.as_ref())
            .is_some_and(|name| SyncName::from(name) != SyncName::from(requester)),
    }
}

/// Whether this node may give a failsafe acknowledgement. It may not while it is the leader or may
/// be about to become the leader.
pub fn may_acknowledge(view: &View, now: Instant) -> bool {
    let leads = view.lock(now) != LeaderLock::NotHeld || view.key_is_ours();

    let unknown = view.requests.acquire.as_ref().is_some_and(|request| {
        // An acquisition with an unknown outcome may still turn out to have succeeded.
        matches!(request.response, Some((at, false)) if now < at + view.settings.ttl)
            && view.leadership.acquire_unsure()
    });
    view.settings.failsafe_mode
        && !view.may_be_writable()
        && !view.becomes_writable()
        && !leads
        && !view.is_acquiring(now)
        && !unknown
}

#[cfg(test)]
mod tests {
    use crate::state::requests::TrackedRequest;
    use crate::testing::*;
    use crate::{Observation, decide};
    use pgherd_types::{Error, *};

    /// A leader in failsafe mode that has just lost the DCS.
    fn without_dcs() -> (crate::View, Now) {
        let members =
            ["a", "b", "c"].map(|name| (name.into(), format!("http://{name}:8008/patroni")));
        let case = primary()
            .with_view(|v| v.settings.failsafe_mode = true)
            .with_cluster(|c| c.failsafe = Some(members.into_iter().collect()));
        let (mut view, now) = case.build();
        view.apply(Observation::DcsLost { since: now.mono }, now);
        (view, now)
    }
    fn at(ms: u64) -> Now {
        Now {
            mono: Instant::from_millis(ms),
            ..Now::default()
        }
    }
    fn response(
        round: u64,
        requested_at: Instant,
        refused: Vec<(MemberName, Error)>,
    ) -> Observation {
        Observation::FailsafeAcksReceived {
            round,
            requested_at,
            refused,
            positions: Default::default(),
        }
    }
    /// Runs a round of failsafe requests at this time.
    fn asked(view: &mut crate::View, ms: u64, refused: Vec<(MemberName, Error)>) {
        let decision = decide(view, at(ms));
        let (round, members) = decision
            .upkeep
            .failsafe
            .clone()
            .expect("a failsafe round is due");
        assert_eq!(members.len(), 3);
        view.dispatched(&decision, at(ms));
        view.apply(
            response(round, Instant::from_millis(ms), refused),
            at(ms + 100),
        );
    }

    #[test]
    fn reads_that_succeed_do_not_postpone_the_round_if_no_renewal_does() {
        let (mut view, _) = without_dcs();
        let cluster = view.cluster.get().unwrap().clone();
        let read_at = at(78_000).mono;
        view.apply(Observation::Cluster { cluster, read_at }, at(78_000));
        assert_eq!(view.dcs_lost_since, None);
        view.disks.lets_lease_expire = true;
        assert_eq!(decide(&view, at(78_000)).upkeep.failsafe, None);
        view.disks.lets_lease_expire = false;
        asked(&mut view, 78_000, vec![]);
        assert!(view.leads(at(100_000).mono));
    }

    #[test]
    fn a_primary_continues_without_the_dcs_while_all_members_acknowledge() {
        let (mut view, _) = without_dcs();
        assert_eq!(
            decide(&view, at(66_749)).upkeep.failsafe,
            None,
            "the first round is delayed"
        );
        asked(&mut view, 66_750, vec![]);
        let decision = decide(&view, at(85_000));
        assert_eq!(
            decision.reason.id(),
            "FailsafeActive",
            "the lease grant has run out"
        );
        let last = Instant::from_millis(66_750 + 27_000);
        let FenceOrder::Armed { stop_at, .. } = view.fence_order(at(85_000).mono) else {
            panic!()
        };
        assert_eq!(stop_at, last);
        assert_eq!(
            name_of(
                &decide(
                    &view,
                    Now {
                        mono: last,
                        ..Now::default()
                    }
                )
                .role
            ),
            "Stop Immediate"
        );
    }

    #[test]
    fn a_refusal_is_reported_while_the_last_acknowledgement_is_valid() {
        let (mut view, _) = without_dcs();
        asked(&mut view, 66_750, vec![]);
        let refusals = |view: &crate::View, ms| match decide(view, at(ms)).reason {
            crate::Reason::FailsafeActive { refused_by, left_s } => (refused_by, left_s),
            other => panic!("{other:?}"),
        };
        assert!(refusals(&view, 70_000).0.is_empty());
        asked(&mut view, 80_000, vec![("c".into(), "no answer".into())]);
        assert_eq!(refusals(&view, 83_750), (vec!["c".into()], 10));
        asked(&mut view, 84_000, vec![]);
        assert!(refusals(&view, 85_000).0.is_empty());
    }

    fn renewed(view: &mut crate::View, sent_ms: u64, now_ms: u64) {
        let grant = LeaseGrant {
            sent_at: at(sent_ms).mono,
            ..view.lease.current.unwrap()
        };
        let leader_proven = true;
        let renewal = Observation::LeaseRenewed {
            grant,
            leader_proven,
        };
        view.apply(renewal, at(now_ms));
    }

    /// Whether the leader releases an acknowledgement that `c` has published.
    fn releases(view: &crate::View, ms: u64) -> bool {
        let mut cluster = Cluster::clone(view.cluster.get().unwrap());
        let member = cluster.members.get_mut(&"c".into()).unwrap();
        member.doc.failsafe_ack = Some(7);
        super::releases(view, &cluster, at(ms).mono) == [("c".into(), 7)].into()
    }

    #[test]
    fn acknowledgements_are_released_after_a_renewal_that_followed_the_last_round() {
        let (mut view, _) = without_dcs();
        asked(&mut view, 70_000, vec![]);
        assert!(!releases(&view, 71_000));
        renewed(&mut view, 69_000, 72_000);
        assert!(!releases(&view, 72_000));
        assert_eq!(decide(&view, at(72_000)).upkeep.renew, Some(true));
        renewed(&mut view, 73_000, 73_100);
        assert!(releases(&view, 73_100));
        assert!(!releases(&view, 100_000), "the lease has expired");
        view.began = at(74_000).mono;
        assert!(!releases(&view, 74_000), "the grant is inherited");
    }

    #[test]
    fn a_lock_holder_that_runs_no_primary_releases_nothing() {
        let cases = [primary(), primary().stopped(), replica().locked()];
        let released = cases.map(|case| {
            let (mut view, _) = case.build();
            renewed(&mut view, 61_000, 61_100);
            releases(&view, 61_100)
        });
        assert_eq!(released, [true, false, false]);
    }

    #[test]
    fn a_round_that_completes_after_the_release_is_ignored() {
        let (mut view, _) = without_dcs();
        let decision = decide(&view, at(70_000));
        view.dispatched(&decision, at(70_000));
        renewed(&mut view, 70_100, 70_200);
        assert!(releases(&view, 70_200));
        let (round, _) = decision.upkeep.failsafe.unwrap();
        view.apply(response(round, at(70_000).mono, vec![]), at(70_300));
        assert_eq!(view.lease.kept_until(), None);
    }

    #[test]
    fn a_release_applies_only_to_the_latest_acknowledgement() {
        let (mut view, now) = replica().build();
        let mut is_held_after = |ack_ms: u64, member: &str, released: u64| {
            let (to, slots) = ("b".into(), Default::default());
            view.apply(Observation::FailsafeAcknowledged { to, slots }, at(ack_ms));
            let mut cluster = Cluster::clone(view.cluster.get().unwrap());
            let leader = cluster.members.get_mut(&"b".into()).unwrap();
            leader.doc.failsafe_releases = [(member.into(), released)].into();
            view.read(cluster.into(), now);
            crate::election::race::failsafe_ack_until(&view, now.mono).is_some()
        };
        assert!(is_held_after(58_000, "a", 57_000));
        assert!(is_held_after(58_000, "c", 58_000));
        assert!(!is_held_after(58_000, "a", 58_000));
        assert!(is_held_after(59_000, "a", 58_000));
    }

    #[test]
    fn a_key_that_is_missing_after_the_lease_is_reported_as_expired() {
        let (mut view, _) = without_dcs();
        asked(&mut view, 80_000, vec![]);
        let cluster = Cluster {
            leader: None,
            ..Cluster::clone(view.cluster.get().unwrap())
        };
        let (cluster, read_at) = (cluster.into(), at(95_000).mono);
        view.apply(Observation::Cluster { cluster, read_at }, at(95_000));
        let reason = decide(&view, at(95_000)).reason;
        assert_eq!(reason, crate::Reason::ReacquiringExpiredLock);
    }

    #[test]
    fn one_refusal_leads_to_fencing() {
        let (mut view, _) = without_dcs();
        asked(&mut view, 70_000, vec![("c".into(), "no answer".into())]);
        assert_eq!(
            decide(&view, at(84_999)).reason.id(),
            "LeaderHoldsWithoutDcs"
        );
        assert!(
            decide(&view, at(70_700)).upkeep.failsafe.is_some(),
            "the round is retried"
        );
        assert_eq!(name_of(&decide(&view, at(85_000)).role), "Stop Immediate");
    }

    #[test]
    fn the_lock_is_reacquired_after_lease_expiry_and_a_conflict_fences_the_primary() {
        let (mut view, _) = without_dcs();
        asked(&mut view, 70_000, vec![]);
        view.apply(
            Observation::LeaseRefused {
                cause: DcsError::LeaseExpired,
            },
            at(90_000),
        );
        assert!(matches!(
            view.lock(at(90_000).mono),
            crate::LeaderLock::KeyMissing { .. }
        ));
        let grant = LeaseGrant {
            lease: LeaseId::new(77),
            sent_at: Instant::from_millis(90_100),
            ttl_ms: 30_000,
            requested_ttl_ms: None,
        };
        view.apply(
            Observation::LeaseRenewed {
                grant,
                leader_proven: false,
            },
            at(90_200),
        );
        let decision = decide(&view, at(90_201));
        assert_eq!(
            (name_of(&decision.role).as_str(), decision.reason.id()),
            ("Acquire", "TakingLapsedKeyAgain")
        );
        view.apply(Observation::AcquireRefused(DcsError::Conflict), at(90_300));
        assert_eq!(name_of(&decide(&view, at(90_301)).role), "Stop Immediate");
    }

    #[test]
    fn a_read_that_overtakes_the_response_to_the_reacquisition_does_not_fence_the_primary() {
        let role_after_reading = |name: &str| {
            let (mut view, _) = without_dcs();
            asked(&mut view, 70_000, vec![]);
            let new_key = LeaderKey {
                name: name.into(),
                lease: Some(LeaseId::new(77)),
            };
            for (ms, leader) in [(90_000, None), (90_100, Some(new_key))] {
                let cluster = std::sync::Arc::new(Cluster {
                    leader,
                    ..view.cluster.get().unwrap().as_ref().clone()
                });
                let read_at = at(ms).mono;
                view.apply(Observation::Cluster { cluster, read_at }, at(ms));
                let decision = decide(&view, at(ms));
                view.dispatched(&decision, at(ms));
            }
            view.operation.map(|running| running.operation)
        };
        assert_eq!(role_after_reading("a"), None);
        let mode = StopMode::Immediate;
        assert_eq!(role_after_reading("b"), Some(Operation::Stop { mode }));
    }

    #[test]
    fn the_leader_writes_the_failsafe_key() {
        let case = primary().with_view(|v| v.settings.failsafe_mode = true);
        let decision = check(case, "Hold", "LeaderWithLock");
        let written = decision.upkeep.writes.iter().find_map(|w| {
            if let DcsWrite::Failsafe(m) = w {
                Some(m)
            } else {
                None
            }
        });
        assert_eq!(
            written
                .unwrap()
                .keys()
                .map(MemberName::as_str)
                .collect::<Vec<_>>(),
            ["a", "b", "c"]
        );
    }

    #[test]
    fn acknowledgements_after_the_fence_deadline_are_ignored() {
        let (mut view, _) = without_dcs();
        let decision = decide(&view, at(84_000));
        let (round, _) = decision
            .upkeep
            .failsafe
            .clone()
            .expect("a failsafe round is due");
        view.dispatched(&decision, at(84_000));
        let requested_at = Instant::from_millis(84_000);
        view.apply(response(round, requested_at, vec![]), at(85_500));
        assert_eq!(view.lock(at(85_500).mono), crate::LeaderLock::NotHeld);
    }

    #[test]
    fn a_requester_is_deposed_if_a_reachable_dcs_names_another_leader() {
        let deposed = |case: Case| {
            let (view, _) = case.build();
            ["b", "c"].map(|name| super::is_deposed(&view, &name.into()))
        };
        assert_eq!(deposed(replica()), [false, true]);
        assert_eq!(deposed(replica().unlocked()), [false, false]);
        let (mut view, now) = replica().build();
        view.apply(Observation::DcsLost { since: now.mono }, now);
        assert!(!super::is_deposed(&view, &"c".into()));
        let synchronous = replica()
            .unlocked()
            .with_view(|v| v.settings.sync.mode = SyncMode::On)
            .with_cluster(|c| {
                c.sync = SyncSeen::Valid(SyncKey {
                    mod_revision: Revision::new(7),
                    leader: Some("b".into()),
                    quorum: 0,
                    standbys: Default::default(),
                })
            });
        assert_eq!(deposed(synchronous), [false, true]);
    }

    #[test]
    fn a_current_or_prospective_leader_gives_no_acknowledgement() {
        let may = |case: Case| {
            let (view, now) = case.with_view(|v| v.settings.failsafe_mode = true).build();
            super::may_acknowledge(&view, now.mono)
        };
        assert!(may(replica()) && may(replica().unlocked()));
        assert!(
            !may(primary()) && !may(replica().locked()),
            "the node holds the lock"
        );
        let asked = |response| {
            replica().unlocked().with_view(move |v| {
                let request = crate::state::requests::TrackedRequest {
                    what: (),
                    at: Instant::from_millis(59_900),
                    response,
                };
                v.requests.acquire = Some(request);
                v.leadership.acquire_failed(true);
            })
        };
        assert!(!may(asked(None)), "the node is requesting the lock");
        assert!(
            !may(asked(Some((Instant::from_millis(59_950), false)))),
            "the outcome of the request is unknown"
        );
        let (view, now) = replica().build();
        assert!(!super::may_acknowledge(&view, now.mono), "the mode is off");
    }

    #[test]
    fn members_of_an_unconfirmed_write_must_acknowledge_too() {
        let key = |names: &[&str]| {
            names
                .iter()
                .map(|name| ((*name).into(), format!("http://{name}/patroni")))
                .collect()
        };
        let requested_after =
            |read: Option<&[&str]>, written: &[&str], response, sent_before: u64| {
                let (mut view, _) = without_dcs();
                let mut cluster = view.cluster.get().unwrap().as_ref().clone();
                cluster.failsafe = read.map(key);
                let read_at = Instant::from_millis(59_000);
                view.cluster = crate::Seen::At(std::sync::Arc::new(cluster.clone()), read_at);
                let what = DcsWrite::Failsafe(key(written));
                view.requests.writes.insert(
                    "failsafe",
                    TrackedRequest {
                        what,
                        at: Instant::from_millis(59_000 - sent_before),
                        response,
                    },
                );
                let asked = super::question(&view, &cluster, Instant::default())
                    .map(|(_, members)| members.into_keys().collect::<Vec<_>>());
                asked.map(|names| names.iter().map(|name| name.as_str()).collect::<String>())
            };
        let asked = |read: Option<&[&str]>, written: &[&str], response| {
            requested_after(read, written, response, 1000)
        };
        let (before, after) = (Instant::from_millis(58_500), Instant::from_millis(59_500));
        let both = Some("abc".to_owned());
        assert_eq!(
            asked(Some(&["a", "b"]), &["a", "c"], None),
            both,
            "the write may have succeeded"
        );
        assert_eq!(
            asked(Some(&["a", "b"]), &["a", "c"], Some((after, true))),
            both,
            "the read predates the write"
        );
        assert_eq!(
            asked(Some(&["a", "b"]), &["a", "c"], Some((after, false))),
            both,
            "the write may have succeeded despite the error"
        );
        assert_eq!(
            asked(Some(&["a", "b"]), &["a", "c"], Some((before, true))),
            Some("ab".into()),
            "the key was read after the write"
        );
        assert_eq!(
            requested_after(Some(&["a", "b"]), &["a", "c"], None, 12_000),
            Some("ab".into()),
            "the response is considered lost"
        );
        assert_eq!(
            asked(None, &["a", "c"], Some((after, true))),
            Some("ac".into()),
            "the key exists"
        );
        assert_eq!(
            asked(None, &["a", "c"], None),
            None,
            "without the key any member may stand for election"
        );
        assert_eq!(asked(None, &["a", "c"], Some((after, false))), None);
    }
}
