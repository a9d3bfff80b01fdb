//! When writes outrank the queries on a standby.
//!
//! While replay waits for a query, the startup process does not reload its configuration, start a
//! WAL receiver, or complete a promotion. If the cluster waits for one of these, or commits
//! wait for replay itself, the sessions that block replay are terminated. At all other times
//! `max_standby_streaming_delay` applies.

use crate::View;
use crate::eligibility::facts::Facts;
use crate::sync::duty;
use core::time::Duration;
use pgherd_types::{
    Cluster, Instant, Member, Role, RunningServer, StandbyNames, SyncMode, SyncName, Tags,
};

/// A switchover that names no candidate first gets this long to find one that is replaying.
const CANDIDATE_SEARCH_TIME: Duration = Duration::from_secs(2);
/// The time in which the leader normally replaces a standby that has disconnected.
const REPLACEMENT_TIME: Duration = Duration::from_secs(2);

/// Whether sessions that block replay must be terminated now.
pub fn applies(view: &View, now: Instant) -> bool {
    blocks_writes(view, now) || awaits_promotion(view) || commits_await_replay(view)
}

/// With `remote_apply` every commit waits for replay. At any level, a new primary admits a standby
/// only after it has replayed the start of the new timeline.
fn commits_await_replay(view: &View) -> bool {
    let leader = view
        .cluster
        .get()
        .and_then(|cluster| cluster.leader_member());
    let names = leader.and_then(|leader| leader.doc.sync_names.as_deref());
    let me = SyncName::from(&view.me.name);
    let is_pending = names.is_some_and(|names| StandbyNames::read(names).pending.contains(&me));
    let is_remote_apply = view
        .serving()
        .is_some_and(|standby| standby.sync.waits_for_replay());
    (is_pending || is_remote_apply)
        && view.settings.sync_mode() != SyncMode::Off
        && !view.settings.pause
        && duty::is_waited_for(view)
}

/// The first commit on the member that is being promoted may need this standby, which can follow
/// it only after replaying its own backlog.
fn awaits_promotion(view: &View) -> bool {
    let leader = view.cluster.get().and_then(|it| it.leader_member());
    let (settings, tags) = (&view.settings, &view.me.tags);
    leader.is_some_and(|it| it.doc.role == Some(Role::Replica))
        && view.serving().is_some_and(|it| it.in_recovery)
        && settings.sync_mode() != SyncMode::Off
        && settings.standby_cluster.is_none()
        && !settings.pause
        && may_be_synchronous(tags)
        && tags.replicatefrom.is_none()
}

fn may_be_synchronous(tags: &Tags) -> bool {
    tags.allows_sync() && !tags.nostream
}

fn blocks_writes(view: &View, now: Instant) -> bool {
    let standby = view.serving().filter(|it| it.in_recovery);
    let Some((standby, cluster)) = standby.zip(view.cluster.get()) else {
        return false;
    };
    view.settings.standby_cluster.is_none()
        && (view.leads(now)
            || view.replication_suspended()
            || is_switchover_candidate(view, cluster, now)
            || (!view.settings.pause && must_connect(view, cluster, standby, now)))
}

/// Whether the result can change without another event, so that PostgreSQL must be polled.
pub fn may_change(view: &View, now: Instant) -> bool {
    let request = view.cluster.get().and_then(|it| it.manual());
    let is_open = request.is_some_and(|it| it.schedule.is_none() && it.candidate.is_none());
    blocks_writes(view, now) || (is_open && !view.leads(now))
}

fn is_switchover_candidate(view: &View, cluster: &Cluster, now: Instant) -> bool {
    let Some(request) = cluster.manual().filter(|it| it.schedule.is_none()) else {
        return false;
    };
    if let Some(candidate) = &request.candidate {
        return *candidate == view.me.name;
    }
    let seen_at = view.history.request_seen_at().unwrap_or(now);
    now >= seen_at + CANDIDATE_SEARCH_TIME
        && cluster.running_primary().map(|it| &it.name) == request.leader.as_ref()
        && (request.site.is_none() || request.site == view.me.site)
        && !Facts::local(view, cluster, Some(request), now).is_barred()
}

