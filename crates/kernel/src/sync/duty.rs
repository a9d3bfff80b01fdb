//! Decides when the planner runs, and translates its steps into requests.
//!
//! Steps are serialized. Nothing is planned while a write of the `sync` key or a change of
//! `synchronous_standby_names` is pending, or until a read of the DCS and a poll of PostgreSQL
//! reflect the previous step. The exception is the step that releases the commits after the key was
//! emptied, which does not depend on the DCS: no other member could take over from a leader whose
//! commits stay blocked.
//!
//! Before a planned stop, a standby requests its removal, and the leader selects a replacement if
//! there is one. The standby stops when it is in neither the key nor the parameter, or after twice
//! `loop_wait` (at least 10 s). It also waits while the leader's checkpointer is busy, because the last
//! standby cannot be released meanwhile.

use super::{
    KeyWrite, SyncStep, Waiting, admission, before_promotion, before_promotion_without_flag,
    next_step,
};
use crate::View;
use crate::state::requests::REQUEST_RETRY_INTERVAL;
use core::time::Duration;
use pgherd_types::{
    Cluster, DcsWrite, Instant, Member, Revision, RunningServer, StandbyNames, SyncApply, SyncFlag,
    SyncKey, SyncMode, SyncName, SyncNames, SyncSeen, SyncWrite,
};

/// How often a primary is polled in a synchronous mode.
pub const SYNC_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for a step executed in PostgreSQL, in addition to the usual grace period. The step is
/// then repeated, which is harmless if the first attempt is still running. The timeout is short
/// because commits may be blocked until the next step.
pub const STEP_TIMEOUT: Duration = Duration::from_secs(3);

/// The step that is due now; `None` means waiting for new observations.
pub fn due(view: &View, now: Instant) -> Option<SyncStep> {
    let (cluster, running) = (view.cluster.get()?, view.controllable()?);
    // A demoted primary stays synchronous until its shutdown, which maintenance mode postpones.
    let settings = &view.settings;
    let is_demoted = !running.in_recovery && settings.standby_cluster.is_some() && !settings.pause;
    if !view.leads(now) || view.operation.is_some() || is_demoted {
        return None;
    }
    let is_settled = view.sync.ordered.is_none() && !names_pending(view, now);
    if is_settled
        && !running.in_recovery
        && let Some(admission) = admission::due(view, running)
    {
        return Some(admission);
    }
    if view.dcs_lost_since.is_some() || key_pending(view, now) {
        return release_without_dcs(view, running, now);
    }
    if running.in_recovery && view.settings.standby_cluster.is_some() {
        // A key from before the demotion would restrict the election after the next promotion.
        return (cluster.sync.revision()).map(|seen| SyncStep::DeleteKey { seen });
    }
    if (running.in_recovery && !view.promotion.approved) || names_pending(view, now) {
        return None;
    }
    if let Some(names) = &view.sync.ordered {
        return Some(SyncStep::SetNames(names.clone()));
    }
    let planned = view.sync_view(now)?;
    let step = match running.in_recovery {
        true if view.sync.is_flag_proven(running) => before_promotion(&planned),
        true => before_promotion_without_flag(&planned),
        false => next_step(&planned),
    };
    if step == SyncStep::Nothing
        && planned.settings.mode != SyncMode::Off
        && (view.sync.responsiveness.has_overdue_reply() || commits_await_reply(view))
    {
        return Some(SyncStep::ForceWal);
    }
    let step = with_flag_proven(view, running, step);
    let step = with_member_spelling(view, admission::applied(view, running, step));
    Some(unless_idle(step, cluster, running))
}

