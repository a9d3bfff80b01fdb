//! An operator's request for a switchover or manual failover, up to the point where the
//! [handover](super::handover) begins.
//!
//! A successor must respond within 2 s, be eligible, be able to use a required watchdog, lag by at
//! most `maximum_lag_on_failover`, and have safe copies of the logical slots. With `check_timeline`
//! it must be on the latest timeline, and in a synchronous mode it must be a synchronous standby. A
//! manual failover to a named member skips some of these checks, because the operator accepts the
//! data loss.
//!
//! Only responses that are newer than the request are used: on a busy primary, an old position
//! makes a healthy candidate appear to lag. If no candidate is streaming, for example just after a
//! restart, the leader waits up to 10 s before the shutdown, because a standby that connects later
//! would miss the last commits.
//!
//! The [checkpoints](crate::checkpoint) begin once a successor is found. If they take long, the
//! checks are repeated afterwards. The candidate then gets 10 s to pass them, because a checkpoint
//! causes a burst of full-page writes.
//!
//! When a scheduled switchover is due, the leader first rewrites it in the DCS as an immediate
//! request, so it is either cancelled or executed, never both. A request that is overdue by more
//! than 1.5 times `loop_wait` is discarded. A failed request is removed rather than retried, so
//! that the cluster does not switch over unexpectedly later.

use super::successor_host;
use crate::eligibility::requirements::is_synchronous;
use crate::leader::candidates::{CandidateCriteria, CandidateSearch, find, probe_again};
use crate::leader::sites;
use crate::leader::step_down::begin_handover;
use crate::poolers::pause::{Pausing, pause_first};
use crate::state::leadership::Handover;
use crate::state::peers::{PROBE_INTERVAL, ROUND_MAX_AGE};
use crate::state::requests::RELEASE;
use crate::state::update::ViewUpdate;
use crate::steps::{release_once, write_once};
use crate::sync::{flag, voters};
use crate::verdict::Verdict;
use crate::{Reason, View, checkpoint};
use core::time::Duration;
use pgherd_types::{
    Cluster, DcsWrite, Error, FailoverKey, HandoverKind, Instant, Lsn, MemberName, Now, PeerReport,
    PeerResponse, RefusedRequest, RevisionGuard, RunningServer, Schedule, StatusKey, err,
};

/// How long the leader waits before the shutdown for a candidate to start streaming. PostgreSQL
/// retries the connection every 5 s.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the leader waits for a candidate to replay the WAL from before the request. This limits
/// the replay lag, for which writes would pause, so a candidate that merely advances does not pass.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(10);
/// A promotion ends a pause of replay, and replays this much WAL within a second.
const PAUSED_BACKLOG_MAX_BYTES: u64 = 64 << 20;
fn replay_is_behind() -> Error {
    err!(
        "WAL replay on the candidate is paused, delayed or too far behind, and writes would wait \
         for it",
        hint = "see pgherd status, and retry once replay has caught up"
    )
}