/// Whether commits, or an election, wait for this standby to begin streaming.
fn must_connect(view: &View, cluster: &Cluster, standby: &RunningServer, now: Instant) -> bool {
    let Some(primary) = cluster.running_primary() else {
        // A candidate may have to catch up from an ineligible member.
        let mut ineligible = cluster
            .members
            .values()
            .filter(|it| !it.doc.is_eligible() || cluster.defect_count(&it.name) > 0);
        return cluster.leader.is_none()
            && view.me.tags.allows_promotion()
            && ineligible.any(|it| {
                it.doc.endpoint() == standby.upstream && Some(it.position()) > standby.position()
            });
    };
    // The WAL receiver stays connected to a dead primary until its timeout.
    let streams = standby.streaming && standby.timeline >= primary.doc.timeline;
    let may_be_chosen =
        may_be_synchronous(&view.me.tags) && standby.upstream == primary.doc.endpoint();
    let others = cluster.other_members(&view.me.name).map(|it| &it.doc);
    let replacements = others.filter(|it| {
        it.is_streaming() && it.timeline == primary.doc.timeline && it.tags.allows_sync()
    });
    let needed = view.settings.sync.node_count as usize;
    // The member keys may be stale, so they only postpone the decision.
    let may_be_replaced = replacements.count() >= needed
        && view
            .server
            .moved_at()
            .is_some_and(|at| now < at + REPLACEMENT_TIME);
    // Strict mode keeps a failed member in the `sync` key until another one replaces it.
    let acknowledges = |member: &&Member| {
        let key = cluster.sync.active();
        member.doc.is_streaming()
            && key.is_some_and(|key| key.standbys.contains(&SyncName::from(&member.name)))
    };
    let synchronous = cluster.members.values().filter(acknowledges).count();
    let has_vacancy = synchronous < needed;
    view.settings.sync_mode() != SyncMode::Off
        && !streams
        && !may_be_replaced
        && (duty::is_waited_for(view) || (may_be_chosen && has_vacancy))
}

#[cfg(test)]
mod tests {
    use crate::testing::*;
    use core::time::Duration;
    use pgherd_types::SyncMode;

    fn applies(case: Case) -> bool {
        let (view, now) = case.build();
        super::applies(&view, now.mono)
    }

    #[test]
    fn only_the_member_that_is_promoted_terminates_sessions() {
        assert!(!applies(replica()));
        assert!(!applies(replica().unlocked()));
        assert!(!applies(primary()));
        assert!(applies(replica().locked()));
        assert!(applies(with_request(replica(), Some("b"), Some("a"))));
        assert!(!applies(with_request(replica(), Some("b"), Some("c"))));
    }

    #[test]
    fn a_switchover_without_a_candidate_first_tries_the_other_standbys() {
        let (view, now) = with_request(replica(), Some("b"), None).build();
        assert!(!super::applies(&view, now.mono));
        assert!(super::applies(&view, now.mono + Duration::from_secs(2)));
    }

    #[test]
    fn a_reconnection_has_priority_only_if_commits_need_it() {
        let synchronous = || replica().with_view(|v| v.settings.sync.mode = SyncMode::On);
        let disconnected = |case: Case| case.with_server(|s| s.streaming = false);
        assert!(!applies(synchronous()));
        assert!(applies(disconnected(synchronous())));
        assert!(applies(promoted_elsewhere(synchronous(), 1000)));
        assert!(!applies(disconnected(replica())));
        assert!(!applies(
            disconnected(synchronous()).with_view(|v| v.me.tags.nosync = true)
        ));
    }

    #[test]
    fn the_leader_gets_time_to_replace_a_disconnected_standby() {
        let (view, now) = replica()
            .with_view(|v| v.settings.sync.mode = SyncMode::Quorum)
            .with_server(|s| s.streaming = false)
            .with_member("c", |doc| doc.replication_state = Some("streaming".into()))
            .build();
        assert!(!super::applies(&view, now.mono));
        assert!(super::applies(&view, now.mono + Duration::from_secs(2)));
    }

    #[test]
    fn a_member_with_sync_priority_zero_is_no_replacement() {
        let case = replica()
            .with_view(|v| v.settings.sync.mode = SyncMode::Quorum)
            .with_server(|s| s.streaming = false)
            .with_member("c", |doc| {
                doc.replication_state = Some("streaming".into());
                doc.tags.sync_priority = Some(0);
            });
        assert!(applies(case));
    }

    #[test]
    fn replay_has_priority_while_commits_wait_for_it() {
        let applies_with = |level: &str, standby, names: &str| {
            let case = replica()
                .with_sync_standbys(SyncMode::On, 0, &[standby])
                .with_cluster(|cluster| {
                    if let pgherd_types::SyncSeen::Valid(key) = &mut cluster.sync {
                        key.leader = Some("b".into());
                    }
                })
                .with_member("b", |doc| doc.sync_names = Some(names.into()))
                .with_server(|server| server.sync.commit = level.into());
            applies(case)
        };
        assert!(applies_with("remote_apply", "a", "a"));
        assert!(!applies_with("remote_apply", "c", "c"));
        assert!(!applies_with("on", "a", "a"));
        assert!(applies_with("on", "a", "__pgherd_pending__a"));
    }

    #[test]
    fn a_future_synchronous_standby_replays_during_the_promotion() {
        for nosync in [false, true] {
            let case = replica()
                .with_sync_standbys(SyncMode::Quorum, 0, &["a"])
                .with_member("b", |it| it.role = Some(pgherd_types::Role::Replica))
                .with_view(|v| v.me.tags.nosync = nosync);
            assert_eq!(applies(case), !nosync);
        }
    }
}