/// Applies the current value again if a step relies on it, although the agent has not set it: a
/// standby's value would end with its role, and a user's with a reload. In strict mode, this also waits
/// for the checkpointer before a promotion. In all other cases a later observation brings the proof.
fn with_flag_proven(view: &View, running: &RunningServer, step: SyncStep) -> SyncStep {
    let is_unproven = !view.sync.is_flag_proven(running);
    let names = StandbyNames::read(&running.sync.names);
    let is_missing = match step {
        _ if view.settings.sync_mode() == SyncMode::Off || names.is_none() => false,
        SyncStep::Nothing | SyncStep::WriteKey(_) if running.in_recovery => {
            !running.sync.managed || (is_unproven && view.settings.is_strict())
        }
        SyncStep::Wait(Waiting::Proof(_)) => {
            is_unproven && running.sync.flag == SyncFlag::Unconfigured
        }
        _ => false,
    };
    match is_missing {
        true => SyncStep::SetNames(names),
        false => step,
    }
}

/// Once the key lists no standby, waiting for one guarantees nothing, and no other member can take
/// over. The commits are therefore released even if the DCS fails between the two steps.
fn release_without_dcs(view: &View, running: &RunningServer, now: Instant) -> Option<SyncStep> {
    if running.in_recovery || names_pending(view, now) || view.rollback().is_some() {
        return None;
    }
    let mut planned = view.sync_view(now)?;
    if let Some(request) = view.requests.writes.get("sync") {
        let (responded_at, succeeded) = request.response?;
        // The read usually follows within milliseconds, and allows every step.
        if now < responded_at + REQUEST_RETRY_INTERVAL {
            return None;
        }
        if succeeded && key_pending(view, now) {
            planned.key = SyncSeen::Valid(written_key(&request.what)?);
        }
    }
    let is_empty = |key: &SyncKey| key.is_led_by(&planned.me) && key.standbys.is_empty();
    let is_released = planned.in_doubt.is_none() && planned.key.active().is_some_and(is_empty);
    let release = SyncStep::SetNames(StandbyNames::none());
    let is_unconfirmed = view.sync.ordered == Some(StandbyNames::none());
    (is_released && (is_unconfirmed || next_step(&planned) == release)).then_some(release)
}

/// The key after a successful write. Its revision is unknown, so no write may be planned from it.
fn written_key(write: &DcsWrite) -> Option<SyncKey> {
    let DcsWrite::Sync(write) = write else {
        return None;
    };
    Some(SyncKey {
        leader: Some(write.leader.clone()),
        quorum: write.quorum,
        standbys: write.standbys.clone(),
        ..SyncKey::default()
    })
}

/// After a change of `synchronous_standby_names`, PostgreSQL releases waiting commits only with the
/// next reply of a standby. While every client waits, no new WAL causes such a reply.
fn commits_await_reply(view: &View) -> bool {
    let overdue_at = view
        .sync
        .commits_wait_since()
        .map(|it| it + SYNC_POLL_INTERVAL);
    overdue_at.is_some() && overdue_at <= view.postgres.when() && !view.sync.ready.is_forced()
}

/// The key must spell names exactly as the members do, because some readers compare them verbatim.
fn with_member_spelling(view: &View, step: SyncStep) -> SyncStep {
    let SyncStep::WriteKey(write) = step else {
        return step;
    };
    let standbys = write
        .standbys
        .iter()
        .map(|name| view.sync.as_member(name))
        .collect();
    SyncStep::WriteKey(KeyWrite { standbys, ..write })
}

/// There is nothing to restore if no synchronous mode is or was enabled.
fn unless_idle(step: SyncStep, cluster: &Cluster, running: &RunningServer) -> SyncStep {
    let idle = step == SyncStep::SetUserNames
        && !running.sync.managed
        && cluster.sync.revision().is_none();
    if idle { SyncStep::Nothing } else { step }
}

/// The revision of the key that the write compares.
fn compared(write: &DcsWrite) -> Option<Revision> {
    match write {
        DcsWrite::Sync(write) => write.seen,
        DcsWrite::DropSync { seen } => Some(*seen),
        _ => None,
    }
}

