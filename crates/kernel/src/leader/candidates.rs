//! Searches for a member that could become the leader, before the present leader steps down.

use crate::eligibility::facts::Received;
use crate::eligibility::requirements::{Obstacle, Requirements, is_synchronous};
use crate::state::peers::{PROBE_TIMEOUT_MS, ROUND_MAX_AGE};
use crate::steps::probe_once;
use crate::verdict::Verdict;
use crate::{Reason, View};
use alloc::collections::BTreeSet;
use alloc::{
    borrow::ToOwned,
    boxed::Box,
    string::{String, ToString},
    vec::Vec,
};
use core::time::Duration;
use pgherd_types::{
    Candidacy, Cluster, ControlData, FailoverKey, HandoverKind, Instant, Lsn, Member, MemberName,
    PeerReport, PeerResponse, PeerTarget, millis,
};

/// The requirements for a successor.
#[derive(Clone, PartialEq, Debug)]
pub struct CandidateCriteria<'a> {
    /// Consider only this member.
    pub only: Option<&'a MemberName>,
    /// Consider only the members in this site.
    pub site: Option<&'a str>,
    /// The operator accepts the risk of promoting an asynchronous standby.
    pub allow_asynchronous: bool,
    /// How much WAL the successor must have received.
    pub received: Received,
    /// Require safe copies of the logical slots. This applies to requested leader changes, which
    /// can be postponed.
    pub slots: bool,
    /// Responses to probes sent before this time are ignored.
    pub requested_after: Instant,
}

impl<'a> CandidateCriteria<'a> {
    /// The criteria for a manual request, or for an automatic step-down if `key` is `None`.
    pub fn by(key: Option<&'a FailoverKey>, leader_at: Lsn, requested_after: Instant) -> Self {
        let allow_asynchronous = key.is_some_and(|key| key.kind() == HandoverKind::ManualFailover);
        let only = key.and_then(|key| key.candidate.as_ref());
        Self {
            only,
            site: key.and_then(|key| key.site.as_deref()),
            allow_asynchronous,
            received: match key {
                Some(_) => Received::CloseTo(leader_at),
                None => Received::Electable(leader_at),
            },
            slots: key.is_some(),
            requested_after,
        }
    }

    /// The criteria after a clean shutdown. The site and the slots were checked before it.
    pub fn after_shutdown(
        key: Option<&'a FailoverKey>,
        control: &ControlData,
        requested_after: Instant,
    ) -> Self {
        Self {
            site: None,
            received: Received::UpTo(control.checkpoint_lsn),
            slots: false,
            ..Self::by(key, control.checkpoint_lsn, requested_after)
        }
    }
}

/// The state of the search for a successor.
#[derive(Debug)]
pub enum CandidateSearch {
    /// Members are being probed. Holds the next step.
    Probing(Box<Verdict>),
    /// No member can take over. Holds the cause.
    NoCandidate(String),
    Able(Vec<MemberName>),
}

/// The slot of a stopped consumer, if this server keeps the changes from which it can resume.
fn resumable(running: &pgherd_types::RunningServer) -> Option<&str> {
    let mut slots = running.slots.iter();
    let stopped = slots.find(|it| it.stops_consumer && it.has_kept_copy)?;
    Some(&stopped.name)
}

