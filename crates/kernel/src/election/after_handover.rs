//! Fast path of the election after a switchover. The former leader released the lock only after the
//! candidate had received its last WAL. No member can have more, so the candidate acquires the lock
//! without probing the others, and they give it a head start.
//!
//! Two keys carry this information. `status` holds the end of the former leader's WAL and is
//! written in the transaction that removes the leader key. `failover` names the candidate and is
//! removed by the next leader. A leader that crashed may have written more WAL than `status` shows,
//! so in that case `status` has no end marker.

use crate::eligibility::synchronous;
use crate::steps::acquire_once;
use crate::verdict::Verdict;
use crate::{Reason, View};
use core::time::Duration;
use pgherd_types::{
    Cluster, FailoverKey, Instant, MemberName, PeerReport, PeerResponse, RunningServer, Timeline,
};

/// How long the other members defer to the candidate before they hold a normal election.
const CANDIDATE_HEAD_START: Duration = Duration::from_millis(300);

/// `None` if this node takes part in a normal election.
pub fn to_candidate(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
    request: Option<&FailoverKey>,
    now: Instant,
) -> Option<Verdict> {
    let ended_on = cluster.status.ended_on?;
    let candidate = request
        .filter(|key| key.leader.is_some())?
        .candidate
        .as_ref()?;
    if *candidate != view.me.name {
        let lost_at = view.history.leaderless_since().unwrap_or(now);
        let until = lost_at + CANDIDATE_HEAD_START;
        let reason = Reason::DeferringToCandidate {
            candidate: candidate.clone(),
        };
        return (now < until).then(|| Verdict {
            // The candidate needs this member's last position, and a large walsender exits slowly.
            needs_observation: view.postgres.when() < Some(lost_at) && running.streaming,
            ..Verdict::hold_until(reason, until)
        });
    }
    let skips_election = view.no_primary_since_handover(cluster)
        && has_all_wal(view, cluster, running, ended_on)
        && synchronous::ballot(view, cluster, request).is_ok();
    skips_election.then(|| acquire_once(view, now, Reason::Acquiring))
}

/// In a standby cluster WAL keeps arriving during a switchover, so the latest sample would win.
/// All members that have reached the former leader's position therefore count as equally advanced.
/// That leader must respond, because a failed one may have published its position long ago.
pub(super) fn equalize_standby_positions(
    cluster: &Cluster,
    running: &RunningServer,
    request: Option<&FailoverKey>,
    reports: &mut [PeerReport],
    me: &MemberName,
) {
    let published = cluster.status.optime;
    let responds = |name: &MemberName| {
        let mut reports = reports.iter().filter(|it| it.name == *name);
        name == me || reports.any(|it| matches!(it.response, PeerResponse::Status(_)))
    };
    let is_switchover = request.is_some_and(|it| it.leader.as_ref().is_some_and(responds));
    let Some(ours) = running
        .position()
        .filter(|it| is_switchover && *it >= published)
    else {
        return;
    };
    for report in reports {
        if let PeerResponse::Status(peer) = &mut report.response
            && peer.timeline == running.timeline
            && !peer.position.is_zero()
            && peer.position >= published
        {
            peer.position = ours;
        }
    }
}

impl View {
    /// Every pgherd leader reserves a timeline before its promotion. Patroni members do not, and a
    /// restored DCS may lack the reservation.
    pub(crate) fn no_primary_since_handover(&self, cluster: &Cluster) -> bool {
        cluster.was_handed_over()
            && self.history.highest_timeline() <= cluster.status.ended_on
            && cluster.all_members_run_pgherd()
            && self.rollback().is_none()
    }
}

/// An earlier observation is sufficient, because received WAL is not lost.
fn has_all_wal(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
    ended_on: Timeline,
) -> bool {
    let last = cluster.status.optime;
    let is_same_history =
        running.timeline.is_none_or(|ours| ours == ended_on) && !view.system_id_changed(cluster);
    is_same_history && !last.is_zero() && running.position() >= Some(last)
}

#[cfg(test)]
mod tests {
    use crate::testing::*;
    use pgherd_types::{
        Cluster, FailoverKey, Instant, Lsn, Revision, Role, RunningServer, StandbyCluster, Timeline,
    };