/// Handles a read of the `sync` key. If its revision differs from the one that a pending write
/// compares, the write has either succeeded or can no longer succeed. Its response, which may be
/// late or lost, is then no longer awaited.
pub fn key_read(view: &mut View, cluster: &Cluster, now: Instant) {
    if let Some(ask) = view
        .requests
        .writes
        .get_mut("sync")
        .filter(|ask| ask.response.is_none())
        && compared(&ask.what) != cluster.sync.revision()
    {
        ask.responded(now, true);
    }
    view.sync.key_read(&cluster.sync, view.settings.sync_mode());
    let key = cluster.sync.active();
    view.sync.key_proves_flag = key.is_some_and(|key| key.has_standbys_of(&view.me.name));
}

fn key_pending(view: &View, now: Instant) -> bool {
    let Some(ask) = view.requests.writes.get("sync") else {
        return false;
    };
    let compared = compared(&ask.what);
    // A different revision comes from this write or a later one, regardless of when the read began.
    // The watch event often arrives before the response.
    let shown = view
        .cluster
        .get()
        .is_some_and(|cluster| cluster.sync.revision() != compared);
    let read_since = |at: Instant| view.cluster.when().is_some_and(|read| read >= at);
    // A rejected write triggers an immediate read, but an unchanged result is reported only after
    // `loop_wait`.
    let unchanged = |at: Instant, granted: bool| !granted && now >= at + REQUEST_RETRY_INTERVAL;
    let unread = |(at, granted)| !shown && !read_since(at) && !unchanged(at, granted);
    ask.pending(now, view.settings.retry_timeout) || ask.response.is_some_and(unread)
}

fn names_pending(view: &View, now: Instant) -> bool {
    let Some((_, ask)) = &view.requests.sync else {
        return false;
    };
    ask.pending(now, STEP_TIMEOUT)
        || ask.response.is_some_and(|(at, _)| {
            view.postgres
                .when()
                .is_none_or(|observed_at| observed_at < at)
        })
}

/// The DCS write that a step requires.
pub fn dcs_write(step: &SyncStep) -> Option<DcsWrite> {
    match step {
        SyncStep::WriteKey(write) => Some(DcsWrite::Sync(SyncWrite {
            leader: write.leader.clone(),
            quorum: write.quorum,
            standbys: write.standbys.clone(),
            seen: write.seen,
        })),
        SyncStep::DeleteKey { seen } => Some(DcsWrite::DropSync { seen: *seen }),
        SyncStep::Nothing
        | SyncStep::SetNames(_)
        | SyncStep::SetUserNames
        | SyncStep::ForceWal
        | SyncStep::Wait(_) => None,
    }
}

/// The PostgreSQL request that a step requires.
pub fn postgres_request(step: &SyncStep) -> Option<SyncApply> {
    match step {
        SyncStep::SetNames(names) => Some(SyncApply::Names(names.clone())),
        SyncStep::SetUserNames => Some(SyncApply::UserNames),
        SyncStep::ForceWal => Some(SyncApply::ForceWal),
        SyncStep::Nothing
        | SyncStep::WriteKey(_)
        | SyncStep::DeleteKey { .. }
        | SyncStep::Wait(_) => None,
    }
}

/// The `synchronous_standby_names` that must take effect before any other step.
pub fn ordered(apply: &SyncApply) -> Option<StandbyNames> {
    match apply {
        SyncApply::Names(names) => Some(names.clone()),
        SyncApply::UserNames | SyncApply::ForceWal => None,
    }
}

/// Members that cannot be synchronous because a foreign WAL receiver uses the same name.
pub fn duplicate_names(view: &View, now: Instant) -> SyncNames {
    let primary = view.running().is_some_and(|r| !r.in_recovery);
    if view.settings.sync_mode() == SyncMode::Off || !primary || !view.leads(now) {
        return SyncNames::new();
    }
    view.sync.identities.foreign().clone()
}

