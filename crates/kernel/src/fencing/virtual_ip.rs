//! Assignment of virtual IP addresses. The leader's addresses follow the leader lock, so two
//! members never hold them at once. The replicas' addresses are in [`super::replica_address`].

use crate::fencing::{replica_address, resumed};
use crate::report::member::role;
use crate::{LeaderLock, View, early};
use pgherd_types::{AddressClaim, AddressClaims, Instant, PostgresState, Role, Server};

impl View {
    /// What this node must do with its virtual IP addresses.
    pub fn address_claims(&self, now: Instant) -> AddressClaims {
        let Some(postgres) = self.postgres.get().filter(|_| !self.is_left_running()) else {
            return AddressClaims::default();
        };
        AddressClaims {
            primary: leader_claim(self, postgres, now),
            replica: replica_address::claim(self, postgres, now),
        }
    }
}

/// The address is added when PostgreSQL is serving, and removed before the leader lock is released.
/// It is kept during a restart and a shutdown, so that connected clients receive the termination
/// message.
fn leader_claim(view: &View, postgres: &PostgresState, now: Instant) -> AddressClaim {
    let is_primary = postgres
        .serving()
        .is_some_and(|running| !running.in_recovery);
    if view.settings.pause && is_primary && !has_other_leader(view) {
        return AddressClaim::Held { until: None };
    }
    let Some(until) = leads_until(view, now).filter(|until| now < *until) else {
        return AddressClaim::Absent;
    };
    let leads = matches!(role(view, now), Role::Primary | Role::StandbyLeader);
    let has_left = view.shutdown.is_some() && postgres.server == Server::Stopped;
    if !leads || view.leadership.releasing().is_some() || has_left {
        AddressClaim::Absent
    } else if postgres.serving().is_some() {
        AddressClaim::Held { until: Some(until) }
    } else {
        AddressClaim::Kept { until }
    }
}

/// The fence deadline, or the earlier time at which a leader that is partitioned from the DCS and
/// its standbys may be replaced.
fn leads_until(view: &View, now: Instant) -> Option<Instant> {
    let until = match view.lock(now) {
        LeaderLock::Held { until } | LeaderLock::KeyMissing { until } => Some(until),
        LeaderLock::NotHeld => resumed::lock_acquire_deadline(view, now),
    }?;
    Some(early::isolated_at(view).map_or(until, |isolated_at| until.min(isolated_at)))
}

