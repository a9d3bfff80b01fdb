//! Adoption of a PostgreSQL server that is already running, and for which no lease is recorded.
//!
//! The server is not restarted. The agent first starts the guard process and obtains a lease, then
//! acquires the leader lock, and only then changes the server. Until it holds the lock, `/primary`
//! returns 503, no file is written and no callback runs. Each change is logged before it is made.
//!
//! - A server that no agent has managed is adopted unless another member is the leader for the same
//!   system identifier. If the DCS is unreachable, the server keeps running and the agent waits.
//! - A server that Patroni or pgherd has managed is adopted only if no other member is the leader
//!   or could become the leader. If the DCS is unreachable, the server is stopped, because the
//!   other members may rely on it being fenced.
//!
//! If `initialize` holds a different system identifier, or another member is the leader, the agent
//! exits with status 1. A server that no agent has managed is left running in that case.

use crate::eligibility::synchronous;
use crate::state::view::Unmanaged;
use crate::{Seen, View};
use core::time::Duration;
use pgherd_types::{Cluster, FenceOrder, Initialize, Instant, LeaseGrant, RunningServer, millis};

/// The timeout for acquiring the leader lock, capped at half of the remaining lease. A late
/// response must not cause the fencing of a server that should be left running.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(3);

impl View {
    /// The primary that no agent manages yet, if there is one.
    pub fn unmanaged_primary(&self) -> Option<&RunningServer> {
        let serving = self.serving()?;
        (self.unmanaged.is_some() && !serving.in_recovery).then_some(serving)
    }

    /// Whether an unmanaged server keeps running without the leader lock.
    pub fn is_left_running(&self) -> bool {
        match (self.unmanaged, &self.cluster) {
            (None, _) => false,
            (Some(Unmanaged::Ever), _) => true,
            (Some(Unmanaged::Recently), _) if self.dcs_lost_since.is_some() => false,
            (Some(Unmanaged::Recently), Seen::Never) => true,
            (Some(Unmanaged::Recently), Seen::At(cluster, _)) => {
                !has_other_possible_leader(self, cluster)
            }
        }
    }

    /// The guard process is armed with the current lease before the leader key can be attached to
    /// it.
    pub(crate) fn order_while_adopting(&self, now: Instant) -> FenceOrder {
        let asked = self.is_acquiring(now);
        match self.lease.current.filter(|_| asked) {
            Some(grant) => self.lease.order_on(&grant),
            None => FenceOrder::Disarmed,
        }
    }

    /// The deadline of a request for the leader lock on behalf of an unmanaged server.
    pub fn adoption_deadline(&self, now: Instant) -> Option<Instant> {
        let grant = self.lease.current.filter(|_| self.unmanaged.is_some())?;
        Some(now + ACQUIRE_TIMEOUT.min(remaining_lease(self, &grant, now) / 2))
    }

    /// A standby with the cluster's system identifier is a member, and is managed from then on.
    pub(crate) fn join_cluster(&mut self) {
        let standby = self.serving().is_some_and(|serving| serving.in_recovery);
        let registered = self.initialize();
        let ours = self.system_id().map(Initialize::Done);
        if standby && ours.is_some() && registered == ours.as_ref() {
            self.unmanaged = None;
        }
    }
}

fn remaining_lease(view: &View, grant: &LeaseGrant, now: Instant) -> Duration {
    Duration::from_millis(millis(now.until(view.lease.stop_at(grant))))
}

