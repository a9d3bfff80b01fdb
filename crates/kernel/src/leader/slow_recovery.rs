//! A failover instead of a slow crash recovery ([`crate::state::crash_recovery`]).
//!
//! The leader stops the recovery first. If it completed during the failover, clients could see
//! commits that the successor does not have. Where early failover is available, the leader then
//! resigns (`early::resignation`), and recovers after all if no voter takes over. Elsewhere it
//! releases the lock.

use crate::leader::step_down::{Cause, step_down};
use crate::state::server_history::TimedState;
use crate::state::update::ViewUpdate;
use crate::steps::start_unless_failing;
use crate::verdict::Verdict;
use crate::{Action, Reason, View, early};
use core::time::Duration;
use pgherd_types::{Instant, Operation, StopMode};

/// How long the stopped leader waits for a takeover. This covers the voters' election backoff.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(5);

/// The next step of the failover. `None` if the recovery begins or continues.
pub fn fail_over(view: &View, now: Instant) -> Option<Verdict> {
    if early::replaces_recovery(view, now) {
        return await_takeover(view, now);
    }
    if !view.prefers_failover_to_recovery(now) || early::is_available(view) || !can_rejoin(view) {
        return None;
    }
    step_down(view, Cause::SlowRecovery, now)
}

/// A late takeover is still possible after the timeout, so the commits count as stranded.
fn await_takeover(view: &View, now: Instant) -> Option<Verdict> {
    let reason = Reason::RecoveryTooSlow;
    let verdict = match (&view.operation, view.server.since(TimedState::Stopped)) {
        (Some(start), _) => Verdict::act(Action::Cancel(start.id), reason),
        (None, None) => {
            let mode = StopMode::Immediate;
            start_unless_failing(view, now, Operation::Stop { mode }, reason)
        }
        (None, Some(since)) if now < since + TAKEOVER_TIMEOUT => {
            Verdict::hold_until(reason, since + TAKEOVER_TIMEOUT)
        }
        (None, Some(_)) if view.unreplicated.are_stranded() => return None,
        (None, Some(_)) => Verdict::hold_until(reason, now),
    };
    Some(verdict.with_update(ViewUpdate::StrandsCommits))
}

