//! This node holds the leader lock and PostgreSQL is running.

use crate::election::race::peers_to_probe;
use crate::election::ranking::{Rank, awaits_position, rank};
use crate::eligibility::conditions::{
    AWAITING_CONNECTION, cannot_set_sync_standbys, unfenced_primary,
};
use crate::eligibility::facts::Facts;
use crate::leader::{deadline, disk, failed_link, sites, stale_data, switchover, terminating};
use crate::lineage::timelines::{self, follows_source, unused_timeline};
use crate::replica::blocked_replay;
use crate::state::peers::PROBE_INTERVAL;
use crate::state::update::ViewUpdate;
use crate::steps::{
    probe_once, reacquire, refusal, release_once, start_unless_failing, write_once,
};
use crate::sync::admission;
use crate::sync::{SyncStep, duty};
use crate::verdict::Verdict;
use crate::{LeaderLock, Reason, View, checkpoint, standby_cluster};
use core::time::Duration;
use pgherd_types::{
    Cluster, DcsWrite, Initialize, Instant, Now, Operation, PeerReport, PeerResponse,
    RunningServer, Timeline,
};

/// Failed promotions after which the lock is released to another member.
const PROMOTIONS_MAX: u32 = 3;
/// How long the promotion of a standby cluster waits for a member whose position is unknown.
const POSITION_TIMEOUT: Duration = Duration::from_secs(5);

/// The primary holds the lock. Only routine upkeep is needed unless it has to step down.
pub fn leading(view: &View, cluster: &Cluster, running: &RunningServer, at: Now) -> Verdict {
    let now = at.mono;
    let me = view.me.name.clone();
    if let Some(verdict) = stale_data::running(view, cluster, running, now) {
        return verdict;
    }
    if view.lease.agreed(now) && view.dcs_lost_since.is_some() {
        return Verdict::hold(failsafe_active(view, now));
    }
    if let (Some(_), LeaderLock::Held { until }) = (view.dcs_lost_since, view.lock(now)) {
        let Some(early_at) = view.early_demotion_at() else {
            return Verdict::hold(Reason::LeaderHoldsWithoutDcs {
                me,
                left_s: now.until(until).as_secs(),
            });
        };
        if now >= early_at {
            return Verdict::start(view, now, Operation::FAST_STOP, Reason::DemotedEarly);
        }
        return Verdict::hold_until(
            Reason::LeaderHoldsWithoutDcs {
                me,
                left_s: now.until(early_at).as_secs(),
            },
            early_at,
        );
    }
    if view.watchdog_failed && !view.settings.pause {
        let stop = Operation::IMMEDIATE_STOP;
        return start_unless_failing(view, now, stop, Reason::WatchdogLostWhileLeading);
    }
    if let Some(verdict) = disk::hangs(view, now) {
        return verdict;
    }
    if let Some(verdict) = switchover::requested(view, cluster, running, at) {
        return verdict;
    }
    if let Some(verdict) = disk::refuses_writes(view, now) {
        return verdict;
    }
    if let Some(verdict) = failed_link::step_down_if_blocked(view, running, now) {
        return verdict;
    }
    if let Some(verdict) = terminating::request_switchover(view, cluster, now) {
        return verdict;
    }
    if let Some(verdict) = sites::return_after_failover(view, cluster, now) {
        return verdict;
    }
    match (view.system_id(), &cluster.initialize) {
        (Some(ours), Some(Initialize::Done(key))) if ours != *key => {
            Verdict::hold(Reason::LeaderWithForeignInitialize { ours, key: *key })
        }
        _ if checkpoint::is_awaited(view, None, now) => checkpoint::wait(view, now),
        _ => deadline::enforce(view, Verdict::hold(Reason::LeaderWithLock { me }), now),
    }
}

/// A member may refuse or be unreachable while the previous acknowledgement by all members is still
/// valid.
fn failsafe_active(view: &View, now: Instant) -> Reason {
    let left = match view.lock(now) {
        LeaderLock::Held { until } | LeaderLock::KeyMissing { until } => now.until(until),
        LeaderLock::NotHeld => Duration::ZERO,
    };
    Reason::FailsafeActive {
        refused_by: view.failsafe.refused_by().to_vec(),
        left_s: left.as_secs(),
    }
}

