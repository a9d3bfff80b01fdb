//! PostgreSQL is running as a standby, and another member is the leader.

use crate::lineage::divergence::still_suspected;
use crate::lineage::{Evidence, Lineage, classify};
use crate::operator::restart;
use crate::replica::diverged::{stop_once_confirmed, suspected};
use crate::replica::upstream::{differs, wanted_upstream};
use crate::replica::{blocked_replay, compare_wal, lacks_wal, stream_failure};
use crate::slots::copy::CopyStep;
use crate::state::update::ViewUpdate;
use crate::steps::follow_leader;
use crate::verdict::Verdict;
use crate::{Reason, View, slots, standby_cluster};
use alloc::vec::Vec;
use core::time::Duration;
use pgherd_types::{Cluster, Instant, Member, Operation, RunningServer};

/// Keeps the standby replicating from the right upstream.
pub fn follow(view: &View, cluster: &Cluster, running: &RunningServer, now: Instant) -> Verdict {
    let Some(key) = &cluster.leader else {
        return Verdict::hold(Reason::WaitingForDcs);
    };
    let leader = key.name.clone();
    if view.key_is_ours() {
        return Verdict::hold(Reason::AwaitingProof);
    }
    if key.lease.is_none() {
        return Verdict::hold(Reason::LeaderKeyWithoutLease { leader });
    }
    if leader == view.me.name {
        return Verdict::hold(Reason::LeaderKeyNamesUsButIsNotOurs { me: leader });
    }
    let Some(member) = cluster.members.get(&leader) else {
        return Verdict::hold(Reason::LeaderKeyWithoutMember { leader });
    };
    if let Some(verdict) = standby_cluster::stop_if_diverged(view, running, now) {
        return verdict;
    }
    // If the server rejects the agent's connections, its slots are unknown and its timeline is
    // uncertain.
    let rejects_agent = view.controllable().is_none();
    let lineage = classify(cluster, Evidence::Running(view, running, member));
    match (&lineage, still_suspected(view, member, running)) {
        _ if rejects_agent => {}
        (Lineage::Diverged(found), _) => return stop_once_confirmed(view, found.clone(), now),
        (Lineage::Unknown(_), Some(found)) => return suspected(found.clone()),
        _ => {}
    }
    if !matches!(lineage, Lineage::Diverged(_))
        && let Some(verdict) = compare_wal::if_needed(view, cluster, member, &lineage, now)
    {
        return verdict;
    }
    let broken_since = view.service.needs_restart_since();
    // The leader may be broken too, and would reject the new connection until its own restart.
    let delay = view.settings.ttl * if member.doc.trouble.is_some() { 2 } else { 1 };
    if broken_since.is_some_and(|since| now >= since + delay) {
        return Verdict {
            reason: Reason::RestartingStalled {
                state: Reason::BROKEN,
            },
            ..restart::begin(view, ViewUpdate::RestartNeeded, now)
        };
    }
    let held_up = || blocked_replay::held_up(view, cluster, running, now);
    if let Some(verdict) = lacks_wal::running(view, cluster, member, running, now).or_else(held_up)
    {
        return verdict;
    }
    match wanted_upstream(view, cluster, member) {
        Some(wanted) if differs(running, &wanted) => follow_leader(view, now, wanted),
        _ if let Some(remedy) = stream_failure::remedy(view, cluster, member, running, now) => {
            remedy
        }
        _ => {
            let standby = view.settings.standby_cluster.is_some();
            let me = view.me.name.clone();
            let reason = match running.stream_error.clone() {
                Some(cause) => Reason::NotStreaming { me, leader, cause },
                None => Reason::Following {
                    me,
                    leader,
                    standby,
                },
            };
            copy_slots_when_ready(view, cluster, member, &reason, now).unwrap_or_else(|| Verdict {
                update: view
                    .slots
                    .copies
                    .awaited()
                    .then_some(ViewUpdate::SlotCopyNotNeeded),
                ..Verdict::hold(reason)
            })
        }
    }
}

/// Copying slots stops the standby. The copy is delayed while more slots are expected or commits
/// may be waiting for this standby.
fn copy_slots_when_ready(
    view: &View,
    cluster: &Cluster,
    leader: &Member,
    following: &Reason,
    now: Instant,
) -> Option<Verdict> {
    let running = view.running()?;
    let slots = slots::copy::needed_copy(view, cluster, running, now)?;
    let from = leader.upstream()?;
    Some(match slots::copy::next_step(view, cluster, running, now) {
        CopyStep::Check => {
            let check = Operation::CheckSlotCopy { from, slots };
            Verdict::start(view, now, check, Reason::AwaitingSyncRelease)
        }
        CopyStep::Now => copy_slots(view, Operation::CopySlots { from, slots }, now),
        CopyStep::Yield => Verdict::hold(following.clone()),
        CopyStep::Wait(until, reason) => Verdict::hold_until(reason, until),
        CopyStep::Record(update, reason) => {
            let soon = Verdict::hold_until(reason, now + Duration::from_millis(1));
            soon.with_update(update)
        }
    })
}

