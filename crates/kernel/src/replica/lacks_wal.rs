//! A standby needs WAL that its upstream server has removed, and would request it forever.
//!
//! A cascading standby replicates from the leader until it has caught up. If the leader has removed
//! the WAL too, `restore_command` may supply it. Otherwise the standby is reinitialized if
//! `remove_data_directory_on_diverged_timelines` is set, and reported if not. Reinitialization
//! requires that the standby has made no progress for 10 s, or for 60 s with a `restore_command`.

use crate::replica::upstream;
use crate::state::update::ViewUpdate;
use crate::state::upstream::Detour;
use crate::steps::set_upstream;
use crate::verdict::Verdict;
use crate::{Reason, View};
use alloc::string::String;
use core::time::Duration;
use pgherd_types::{Cluster, Instant, Member, RunningServer};

/// A standby without progress for this long is assumed to have no source of WAL.
const NO_PROGRESS_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout if the archive may supply the WAL that the leader has removed.
const NO_PROGRESS_WITH_ARCHIVE_TIMEOUT: Duration = Duration::from_secs(60);

/// Handles a running standby whose upstream has reported that the requested WAL was removed.
pub fn running(
    view: &View,
    cluster: &Cluster,
    leader: &Member,
    running: &RunningServer,
    now: Instant,
) -> Option<Verdict> {
    let from = running.upstream.as_ref().filter(|_| running.wal_removed)?;
    let timeout = if running.restore_command {
        NO_PROGRESS_WITH_ARCHIVE_TIMEOUT
    } else {
        NO_PROGRESS_TIMEOUT
    };
    let stalled_since = view.server.moved_at().unwrap_or(view.began);
    handle_removed_wal(view, cluster, leader, from, stalled_since + timeout, now)
}

/// Handles a standby that is still starting. The caller has ensured that it uses the right
/// upstream.
pub fn starting(view: &View, cluster: &Cluster, leader: &Member, now: Instant) -> Option<Verdict> {
    view.postgres
        .get()?
        .start_trouble
        .as_ref()
        .filter(|trouble| trouble.wal_removed)?;
    let from = upstream::wanted(view, cluster)?;
    handle_removed_wal(
        view,
        cluster,
        leader,
        &(from.host, from.port),
        view.server.start_stalled_since()? + NO_PROGRESS_WITH_ARCHIVE_TIMEOUT,
        now,
    )
}

fn handle_removed_wal(
    view: &View,
    cluster: &Cluster,
    leader: &Member,
    from: &(String, u16),
    deadline: Instant,
    now: Instant,
) -> Option<Verdict> {
    if leader.doc.endpoint().as_ref() == Some(from) {
        return reinitialize(view, leader, deadline, now);
    }
    let around = cluster
        .members
        .get(&view.me.tags.replicatefrom.as_deref()?.into())?;
    let is_current_upstream =
        around.doc.endpoint().as_ref() == Some(from) && !view.upstream.avoids(&around.name);
    // The cascading source will have all WAL after its current position.
    let until = around
        .doc
        .xlog_location
        .unwrap_or_default()
        .max(cluster.status.optime);
    let reason = Reason::UpstreamLacksWal {
        upstream: around.name.clone(),
        leader: leader.name.clone(),
    };
    let follow = set_upstream(view, now, leader.upstream(), reason);
    let detour = ViewUpdate::Detours(Detour {
        around: around.name.clone(),
        until,
        retry_at: now,
    });
    is_current_upstream.then_some(follow.with_update(detour))
}

/// Reinitialization loses nothing: the leader has all of this standby's data, and only lacks the
/// WAL that follows it.
fn reinitialize(view: &View, leader: &Member, deadline: Instant, now: Instant) -> Option<Verdict> {
    if !view.settings.rewind.replace_on_divergence {
        return None;
    }
    let reason = Reason::WalRemoved {
        leader: leader.name.clone(),
    };
    if now < deadline {
        return Some(Verdict::hold_until(reason, deadline));
    }
    let soon = Verdict::hold_until(reason, now + Duration::from_millis(1));
    Some(soon.with_update(ViewUpdate::ReinitializationNeeded))
}

