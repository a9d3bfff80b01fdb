//! A member whose host has defects ranks last, but keeps its WAL position: it waits while a better
//! member catches up from it, so that the preference loses no commit even without a `sync` key.
//!
//! A defect that changes results is worse than one that causes errors, because no client notices it.
//! Unless the primary has the same defect, it excludes the member from elections and from reads.

use super::ranking::counts;
use crate::View;
use crate::eligibility::conditions::lag;
use crate::eligibility::facts::{Facts, Received};
use core::time::Duration;
use pgherd_types::{Candidacy, Cluster, FailoverKey, MemberName, PeerReport, PeerResponse};

/// How long after the loss of the leader a better member may take to acquire the lock.
pub(super) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// A candidate whose host has fewer defects, unless an operator has chosen this node.
pub(super) fn better_candidate<'r>(
    view: &View,
    cluster: &Cluster,
    request: Option<&FailoverKey>,
    reports: &'r [PeerReport],
) -> Option<&'r MemberName> {
    let (me, timeline) = (&view.me.name, view.serving()?.timeline);
    let is_better = |PeerReport { name, response }: &&PeerReport| {
        let PeerResponse::Status(peer) = response else {
            return false;
        };
        let facts = Facts {
            received: Received::Electable(cluster.status.optime),
            ..Facts::reported(&view.settings, cluster, name, peer)
        };
        cluster.defect_count(name) < cluster.defect_count(me)
            && counts(peer)
            && (peer.candidacy == Candidacy::Runs || lag(&facts).is_some())
            && peer.timeline == timeline
            && request.is_none_or(|it| {
                it.leader.as_ref() != Some(name) && it.candidate.as_ref() != Some(me)
            })
    };
    reports.iter().find(is_better).map(|it| &it.name)
}

#[cfg(test)]
mod tests {
    use crate::testing::*;
    use pgherd_types::{Candidacy, HostReport, Instant, Lsn, PeerResponse, PeerStatus};

    fn election(unfit: &[&str], c: PeerResponse) -> Case {
        replica()
            .unlocked()
            .with_defect(unfit)
            .peers(vec![("b", silent()), ("c", c)])
    }

    #[test]
    fn an_unfit_member_waits_only_for_a_better_one() {
        check(election(&["a"], responded(900)), "Hold", "GivesWay");
        check(
            election(&["a", "c"], responded(900)),
            "Acquire",
            "Acquiring",
        );
        check(election(&["a"], silent()), "Acquire", "Acquiring");
        let chosen = with_request(election(&["a"], responded(900)), Some("b"), Some("a"));
        check(chosen, "Acquire", "Acquiring");
    }

    #[test]
    fn a_host_that_computes_other_results_than_the_primary_needs_an_operator() {
        let host = HostReport {
            defects: ["collation en_US 2.99".to_owned()].into(),
            ..HostReport::default()
        };
        let alone = |is_shared: bool| {
            let host = host.clone();
            let shared = is_shared.then(|| host.clone());
            let led = replica()
                .with_member("b", |doc| doc.host = shared)
                .build()
                .0;
            election(&[], silent()).with_view(move |view| {
                view.me.host = Some(host);
                (view.primary_defects).cluster_read(led.cluster.get().unwrap());
            })
        };
        check(alone(false), "Hold", "HostUnfit");
        check(alone(true), "Acquire", "Acquiring");
        check(
            with_request(alone(false), None, Some("a")),
            "Acquire",
            "Acquiring",
        );
    }

    #[test]
    fn the_defects_also_decide_between_members_that_have_stepped_down() {
        let case = |unfit| {
            let stepped_down = PeerResponse::Status(PeerStatus {
                candidacy: Candidacy::SteppedDown,
                ..said(1000)
            });
            election(&[unfit], stepped_down)
                .with_view(|view| view.leadership.stepped_down(Instant::from_millis(59_000)))
        };
        check(case("a"), "Hold", "GivesWay");
        check(case("c"), "Acquire", "Acquiring");
    }

    #[test]
    fn the_better_member_catches_up_and_then_overrules_the_priority() {
        check(
            election(&["c"], responded(1001)),
            "Start Follow",
            "CatchingUp",
        );
        let preferred = PeerResponse::Status(PeerStatus {
            priority: 9,
            ..said(1000)
        });
        check(election(&["c"], preferred), "Acquire", "Acquiring");
    }

    #[test]
    fn lag_does_not_exclude_the_better_member() {
        let after = |case: Case, position| {
            case.with_view(|it| it.settings.maximum_lag_on_failover = 10)
                .with_cluster(|it| it.status.optime = Lsn(position))
        };
        check(
            after(election(&["c"], responded(2000)), 2000),
            "Start Follow",
            "CatchingUp",
        );
        let lagging = PeerResponse::Status(PeerStatus {
            candidacy: Candidacy::Barred,
            ..said(500)
        });
        check(after(election(&["a"], lagging), 1000), "Hold", "GivesWay");
    }
}