/// A standby that holds the lock. It runs `pre_promote`, reserves a timeline so that no number is
/// used twice, prepares synchronous replication, and is promoted.
///
/// The script comes first because it may take long or fail. Until the `sync` key is changed, every
/// member that has all commits remains eligible.
pub fn elected(view: &View, cluster: &Cluster, running: &RunningServer, now: Instant) -> Verdict {
    let preparation = stale_data::running(view, cluster, running, now)
        .or_else(|| unfenced_primary(&Facts::local(view, cluster, None, now)))
        .or_else(|| standby_cluster::leave(view, running, now))
        .or_else(|| blocked_replay::before_promotion(view, running, now))
        .or_else(|| cannot_be_promoted(view, cluster, now));
    if let Some(verdict) = preparation {
        return verdict;
    }
    if let Some(until) = view
        .awaits_caught_up_standby(cluster, running)
        .filter(|it| now < *it)
    {
        let step = "waiting for the WAL position of a standby";
        return Verdict::hold_until(Reason::PreparingSynchronous { step }, until);
    }
    // The approval lets this node rewrite the `sync` key, which makes a member with more WAL
    // ineligible.
    if view.leadership.reservation().is_none() {
        if let Some(verdict) = await_positions(view, cluster, now) {
            return verdict;
        }
        if let Some(reason) = member_ahead(view, running, now) {
            return release_once(view, now, None, reason);
        }
    }
    if !view.promotion.approved {
        return run_pre_promote(view, now);
    }
    let mine = running
        .timeline
        .or_else(|| Some(view.control()?.checkpoint_timeline))
        .unwrap_or(Timeline(1));
    let used = timelines::used_elsewhere(view).map_or(mine, |it| it.max(mine));
    let Some(timeline) = view.leadership.reservation().filter(|it| *it > used) else {
        let timeline = unused_timeline(view, cluster, mine);
        let write = DcsWrite::ReserveTimeline {
            timeline,
            seen: cluster.timeline_reserved,
        };
        return write_once(view, now, write, Reason::ReservingTimeline { timeline });
    };
    let rejects_agent = view.controllable().is_none();
    // A server that rejects the agent's connections gets here only without synchronous replication,
    // so there is nothing to prepare.
    if !rejects_agent && let Some(verdict) = prepare_sync_replication(view, now) {
        return verdict;
    }
    let promote = Operation::Promote {
        timeline,
        min_lsn: view.promotion.elected_at_lsn,
        switches_wal: admission::must_switch_wal(view, running),
        has_all_wal: admission::received_handover(view, running).is_some(),
    };
    Verdict::start(view, now, promote, Reason::PromotedByLock { timeline })
}

/// A standby leader compares its position with current ones, because a member key may be `loop_wait`
/// old. A member that has just started needs a moment to find the end of its WAL.
fn await_positions(view: &View, cluster: &Cluster, now: Instant) -> Option<Verdict> {
    let peers = peers_to_probe(view, cluster, now);
    let elected_at = view.leader_change.elected_at?;
    if !follows_source(view) || peers.is_empty() {
        return None;
    }
    if let Some(round) = view
        .peers
        .round()
        .filter(|it| it.requested_at >= elected_at)
    {
        let is_unknown = |report: &PeerReport| matches!(&report.response, PeerResponse::Status(it) if awaits_position(it, elected_at));
        if now >= elected_at + POSITION_TIMEOUT || !round.reports.iter().any(is_unknown) {
            return None;
        }
        let again_at = round.requested_at + PROBE_INTERVAL;
        if now < again_at {
            return Some(Verdict::hold_until(Reason::AskingPeers, again_at));
        }
    }
    Some(probe_once(view, peers, now, Reason::AskingPeers))
}

