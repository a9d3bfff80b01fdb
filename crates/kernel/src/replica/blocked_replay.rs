//! PostgreSQL has paused WAL replay because a parameter such as `max_connections` was raised on the
//! primary first. The standby continues to stream, but only a restart resumes replay. Standbys
//! restart one at a time, so that read queries can still be served.

use crate::operator::restart;
use crate::operator::validation::refuses_restart;
use crate::state::server_history::TimedState;
use crate::state::update::ViewUpdate;
use crate::verdict::Verdict;
use crate::{Reason, View};
use core::time::Duration;
use pgherd_types::{Cluster, Instant, Member, RunningServer};

/// Time for the other standbys to publish that their replay is paused too.
const PEER_PUBLISH_DELAY: Duration = Duration::from_secs(2);
/// Maximum wait for each member that restarts first.
const PEER_RESTART_TIMEOUT: Duration = Duration::from_secs(30);

/// Restarts this standby when it is its turn.
pub fn held_up(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
    now: Instant,
) -> Option<Verdict> {
    // A server that would fail to start is not restarted until its configuration is corrected.
    let cause = running
        .replay_held_up
        .clone()
        .filter(|_| refuses_restart(view).is_none())?;
    let since = view.server.since(TimedState::ReplayBlocked)?;
    let standbys_ahead = u32::try_from(standbys_ahead(view, cluster))
        .unwrap_or(u32::MAX)
        .min(100);
    let until = if standbys_ahead == 0 {
        since + PEER_PUBLISH_DELAY
    } else {
        since + PEER_RESTART_TIMEOUT * standbys_ahead
    };
    if now < until {
        return Some(Verdict::hold_until(Reason::ReplayHeldUp { cause }, until));
    }
    Some(Verdict {
        reason: Reason::RestartingToReplay { cause },
        ..restart::begin(view, ViewUpdate::RestartNeeded, now)
    })
}

/// Recovery cannot end while replay is paused, so the standby is restarted before its promotion.
pub fn before_promotion(view: &View, running: &RunningServer, now: Instant) -> Option<Verdict> {
    let cause = running
        .replay_held_up
        .clone()
        .filter(|_| refuses_restart(view).is_none())?;
    let update = Some(ViewUpdate::RestartNeeded);
    Some(Verdict {
        reason: Reason::RestartingToReplay { cause },
        update,
        ..restart::restart(view, now)
    })
}

/// The number of standbys that are not running, or that also need a restart and sort first by name.
fn standbys_ahead(view: &View, cluster: &Cluster) -> usize {
    let is_leader = |member: &Member| cluster.is_led_by(&member.name);
    let others = cluster
        .members
        .values()
        .filter(|member| member.name != view.me.name && !is_leader(member));
    let is_running = |member: &Member| member.doc.is_running();
    others
        .filter(|member| {
            !is_running(member) || (member.doc.replay_held_up && member.name < view.me.name)
        })
        .count()
}

#[cfg(test)]
mod tests {
    use crate::state::operator_requests::PendingRequest;
    use crate::state::server_history::TimedState;
    use crate::testing::*;
    use crate::{Observation, decide};
    use pgherd_types::{Instant, Now, OperationEnd, OperationId, PostgresState, Server, Timeline};

    /// This node is `c`, with replay paused since `since_ms`. Member `a` is in `state`.
    fn case(since_ms: u64, state: &str, a_is_paused: bool) -> Case {
        let state = state.to_owned();
        replica()
            .with_view(|v| {
                (v.me.name, v.requests.has_written_member_key) = ("c".into(), true);
                v.server
                    .entered(TimedState::ReplayBlocked, Instant::from_millis(since_ms));
            })
            .with_server(|s| {
                s.replay_held_up = Some("max_connections is 100 and must be 120".into())
            })
            .with_cluster(move |c| {
                let doc = &mut c.members.get_mut(&"a".into()).unwrap().doc;
                (doc.state, doc.replay_held_up) = (state, a_is_paused);
            })
    }

    #[test]
    fn standbys_with_paused_replay_restart_one_at_a_time() {
        let restarts = |case: Case| {
            let (view, decision) = case.decide();
            let restarts = decision.reason.id() == "RestartingToReplay";
            assert!(restarts || decision.reason.id() == "ReplayHeldUp");
            assert_eq!(
                matches!(
                    view.operator.pending(),
                    Some(PendingRequest::Restart { .. })
                ),
                restarts
            );
            restarts
        };
        assert!(restarts(case(58_000, "running", false)));
        assert!(
            !restarts(case(58_001, "running", false)),
            "replay may be paused on the other standby too"
        );
        assert!(!restarts(case(50_000, "running", true)), "a restarts first");
        for state in ["restarting", "stopped", "starting"] {
            assert!(
                !restarts(case(50_000, state, false)),
                "a is not running yet"
            );
        }
        assert!(
            restarts(case(30_000, "restarting", false)),
            "the wait for a has timed out"
        );
    }

    #[test]
    fn a_standby_with_paused_replay_restarts_before_its_promotion() {
        for pause in [false, true] {
            let cause = Some("max_connections is 100 and must be 120".into());
            let elected = replica()
                .locked()
                .with_server(|s| s.replay_held_up = cause)
                .with_view(|v| {
                    v.leadership.reserve(Some(Timeline(2)));
                    v.settings.pause = pause;
                });
            let (mut view, decision) = elected.decide();
            assert_eq!(
                (name_of(&decision.role).as_str(), decision.reason.id()),
                ("Stop Fast", "RestartingToReplay")
            );
            let at = |ms| Now {
                mono: Instant::from_millis(ms),
                ..Now::default()
            };
            let state = PostgresState {
                server: Server::Stopped,
                observed_at: Instant::from_millis(60_100),
                ..view.postgres.get().unwrap().as_ref().clone()
            };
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
            assert_eq!(
                name_of(&decide(&view, at(60_102)).role),
                "Start StartReplica",
                "maintenance mode: {pause}"
            );
        }
    }
}
