//! Prevents split-brain when a former primary that is stopped, or only archiving, is started
//! manually. For example, `pg_ctl restart` waits for the old server to exit and then starts a new
//! one, which must not come up as a primary.

use crate::state::server_history::TimedState;
use crate::{LeaderLock, View};
use core::time::Duration;
use pgherd_types::{Instant, Operation, Server};

/// A manual restart has launched the new server within this time. The protection is limited because
/// tools such as pg_rewind need PostgreSQL's lock themselves.
const MANUAL_RESTART_WINDOW: Duration = Duration::from_secs(10);

impl View {
    /// Whether a manually started server must be prevented from accepting writes.
    pub fn forbids_primary(&self, now: Instant) -> bool {
        let Some(postgres) = self.postgres.get() else {
            return false;
        };
        let was_primary = postgres
            .control()
            .is_some_and(|control| !control.standby_signal);
        let left_alone = self.settings.pause || self.unmanaged.is_some();
        if !was_primary
            || left_alone
            || self.starts_or_changes_data()
            || self.lock(now) != LeaderLock::NotHeld
        {
            return false;
        }
        match postgres.server {
            Server::Archiving => true,
            Server::Stopped => self
                .server
                .since(TimedState::Stopped)
                .is_some_and(|since| now < since + MANUAL_RESTART_WINDOW),
            _ => false,
        }
    }

    fn starts_or_changes_data(&self) -> bool {
        self.operation
            .as_ref()
            .is_some_and(|running| !matches!(running.operation, Operation::Stop { .. }))
    }
}

#[cfg(test)]
mod tests {
    use crate::state::server_history::TimedState;
    use crate::state::view::RunningOperation;
    use crate::testing::*;
    use pgherd_types::postgres::ControlState;
    use pgherd_types::{Instant, Operation, OperationId, Server};

    fn forbids(case: Case) -> bool {
        let (view, now) = case.build();
        view.forbids_primary(now.mono)
    }
    fn archives() -> Case {
        primary()
            .server(Server::Archiving)
            .with_control(|c| c.state = ControlState::ShutDown)
    }
    fn without_lock(case: Case) -> Case {
        case.with_view(|v| v.lease.leader = None)
    }

    #[test]
    fn a_former_primary_may_not_be_started_as_a_primary() {
        assert!(forbids(without_lock(archives())));
        assert!(!forbids(archives()), "the node still holds the lock");
        let stopped_at = |ms| {
            without_lock(primary().stopped()).with_view(move |v| {
                v.server
                    .entered(TimedState::Stopped, Instant::from_millis(ms))
            })
        };
        assert!(forbids(stopped_at(50_001)) && !forbids(stopped_at(50_000)));
        assert!(
            !forbids(without_lock(replica().stopped())),
            "the server starts as a standby"
        );
        assert!(!forbids(
            without_lock(archives()).with_view(|v| v.settings.pause = true)
        ));
    }

    #[test]
    fn any_operation_except_a_stop_lifts_the_restriction() {
        let during = |operation: Operation| {
            let (mut view, now) = without_lock(archives()).build();
            view.operation = Some(RunningOperation {
                id: OperationId(1),
                operation,
                since: now.mono,
                cancelled: false,
            });
            view.forbids_primary(now.mono)
        };
        assert!(during(Operation::FAST_STOP));
        assert!(!during(Operation::StartReplica { upstream: None }));
    }
}