/// A standby leader keeps the lock when its cluster is promoted, although a member that was down
/// during the last election may have more WAL. A new election then decides, but only once.
fn member_ahead(view: &View, running: &RunningServer, now: Instant) -> Option<Reason> {
    let was_standby_leader = follows_source(view) && view.leader_change.outage.is_none();
    let round = view.peers.round().filter(|_| was_standby_leader)?;
    match rank(view, running, &round.reports, Instant::default(), now) {
        Rank::NotFirst(reason @ Reason::PeerAhead { .. }) => Some(reason),
        Rank::First | Rank::NotFirst(_) | Rank::Undecided(_) => None,
    }
}

/// Releases the lock if the promotion was refused, keeps failing, or cannot be prepared.
fn cannot_be_promoted(view: &View, cluster: &Cluster, now: Instant) -> Option<Verdict> {
    if view.leadership.promotion_vetoed_at().is_some() {
        return Some(release_once(view, now, None, Reason::PromotionRefused));
    }
    if let Some(failed) = view.promotion.last_attempt.as_ref()
        && failed.count >= PROMOTIONS_MAX
    {
        let cause = failed.error.clone();
        let release = release_once(view, now, None, Reason::StartFailedReleasing { cause });
        return Some(release.with_update_on_release(ViewUpdate::CannotServe));
    }
    let step = AWAITING_CONNECTION;
    cannot_set_sync_standbys(view, cluster)
        .then(|| release_once(view, now, None, Reason::PreparingSynchronous { step }))
}

/// Every attempt begins with `pre_promote`. Retries are delayed by 1 s after the first failure and
/// by 2 s after the second.
fn run_pre_promote(view: &View, now: Instant) -> Verdict {
    if view.dcs_lost_since.is_some() {
        // No timeline could be reserved.
        return Verdict::hold(Reason::DcsNotAccessible);
    }
    if let Some(failed) = &view.promotion.last_attempt {
        let until = failed.at + Duration::from_secs(failed.count.into());
        if now < until {
            let reason = Reason::WaitingBeforeRetry {
                what: "promote",
                failures: failed.count,
                cause: failed.error.clone(),
            };
            return Verdict::hold_until(reason, until);
        }
    }
    Verdict::start(view, now, Operation::PrePromote, Reason::RunningPrePromote)
}

/// In a synchronous mode, `synchronous_standby_names` must be set and the `sync` key must name this
/// node before the promotion. If the key has changed since the election, the election is repeated.
fn prepare_sync_replication(view: &View, now: Instant) -> Option<Verdict> {
    if view.sync.refused {
        return Some(release_once(view, now, None, Reason::PostponingPromotion));
    }
    let step = match duty::due(view, now) {
        Some(SyncStep::Nothing) => return None,
        Some(SyncStep::WriteKey(_) | SyncStep::DeleteKey { .. }) => "writing the sync key",
        Some(SyncStep::SetNames(_) | SyncStep::SetUserNames | SyncStep::ForceWal) => {
            "setting synchronous_standby_names"
        }
        Some(SyncStep::Wait(_)) | None => "waiting for the previous change to take effect",
    };
    let wait = |reason| Verdict::hold_until(reason, now + Duration::from_secs(1));
    Some(match refusal(view, "sync", now) {
        Some(refused) => wait(refused),
        None => deadline::enforce(view, wait(Reason::PreparingSynchronous { step }), now),
    })
}

/// The key was deleted while the lease is valid. Reacquires it before another member does.
pub fn key_vanished(view: &View, now: Instant) -> Verdict {
    reacquire(view, now)
}

/// The leader key names this node but has no lease. No other member can acquire it, and this node
/// may not be the best candidate, so the key is removed and an election follows.
pub fn remove_key_without_lease(view: &View, now: Instant) -> Verdict {
    release_once(view, now, None, Reason::RemovingKeyWithoutLease)
}

#[cfg(test)]
mod tests {
    use crate::report::member::{phase, role};
    use crate::testing::*;
    use crate::{Action, Observation, View, decide};
    use pgherd_types::*;
    use std::time::Duration;

