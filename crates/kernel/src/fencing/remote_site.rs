//! Keeps a failed site from starting a primary after its standby cluster has been promoted.
//!
//! Only a cluster that has had no primary for a while checks the other site, so an ordinary failover
//! is not delayed. An unreachable site does not block the start, because that site may be the failed one.

use crate::steps::start_unless_failing;
use crate::verdict::Verdict;
use crate::{Action, Reason, View};
use pgherd_types::{Instant, Operation};

/// Replaces a step towards a writable server with the check, if that is due.
pub fn check_first(view: &View, next: Verdict, now: Instant) -> Verdict {
    let leads_to_writes = match &next.role {
        Action::Start { operation, .. } => {
            operation.needs_lock() || *operation == Operation::PrePromote
        }
        action => *action == Action::Acquire,
    };
    match leads_to_writes.then(|| due_check(view, now)).flatten() {
        Some(check) => start_unless_failing(view, now, check, Reason::CheckingRemoteSite),
        None => next,
    }
}

fn due_check(view: &View, now: Instant) -> Option<Operation> {
    let (settings, memory) = (&view.settings, &view.remote_site);
    let site = settings.remote_site.as_ref()?.upstream()?;
    let is_recent = memory
        .cleared_at
        .is_some_and(|at| now < at + settings.ttl + settings.loop_wait * 2);
    if is_recent
        || settings.standby_cluster.is_some()
        || view.may_be_writable()
        || view.operation.is_some()
    {
        return None;
    }
    let control = view.control()?;
    Some(Operation::CheckRemoteSite {
        site,
        system_id: control.system_id,
        timeline: view
            .cluster
            .get()?
            .latest_timeline()
            .max(Some(control.wal_timeline()))?,
        was_promoted: memory.is_promoted,
    })
}

#[cfg(test)]
mod tests {
    use crate::testing::*;
    use crate::{Action, Observation, decide};
    use pgherd_types::{OperationEnd, StandbyCluster};

    fn elected() -> Case {
        let peers = vec![("b", silent()), ("c", silent())];
        replica().unlocked().peers(peers).with_view(|view| {
            view.settings.remote_site = Some(StandbyCluster {
                host: Some("far".into()),
                port: 5432,
            });
        })
    }

    #[test]
    fn the_lock_is_acquired_only_if_the_other_site_is_not_promoted() {
        for end in [OperationEnd::Done, OperationEnd::Failed("promoted".into())] {
            let (mut view, now) = elected().build();
            view.remote_site.cleared_at = None;
            let decision = decide(&view, now);
            let Action::Start { id, .. } = decision.role else {
                panic!("{decision:?}")
            };
            assert_eq!(decision.reason.id(), "CheckingRemoteSite");
            view.dispatched(&decision, now);
            view.apply(
                Observation::OperationFinished {
                    id,
                    end: end.clone(),
                },
                now,
            );
            assert_eq!(
                decide(&view, now).role == Action::Acquire,
                end == OperationEnd::Done
            );
        }
    }

    #[test]
    fn an_ordinary_failover_is_not_delayed() {
        let (mut view, now) = elected().build();
        view.remote_site.cleared_at = Some(now.mono);
        assert_eq!(decide(&view, now).role, Action::Acquire);
    }
}
