//! Decides whether a reinitialization that the previous agent has accepted is still wanted.
//!
//! The operator gave up the data of a replica of a certain leader. After a leader change, this
//! member may have the only copy of some commits, or may have been the primary itself.

use super::validation::validate;
use crate::View;
use pgherd_types::{NodeRequest, NodeRequestResult, Now, Reinitialization, Result, err};

/// As long as `reinit --wait` waits by default.
const AGE_MS_MAX: u64 = 24 * 3_600_000;

/// The request to repeat, or why it is canceled. `None` until the cluster and its leader are known.
pub fn resume(view: &View, inherited: &Reinitialization, now: Now) -> Option<Result<NodeRequest>> {
    if now.wall.0.abs_diff(inherited.requested_at.0) > AGE_MS_MAX {
        return Some(Err(err!("the request is more than a day old")));
    }
    view.postgres.get()?;
    if view.leads(now.mono) {
        return Some(Err(err!("this member has become the leader")));
    }
    let cluster = view.reachable_cluster()?;
    if Some(cluster.leader_term()?) != inherited.term {
        return Some(Err(err!(
            "the leader or its timeline has changed since the request"
        )));
    }
    let request = NodeRequest::Reinitialize {
        force: true,
        from_leader: inherited.from_leader,
    };
    Some(match validate(view, &request, now.mono) {
        Ok(()) => Ok(request),
        Err(NodeRequestResult::Failed(cause)) => Err(cause),
        Err(_) => Err(err!("this member has become the leader")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::view::RunningOperation;
    use crate::testing::*;
    use crate::{Action, decide};
    use pgherd_types::{
        Instant, OperationId, ReinitializationResult, RequestId, Timeline, WallTime,
    };

    fn resumes(case: Case, age_ms: i64) -> Option<bool> {
        let (view, now) = case.build();
        let inherited = Reinitialization {
            requested_at: WallTime(now.wall.0 - age_ms),
            from_leader: false,
            term: replica().cluster.leader_term(),
            result: ReinitializationResult::Running,
        };
        resume(&view, &inherited, now).map(|it| it.is_ok())
    }

    #[test]
    fn a_request_is_resumed_only_under_the_same_leader_and_within_a_day() {
        let promoted_again = replica().with_member("b", |it| it.timeline = Some(Timeline(9)));
        assert_eq!(resumes(replica(), 3_600_000), Some(true));
        assert_eq!(resumes(replica().unlocked(), 0), None);
        assert_eq!(resumes(replica(), 25 * 3_600_000), Some(false));
        assert_eq!(resumes(promoted_again, 0), Some(false));
        assert_eq!(resumes(primary(), 0), Some(false));
    }

    #[test]
    fn a_cancellation_stops_the_clone() {
        let (mut view, now) = replica().stopped().build();
        view.operator
            .begin_reinitialization(false, Instant::default());
        let Action::Start { operation, .. } = decide(&view, now).role else {
            panic!("no clone has started");
        };
        view.operation = Some(RunningOperation {
            id: OperationId(1),
            operation,
            since: now.mono,
            cancelled: false,
        });
        assert_eq!(decide(&view, now).role, Action::Hold);
        view.requested(RequestId(1), NodeRequest::CancelReinitialization, now.mono);
        assert_eq!(decide(&view, now).role, Action::Cancel(OperationId(1)));
        assert_eq!(view.operator.pending(), None);
    }
}