    #[test]
    fn a_failed_pre_promote_script_releases_the_lock_and_backs_off_for_ttl() {
        let refused = OperationEnd::Refused("pre_promote script /bin/false ended with 1".into());
        let (mut view, now) = replica().locked().build();
        view.promotion.approved = false;
        let start = decide(&view, now);
        view.dispatched(&start, now);
        view.apply(
            Observation::OperationFinished {
                id: OperationId(1),
                end: refused,
            },
            now,
        );
        let decision = decide(&view, now);
        assert_eq!(
            (name_of(&decision.role).as_str(), decision.reason.id()),
            ("Release", "PromotionRefused")
        );
        let since = |ms| {
            replica()
                .unlocked()
                .with_view(move |v| v.leadership.promotion_vetoed(Instant::from_millis(ms)))
        };
        check(since(30_001), "Hold", "PromotionRefusedLately");
        check(since(30_000), "Probe", "AskingPeers");
    }

    #[test]
    fn failures_from_an_earlier_term_do_not_apply_to_the_next() {
        let failed = OperationEnd::Refused("pre_promote script /bin/false ended with 1".into());
        let (mut view, now) = replica()
            .unlocked()
            .ended(
                Operation::Promote {
                    timeline: Timeline(2),
                    min_lsn: Lsn(0),
                    switches_wal: false,
                    has_all_wal: false,
                },
                failed,
            )
            .build();
        view.leadership.promotion_vetoed(Instant::from_millis(1));
        let grant = LeaseGrant {
            lease: LEASE,
            sent_at: now.mono,
            ttl_ms: 30_000,
            requested_ttl_ms: None,
        };
        view.apply(Observation::LeaderAcquired(grant), now);
        let decision = decide(&view, now);
        assert_eq!(name_of(&decision.role), "Start PrePromote");
    }

    #[test]
    fn a_promotion_must_reach_the_position_that_won_the_election() {
        let (mut view, now) = replica().unlocked().build();
        view.apply(
            Observation::LeaderAcquired(view.lease.current.unwrap()),
            now,
        );
        let (mut view, now) = Case {
            view,
            ..replica().locked()
        }
        .with_server(|server| (server.received, server.replayed) = (Lsn(500), Lsn(500)))
        .build();
        view.promotion.approved = true;
        view.leadership.reserve(Some(Timeline(2)));
        let Action::Start { operation, .. } = decide(&view, now).role else {
            panic!("no operation is started");
        };
        let expected = Operation::Promote {
            timeline: Timeline(2),
            min_lsn: Lsn(1000),
            switches_wal: false,
            has_all_wal: false,
        };
        assert_eq!(operation, expected);
    }

    #[test]
    fn the_elected_position_is_kept_if_the_response_of_the_dcs_is_lost() {
        let alone = replica()
            .unlocked()
            .peers(vec![("b", silent()), ("c", silent())]);
        let (mut view, now) = alone.build();
        view.dispatched(&decide(&view, now), now);
        let (mut view, now) = Case {
            view,
            ..replica().unlocked()
        }
        .stopped()
        .build();
        let timeout = pgherd_types::DcsError::OutcomeUnknown("timeout".into());
        view.apply(Observation::AcquireRefused(timeout), now);
        let proof = Observation::LeaseRenewed {
            grant: view.lease.current.unwrap(),
            leader_proven: true,
        };
        view.apply(proof, now);
        assert_eq!(view.promotion.elected_at_lsn, Lsn(1000));
    }

    #[test]
    fn the_leader_steps_down_if_a_required_watchdog_fails() {
        let failed = |case: Case| case.with_view(|v| v.watchdog_failed = true);
        check(
            failed(primary()),
            "Stop Immediate",
            "WatchdogLostWhileLeading",
        );
        check(
            failed(primary().stopped()),
            "Release",
            "WatchdogLostWhileLeading",
        );
        check(
            failed(primary().with_view(|v| v.settings.pause = true)),
            "Hold",
            "LeaderWithLock",
        );
    }

    #[test]
    fn a_healthy_leader_takes_no_action() {
        check(primary(), "Hold", "LeaderWithLock");
    }

    #[test]
    fn an_invalid_initialize_key_does_not_demote_the_leader() {
        let case = |key| primary().with_cluster(|c| c.initialize = key);
        check(case(Some(Initialize::Garbage)), "Hold", "LeaderWithLock");
        check(
            case(Some(Initialize::Done(SystemId(1)))),
            "Hold",
            "LeaderWithForeignInitialize",
        );
        check(
            case(Some(Initialize::InProgress { lease: None })),
            "Hold",
            "LeaderWithLock",
        );
        let decision = check(case(None), "Hold", "LeaderWithLock");
        assert!(
            decision
                .upkeep
                .writes
                .iter()
                .any(|w| matches!(w, DcsWrite::AdoptInitialize(_)))
        );
    }

