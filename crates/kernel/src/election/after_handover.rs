//! Fast path of the election after a switchover. The former leader released the lock only after the
//! candidate had received its last WAL. No member can have more, so the candidate acquires the lock
//! without probing the others, and they give it a head start.
//!
//! Two keys carry this information. `status` holds the end of the former leader's WAL and is
//! written in the transaction that removes the leader key. `failover` names the candidate and is
//! removed by the next leader. A leader that crashed may have written more WAL than `status` shows,
//! so in that case `status` has no end marker.

use crate::election::ranking::recent_candidacy;
use crate::eligibility::synchronous;
use crate::steps::acquire_once;
use crate::verdict::Verdict;
use crate::{Reason, View};
use core::time::Duration;
use pgherd_types::{
    Candidacy, Cluster, FailoverKey, Instant, MemberName, PeerReport, PeerResponse, RunningServer,
    Timeline,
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

/// In a standby cluster WAL keeps arriving during a switchover, so the latest sample would win. A
/// member that has reached the former leader's position therefore counts as equally advanced as all
/// others that have reached it or are still streaming.
pub(super) fn equalize_standby_positions(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
    request: Option<&FailoverKey>,
    reports: &mut [PeerReport],
    now: Instant,
) {
    let published = cluster.status.optime;
    let former_leader = request.and_then(|it| it.leader.as_ref());
    let was_handed_over = former_leader.is_some_and(|it| has_stepped_down(view, it, reports, now));
    let Some(ours) = running
        .position()
        .filter(|it| was_handed_over && *it >= published)
    else {
        return;
    };
    for report in reports {
        if let PeerResponse::Status(peer) = &mut report.response
            && peer.timeline == running.timeline
            && !peer.position.is_zero()
            && (peer.position >= published || peer.streams == Some(true))
        {
            peer.position = ours;
        }
    }
}

/// A leader that has failed instead may have published its position long ago. Neither its restarted
/// agent nor its member key reports this candidacy.
fn has_stepped_down(view: &View, name: &MemberName, reports: &[PeerReport], now: Instant) -> bool {
    if *name == view.me.name {
        return recent_candidacy(view, now) == Candidacy::SteppedDown;
    }
    reports.iter().any(|report| match &report.response {
        PeerResponse::Status(it) => report.name == *name && it.candidacy == Candidacy::SteppedDown,
        PeerResponse::Silent(_) | PeerResponse::Unreadable(_) => false,
    })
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
        Candidacy, Cluster, FailoverKey, Instant, Lsn, PeerResponse, PeerStatus, Revision, Role,
        RunningServer, StandbyCluster, Timeline,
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

    /// The standby leader `b` has published 900, and the switchover request names `candidate`.
    fn standby_cluster(candidate: &str, b: PeerResponse, c: PeerResponse) -> Case {
        let source = StandbyCluster {
            host: None,
            port: 5432,
        };
        handed_over_to(candidate)
            .with_view(|v| v.settings.standby_cluster = Some(source))
            .with_cluster(|c| (c.status.ended_on, c.status.optime) = (None, Lsn(900)))
            .with_member("b", |doc| doc.role = Some(Role::Replica))
            .peers(vec![("b", b), ("c", c)])
    }

    fn stepped_down(position: u64) -> PeerResponse {
        PeerResponse::Status(PeerStatus {
            candidacy: Candidacy::SteppedDown,
            ..said(position)
        })
    }

    #[test]
    fn wal_from_the_remote_primary_does_not_decide_a_switchover() {
        let case = |candidate, at| standby_cluster(candidate, stepped_down(at), responded(at));
        check(case("a", 1100), "Acquire", "Acquiring");
        check(case("c", 950), "Hold", "CandidateGoesFirst");
        let lagging = case("a", 1100).with_cluster(|c| c.status.optime = Lsn(1001));
        check(lagging, "Hold", "PeerAhead");
    }

    #[test]
    fn a_candidate_that_lacks_the_standby_leaders_wal_is_awaited_only_while_it_streams() {
        let case = |streams| {
            let lagging = PeerStatus {
                streams: Some(streams),
                ..said(899)
            };
            standby_cluster("c", stepped_down(950), PeerResponse::Status(lagging))
        };
        check(case(true), "Hold", "CandidateGoesFirst");
        check(case(false), "Acquire", "Acquiring");
        let lost_at = Instant::from_millis(56_000);
        let expired = case(true).with_view(|v| v.history.election_begins(lost_at));
        check(expired, "Acquire", "Acquiring");
    }

    #[test]
    fn a_standby_leader_that_failed_during_a_switchover_request_has_not_handed_over() {
        for former in [silent(), responded(1100)] {
            let case = standby_cluster("a", former, responded(1100));
            check(case, "Hold", "PeerAhead");
        }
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