#[cfg(test)]
mod tests {
    use crate::state::operator_requests::PendingRequest;
    use crate::testing::*;
    use pgherd_types::{Instant, Lsn, Operation, OperationEnd, Server, StartTrouble, Upstream};

    fn lacks(from: &str) -> Case {
        let upstream = Some((from.to_owned(), 5432));
        replica().with_server(|s| {
            (s.streaming, s.wal_removed, s.upstream) = (false, true, upstream);
            s.stream_error = Some("requested WAL segment has already been removed".into());
        })
    }
    fn may_replace(case: Case) -> Case {
        case.with_view(|v| v.settings.rewind.replace_on_divergence = true)
    }

    #[test]
    fn a_cascading_standby_uses_the_leader_until_its_source_has_the_required_wal() {
        let cascades = |case: Case| {
            case.with_view(|v| v.me.tags.replicatefrom = Some("c".into()))
                .with_member("c", |doc| doc.xlog_location = Some(Lsn(2000)))
        };
        let (view, decision) = cascades(lacks("c")).decide();
        assert_eq!(
            (name_of(&decision.role).as_str(), decision.reason.id()),
            ("Start Follow", "UpstreamLacksWal")
        );
        let detour = view.upstream.detour().expect("the detour is recorded");
        let later =
            |case: Case| cascades(case).with_view(|v| v.upstream.begin_detour(detour.clone()));
        check(later(lacks("c")), "Start Follow", "ChangingUpstream");
        check(later(replica()), "Hold", "Following");
        check(
            later(replica()).with_server(|s| s.received = Lsn(2000)),
            "Start Follow",
            "ChangingUpstream",
        );
    }

    #[test]
    fn wal_removed_by_the_leader_causes_a_reinitialization_if_allowed() {
        check(lacks("b"), "Hold", "NotStreaming");
        check(may_replace(lacks("b")), "Hold", "WalRemoved");
        let is_replaced = |case: Case, stalled_since: u64| {
            let (mut view, now) = may_replace(case).build();
            view.server.moved(Instant::from_millis(stalled_since));
            let decision = crate::decide(&view, now);
            view.dispatched(&decision, now);
            matches!(
                view.operator.pending(),
                Some(PendingRequest::Reinitialize { .. })
            )
        };
        assert!(is_replaced(lacks("b"), 50_000) && !is_replaced(lacks("b"), 50_001));
        let archive = lacks("b").with_server(|s| s.restore_command = true);
        assert!(
            !is_replaced(archive, 50_000),
            "the archive may supply the WAL"
        );
    }

    #[test]
    fn removed_wal_is_also_handled_during_startup() {
        let starting = || {
            let mut case = replica().server(Server::Starting);
            case.postgres.start_trouble = Some(StartTrouble {
                cause: "removed".into(),
                wal_removed: true,
            });
            let upstream = Some(Upstream {
                member: "b".into(),
                host: "b".into(),
                port: 5432,
                has_slot: true,
            });
            case.ended(Operation::StartReplica { upstream }, OperationEnd::Done)
        };
        check(starting(), "Hold", "StartHeldUp");
        check(may_replace(starting()), "Hold", "WalRemoved");

        let is_reinitialized_after_replaying = |bytes| {
            let (mut view, mut now) = may_replace(starting()).build();
            let mut case = starting().with_control(|control| control.min_recovery_lsn.0 += bytes);
            now.mono = now.mono + super::NO_PROGRESS_WITH_ARCHIVE_TIMEOUT;
            case.postgres.observed_at = now.mono;
            view.apply(crate::Observation::Postgres(case.postgres.into()), now);
            let leader = case.cluster.leader_member().unwrap();
            let verdict = super::starting(&view, &case.cluster, leader, now.mono);
            verdict.unwrap().update.is_some()
        };
        assert!(is_reinitialized_after_replaying(0));
        assert!(!is_reinitialized_after_replaying(8192));
    }
}