/// Whether another member is, or could become, the leader for this system identifier. None can
/// before `initialize` is written.
pub fn has_other_possible_leader(view: &View, cluster: &Cluster) -> bool {
    let Some(Initialize::Done(key)) = &cluster.initialize else {
        return false;
    };
    if view.system_id().is_some_and(|ours| ours != *key) {
        // The cluster has a different system identifier.
        return false;
    }
    let leads = cluster.other_leader(&view.me.name).is_some();
    let could = |(name, member): (&pgherd_types::MemberName, &pgherd_types::Member)| {
        *name != view.me.name && member.lease.is_some() && member.doc.tags.allows_promotion()
    };
    leads || cluster.members.iter().any(could) || synchronous::ballot(view, cluster, None).is_err()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::*;
    use crate::{Action, Decision, Observation};
    use pgherd_types::*;
    use pgherd_types::{ChangeIndex, Revision};

    /// A running primary for which no agent holds the lock.
    fn found(unmanaged: Unmanaged) -> Case {
        primary()
            .unlocked()
            .with_view(move |v| (v.unmanaged, v.lease.leader) = (Some(unmanaged), None))
    }
    fn alone(case: Case) -> Case {
        case.with_cluster(|c| c.members.clear())
    }
    fn new_cluster(case: Case) -> Case {
        case.with_cluster(|c| {
            *c = Cluster {
                index: ChangeIndex(1),
                members: c.members.clone(),
                ..Cluster::default()
            }
        })
    }

    #[test]
    fn the_lock_is_acquired_before_initialize_is_written() {
        for unmanaged in [Unmanaged::Ever, Unmanaged::Recently] {
            check(new_cluster(found(unmanaged)), "Acquire", "AdoptingServer");
            check(alone(found(unmanaged)), "Acquire", "Acquiring");
        }
        let without_lease =
            new_cluster(found(Unmanaged::Ever)).with_view(|v| v.lease.current = None);
        check(without_lease, "Hold", "WaitingForDcs");
    }

    #[test]
    fn the_guard_is_armed_only_once_the_lock_is_requested() {
        let (mut view, now) = new_cluster(found(Unmanaged::Ever)).build();
        assert_eq!(view.fence_order(now.mono), FenceOrder::Disarmed);
        let decision = crate::decide(&view, now);
        view.dispatched(&decision, now);
        let armed = FenceOrder::Armed {
            lease: LEASE,
            stop_at: Instant::from_millis(85_000),
            kill_at: Instant::from_millis(86_500),
        };
        assert_eq!(view.fence_order(now.mono), armed);
        assert_eq!(
            view.adoption_deadline(now.mono),
            Some(Instant::from_millis(63_000))
        );
        view.apply(
            Observation::AcquireRefused(DcsError::OutcomeUnknown("no answer".into())),
            now,
        );
        assert_eq!(
            view.fence_order(now.mono),
            FenceOrder::Disarmed,
            "no member relies on the server being fenced"
        );
        let grant = view.lease.current.unwrap();
        view.apply(Observation::LeaderAcquired(grant), now);
        assert_eq!((view.unmanaged, view.fence_order(now.mono)), (None, armed));
    }

    #[test]
    fn without_the_dcs_only_a_never_managed_server_keeps_running() {
        let lost = |unmanaged| {
            let (mut view, now) = new_cluster(found(unmanaged)).build();
            view.apply(Observation::DcsLost { since: now.mono }, now);
            let decision = crate::decide(&view, now);
            assert_eq!(crate::invariants::check(&view, &decision, now), Ok(()));
            (name_of(&decision.role), decision.reason.id())
        };
        assert_eq!(
            lost(Unmanaged::Ever),
            ("Hold".to_owned(), "ServingUnmanaged")
        );
        assert_eq!(
            lost(Unmanaged::Recently),
            ("Stop Immediate".to_owned(), "FencedWithoutLock")
        );
    }

    #[test]
    fn a_foreign_server_keeps_running_and_its_agent_exits() {
        for unmanaged in [Unmanaged::Ever, Unmanaged::Recently] {
            let foreign = |case: Case| {
                case.with_cluster(|c| c.initialize = Some(Initialize::Done(SystemId(5))))
            };
            check(foreign(found(unmanaged)), "Exit", "ForeignData");
            check(
                foreign(found(unmanaged)).led_by("b", Some(LeaseId::new(99))),
                "Exit",
                "ForeignData",
            );
        }
    }

    #[test]
    fn nothing_is_adopted_if_another_member_is_or_could_be_the_leader() {
        let led = |unmanaged| found(unmanaged).led_by("b", Some(LeaseId::new(99)));
        check(led(Unmanaged::Ever), "Exit", "NotAdopted");
        check(
            led(Unmanaged::Recently),
            "Stop Immediate",
            "FencedWithoutLock",
        );
        check(
            found(Unmanaged::Recently),
            "Stop Immediate",
            "FencedWithoutLock",
        );
        check(found(Unmanaged::Ever), "Probe", "AskingPeers");
        let unregistered = led(Unmanaged::Ever).with_cluster(|c| c.initialize = None);
        check(unregistered, "Hold", "AwaitingRegistration");
    }

    #[test]
    fn a_standby_of_a_primary_without_an_agent_registers_nothing() {
        let standby = || new_cluster(replica()).with_view(|v| v.unmanaged = Some(Unmanaged::Ever));
        check(standby(), "Hold", "PrimaryHasNoAgent");
        let (view, _) = replica()
            .with_view(|v| v.unmanaged = Some(Unmanaged::Ever))
            .build();
        assert_eq!(view.unmanaged, None, "it is a member of this cluster");
    }

    #[test]
    fn a_primary_stopped_before_adoption_is_registered_normally() {
        check(
            new_cluster(found(Unmanaged::Ever).stopped()),
            "Write AdoptInitialize",
            "AdoptingData",
        );
    }

    #[test]
    fn an_exiting_agent_leaves_an_unmanaged_server_running() {
        let case = new_cluster(found(Unmanaged::Ever))
            .with_view(|v| v.shutdown = Some(Instant::from_millis(59_000)));
        assert_eq!(check(case, "Exit", "LeftUnmanaged").role, Action::Exit);
    }

    /// After a major upgrade: `initialize` holds the new system identifier, and the other keys are
    /// unchanged.
    fn upgraded(case: Case) -> Case {
        case.with_cluster(|c| {
            c.members.clear();
            c.timeline_reserved = Some(Timeline(4));
            c.status = StatusKey {
                optime: Lsn(1 << 40),
                system: Some(SystemId(5)),
                ..StatusKey::default()
            };
            let row = HistoryRow {
                timeline: Timeline(3),
                switch_lsn: Lsn(1 << 39),
                reason: String::new(),
                at: None,
                new_leader: None,
            };
            c.history = Some(vec![row]);
            let key = SyncKey {
                mod_revision: Revision::new(8),
                leader: Some("b".into()),
                ..SyncKey::default()
            };
            c.sync = SyncSeen::Valid(key);
        })
    }

    #[test]
    fn positions_and_timelines_of_another_system_id_are_ignored() {
        let synchronous = |mode| {
            upgraded(replica().unlocked()).with_view(move |v| {
                (v.settings.sync.mode, v.settings.check_timeline) = (mode, true);
            })
        };
        for mode in [SyncMode::Off, SyncMode::On, SyncMode::Quorum] {
            check(synchronous(mode), "Acquire", "Acquiring");
        }
        let same = synchronous(SyncMode::Off)
            .with_cluster(|c| c.status.system = Some(control().system_id));
        check(same, "Hold", "LagTooLarge");
    }

    #[test]
    fn the_sync_key_is_reset_once_before_the_first_promotion_after_an_upgrade() {
        let elected = |leader: &str, standbys: &[&str]| {
            let standbys = standbys.iter().map(|name| SyncName::from(*name)).collect();
            let key = SyncKey {
                mod_revision: Revision::new(9),
                leader: Some(leader.into()),
                quorum: 0,
                standbys,
            };
            let case = upgraded(replica().locked()).with_cluster(|c| c.sync = SyncSeen::Valid(key));
            let case = case.with_server(|s| s.upstream = None);
            let (mut view, now) = case
                .with_view(|v| v.settings.sync.mode = SyncMode::On)
                .build();
            view.leadership.reserve(Some(Timeline(5)));
            crate::decide(&view, now)
        };
        let written = |decision: Decision| {
            decision
                .upkeep
                .writes
                .iter()
                .any(|write| write.key() == "sync")
        };
        assert!(written(elected("b", &[])) && written(elected("a", &["b"])));
        assert!(
            !written(elected("a", &[])),
            "the key already lists no standby"
        );
    }

    #[test]
    fn an_upgraded_primary_corrects_the_reserved_timeline_before_publishing_its_position() {
        let decision = check(upgraded(primary()), "Hold", "LeaderWithLock");
        let writes: Vec<_> = decision.upkeep.writes.iter().map(DcsWrite::key).collect();
        assert!(
            writes.contains(&"timeline") && !writes.contains(&"status"),
            "{writes:?}"
        );
    }
}