/// Searches for members that meet the criteria.
pub fn find(
    view: &View,
    cluster: &Cluster,
    wanted: &CandidateCriteria<'_>,
    now: Instant,
) -> CandidateSearch {
    let targets = members(view, cluster, wanted);
    if targets.is_empty() {
        return CandidateSearch::NoCandidate(no_candidate_cause(cluster, wanted));
    }
    // An operator who requests a failover also accepts the loss of slots.
    let keeps_slots = wanted.slots && !wanted.allow_asynchronous;
    if let Some(slot) = view.running().and_then(resumable).filter(|_| keeps_slots) {
        return CandidateSearch::NoCandidate(alloc::format!(
            "the consumer of slot {slot} is stopped, and only this primary keeps its changes; \
             first resume it or drop the slots, as pgherd status describes"
        ));
    }
    let fresh = |at: Instant| at >= wanted.requested_after && now < at + ROUND_MAX_AGE;
    let Some(round) = view
        .peers
        .round()
        .filter(|round| fresh(round.requested_at) && covers_all(&round.reports, &targets))
    else {
        return CandidateSearch::Probing(Box::new(probe_once(
            view,
            targets,
            now,
            Reason::LookingForSuccessor,
        )));
    };
    let slots = match keeps_slots {
        true => crate::slots::needed(view, cluster),
        false => BTreeSet::new(),
    };
    let requirements = Requirements {
        settings: &view.settings,
        cluster,
        received: wanted.received,
        slots,
        operator_override: wanted.allow_asynchronous,
        last_resort: cluster
            .manual()
            .filter(|_| wanted.received == Received::Anything),
    };
    let was_probed = |report: &&PeerReport| targets.iter().any(|peer| peer.name == report.name);
    let reports: Vec<PeerReport> = (round.reports.iter().filter(was_probed).cloned())
        .map(|report| with_unreported_failsafe_ack(view, cluster, report, now))
        .map(|report| with_result_defects(view, cluster, report))
        .collect();
    let is_chosen = wanted.only.is_some() || wanted.site.is_some();
    match requirements.able_with_vote(&reports, is_chosen, will_vote(view, cluster)) {
        Ok(able) => CandidateSearch::Able(able),
        Err(no_candidate) => CandidateSearch::NoCandidate(no_candidate.to_string()),
    }
}

/// A member that would compute other results does not acquire the lock. For a request,
/// `successor_host` decides.
fn with_result_defects(view: &View, cluster: &Cluster, mut report: PeerReport) -> PeerReport {
    let defects = view.primary_defects.lacks(cluster.host_of(&report.name));
    if let PeerResponse::Status(status) = &mut report.response
        && !defects.is_empty()
        && cluster.manual().is_none()
    {
        status.candidacy = Candidacy::Barred;
    }
    report
}

/// A leader that abandons its promotion has written no WAL, and votes once it is a standby again.
fn will_vote(view: &View, cluster: &Cluster) -> bool {
    let key = cluster.sync.active();
    view.control().is_some_and(|it| it.standby_signal)
        && (view.serving().is_some() || view.leadership.is_aborting())
        && key.is_some_and(|key| key.has_member(&(&view.me.name).into()))
}

/// Repeats the search once the last responses are older than `interval`.
pub fn probe_again(
    view: &View,
    cluster: &Cluster,
    mut wanted: CandidateCriteria<'_>,
    interval: Duration,
    reason: Reason,
    now: Instant,
) -> Verdict {
    wanted.requested_after = wanted.requested_after.max(now.minus(interval));
    match find(view, cluster, &wanted, now) {
        CandidateSearch::Probing(step) => Verdict { reason, ..*step },
        CandidateSearch::Able(_) | CandidateSearch::NoCandidate(_) => {
            Verdict::hold_until(reason, now + interval)
        }
    }
}

/// A Patroni member stays out of elections for `ttl` after a failsafe acknowledgement, but does not
/// report that.
fn with_unreported_failsafe_ack(
    view: &View,
    cluster: &Cluster,
    mut report: PeerReport,
    now: Instant,
) -> PeerReport {
    let member = cluster.members.get(&report.name);
    if member.is_some_and(|it| it.doc.pgherd.is_none())
        && let Some(requested_at) = view.failsafe.requested_at()
        && let PeerResponse::Status(status) = &mut report.response
    {
        status.failsafe_ack_ms = millis(now.until(requested_at + view.settings.ttl));
    }
    report
}