/// The leader's next step for a switchover or failover request. `None` if there is nothing to do.
pub fn requested(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
    now: Now,
) -> Option<Verdict> {
    let key = cluster.manual()?;
    let at = now.mono;
    if view.is_restored_failover(key) {
        let cause = err!("the request may have been restored from a backup of the DCS");
        return Some(clear(view, key, cause, at));
    }
    match due(view, key, now) {
        Due::Now => {}
        Due::Invalid(cause) => return Some(clear(view, key, cause, at)),
        Due::Later(when) => {
            let reason = Reason::AwaitingSwitchover {
                me: view.me.name.clone(),
            };
            return Some(Verdict::hold_until(reason, when));
        }
        Due::NotInPause => return None,
    }
    if let Some(cause) = validation_error(view, key).or_else(|| release_obstacle(view, at)) {
        return Some(clear(view, key, cause, at));
    }
    let requested_at = view.history.request_seen_at().unwrap_or_default();
    if view.checkpoints.are_in_progress_for(requested_at)
        && let Some(verdict) = checkpoint::first(view, requested_at, at)
    {
        return Some(verdict);
    }
    // Responses that predate the request cannot be compared with this node's current position.
    let checkpointed_at = long_checkpoint_ended_at(view, requested_at);
    let requested_after = checkpointed_at.unwrap_or(requested_at);
    // The operator may have noticed a hang first, and a clean shutdown would then not complete.
    // A consumer may have just created or dropped a slot. A standby leader's successor must reach
    // the observed position.
    let needs_observation = key.kind() == HandoverKind::ManualFailover
        || view.settings.adopts_slots()
        || running.in_recovery;
    if needs_observation && view.postgres.when() < Some(requested_after) {
        return Some(Verdict::hold(Reason::LookingForSuccessor).after_observation());
    }
    // WAL written since the probe is not lag. A standby leader that has just started may not know
    // the end of its WAL yet.
    let probed_at = view.peers.round().map(|round| round.requested_at);
    let position = probed_at
        .and_then(|at| view.standby_lags.position_at(at))
        .or(running.position())
        .unwrap_or(cluster.status.optime);
    // The deletion of the Pod cannot be postponed, and the shutdown sends the remaining WAL.
    let accepts_lag = cluster.terminating.contains(&view.me.name) && !running.in_recovery;
    let position = if accepts_lag {
        Lsn::default()
    } else {
        position
    };
    let may_wait = at < requested_after + REPLAY_TIMEOUT;
    let needs_replay = !running.in_recovery && (may_wait || !accepts_lag);
    if at < requested_after + CONNECT_TIMEOUT && awaits_voter(view, cluster) {
        let reason = Reason::AwaitingVoter;
        return Some(Verdict::hold_until(
            reason,
            requested_after + CONNECT_TIMEOUT,
        ));
    }
    let wanted = CandidateCriteria::by(Some(key), position, requested_after);
    let found = find(view, cluster, &wanted, at);
    if !running.in_recovery
        && at < requested_after + CONNECT_TIMEOUT
        && (candidates_connect(view, cluster, key, &found)
            || (checkpointed_at.is_some() && matches!(found, CandidateSearch::NoCandidate(_))))
    {
        let reason = Reason::AwaitingCandidate {
            candidate: key.candidate.clone(),
        };
        let verdict = probe_again(view, cluster, wanted, PROBE_INTERVAL, reason, at);
        return Some(verdict);
    }
    let found = match successor_host::require(view, cluster, key, found, at) {
        Ok(found) => found,
        Err(cause) => return Some(clear(view, key, cause, at)),
    };
    match found {
        CandidateSearch::Probing(step) => Some(*step),
        CandidateSearch::Able(able)
            if needs_replay && awaits_replay(view, key, &able, requested_after) =>
        {
            Some(if may_wait {
                probe_again(
                    view,
                    cluster,
                    wanted,
                    PROBE_INTERVAL,
                    Reason::AwaitingReplay,
                    at,
                )
            } else {
                clear(view, key, replay_is_behind(), at)
            })
        }
        CandidateSearch::Able(able) if key.site.is_some() => {
            sites::choose_candidate(view, cluster, key, &able, at)
        }
        // The compare-and-swap on the key ensures that a request that is concurrently cancelled or
        // changed is not executed.
        CandidateSearch::Able(_) if key.schedule.is_some() => {
            let request = FailoverKey {
                schedule: None,
                ..key.clone()
            };
            let begins = DcsWrite::SetFailover {
                request,
                guard: RevisionGuard::At(Some(key.mod_revision)),
            };
            Some(write_once(
                view,
                at,
                begins,
                Reason::HandingOver { kind: key.kind() },
            ))
        }
        CandidateSearch::NoCandidate(cause) => Some(clear(
            view,
            key,
            err!("no healthy members found: {cause}"),
            at,
        )),
        CandidateSearch::Able(_) if running.in_recovery => {
            Some(hand_standby_over(view, cluster, running, key.kind(), at))
        }
        CandidateSearch::Able(able)
            if key.kind() == HandoverKind::Switchover
                && !accepts_lag
                && flag::postpones_switchover(view, cluster, &able) =>
        {
            let reason = Reason::AwaitingRestartpoint;
            Some(probe_again(
                view,
                cluster,
                wanted,
                PROBE_INTERVAL,
                reason,
                at,
            ))
        }
        CandidateSearch::Able(_) => {
            checkpoint::first(view, requested_at, at).or_else(|| match pause_first(view, at) {
                Pausing::Step(step) => Some(*step),
                Pausing::Done => Some(begin_handover(view, Handover::Requested(key.clone()), at)),
                Pausing::Cancelled(cause) => Some(clear(view, key, cause, at)),
            })
        }
    }
}

/// Whether the requested successor is about to replace one of the limited number of voters.
fn awaits_voter(view: &View, cluster: &Cluster) -> bool {
    let requested = || {
        let names = cluster.members.keys();
        names.filter(|name| voters::is_requested(cluster, name))
    };
    requested().any(|name| voters::may_become_voter(&view.settings, cluster, name))
        && !requested().any(|name| is_synchronous(&view.settings, cluster, name))
}

/// After long checkpoints the candidates are checked again, as for a new request.
fn long_checkpoint_ended_at(view: &View, requested_at: Instant) -> Option<Instant> {
    let (began_at, ended_at) = view.checkpoints.completed_for(requested_at)?;
    (ended_at > began_at + ROUND_MAX_AGE).then_some(ended_at)
}

/// A promotion must first replay all WAL, so a switchover requires a candidate that has replayed
/// what this primary had written before the request.
fn awaits_replay(
    view: &View,
    key: &FailoverKey,
    able: &[MemberName],
    requested_at: Instant,
) -> bool {
    let lags = &view.standby_lags;
    let written = lags
        .position_at(requested_at)
        .or(lags.oldest_position())
        .unwrap_or_default();
    let has_replayed = |report: &PeerReport| match &report.response {
        PeerResponse::Status(peer) if able.contains(&report.name) => {
            let is_briefly_paused =
                peer.replay_paused && written.ahead_of(peer.replayed) <= PAUSED_BACKLOG_MAX_BYTES;
            peer.replayed.is_zero() || peer.replayed.has_replayed(written) || is_briefly_paused
        }
        _ => false,
    };
    key.kind() == HandoverKind::Switchover
        && key.schedule.is_none()
        && !view.peers.reports().iter().any(has_replayed)
}