    #[test]
    fn an_elected_standby_reserves_a_new_timeline_and_promotes_to_it() {
        let (mut view, decision) = replica().locked().decide();
        let write = DcsWrite::ReserveTimeline {
            timeline: Timeline(2),
            seen: None,
        };
        assert_eq!(decision.role, Action::Write(write.clone()));
        let now = Now {
            mono: Instant::from_millis(60_010),
            ..Now::default()
        };
        view.apply(Observation::Written(write), now);
        let decision = decide(&view, now);
        let until = Instant::from_millis(85_000);
        assert!(matches!(decision.role,
            Action::Start { operation: Operation::Promote { timeline: Timeline(2), .. }, fence: Some(f), .. } if f == until));
    }

    #[test]
    fn a_promotion_is_published_before_the_next_health_check() {
        let (mut view, now) = replica().locked().build();
        view.leadership.reserve(Some(Timeline(2)));
        let start = decide(&view, now);
        view.dispatched(&start, now);
        let promotion = |timeline| Promotion {
            at: now,
            control: ControlData {
                checkpoint_timeline: Timeline(timeline),
                ..control()
            },
            history: vec![HistoryRow {
                timeline: Timeline(1),
                switch_lsn: Lsn(1000),
                reason: String::new(),
                at: None,
                new_leader: None,
            }],
        };
        let shown = |view: &View| (role(view, now.mono), phase(view));
        view.apply(Observation::Promoted(promotion(3)), now);
        assert_eq!(
            shown(&view).0,
            Role::Replica,
            "a promotion to another timeline is ignored"
        );
        view.apply(Observation::Promoted(promotion(2)), now);
        assert_eq!(shown(&view), (Role::Primary, ServerPhase::Running));
        let decision = decide(&view, now);
        assert_eq!(decision.role, Action::Hold);
        let writes = |key: &str| {
            decision
                .upkeep
                .writes
                .iter()
                .any(|write| write.key() == key)
        };
        assert!(
            writes("history"),
            "the history of the new timeline is published"
        );
        assert!(!writes("status"), "the slots have not been observed yet");
    }

    #[test]
    fn timelines_reserved_by_other_members_are_skipped() {
        let case = replica()
            .locked()
            .with_cluster(|c| c.timeline_reserved = Some(Timeline(6)));
        let decision = check(case, "Write ReserveTimeline", "ReservingTimeline");
        let wanted = DcsWrite::ReserveTimeline {
            timeline: Timeline(7),
            seen: Some(Timeline(6)),
        };
        assert_eq!(decision.role, Action::Write(wanted));
    }

    #[test]
    fn a_timeline_in_the_archive_is_not_reserved() {
        let case = replica()
            .locked()
            .with_server(|s| s.used_timeline = Some(Timeline(3)));
        let decision = check(case, "Write ReserveTimeline", "ReservingTimeline");
        let timeline = Timeline(4);
        assert_eq!(
            decision.reason,
            crate::Reason::ReservingTimeline { timeline }
        );
    }

    #[test]
    fn the_timeline_of_a_promotion_outside_pgherd_is_not_reserved() {
        let (seen, now) = replica()
            .with_member("c", |doc| doc.stray_timeline = Some(Timeline(8)))
            .build();
        let case = replica().locked().with_view(|view| {
            (view.history).cluster_read(None, seen.cluster.get().unwrap(), now.mono);
        });
        let decision = check(case, "Write ReserveTimeline", "ReservingTimeline");
        let timeline = Timeline(9);
        assert_eq!(
            decision.reason,
            crate::Reason::ReservingTimeline { timeline }
        );
    }

