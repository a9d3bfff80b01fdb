//! Restarts PostgreSQL on request, on schedule, or because the agent requires it.

use crate::operator::validation;
use crate::poolers::pause::{Pausing, pause_first};
use crate::state::operator_requests::PendingRequest;
use crate::state::update::ViewUpdate;
use crate::sync::duty;
use crate::verdict::Verdict;
use crate::{Reason, View, checkpoint, poolers};
use pgherd_types::{Instant, Operation, ScheduledRestart, SyncMode};

/// Stops PostgreSQL. The rule for a stopped server then starts it again.
pub fn restart(view: &View, now: Instant) -> Verdict {
    if let Some(verdict) = await_sync_release(view, now) {
        return verdict;
    }
    match pause_first(view, now) {
        Pausing::Step(step) => return *step,
        Pausing::Done => {}
        Pausing::Cancelled(cause) => {
            let reason = Reason::RestartCalledOff {
                cause: cause.clone(),
            };
            return Verdict::hold_until(reason, now + core::time::Duration::from_millis(1))
                .with_update(ViewUpdate::RestartCalledOff(cause));
        }
    }
    Verdict::start(view, now, Operation::FAST_STOP, Reason::Restarting)
}

/// Begins a scheduled restart that is due, if its conditions still hold.
pub fn scheduled(view: &View, restart: &ScheduledRestart, now: Instant) -> Verdict {
    if let Some(cause) = validation::refuses_restart(view) {
        let reason = Reason::ScheduledRestartWouldFail {
            cause: cause.into(),
        };
        let hold = Verdict::hold_until(reason, now + core::time::Duration::from_millis(1));
        return hold.with_update(ViewUpdate::ScheduleDropped);
    }
    if validation::same_server(view, restart)
        && validation::filter_holds(view, &restart.request.filter, now)
    {
        begin(view, ViewUpdate::RestartBegun, now)
    } else {
        let hold = Verdict::hold_until(
            Reason::ScheduledRestartNotNeeded,
            now + core::time::Duration::from_millis(1),
        );
        hold.with_update(ViewUpdate::ScheduleDropped)
    }
}

/// Begins a restart that was scheduled or that the agent itself requires.
pub fn begin(view: &View, begun: ViewUpdate, now: Instant) -> Verdict {
    let needs_checkpoint = checkpoint::first(view, now, now).is_some();
    let is_asynchronous = view.settings.sync_mode() == SyncMode::Off;
    let verdict = if is_asynchronous && !poolers::exist(view) && !needs_checkpoint {
        restart(view, now)
    } else {
        // Before the stop, the member key must exclude this standby from synchronous replication,
        // a primary must run its checkpoints, and the poolers must be paused.
        Verdict::hold_until(
            Reason::Restarting,
            now + core::time::Duration::from_millis(1),
        )
    };
    verdict.with_update(begun)
}