/// No candidate is streaming, but one is about to connect, for example after a restart of the
/// primary or the standby. A standby that connects only after the shutdown never receives the last
/// commits.
fn candidates_connect(
    view: &View,
    cluster: &Cluster,
    key: &FailoverKey,
    found: &CandidateSearch,
) -> bool {
    let candidates = match found {
        CandidateSearch::Probing(_) => return false,
        CandidateSearch::Able(names) => names.as_slice(),
        CandidateSearch::NoCandidate(_) => &[],
    };
    let is_nostream = |name: &MemberName| cluster.doc_of(name).is_some_and(|it| it.tags.nostream);
    let reports = view.peers.reports().iter();
    let responses = reports.filter_map(|report| match &report.response {
        PeerResponse::Status(peer)
            if key
                .candidate
                .as_ref()
                .is_none_or(|only| *only == report.name) =>
        {
            Some((&report.name, peer))
        }
        _ => None,
    });
    let (mut ready, mut connects) = (false, false);
    for (name, peer) in responses {
        let receives = peer.streams != Some(false) || is_nostream(name);
        ready |= candidates.contains(name) && receives;
        let is_eligible = !peer.is_primary && peer.priority > 0 && !peer.watchdog_failed;
        connects |= is_eligible && (!receives || peer.position.is_zero());
    }
    connects && !ready
}

/// A standby leader hands over without a shutdown, because it generates no WAL.
fn hand_standby_over(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
    kind: HandoverKind,
    now: Instant,
) -> Verdict {
    let optime = running.position().unwrap_or(cluster.status.optime);
    let status = StatusKey {
        optime,
        ended_on: None, // WAL still arrives from the remote primary.
        published_by: None,
        ..cluster.status.clone()
    };
    release_once(view, now, Some(status), Reason::HandingOver { kind })
        .with_update_on_release(ViewUpdate::StepsDown)
}

enum Due {
    Now,
    Later(Instant),
    Invalid(Error),
    /// A scheduled request is neither run nor removed in maintenance mode.
    NotInPause,
}

fn due(view: &View, key: &FailoverKey, now: Now) -> Due {
    let at = match &key.schedule {
        None => return Due::Now,
        Some(_) if view.settings.pause => return Due::NotInPause,
        Some(Schedule::Garbage(text)) => {
            return Due::Invalid(err!("'{text}' is not a timestamp with time zone"));
        }
        Some(Schedule::At { at, .. }) => *at,
    };
    let ahead_ms = at.0 - now.wall.0;
    let stale_ms = i64::try_from(view.settings.loop_wait.as_millis()).unwrap_or(i64::MAX) * 3 / 2;
    if ahead_ms < -stale_ms {
        return Due::Invalid(err!("found a stale switchover value"));
    }
    match u64::try_from(ahead_ms) {
        Ok(ms) if ms > 0 => Due::Later(now.mono + Duration::from_millis(ms)),
        _ => Due::Now,
    }
}

/// Why the request is invalid for this leader, if it is.
fn validation_error(view: &View, key: &FailoverKey) -> Option<Error> {
    let me = &view.me.name;
    match (&key.leader, &key.candidate) {
        (Some(leader), _) if leader != me => {
            Some(err!("the leader has changed from {leader} to {me}"))
        }
        (_, Some(candidate)) if candidate == me => Some(err!("I am already the leader")),
        (_, None) if key.site.is_some() && key.site == view.me.site => {
            Some(err!("the leader is already in the requested site"))
        }
        (_, None) if view.settings.pause => Some(err!(
            "possible only to a specific candidate in a paused state"
        )),
        _ => None,
    }
}

/// The lock is released in one write with the `status` key. If the DCS refuses that, a handover
/// would leave the cluster without a primary.
pub(super) fn release_obstacle(view: &View, now: Instant) -> Option<Error> {
    let cause = [RELEASE, "status"]
        .into_iter()
        .find_map(|key| view.requests.refusal(key, now))?;
    Some(err!("the leader lock cannot be released", source = cause))
}

/// Removes a request that has succeeded or cannot succeed.
pub fn clear(view: &View, key: &FailoverKey, cause: Error, now: Instant) -> Verdict {
    // If this node was not the one to step down, it is usually the successor, so the request
    // succeeded.
    let me = Some(&view.me.name);
    let done = key.leader.as_ref() != me && (key.leader.is_some() || key.candidate.as_ref() == me);
    let refused = RefusedRequest {
        mod_revision: key.mod_revision,
        cause: cause.clone(),
    };
    let reason = Reason::ManualRequestCleared {
        kind: key.kind(),
        cause,
        done,
    };
    let clear = write_once(
        view,
        now,
        DcsWrite::ClearFailover {
            seen: key.mod_revision,
        },
        reason,
    );
    if done {
        clear
    } else {
        clear.with_update(ViewUpdate::RefusesRequest(refused))
    }
}
