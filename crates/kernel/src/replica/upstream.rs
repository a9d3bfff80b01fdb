//! Selection of a standby's upstream server.

use crate::lineage::origin::is_unverified_primary;
use crate::{View, cascade};
use pgherd_types::{Cluster, Member, RunningServer, Upstream};

/// The server that this standby should follow; `None` if there is none, or it is not known yet.
pub fn wanted(view: &View, cluster: &Cluster) -> Option<Upstream> {
    let leader = cluster
        .leader_member()
        .filter(|leader| leader.name != view.me.name)?;
    wanted_upstream(view, cluster, leader)
}

/// Does the standby use another upstream, or other recovery parameters than pgherd would set?
pub fn differs(running: &RunningServer, wanted: &Upstream) -> bool {
    !running.follows(wanted) || running.recovery_parameters_outdated
}

/// The member named by `replicatefrom` if it is usable, otherwise the leader.
pub fn wanted_upstream(view: &View, cluster: &Cluster, leader: &Member) -> Option<Upstream> {
    if view.me.tags.nostream || is_unverified_primary(view) {
        return None;
    }
    let source = cascade::source(view, cluster, &view.me.name, &view.me.tags).ok();
    source
        .and_then(Member::upstream)
        .or_else(|| leader.upstream())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Case, promoted_elsewhere, replica};
    use crate::{Action, decide, invariants};
    use pgherd_types::{Operation, OperationId, Role, Timeline};

    /// `a` has `replicatefrom: c` and no upstream. `b` is the leader on timeline 2.
    fn with_source(role: Role, timeline: Option<u32>) -> Case {
        promoted_elsewhere(replica(), 1000)
            .with_view(|view| view.me.tags.replicatefrom = Some("c".into()))
            .with_server(|server| (server.upstream, server.streaming) = (None, false))
            .with_cluster(|cluster| {
                let source = &mut cluster.members.get_mut(&"c".into()).unwrap().doc;
                (source.role, source.timeline) = (Some(role), timeline.map(Timeline));
            })
    }

    fn upstream_of(case: Case) -> String {
        let (view, _) = case.build();
        wanted(&view, view.cluster.get().unwrap()).unwrap().host
    }

    #[test]
    fn a_source_that_may_be_a_primary_is_not_followed() {
        assert_eq!(upstream_of(with_source(Role::Replica, Some(2))), "c");
        for role in [Role::Primary, Role::Promoted, Role::Demoted, Role::Replica] {
            assert_eq!(upstream_of(with_source(role, Some(1))), "b", "{role:?}");
        }
    }

    #[test]
    fn a_source_whose_service_is_stopping_is_left() {
        let case = with_source(Role::Replica, Some(2))
            .with_server(|server| server.upstream = Some(("c".into(), 5432)))
            .with_member("c", |doc| doc.shutting_down = true);
        assert_eq!(upstream_of(case), "b");
    }

    #[test]
    fn a_source_that_the_leader_bypasses_is_left() {
        let case = with_source(Role::Replica, Some(2))
            .with_server(|server| server.upstream = Some(("c".into(), 5432)))
            .with_member("b", |doc| doc.bypassed_sources = ["c".into()].into());
        assert_eq!(upstream_of(case), "b");
    }

    #[test]
    fn a_connection_to_a_standby_is_kept_unless_that_member_was_the_leader() {
        let attached = || {
            let case = with_source(Role::Replica, None);
            case.with_server(|server| server.upstream = Some(("c".into(), 5432)))
        };
        assert_eq!(upstream_of(attached()), "c");
        let deposed =
            attached().with_view(|view| view.history.leader_left("c".into(), Default::default()));
        assert_eq!(upstream_of(deposed), "b");
    }

    #[test]
    fn a_source_that_a_problem_keeps_from_running_is_replaced_by_the_leader() {
        let upstream = |state: &str, trouble: Option<&str>| {
            let case = with_source(Role::Replica, None).with_cluster(|cluster| {
                let source = &mut cluster.members.get_mut(&"c".into()).unwrap().doc;
                (source.state, source.trouble) = (state.into(), trouble.map(Into::into));
            });
            upstream_of(case.with_server(|server| server.upstream = Some(("c".into(), 5432))))
        };
        assert_eq!(upstream("stopped", None), "c");
        assert_eq!(upstream("stopped", Some("diverged")), "b");
        assert_eq!(upstream("starting", Some("no sessions")), "b");
        assert_eq!(upstream("running", Some("full disk")), "c");
    }

    #[test]
    fn following_a_deposed_primary_violates_an_invariant() {
        let (view, now) = with_source(Role::Primary, Some(1)).build();
        let mut decision = decide(&view, now);
        let upstream = view.cluster.get().unwrap().members[&"c".into()].upstream();
        decision.role = Action::Start {
            id: OperationId(1),
            operation: Operation::Follow { upstream },
            fence: None,
        };
        assert_eq!(
            invariants::check(&view, &decision, now).unwrap_err().id,
            "S5"
        );
    }

    #[test]
    fn outdated_recovery_parameters_are_rewritten_for_the_same_upstream() {
        let case = || replica().with_server(|server| server.recovery_parameters_outdated = true);
        crate::testing::check(case(), "Start Follow", "ChangingUpstream");
        let paused = case().with_view(|view| view.settings.pause = true);
        crate::testing::check(paused, "Hold", "Paused");
    }
}