/// A synchronous standby is released before it stops, so that no commit waits for it.
pub fn await_sync_release(view: &View, now: Instant) -> Option<Verdict> {
    let since = match view.operator.pending() {
        Some(PendingRequest::Restart { at, .. } | PendingRequest::Reinitialize { at, .. }) => *at,
        None => return None,
    };
    let until = duty::awaits_sync_release(view, since, now)?;
    Some(Verdict::hold_until(Reason::AwaitingSyncRelease, until))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::view::RunningOperation;
    use crate::testing::*;
    use crate::{Action, Observation, decide};
    use pgherd_types::*;

    const ID: RequestId = RequestId(1);

    fn requested(case: Case, request: NodeRequest) -> Case {
        case.with_view(|v| {
            v.apply(
                Observation::NodeRequested { id: ID, request },
                Now {
                    mono: Instant::from_millis(59_000),
                    ..Now::default()
                },
            );
        })
    }
    fn reinit(from_leader: bool) -> NodeRequest {
        NodeRequest::Reinitialize {
            force: false,
            from_leader,
        }
    }

    #[test]
    fn a_restart_shuts_down_cleanly_keeps_the_timeline_and_completes_when_postgresql_runs() {
        check(
            requested(primary(), NodeRequest::Restart(RestartRequest::default())),
            "Stop Fast",
            "Restarting",
        );
        let (mut view, _) =
            requested(primary(), NodeRequest::Restart(RestartRequest::default())).decide();
        let at = |ms| Now {
            mono: Instant::from_millis(ms),
            ..Now::default()
        };
        let mut state = view.postgres.get().unwrap().as_ref().clone();
        let serving = state.clone();
        (state.server, state.observed_at) = (Server::Stopped, Instant::from_millis(60_100));
        view.apply(
            Observation::Postgres(std::sync::Arc::new(state)),
            at(60_100),
        );
        view.apply(
            Observation::OperationFinished {
                id: OperationId(1),
                end: OperationEnd::Done,
            },
            at(60_101),
        );
        let start = decide(&view, at(60_102));
        assert_eq!(
            (name_of(&start.role).as_str(), start.upkeep.responses.len()),
            ("Start StartPrimary", 0)
        );
        view.dispatched(&start, at(60_102));
        view.apply(
            Observation::OperationFinished {
                id: OperationId(2),
                end: OperationEnd::Done,
            },
            at(60_300),
        );
        let again = PostgresState {
            observed_at: Instant::from_millis(60_299),
            ..serving
        };
        view.apply(
            Observation::Postgres(std::sync::Arc::new(again)),
            at(60_300),
        );
        let done = decide(&view, at(60_301));
        assert_eq!(done.upkeep.responses, [(ID, NodeRequestResult::Done)]);
        view.dispatched(&done, at(60_301));
        assert_eq!(decide(&view, at(60_302)).upkeep.responses, []);
    }

    #[test]
    fn a_failed_restart_is_reported() {
        let failed = OperationEnd::Failed("no space".into());
        let case = requested(
            primary().stopped(),
            NodeRequest::Restart(RestartRequest::default()),
        )
        .with_view(|v| {
            v.operator.server_stopped(Instant::from_millis(59_500));
        })
        .ended(Operation::StartPrimary, failed);
        let decision = check(case, "Release", "StartFailedReleasing");
        assert_eq!(
            decision.upkeep.responses,
            [(
                ID,
                NodeRequestResult::Failed("restart failed: no space".into())
            )]
        );
    }

    #[test]
    fn a_server_that_would_fail_to_start_is_not_stopped() {
        let refusing =
            || primary().with_server(|s| s.refuses_restart = Some("no such library".into()));
        let (view, now) = refusing().build();
        let judged = validation::validate(
            &view,
            &NodeRequest::Restart(RestartRequest::default()),
            now.mono,
        );
        let cause = "no such library; PostgreSQL was not stopped".to_owned();
        assert_eq!(
            judged,
            Err(NodeRequestResult::SettingsRefused(cause.into()))
        );
        let (view, decision) = requested(refusing(), scheduled_at(0, "")).decide();
        assert_eq!(
            (decision.role, decision.reason.id()),
            (Action::Hold, "ScheduledRestartWouldFail")
        );
        assert!(view.operator.scheduled_restart().is_none() && view.operator.pending().is_none());
    }

    #[test]
    fn a_restart_that_falls_back_to_the_old_configuration_is_a_failure() {
        let back = |refuses: Option<&str>| {
            let refuses = refuses.map(str::to_owned);
            let case = requested(primary(), NodeRequest::Restart(RestartRequest::default()));
            let case = case
                .with_server(move |s| s.refuses_restart = refuses.map(Into::into))
                .with_view(|v| {
                    v.operator.server_stopped(Instant::from_millis(59_500));
                });
            case.decide().1.upkeep.responses
        };
        assert_eq!(back(None), [(ID, NodeRequestResult::Done)]);
        let cause =
            "no such library; PostgreSQL is running with the last working configuration".to_owned();
        assert_eq!(
            back(Some("no such library")),
            [(ID, NodeRequestResult::SettingsRefused(cause.into()))]
        );
    }

    #[test]
    fn restart_conditions_are_checked_first() {
        let judge = |case: Case, request: RestartRequest| {
            let (view, now) = case.build();
            validation::validate(&view, &NodeRequest::Restart(request), now.mono)
        };
        let on = |filter| RestartRequest {
            filter,
            ..RestartRequest::default()
        };
        let role = |role| {
            on(RestartFilter {
                role: Some(role),
                ..RestartFilter::default()
            })
        };
        assert_eq!(judge(primary(), role(Role::Primary)), Ok(()));
        assert_eq!(
            judge(replica(), role(Role::Primary)),
            Err(NodeRequestResult::ConditionsNotMet)
        );
        let pending = on(RestartFilter {
            pending_only: true,
            ..RestartFilter::default()
        });
        assert_eq!(
            judge(primary(), pending.clone()),
            Err(NodeRequestResult::ConditionsNotMet)
        );
        assert_eq!(
            judge(primary().with_server(|s| s.pending_restart = true), pending),
            Ok(())
        );
        let below = |version| {
            on(RestartFilter {
                below_version: Some(version),
                ..RestartFilter::default()
            })
        };
        assert_eq!(
            judge(primary(), below(150_000)),
            Err(NodeRequestResult::ConditionsNotMet)
        );
        assert_eq!(judge(primary(), below(150_001)), Ok(()));
    }

    fn scheduled_at(ms: i64, start_time: &str) -> NodeRequest {
        NodeRequest::ScheduleRestart(ScheduledRestart {
            at: WallTime(1_700_000_000_000 + ms),
            text: "then".into(),
            request: RestartRequest::default(),
            shown: vec![],
            postmaster_start_time: start_time.into(),
        })
    }

    #[test]
    fn a_scheduled_restart_runs_when_due_and_only_for_the_same_postmaster() {
        let decision = check(
            requested(primary(), scheduled_at(4000, "")),
            "Hold",
            "LeaderWithLock",
        );
        assert_eq!(decision.decide_again_at, Instant::from_millis(64_000));
        let member = decision.upkeep.writes.iter().find_map(|w| {
            if let DcsWrite::Member(m) = w {
                Some(m)
            } else {
                None
            }
        });
        assert!(member.unwrap().scheduled_restart.is_some());
        let (view, decision) = requested(primary(), scheduled_at(0, "")).decide();
        assert_eq!(name_of(&decision.role), "Stop Fast");
        assert!(view.operator.scheduled_restart().is_none() && view.operator.pending().is_some());
        let (view, decision) = requested(primary(), scheduled_at(0, "another server")).decide();
        assert_eq!(decision.reason.id(), "ScheduledRestartNotNeeded");
        assert!(view.operator.scheduled_restart().is_none() && view.operator.pending().is_none());
    }

    #[test]
    fn only_an_idle_replica_with_a_leader_can_be_reinitialized() {
        let judge = |case: Case, force| {
            let (view, now) = case.build();
            validation::validate(
                &view,
                &NodeRequest::Reinitialize {
                    force,
                    from_leader: false,
                },
                now.mono,
            )
        };
        let busy = |case: Case| {
            let operation = Operation::Follow { upstream: None };
            let running = RunningOperation {
                id: OperationId(1),
                operation,
                since: Instant::default(),
                cancelled: false,
            };
            case.with_view(|v| v.operation = Some(running))
        };
        assert_eq!(judge(replica(), false), Ok(()));
        assert_eq!(judge(primary(), true), Err(NodeRequestResult::IsLeader));
        assert_eq!(
            judge(replica().unlocked(), true),
            Err(NodeRequestResult::NoLeader)
        );
        assert_eq!(
            judge(busy(replica()), false),
            Err(NodeRequestResult::Busy("upstream change".into()))
        );
        assert_eq!(judge(busy(replica()), true), Ok(()));
        check(
            requested(busy(replica()), reinit(false)),
            "Cancel",
            "MakingRoom",
        );
    }

    #[test]
    fn a_restart_waits_for_a_change_of_the_recovery_parameters() {
        let upstream = replica().cluster.members[&"b".into()].upstream();
        let follows = || {
            replica().with_view(|v| {
                let upstream = upstream.clone();
                v.operation = Some(RunningOperation {
                    id: OperationId(1),
                    operation: Operation::Follow { upstream },
                    since: Instant::default(),
                    cancelled: false,
                });
            })
        };
        let restart = NodeRequest::Restart(RestartRequest::default());
        let (view, now) = follows().build();
        assert_eq!(validation::validate(&view, &restart, now.mono), Ok(()));
        check(requested(follows(), restart), "Hold", "OperationInProgress");
    }

    #[test]
    fn a_new_primary_accepts_requests_as_soon_as_it_accepts_writes() {
        let promotes = |case: Case| {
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
            case.with_view(|v| v.operation = Some(running))
        };
        let restart = NodeRequest::Restart(RestartRequest::default());
        let judge = |case: Case| {
            let (view, now) = case.build();
            validation::validate(&view, &restart, now.mono)
        };
        assert_eq!(judge(promotes(primary())), Ok(()));
        assert!(matches!(
            judge(promotes(replica().locked())),
            Err(NodeRequestResult::Busy(_))
        ));
        check(
            requested(promotes(primary()), restart.clone()),
            "Hold",
            "OperationInProgress",
        );
    }

    #[test]
    fn without_a_leader_a_replica_awaiting_reinitialization_joins_the_election() {
        check(
            requested(replica(), reinit(false)).unlocked().stopped(),
            "Start StartReplica",
            "StartingAsSecondary",
        );
        check(
            requested(replica(), reinit(false)).unlocked(),
            "Probe",
            "AskingPeers",
        );
    }

    #[test]
    fn the_clone_starts_once_the_server_has_stopped() {
        check(
            requested(replica(), reinit(false)),
            "Stop Immediate",
            "Reinitializing",
        );
        check(
            requested(replica().stopped(), reinit(false)),
            "Start Clone",
            "Cloning",
        );
        let clonefrom_replica = |from_leader| {
            let case = requested(replica().stopped(), reinit(from_leader));
            case.with_member("c", |doc| doc.tags.clonefrom = true)
        };
        let from = |case: Case| match check(case, "Start Clone", "Cloning").role {
            Action::Start {
                operation:
                    Operation::Clone {
                        from,
                        replace: true,
                        ..
                    },
                ..
            } => from.member.0,
            other => panic!("{other:?}"),
        };
        assert_eq!(
            (
                from(clonefrom_replica(false)),
                from(clonefrom_replica(true))
            ),
            ("c".to_owned(), "b".to_owned())
        );
    }
}