/// Starts copying the leader's logical slots.
pub(crate) fn copy_slots(view: &View, copy: Operation, now: Instant) -> Verdict {
    let slots = match &copy {
        Operation::CopySlots { slots, .. } => slots.keys().cloned().collect(),
        _ => Vec::new(),
    };
    Verdict::start(view, now, copy, Reason::CopyingSlots { slots })
}

#[cfg(test)]
mod tests {
    use crate::testing::*;
    use crate::{Observation, decide};
    use pgherd_types::{DcsWrite, LeaseId, PostgresState};
    use std::sync::Arc;

    #[test]
    fn a_streaming_standby_needs_no_action() {
        check(replica(), "Hold", "Following");
    }

    #[test]
    fn a_standby_that_receives_no_wal_reports_the_error() {
        let isolated = replica().with_server(|s| {
            (s.streaming, s.stream_error) = (false, Some("wrong password".into()))
        });
        let decision = check(isolated, "Hold", "NotStreaming");
        let shown = |write: &DcsWrite| matches!(write, DcsWrite::Member(doc) if doc.trouble.as_ref().map(ToString::to_string).as_deref() == Some("wrong password"));
        assert!(decision.upkeep.writes.iter().any(shown));
    }

    #[test]
    fn a_new_leader_changes_the_upstream() {
        check(
            replica().led_by("c", Some(LeaseId::new(3))),
            "Start Follow",
            "ChangingUpstream",
        );
        check(
            replica().with_server(|s| s.upstream = None),
            "Start Follow",
            "ChangingUpstream",
        );
    }

    #[test]
    fn cascading_follows_the_named_member_while_it_exists() {
        let cascade = |name: &str| {
            let name = name.to_owned();
            replica().with_view(move |v| v.me.tags.replicatefrom = Some(name))
        };
        check(cascade("c"), "Start Follow", "ChangingUpstream");
        check(cascade("unknown"), "Hold", "Following");
        check(cascade("a"), "Hold", "Following");
    }

    #[test]
    fn invalid_leader_keys_are_reported() {
        check(
            replica().led_by("ghost", Some(LeaseId::new(5))),
            "Hold",
            "LeaderKeyWithoutMember",
        );
        check(replica().led_by("b", None), "Hold", "LeaderKeyWithoutLease");
        check(
            replica().led_by("a", Some(LeaseId::new(5))),
            "Hold",
            "LeaderKeyNamesUsButIsNotOurs",
        );
    }

    #[test]
    fn an_outdated_timeline_in_the_leaders_member_key_is_not_a_divergence() {
        let ahead = || isolated().with_server(|s| s.timeline = Some(pgherd_types::Timeline(2)));
        check(
            ahead().with_cluster(|c| c.timeline_reserved = Some(pgherd_types::Timeline(2))),
            "Hold",
            "Following",
        );
        check(proven(ahead(), 2, 1), "Stop Fast", "Diverged");
        let mut seen_later = ahead();
        seen_later.postgres.observed_at = seen_later.now.mono + std::time::Duration::from_millis(1);
        check(seen_later, "Hold", "Following");
    }

    #[test]
    fn a_data_directory_newer_than_a_restored_etcd_is_left_unchanged() {
        let forgotten = |case: Case| {
            let case = case.with_view(|v| v.settings.rewind.use_pg_rewind = Some(true));
            case.with_view(|v| v.history.timeline_seen(Some(pgherd_types::Timeline(2))))
        };
        check(
            forgotten(isolated().with_server(|s| s.timeline = Some(pgherd_types::Timeline(2)))),
            "Hold",
            "Following",
        );
        let former_primary = primary()
            .stopped()
            .led_by("b", Some(LeaseId::new(5)))
            .with_control(|c| {
                (c.checkpoint_timeline, c.wal_end) =
                    (pgherd_types::Timeline(2), Some(pgherd_types::Lsn(2000)));
            });
        check(forgotten(former_primary), "Hold", "DivergenceUnknown");
    }

    #[test]
    fn a_health_check_between_two_dcs_reads_does_not_clear_a_suspicion() {
        let (mut view, mut now) = isolated()
            .with_server(|s| s.timeline = Some(pgherd_types::Timeline(2)))
            .build();
        let mut decide_after = |ms: u64, read: bool| {
            now.mono = now.mono + std::time::Duration::from_millis(ms);
            if read {
                let cluster = view.cluster.get().unwrap().clone();
                view.read(cluster, now);
            } else {
                let state = view.postgres.get().unwrap().as_ref().clone();
                view.apply(
                    Observation::Postgres(Arc::new(PostgresState {
                        observed_at: now.mono,
                        ..state
                    })),
                    now,
                );
            }
            let decision = decide(&view, now);
            view.dispatched(&decision, now);
            decision.reason.id()
        };
        let seen = [false, true, false, true].map(|read| decide_after(600, read));
        assert_eq!(
            seen,
            [
                "Following",
                "CheckingDivergence",
                "CheckingDivergence",
                "CheckingDivergence"
            ]
        );
        assert_eq!(
            [false, true].map(|read| decide_after(600, read)),
            ["CheckingDivergence", "Diverged"]
        );
    }