fn has_other_leader(view: &View) -> bool {
    let leader = view.leader_key();
    leader.is_some_and(|leader| leader.name != view.me.name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Observation;
    use crate::state::leadership::Handover;
    use crate::state::view::RunningOperation;
    use crate::testing::*;
    use pgherd_types::{ControlData, Operation, OperationId, Promotion, Timeline};

    fn claims(case: Case) -> AddressClaims {
        let (view, now) = case.build();
        view.address_claims(now.mono)
    }

    fn held(until: AddressClaim) -> Option<u64> {
        match until {
            AddressClaim::Held { until: Some(until) } => Some(until.as_millis()),
            _ => None,
        }
    }

    /// The address is kept but not added while PostgreSQL is not serving.
    fn is_kept(claim: AddressClaim) -> bool {
        matches!(claim, AddressClaim::Kept { .. })
    }

    #[test]
    fn the_leader_holds_the_address_until_the_fence_deadline() {
        let (view, now) = primary().build();
        let pgherd_types::FenceOrder::Armed { stop_at, .. } = view.fence_order(now.mono) else {
            panic!("a primary is fenced")
        };
        let until = AddressClaim::Held {
            until: Some(stop_at),
        };
        assert_eq!(view.address_claims(now.mono).primary, until);
        assert_eq!(view.address_claims(stop_at).primary, AddressClaim::Absent);
        assert_eq!(claims(replica()).primary, AddressClaim::Absent);
    }

    #[test]
    fn the_address_is_added_when_postgresql_accepts_writes_and_kept_during_a_restart() {
        let promotes = || {
            let running = RunningOperation {
                id: OperationId(1),
                operation: Operation::Promote {
                    timeline: Timeline(2),
                    min_lsn: pgherd_types::Lsn(0),
                    switches_wal: false,
                    has_all_wal: false,
                },
                since: Instant::default(),
                cancelled: false,
            };
            replica()
                .locked()
                .with_view(|v| v.operation = Some(running))
        };
        assert_eq!(claims(promotes()).primary, AddressClaim::Absent);
        let has_left_recovery =
            |case: Case| case.with_control(|control| control.standby_signal = false);
        let hangs = has_left_recovery(promotes()).server(Server::Unresponsive("timeout".into()));
        assert!(
            held(claims(hangs).primary).is_none(),
            "it is unknown whether the server accepts writes"
        );
        let (mut view, now) = promotes().build();
        let control = ControlData {
            checkpoint_timeline: Timeline(2),
            ..control()
        };
        let promotion = Promotion {
            at: now,
            control,
            history: Vec::new(),
        };
        view.apply(Observation::Promoted(promotion), now);
        assert!(
            held(view.address_claims(now.mono).primary).is_some(),
            "the address is added before the next full observation"
        );
        for server in [Server::Stopped, Server::Starting, Server::Stopping] {
            assert!(is_kept(claims(primary().server(server)).primary));
        }
    }

    #[test]
    fn the_address_is_removed_after_shutdown_and_before_the_lock_is_released() {
        let handover = || Handover::FailedDisk;
        let hands_over = |case: Case| case.with_view(|v| v.leadership.begin_handover(handover()));
        let stopping = hands_over(primary()).server(Server::Stopping);
        assert!(
            is_kept(claims(stopping).primary),
            "clients are still connected"
        );
        let released =
            hands_over(primary().stopped()).with_view(|v| v.leadership.release_sent(None));
        assert_eq!(claims(released).primary, AddressClaim::Absent);
        let ends = |case: Case| case.with_view(|v| v.shutdown = Some(Instant::from_millis(59_000)));
        assert!(held(claims(ends(primary())).primary).is_some());
        assert_eq!(
            claims(ends(primary().stopped())).primary,
            AddressClaim::Absent
        );
    }

    #[test]
    fn in_maintenance_mode_a_primary_keeps_the_address_unless_another_member_is_the_leader() {
        let paused = |case: Case| case.with_view(|v| v.settings.pause = true);
        let indefinitely = AddressClaim::Held { until: None };
        assert_eq!(claims(paused(primary())).primary, indefinitely);
        let lost = || {
            paused(primary())
                .unlocked()
                .with_view(|v| v.lease.leader = None)
        };
        assert_eq!(claims(lost()).primary, indefinitely);
        let replaced = lost().led_by("b", Some(pgherd_types::LeaseId::new(99)));
        assert_eq!(claims(replaced).primary, AddressClaim::Absent);
        assert_eq!(claims(paused(replica())).primary, AddressClaim::Absent);
    }

    #[test]
    fn a_standby_leader_holds_the_address() {
        let standby_cluster = pgherd_types::StandbyCluster {
            host: Some("far".into()),
            port: 5432,
        };
        let leads = replica()
            .locked()
            .with_view(|v| v.settings.standby_cluster = Some(standby_cluster));
        assert!(held(claims(leads).primary).is_some());
    }

    #[test]
    fn addresses_are_unchanged_for_an_unobserved_or_unmanaged_server() {
        let (mut view, now) = primary().build();
        view.unmanaged = Some(crate::Unmanaged::Ever);
        assert_eq!(view.address_claims(now.mono), AddressClaims::default());
        let (mut view, now) = primary().build();
        view.postgres = crate::Seen::Never;
        assert_eq!(view.address_claims(now.mono), AddressClaims::default());
    }

    #[test]
    fn a_shutdown_in_progress_keeps_the_address() {
        let stops = primary().with_view(|v| {
            v.operation = Some(RunningOperation {
                id: OperationId(1),
                operation: Operation::FAST_STOP,
                since: Instant::default(),
                cancelled: false,
            })
        });
        assert!(held(claims(stops).primary).is_some());
    }
}