/// A standby that is about to stop requests its removal from the synchronous set.
pub fn requests_sync_release(view: &View) -> bool {
    let restarts = matches!(
        view.operator.pending(),
        Some(crate::state::operator_requests::PendingRequest::Restart { failed: None, .. })
    );
    let replaced = matches!(
        view.operator.pending(),
        Some(crate::state::operator_requests::PendingRequest::Reinitialize { .. })
    );
    let copies = view.slots.copies.release_requested_at.is_some() || view.copies_slots();
    let is_kept = view
        .cluster
        .get()
        .is_some_and(|it| it.keeps_on_old_version(&view.me.name));
    let standby = !view.key_is_ours();
    view.settings.sync_mode() != SyncMode::Off
        && standby
        && (view.shutdown.is_some() || restarts || replaced || copies || is_kept)
}

/// The minimum timeout for that removal. Each step on the primary takes time regardless of
/// `loop_wait`.
const SYNC_RELEASE_TIMEOUT_MIN: Duration = Duration::from_secs(10);

/// The deadline for the removal from the synchronous set; `None` if there is no need to wait.
pub fn awaits_sync_release(view: &View, since: Instant, now: Instant) -> Option<Instant> {
    let is_postponed = |leader: &Member| {
        leader.doc.awaits_checkpointer.is_some()
            || leader.doc.checkpoint.is_some_and(|it| !it.is_shutdown)
    };
    let leader = view.cluster.get().and_then(|it| it.leader_member());
    let since = if leader.is_some_and(is_postponed) {
        now
    } else {
        since
    };
    let until = since + SYNC_RELEASE_TIMEOUT_MIN.max(2 * view.settings.loop_wait);
    (requests_sync_release(view) && is_waited_for(view) && now < until).then_some(until)
}