    #[test]
    fn the_cause_of_a_refused_acquisition_is_reported() {
        let (mut view, now) = primary().unlocked().build();
        let acquire = decide(&view, now);
        view.dispatched(&acquire, now);
        let denied = DcsError::Denied("quota exceeded".into());
        view.apply(Observation::AcquireRefused(denied), now);
        let decision = decide(&view, now);
        let cause = Some("quota exceeded".into());
        assert_eq!(decision.reason, crate::Reason::AcquireRefused { cause });
        let reports_it = |write: &DcsWrite| matches!(write, DcsWrite::Member(doc) if doc.trouble.as_ref().is_some_and(|it| it.to_string().ends_with("quota exceeded")));
        let (mut idle, _) = primary().unlocked().build();
        idle.requests.refusals = view.requests.refusals.clone();
        assert!(decide(&idle, now).upkeep.writes.iter().any(reports_it));
    }

    #[test]
    fn a_refused_reservation_is_reported() {
        let (mut view, now) = replica().locked().build();
        let reserve = decide(&view, now);
        view.dispatched(&reserve, now);
        let Action::Write(write) = reserve.role else {
            panic!("{reserve:?}");
        };
        let denied = DcsError::Denied("permission denied".into());
        view.apply(Observation::WriteRefused(write, denied), now);
        assert_eq!(decide(&view, now).reason.id(), "WriteRefused");
    }

    #[test]
    fn a_deleted_key_is_reacquired_and_a_foreign_key_fences() {
        check(primary().unlocked(), "Acquire", "TakingVanishedKeyAgain");
        check(
            primary().led_by("b", Some(LeaseId::new(99))),
            "Stop Immediate",
            "FencedWithoutLock",
        );
        check(
            primary().led_by("nonsense", None),
            "Stop Immediate",
            "FencedWithoutLock",
        );
    }

    #[test]
    fn a_key_without_a_lease_is_acquired_by_a_primary_and_otherwise_removed() {
        check(
            primary().led_by("a", None),
            "Acquire",
            "TakingVanishedKeyAgain",
        );
        check(
            primary().led_by("a", Some(LeaseId::new(99))),
            "Stop Immediate",
            "FencedWithoutLock",
        );
        let stopped = || replica().stopped().led_by("a", None);
        for case in [
            replica().led_by("a", None),
            replica().empty().led_by("a", None),
            stopped(),
        ] {
            check(case, "Release", "RemovingKeyWithoutLease");
        }
        check(replica().led_by("b", None), "Hold", "LeaderKeyWithoutLease");
    }

    #[test]
    fn the_key_is_not_reacquired_after_another_member_has_held_it() {
        let reserved_for = |case: Case, timeline| {
            let (mut view, now) = case.build();
            let (leader, timeline_reserved) = (None, Some(Timeline(timeline)));
            let cluster = Cluster {
                leader,
                timeline_reserved,
                ..view.cluster.get().unwrap().as_ref().clone()
            };
            let now = now.after(Duration::from_millis(1));
            view.read(std::sync::Arc::new(cluster), now);
            name_of(&decide(&view, now).role)
        };
        let reserved = |timeline| reserved_for(primary(), timeline);
        assert_eq!(
            (reserved(1).as_str(), reserved(2).as_str()),
            ("Acquire", "Stop Immediate")
        );
        assert_eq!(reserved_for(primary().stopped(), 1), "Acquire");
        assert_ne!(
            reserved_for(primary().stopped(), 2),
            "Acquire",
            "another member was promoted while this host was down"
        );
    }

    #[test]
    fn without_the_dcs_the_leader_continues_only_until_the_deadline() {
        let lost = |case: Case| {
            let (mut view, now) = case.build();
            view.apply(
                Observation::DcsLost {
                    since: Instant::from_millis(59_000),
                },
                now,
            );
            view
        };
        let view = lost(primary());
        let at = |ms| {
            decide(
                &view,
                Now {
                    mono: Instant::from_millis(ms),
                    ..Now::default()
                },
            )
        };
        assert_eq!(at(84_999).reason.id(), "LeaderHoldsWithoutDcs");
        assert_eq!(at(84_990).decide_again_at, Instant::from_millis(85_000));
        assert_eq!(name_of(&at(85_000).role), "Stop Immediate");
        let early = lost(primary().with_view(|v| v.settings.dcs_outage_demote_early = true));
        let decision = decide(
            &early,
            Now {
                mono: Instant::from_millis(69_000),
                ..Now::default()
            },
        );
        assert_eq!(name_of(&decision.role), "Stop Fast");
    }