/// A crashed primary usually has WAL that no standby has received. Only an early failover rewinds
/// it by default, and a failover must not turn a crash into a member that needs an operator.
fn can_rejoin(view: &View) -> bool {
    let policy = view.settings.rewind;
    let control = view.control();
    let is_rewound = policy.use_pg_rewind == Some(true) && control.is_some_and(|it| it.rewindable);
    is_rewound || policy.replace_on_divergence
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::crash_recovery::{RECOVERY_TIME_MAX, REPLAY_BYTES_MAX};
    use crate::testing::*;
    use crate::{Observation, decide, early};
    use pgherd_types::postgres::{ControlState, WalSender};
    use pgherd_types::*;
    use std::sync::Arc;
    use std::time::Duration;

    const GIB: u64 = 1 << 30;

    /// A leader with 1 GiB of WAL since its checkpoint, which its synchronous standby `b` has
    /// replayed up to this position.
    fn leader(replayed: u64) -> Case {
        primary()
            .with_view(|view| {
                view.me.early_failover = true;
                view.settings.sync.mode = SyncMode::On;
            })
            .with_cluster(|cluster| {
                let members = cluster.members.values_mut();
                members.for_each(|member| member.doc.early_failover = true);
                cluster.sync = SyncSeen::Valid(SyncKey {
                    mod_revision: Revision::new(7),
                    leader: Some("a".into()),
                    quorum: 0,
                    standbys: ["b".into()].into(),
                });
            })
            .with_server(|server| {
                server.flushed = Lsn(GIB);
                server.sync.commit = "on".into();
                server.walsenders = vec![WalSender {
                    application_name: "b".into(),
                    sync_state: "sync".into(),
                    replayed: Some(Lsn(replayed)),
                    ..WalSender::default()
                }];
            })
    }

    fn observe(view: &mut View, now: Now, server: Server, state: ControlState) {
        let observed = PostgresState {
            server,
            data: DataDirectory::Present(ControlData { state, ..control() }),
            ..view.postgres.get().unwrap().as_ref().clone()
        };
        view.apply(Observation::Postgres(Arc::new(observed)), now);
    }

    /// The postmaster has begun crash recovery after the death of a backend.
    fn recovering(case: Case) -> (View, Now) {
        let (mut view, now) = case.build();
        observe(
            &mut view,
            now,
            Server::Starting,
            ControlState::InCrashRecovery,
        );
        (view, now)
    }

    fn resigns_after(case: Case, seconds: u64) -> bool {
        let (mut view, now) = recovering(case);
        let state = ControlState::InCrashRecovery;
        observe(&mut view, now, Server::Stopped, state);
        early::resignation(&view, now.mono + Duration::from_secs(seconds))
            == Some(Resignation::SlowRecovery)
    }

    #[test]
    fn the_leader_stops_its_recovery_before_it_resigns() {
        let (mut view, now) = recovering(leader(GIB));
        assert_eq!(early::resignation(&view, now.mono), None);
        let decision = decide(&view, now);
        assert_eq!(name_of(&decision.role), "Stop Immediate");
        view.dispatched(&decision, now);
        let resignation = early::resignation(&view, now.mono);
        assert_eq!(resignation, Some(Resignation::SlowRecovery));
    }

    #[test]
    fn without_a_takeover_the_leader_recovers_as_a_standby() {
        let (mut view, mut now) = leader(GIB).build();
        observe(&mut view, now, Server::Stopped, ControlState::InProduction);
        let decision = decide(&view, now);
        assert_eq!(decision.role, Action::Hold);
        view.dispatched(&decision, now);
        now.mono = now.mono + TAKEOVER_TIMEOUT;
        let grant = LeaseGrant {
            sent_at: now.mono,
            ..view.lease.current.unwrap()
        };
        view.lease.prove(grant, now.mono);
        assert_eq!(decide(&view, now).reason, Reason::StartingReadOnlyWithLock);
    }

    #[test]
    fn a_killed_shutdown_is_not_recovered_if_a_standby_has_every_commit() {
        let after_kill = |case: Case, is_switchover: bool| {
            let (mut view, now) = case.build();
            if is_switchover {
                let request = crate::state::leadership::Handover::Requested(FailoverKey::default());
                view.leadership.begin_handover(request);
            }
            observe(&mut view, now, Server::Stopped, ControlState::ShuttingDown);
            view.crash_recovery.fast_shutdown_ended();
            let decision = decide(&view, now);
            (decision.reason == Reason::RecoveryTooSlow).then(|| name_of(&decision.role))
        };
        let without_early_failover = || {
            let case = leader(0).peers(vec![("b", responded(GIB)), ("c", silent())]);
            case.with_view(|view| {
                view.settings.early_failover = false;
                view.settings.rewind.use_pg_rewind = Some(true);
            })
        };
        let with_local_commits = || leader(0).with_server(|it| it.sync.commit = "local".into());
        for is_switchover in [false, true] {
            assert_eq!(after_kill(leader(0), is_switchover).unwrap(), "Hold");
            assert_eq!(after_kill(with_local_commits(), is_switchover), None);
        }
        assert_eq!(
            after_kill(without_early_failover(), true).unwrap(),
            "Release"
        );
    }

    #[test]
    fn a_crashed_postmaster_resigns_but_a_clean_shutdown_does_not() {
        let after_exit = |state| {
            let (mut view, now) = leader(GIB).build();
            observe(&mut view, now, Server::Stopped, state);
            early::resignation(&view, now.mono + RECOVERY_TIME_MAX)
        };
        assert!(after_exit(ControlState::InProduction).is_some());
        assert_eq!(after_exit(ControlState::ShutDown), None);
    }

    #[test]
    fn a_standby_without_a_head_start_is_preferred_only_once_the_recovery_is_slow() {
        assert!(!resigns_after(leader(REPLAY_BYTES_MAX), 4));
        assert!(resigns_after(leader(REPLAY_BYTES_MAX), 5));
    }

    #[test]
    fn recovery_is_kept_if_it_is_configured_or_a_failover_could_lose_commits() {
        let changes: [fn(&mut Settings); 3] = [
            |it| it.primary_start_timeout = Some(Duration::from_secs(300)),
            |it| it.sync.mode = SyncMode::Off,
            |it| it.pause = true,
        ];
        for change in changes {
            let case = leader(GIB).with_view(|view| change(&mut view.settings));
            assert!(!resigns_after(case, 10));
        }
        let local = leader(GIB).with_server(|server| server.sync.commit = "local".into());
        assert!(!resigns_after(local, 10));
        let role = leader(GIB).with_server(|server| {
            server.sync.local_commits = vec![LocalCommits::Sessions {
                role: Some("app".into()),
                database: None,
                level: "local".into(),
            }];
        });
        assert!(!resigns_after(role, 10));
    }

    #[test]
    fn the_recovery_continues_if_no_voter_may_be_promoted() {
        let case = leader(GIB).with_member("b", |doc| doc.tags.nofailover = true);
        assert!(!resigns_after(case, 10));
    }

    #[test]
    fn a_setting_that_is_newer_than_the_last_observation_keeps_the_recovery() {
        let changes: [fn(&mut MemberDoc); 2] = [
            |doc| doc.commits_wait = false,
            |doc| doc.replication_state = Some("streaming".into()),
        ];
        for change in changes {
            let case = leader(GIB)
                .with_cluster(|it| change(&mut it.members.get_mut(&"b".into()).unwrap().doc));
            assert!(!resigns_after(case, 10));
        }
        let (mut view, now) = recovering(leader(GIB));
        let altered = PostgresState {
            crashed_with_local_commits: true,
            ..view.postgres.get().unwrap().as_ref().clone()
        };
        view.apply(Observation::Postgres(Arc::new(altered)), now);
        assert_eq!(early::resignation(&view, now.mono), None);
    }

    #[test]
    fn without_early_failover_only_a_leader_that_can_rejoin_steps_down() {
        let step = |use_pg_rewind| {
            let case = leader(GIB).with_view(|view| {
                view.settings.early_failover = false;
                view.settings.rewind.use_pg_rewind = use_pg_rewind;
            });
            let (view, now) = recovering(case.peers(vec![("b", responded(GIB)), ("c", silent())]));
            assert_eq!(early::resignation(&view, now.mono), None);
            let decision = decide(&view, now);
            (name_of(&decision.role), decision.reason.id())
        };
        assert_eq!(
            step(Some(true)),
            ("Stop Immediate".into(), "RecoveryTooSlow")
        );
        assert_eq!(step(None).0, "Hold");
    }
}