/// Can commits wait for this standby? They can if the current leader's `sync` key lists it, or if a
/// pgherd leader publishes a `synchronous_standby_names` that does.
pub fn is_waited_for(view: &View) -> bool {
    let standby = view
        .controllable()
        .is_some_and(|running| running.in_recovery);
    let Some(cluster) = view
        .cluster
        .get()
        .filter(|_| standby && view.dcs_lost_since.is_none())
    else {
        return false;
    };
    let leader = cluster
        .leader
        .as_ref()
        .map(|leader| &leader.name)
        .filter(|leader| **leader != view.me.name);
    let key = cluster
        .sync
        .active()
        .filter(|key| leader.is_some() && key.leader.as_ref() == leader);
    let me = SyncName::from(&view.me.name);
    let names = cluster
        .leader_member()
        .and_then(|member| member.doc.sync_names.as_deref())
        .map(StandbyNames::read);
    let named = || names.is_some_and(|names| names.names.contains(&me));
    key.is_some_and(|key| key.standbys.contains(&me) || named())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::requests::TrackedRequest;
    use crate::state::view::Seen;
    use crate::testing::primary;
    use pgherd_types::postgres::SeenSlot;
    use pgherd_types::{Lsn, WalSender};

    /// A primary whose write of the key, comparing revision 8, has just succeeded. Its last read
    /// began earlier.
    fn written(shows: i64) -> (View, Instant) {
        let key = SyncKey {
            mod_revision: Revision::new(shows),
            leader: Some("a".into()),
            ..SyncKey::default()
        };
        let case = primary().with_cluster(|c| c.sync = SyncSeen::Valid(key));
        let (mut view, now) = case
            .with_view(|v| v.settings.sync.mode = SyncMode::Quorum)
            .build();
        let write = SyncWrite {
            leader: "a".into(),
            quorum: 0,
            standbys: SyncNames::new(),
            seen: Some(Revision::new(8)),
        };
        let mut ask = TrackedRequest::new(DcsWrite::Sync(write), now.mono);
        let responded_at = now.mono + Duration::from_millis(5);
        ask.responded(responded_at, true);
        view.requests.writes.insert("sync", ask);
        assert!(view.cluster.when() < Some(responded_at));
        (view, responded_at)
    }

    #[test]
    fn any_read_that_reflects_the_write_unblocks_the_planner() {
        let (view, now) = written(9);
        assert_eq!(due(&view, now), Some(SyncStep::Nothing));
        let (view, now) = written(8);
        assert_eq!(due(&view, now), None, "the key may have changed since");
    }

    #[test]
    fn a_rejected_write_does_not_block_the_planner_until_the_next_read() {
        let (mut view, now) = written(8);
        view.requests
            .writes
            .get_mut("sync")
            .unwrap()
            .responded(now, false);
        assert_eq!(
            due(&view, now + Duration::from_millis(999)),
            None,
            "it may have another revision"
        );
        assert_eq!(
            due(&view, now + REQUEST_RETRY_INTERVAL),
            Some(SyncStep::Nothing)
        );
    }

    #[test]
    fn a_lost_response_is_not_awaited_once_the_key_reflects_the_write() {
        let (mut view, now) = written(8);
        view.requests.writes.get_mut("sync").unwrap().response = None;
        assert_eq!(due(&view, now), None);
        let key = SyncKey {
            mod_revision: Revision::new(9),
            leader: Some("a".into()),
            ..SyncKey::default()
        };
        let cluster = Cluster {
            sync: SyncSeen::Valid(key),
            ..view.cluster.get().unwrap().as_ref().clone()
        };
        let later = pgherd_types::Now {
            mono: now,
            ..Default::default()
        };
        view.apply(
            crate::Observation::Cluster {
                cluster: std::sync::Arc::new(cluster),
                read_at: now,
            },
            later,
        );
        assert_eq!(due(&view, now), Some(SyncStep::Nothing));
    }

    #[test]
    fn commits_keep_waiting_after_a_conflict_until_the_key_is_read_again() {
        let key = SyncKey {
            mod_revision: Revision::new(8),
            leader: Some("a".into()),
            ..SyncKey::default()
        };
        let (mut view, now) = primary()
            .with_view(|view| view.settings.sync.mode = SyncMode::On)
            .with_cluster(|cluster| {
                cluster.sync = SyncSeen::Valid(key);
                cluster
                    .members
                    .get_mut(&"c".into())
                    .unwrap()
                    .doc
                    .tags
                    .nosync = true;
            })
            .with_server(|server| server.sync.names = "c".into())
            .build();
        assert_eq!(
            due(&view, now.mono),
            Some(SyncStep::SetNames(StandbyNames::none()))
        );
        let adds_standby = DcsWrite::Sync(SyncWrite {
            leader: "a".into(),
            quorum: 0,
            standbys: SyncNames::from(["c".into()]),
            seen: Some(Revision::new(8)),
        });
        let conflict = pgherd_types::DcsError::Conflict;
        view.apply(
            crate::Observation::WriteRefused(adds_standby, conflict),
            now,
        );
        assert!(matches!(due(&view, now.mono), Some(SyncStep::WriteKey(_))));
    }

    /// The synchronous standby `c` is gone. The key still lists it in the last read, and the leader
    /// has requested a key with these standbys.
    fn unread(standbys: &[&str], response: Option<bool>) -> (View, Instant) {
        let (mut view, now) = leaves(&[], &["c"]);
        let write = DcsWrite::Sync(SyncWrite {
            leader: "a".into(),
            quorum: 0,
            standbys: standbys.iter().map(|name| (*name).into()).collect(),
            seen: Some(Revision::new(8)),
        });
        let mut request = TrackedRequest::new(write, now);
        request.response = response.map(|succeeded| (now + Duration::from_millis(5), succeeded));
        view.requests.writes.insert("sync", request);
        (view, now + Duration::from_secs(15))
    }

    #[test]
    fn commits_are_released_after_the_key_was_emptied_even_if_no_read_follows() {
        let (mut view, now) = unread(&[], Some(true));
        for lost_since in [None, Some(now)] {
            view.dcs_lost_since = lost_since;
            let release = SyncStep::SetNames(StandbyNames::none());
            assert_eq!(due(&view, now), Some(release));
        }
        view.settings.sync.strict = true;
        assert_eq!(due(&view, now), None);
    }

    #[test]
    fn commits_keep_waiting_without_the_dcs_while_the_key_may_list_a_standby() {
        let cases: [(&[&str], _); 3] = [(&[], None), (&[], Some(false)), (&["c"], Some(true))];
        for (standbys, response) in cases {
            let (mut view, now) = unread(standbys, response);
            view.dcs_lost_since = Some(now);
            assert_eq!(due(&view, now), None, "{standbys:?} {response:?}");
        }
    }

    #[test]
    fn commits_that_still_wait_after_a_change_of_names_get_a_reply_by_forced_wal() {
        let (mut view, now) = written(9);
        let mut server = crate::testing::server(false);
        server.sync.waiting = vec![(1, "began".to_owned())];
        let observed_at = view.postgres.when().unwrap();
        view.sync
            .observed(Some(&server), observed_at.minus(SYNC_POLL_INTERVAL));
        assert_eq!(due(&view, now), Some(SyncStep::ForceWal));
        view.sync.wal_forced();
        assert_eq!(due(&view, now), Some(SyncStep::Nothing));
    }

    /// The synchronous standby `c` requests its removal, given these streaming standbys and
    /// members.
    fn leaves(streaming: &[&str], members: &[&str]) -> (View, Instant) {
        let (leader, standbys) = (Some("a".into()), SyncNames::from(["c".into()]));
        let key = SyncKey {
            mod_revision: Revision::new(8),
            leader,
            standbys,
            ..SyncKey::default()
        };
        let sender = |name: &&str| WalSender {
            application_name: (*name).to_owned(),
            state: "streaming".into(),
            flushed: Some(Lsn(1000)),
            pid: name.bytes().map(u32::from).sum(),
            ..WalSender::default()
        };
        let walsenders = streaming.iter().map(sender).collect();
        let asks = |c: &mut Cluster| {
            c.sync = SyncSeen::Valid(key);
            c.members
                .retain(|name, _| name.as_str() == "a" || members.contains(&name.as_str()));
            c.members.get_mut(&"c".into()).unwrap().doc.tags.nosync = true;
        };
        let mut case = primary().with_cluster(asks).with_server(|s| {
            s.sync.names = "c".into();
            s.walsenders = walsenders;
        });
        (case.view.settings.sync.mode, case.view.settings.loop_wait) =
            (SyncMode::On, Duration::ZERO);
        let (view, now) = case.build();
        (view, now.mono)
    }

    fn forget_position(view: &mut View, standby: &str) {
        let mut state = view.postgres.get().unwrap().as_ref().clone();
        if let pgherd_types::Server::Running(running) = &mut state.server {
            let sender = running
                .walsenders
                .iter_mut()
                .find(|sender| sender.application_name == standby);
            sender.unwrap().flushed = None;
        }
        let at = view.postgres.when().unwrap();
        view.postgres = Seen::At(std::sync::Arc::new(state), at);
    }

    #[test]
    fn a_leaving_standby_is_replaced_or_released_after_a_timeout() {
        let alone =
            |step| matches!(step, Some(SyncStep::WriteKey(write)) if write.standbys.is_empty());
        let (view, now) = leaves(&["b", "c"], &["b", "c"]);
        assert!(
            matches!(due(&view, now), Some(SyncStep::SetNames(_))),
            "b takes its place at once"
        );
        let (view, now) = leaves(&["c"], &["c"]);
        assert!(alone(due(&view, now)), "there is no replacement");
        let (view, now) = leaves(&["c"], &["b", "c"]);
        let after = |ms| due(&view, now + Duration::from_millis(ms));
        assert_eq!(
            after(5_999),
            Some(SyncStep::Wait(Waiting::Reconnect)),
            "b may be back soon"
        );
        assert!(alone(after(6_000)));
        let (mut view, now) = leaves(&["b", "c"], &["b", "c"]);
        forget_position(&mut view, "b");
        assert_eq!(
            due(&view, now),
            Some(SyncStep::Wait(Waiting::Reconnect)),
            "b has connected but not replied yet"
        );
        let (mut view, now) = leaves(&["b", "c"], &["b", "c"]);
        view.sync.tags.get_mut(&"b".into()).unwrap().nosync = true;
        view.sync.excluded_since.insert("b".into(), now);
        assert_eq!(
            due(&view, now),
            Some(SyncStep::Wait(Waiting::Reconnect)),
            "b was released and has not restarted yet"
        );
    }

    #[test]
    fn a_request_is_not_awaited_after_postgresql_has_stopped() {
        let key = SyncKey {
            mod_revision: Revision::new(8),
            leader: Some("a".into()),
            ..SyncKey::default()
        };
        let case = primary().with_cluster(|c| c.sync = SyncSeen::Valid(key));
        let (mut view, now) = case
            .with_view(|v| v.settings.sync.mode = SyncMode::Quorum)
            .build();
        view.requests.sync = Some((1, TrackedRequest::new(SyncApply::ForceWal, now.mono)));
        assert_eq!(due(&view, now.mono), None);
        let id = pgherd_types::OperationId(1);
        let operation = pgherd_types::Operation::IMMEDIATE_STOP;
        view.operation = Some(crate::state::view::RunningOperation {
            id,
            operation,
            since: now.mono,
            cancelled: false,
        });
        let end = pgherd_types::OperationEnd::Done;
        view.apply(crate::Observation::OperationFinished { id, end }, now);
        assert_eq!(due(&view, now.mono), Some(SyncStep::Nothing));
    }

    #[test]
    fn a_strict_promotion_needs_the_proof_of_the_flag_and_a_value_that_the_agent_has_recorded() {
        let blocked = StandbyNames::blocked(pgherd_types::SyncKind::First);
        let step = |flag, managed| {
            let (mut view, _) = primary().build();
            (view.settings.sync.mode, view.settings.sync.strict) = (SyncMode::On, true);
            let mut standby = crate::testing::server(true);
            let sync = &mut standby.sync;
            (sync.names, sync.flag, sync.managed) = (blocked.to_string(), flag, managed);
            with_flag_proven(&view, &standby, SyncStep::Nothing)
        };
        assert_eq!(step(SyncFlag::Proven, true), SyncStep::Nothing);
        let again = SyncStep::SetNames(blocked.clone());
        assert_eq!(step(SyncFlag::Unproven, true), again);
        assert_eq!(step(SyncFlag::Proven, false), again);
    }

    #[test]
    fn a_name_used_by_a_foreign_receiver_is_reported() {
        let case = primary()
            .with_view(|v| v.settings.sync.mode = SyncMode::On)
            .with_server(|server| {
                let streams = |pid| WalSender {
                    application_name: "c".into(),
                    state: "streaming".into(),
                    flushed: Some(Lsn(1000)),
                    pid,
                    ..WalSender::default()
                };
                server.walsenders = vec![streams(7), streams(8)];
                server.slots = vec![SeenSlot {
                    name: "c".into(),
                    physical: true,
                    active: true,
                    active_pid: Some(7),
                    ..SeenSlot::default()
                }];
            });
        let (mut view, now) = case.build();
        assert_eq!(
            duplicate_names(&view, now.mono),
            SyncNames::from(["c".into()])
        );
        view.settings.sync.mode = SyncMode::Off;
        assert!(
            duplicate_names(&view, now.mono).is_empty(),
            "names are irrelevant without a synchronous mode"
        );
    }
}