fn no_candidate_cause(cluster: &Cluster, wanted: &CandidateCriteria<'_>) -> String {
    if let Some(site) = wanted.site {
        return format!("site {site} has no standby that may be promoted without data loss");
    }
    let Some(name) = wanted.only else {
        return "candidates list is empty".to_owned();
    };
    match cluster.doc_of(name) {
        None => format!("member {name} does not exist"),
        Some(doc) if !doc.tags.allows_promotion() => {
            format!("Member {name} is not allowed to promote by its tags")
        }
        Some(doc) if doc.api_url.is_none() => format!("Member {name} {}", Obstacle::NotReachable),
        Some(_) => format!("member {name} is not a synchronous standby"),
    }
}

fn covers_all(reports: &[PeerReport], targets: &[PeerTarget]) -> bool {
    targets
        .iter()
        .all(|peer| reports.iter().any(|report| report.name == peer.name))
}

/// The members to probe. An election also involves ineligible synchronous standbys as voters, and
/// asynchronous standbys that run pgherd, which report whether they may stand in for them.
fn members(view: &View, cluster: &Cluster, wanted: &CandidateCriteria<'_>) -> Vec<PeerTarget> {
    let others = cluster.other_members(&view.me.name);
    let has_ballot = matches!(wanted.received, Received::Electable(_))
        && cluster
            .sync
            .active_in(view.settings.sync_mode())
            .is_some_and(|key| !key.standbys.is_empty());
    let takes_part = |member: &&Member| {
        let is_listed = is_synchronous(&view.settings, cluster, &member.name);
        let may_be_promoted = member.doc.tags.allows_promotion();
        match has_ballot {
            true => is_listed || (may_be_promoted && member.doc.pgherd.is_some()),
            false => may_be_promoted && (is_listed || wanted.allow_asynchronous),
        }
    };
    let allowed = others
        .filter(|member| wanted.only.is_none_or(|only| *only == member.name))
        .filter(|member| wanted.site.is_none() || wanted.site == member.doc.site.as_deref())
        .filter(takes_part);
    let to_target = |member: &Member| {
        let api_url = member.doc.api_url.clone()?;
        Some(PeerTarget {
            name: member.name.clone(),
            api_url,
            timeout_ms: PROBE_TIMEOUT_MS,
        })
    };
    allowed.filter_map(to_target).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::*;
    use pgherd_types::{RunningServer, SeenSlot};

    #[test]
    fn only_the_kept_changes_of_a_stopped_consumer_prevent_a_switchover() {
        let slot = |name: &str, stops_consumer, has_kept_copy| SeenSlot {
            name: name.into(),
            stops_consumer,
            has_kept_copy,
            ..SeenSlot::default()
        };
        let mut running = RunningServer {
            slots: vec![slot("lost", true, false), slot("idle", false, true)],
            ..RunningServer::default()
        };
        assert_eq!(resumable(&running), None);
        running.slots.push(slot("feed", true, true));
        assert_eq!(resumable(&running), Some("feed"));
    }

    #[test]
    fn a_patroni_member_is_no_candidate_for_ttl_after_a_failsafe_round() {
        let is_able = |pgherd: Option<&str>, round_ms| {
            let case = primary()
                .with_cluster(|cluster| {
                    let member = cluster.members.get_mut(&"b".into()).unwrap();
                    member.doc.pgherd = pgherd.map(str::to_owned);
                })
                .with_view(|view| view.failsafe.round_began(Instant::from_millis(round_ms)));
            let (view, now) = case
                .peers(vec![("b", responded(1000)), ("c", silent())])
                .build();
            let wanted = CandidateCriteria::by(None, Lsn(1000), Instant::default());
            let search = find(&view, view.cluster.get().unwrap(), &wanted, now.mono);
            matches!(search, CandidateSearch::Able(_))
        };
        assert!(!is_able(None, 31_000));
        assert!(is_able(None, 30_000));
        assert!(is_able(Some("0.1.0"), 31_000));
    }
}