    /// `b` shut down for a switchover to `candidate`, and released the lock just after this node's
    /// last health check.
    fn handed_over_to(candidate: &str) -> Case {
        let key = FailoverKey {
            mod_revision: Revision::new(5),
            leader: Some("b".into()),
            candidate: Some(candidate.into()),
            schedule: None,
            site: None,
            primary_is_down: false,
            allow_unfit: false,
        };
        replica().unlocked().with_cluster(|c| {
            c.failover = Some(key);
            c.status.ended_on = Some(Timeline(1));
        })
    }

    #[test]
    fn the_candidate_acquires_the_lock_without_a_probe_or_health_check() {
        let lost_after_health_check = handed_over_to("a")
            .with_view(|v| v.history.election_begins(Instant::from_millis(60_001)));
        check(lost_after_health_check, "Acquire", "Acquiring");
    }

    #[test]
    fn the_other_members_give_the_candidate_a_head_start() {
        let decision = check(handed_over_to("c"), "Hold", "CandidateGoesFirst");
        assert_eq!(decision.decide_again_at, Instant::from_millis(60_300));
        let later = handed_over_to("c")
            .with_view(|v| v.history.election_begins(Instant::from_millis(59_700)));
        check(later, "Probe", "AskingPeers");
    }

    #[test]
    fn the_candidate_probes_if_another_member_may_have_more_wal() {
        let cluster = |change: fn(&mut Cluster)| handed_over_to("a").with_cluster(change);
        let server = |change: fn(&mut RunningServer)| handed_over_to("a").with_server(change);
        for (what, case) in [
            ("the leader crashed", cluster(|c| c.status.ended_on = None)),
            (
                "the final position is unknown",
                cluster(|c| c.status.optime = Lsn(0)),
            ),
            (
                "a member was promoted since",
                cluster(|c| c.timeline_reserved = Some(Timeline(2))),
            ),
            (
                "a later leader removed the request",
                cluster(|c| c.failover = None),
            ),
            (
                "a Patroni member may have been promoted since",
                cluster(|c| {
                    let doc = &mut c.members.get_mut(&"c".into()).unwrap().doc;
                    (doc.pgherd, doc.version) = (None, Some("4.0.0".into()));
                }),
            ),
            (
                "the candidate lacks WAL",
                server(|s| (s.received, s.replayed) = (Lsn(999), Lsn(999))),
            ),
            (
                "the candidate is on another timeline",
                server(|s| s.timeline = Some(Timeline(2))),
            ),
        ] {
            let (_, decision) = case.decide();
            assert_eq!(name_of(&decision.role), "Probe", "{what}");
        }
    }

    #[test]
    fn wal_from_the_remote_primary_does_not_decide_a_switchover() {
        let standby_cluster = |candidate, theirs| {
            let source = StandbyCluster {
                host: None,
                port: 5432,
            };
            handed_over_to(candidate)
                .with_view(|v| v.settings.standby_cluster = Some(source))
                .with_cluster(|c| (c.status.ended_on, c.status.optime) = (None, Lsn(900)))
                .with_member("b", |doc| doc.role = Some(Role::Replica))
                .peers(vec![("b", responded(theirs)), ("c", responded(theirs))])
        };
        check(standby_cluster("a", 1100), "Acquire", "Acquiring");
        check(standby_cluster("c", 950), "Hold", "CandidateGoesFirst");
        check(standby_cluster("c", 899), "Acquire", "Acquiring");
        let lagging = standby_cluster("a", 1100).with_cluster(|c| c.status.optime = Lsn(1001));
        check(lagging, "Hold", "PeerAhead");
        let failed =
            standby_cluster("a", 1100).peers(vec![("b", silent()), ("c", responded(1100))]);
        check(failed, "Hold", "PeerAhead");
    }

    #[test]
    fn an_ineligible_candidate_does_not_take_the_fast_path() {
        let barred = handed_over_to("a").with_view(|v| v.watchdog_failed = true);
        check(barred, "Hold", "WatchdogUnusable");
        let refused = handed_over_to("a")
            .with_view(|v| v.leadership.promotion_vetoed(Instant::from_millis(59_000)));
        check(refused, "Hold", "PromotionRefusedLately");
    }
}