    /// A standby that is not streaming.
    fn isolated() -> Case {
        replica().with_server(|s| s.streaming = false)
    }

    #[test]
    fn a_standby_beyond_the_switch_point_is_stopped_and_stays_stopped() {
        check(promoted_elsewhere(isolated(), 1000), "Hold", "Following");
        let (view, decision) = proven(promoted_elsewhere(isolated(), 999), 1, 2).decide();
        assert_eq!(name_of(&decision.role), "Stop Fast");
        let found = view.lineage.diverged().expect("the divergence is recorded");
        let again = || {
            let found = found.clone();
            promoted_elsewhere(isolated(), 999)
                .stopped()
                .with_view(|v| v.lineage.divergence_confirmed(found))
        };
        check(again(), "Hold", "Diverged");
        let on_new_timeline =
            again().with_control(|c| c.min_recovery_timeline = pgherd_types::Timeline(2));
        check(on_new_timeline, "Start StartReplica", "StartingAsSecondary");
    }

    #[test]
    fn stale_information_does_not_indicate_a_divergence() {
        // The control file still has the timeline of the last restartpoint.
        let unknown = promoted_elsewhere(isolated(), 999).with_server(|s| s.timeline = None);
        check(unknown, "Hold", "Following");
        // The leader would not stream to a diverged standby, so streaming overrides its member key.
        check(promoted_elsewhere(replica(), 999), "Hold", "Following");
        let elsewhere = promoted_elsewhere(replica(), 999).with_server(|s| s.upstream = None);
        check(proven(elsewhere, 1, 2), "Stop Fast", "Diverged");
    }

    #[test]
    fn a_streaming_standby_that_has_replayed_past_the_fork_is_stopped() {
        let streaming = |switch| {
            let fork = (pgherd_types::Timeline(2), pgherd_types::Lsn(switch));
            promoted_elsewhere(replica(), switch).with_server(|s| s.forked_at = Some(fork))
        };
        check(streaming(1000), "Hold", "Following");
        check(streaming(999), "Hold", "CheckingDivergence");
        check(proven(streaming(999), 1, 2), "Stop Fast", "Diverged");
        let waiting = promoted_elsewhere(replica(), 999).with_server(|s| s.latest_end = None);
        check(proven(waiting, 1, 2), "Stop Fast", "Diverged");
    }

    #[test]
    fn a_divergence_is_confirmed_by_later_observations_before_the_stop() {
        let case = || promoted_elsewhere(isolated(), 999);
        let (view, decision) = case().decide();
        assert_eq!(
            (name_of(&decision.role).as_str(), decision.reason.id()),
            ("Hold", "CheckingDivergence")
        );
        assert!(view.lineage.suspected().is_some() && view.lineage.diverged().is_none());
        check(
            suspected(case(), 1, 2, 59_001),
            "Hold",
            "CheckingDivergence",
        );
        check(suspected(case(), 1, 2, 59_000), "Stop Fast", "Diverged");
        // The history was incomplete when the suspicion arose.
        let (view, _) = proven(promoted_elsewhere(isolated(), 1000), 1, 2).decide();
        assert!(
            view.lineage.suspected().is_none(),
            "the suspicion is cleared"
        );
    }

    #[test]
    fn a_divergence_does_not_apply_to_a_successor_that_has_not_published_its_timeline() {
        let reserved = |timeline| {
            promoted_elsewhere(replica(), 1000)
                .stopped()
                .with_view(|v| v.lineage.divergence_confirmed(diverged(1, 2, Some(1001))))
                .with_cluster(|c| {
                    c.members.get_mut(&"b".into()).unwrap().doc.timeline = None;
                    c.timeline_reserved = Some(pgherd_types::Timeline(timeline));
                })
        };
        check(reserved(2), "Hold", "Diverged");
        check(reserved(3), "Start StartReplica", "StartingAsSecondary");
    }

    #[test]
    fn a_divergence_that_the_history_disproves_does_not_prevent_a_start() {
        let stopped = |switch, end| {
            let case = promoted_elsewhere(replica(), switch).stopped();
            case.with_view(|v| v.lineage.divergence_confirmed(diverged(1, 2, Some(end))))
        };
        check(stopped(1000, 1001), "Hold", "Diverged");
        check(
            stopped(1000, 1000),
            "Start StartReplica",
            "StartingAsSecondary",
        );
    }
}