    #[test]
    fn a_leader_that_was_demoted_without_the_dcs_stays_read_only() {
        let demoted = |case: Case| {
            let (mut view, now) = case.build();
            view.settings.dcs_outage_demote_early = true;
            view.dcs_lost_since = Some(now.mono.minus(view.settings.retry_timeout));
            view.promotion.approved = false;
            name_of(&decide(&view, now).role)
        };
        assert_eq!(demoted(primary().stopped()), "Start StartReplica");
        assert_eq!(demoted(replica().locked()), "Hold");
    }

    #[test]
    fn a_key_found_missing_during_a_renewal_is_reacquired() {
        let (mut view, now) = primary().build();
        view.requests.renew = Some(crate::state::requests::TrackedRequest::new(true, now.mono));
        view.apply(
            Observation::LeaseRefused {
                cause: DcsError::KeyMissing,
            },
            now,
        );
        let decision = decide(&view, now);
        assert_eq!(
            (name_of(&decision.role).as_str(), decision.reason.id()),
            ("Acquire", "TakingVanishedKeyAgain")
        );
    }

    #[test]
    fn the_leader_restores_missing_keys() {
        let case = primary().with_cluster(|c| (c.config, c.status) = (None, StatusKey::default()));
        let decision = check(case, "Hold", "LeaderWithLock");
        assert!(decision.upkeep.repair_config);
        assert!(
            decision
                .upkeep
                .writes
                .iter()
                .any(|w| matches!(w, DcsWrite::Status(s) if s.optime == Lsn(1000)))
        );
        assert_eq!(
            decision.upkeep.slots.map(|(_, t)| t
                .changes
                .iter()
                .map(|change| change.slot().to_owned())
                .collect::<Vec<_>>()),
            Some(vec!["b".into(), "c".into()])
        );
    }

    #[test]
    fn the_timeline_of_a_primary_is_reserved_if_it_is_not_yet() {
        let on = |timeline| primary().with_server(move |s| s.timeline = Some(Timeline(timeline)));
        let reserved = |case: Case| {
            let writes = case.decide().1.upkeep.writes;
            writes.iter().find_map(|w| {
                if let DcsWrite::ReserveTimeline { timeline, .. } = w {
                    Some(timeline.0)
                } else {
                    None
                }
            })
        };
        assert_eq!((reserved(on(1)), reserved(on(4))), (None, Some(4)));
        assert_eq!(
            reserved(on(4).with_cluster(|c| c.timeline_reserved = Some(Timeline(4)))),
            None
        );
        assert_eq!(
            reserved(on(4).with_cluster(|c| c.timeline_reserved = Some(Timeline(3)))),
            Some(4)
        );
        let (mut view, now) = on(4).build();
        view.apply(
            Observation::Written(DcsWrite::ReserveTimeline {
                timeline: Timeline(4),
                seen: None,
            }),
            now,
        );
        assert_eq!(view.leadership.reservation(), None, "no promotion is due");
    }

    #[test]
    fn the_lease_is_renewed_in_time_and_lock_ownership_is_verified() {
        let decision = check(
            primary().with_view(|v| v.settings.loop_wait = Duration::from_secs(1)),
            "Hold",
            "LeaderWithLock",
        );
        assert_eq!(decision.upkeep.renew, Some(true));
        let decision = check(primary(), "Hold", "LeaderWithLock");
        assert_eq!(decision.upkeep.renew, None);
        assert_eq!(decision.decide_again_at, Instant::from_millis(68_000));
    }

    #[test]
    fn a_request_for_a_deleted_lock_raises_the_elected_position_without_a_response() {
        let (mut view, now) = replica().locked().build();
        view.lease.vanished = true;
        let decision = decide(&view, now);
        assert_eq!(decision.role, Action::Acquire);
        view.dispatched(&decision, now);
        assert_eq!(view.promotion.elected_at_lsn, Lsn(1000));
    }
}
