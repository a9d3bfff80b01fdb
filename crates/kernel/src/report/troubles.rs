//! The problems that the view shows. The coordinator raises a condition for each.

use crate::report::slow_network;
use crate::state::requests::{LEASE, LOCK, RELEASE};
use crate::{Reason, View, steps};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use pgherd_types::{Disk, Instant, MemberName, PostgresState, SlowNetwork};

/// The maximum length of the problem description in the member key.
const TROUBLE_CHARS_MAX: usize = 1000;
const WARM_STANDBY: &str = "PostgreSQL accepts no read-only sessions yet, but can replicate and be \
    promoted; hint: wait for the end of the primary's transactions that have more than 64 \
    subtransactions or lock a system catalog";

/// The most important problem, for `pgherd_reason` in the member key.
pub fn first(view: &View, reason: &Reason, now: Instant) -> Option<String> {
    publishable(view, reason, now)
        .next()
        .map(|(_, text)| shortened(text))
}

/// Each problem with its subject, including a refusal of the member key itself.
pub fn all(view: &View, reason: &Reason, now: Instant) -> Vec<(&'static str, String)> {
    let store = &view.me.store;
    let own_key = view.requests.refusal("members", now).map(|cause| {
        (
            "member key",
            format!("{store} refuses the member key: {cause}"),
        )
    });
    publishable(view, reason, now).chain(own_key).collect()
}

fn publishable(
    view: &View,
    reason: &Reason,
    now: Instant,
) -> impl Iterator<Item = (&'static str, String)> {
    let server = || server_trouble(view.postgres.get()?);
    let found = [
        (
            "server",
            trouble(view, reason)
                .or_else(|| dcs_trouble(view, now))
                .or_else(server),
        ),
        ("disk", disk_trouble(view)),
        (
            "network",
            slow_network::warning(view, now).map(SlowNetwork::to_string),
        ),
    ];
    found
        .into_iter()
        .filter_map(|(subject, text)| Some((subject, text?)))
}

/// An operation that has failed more than once, until it succeeds or is no longer retried.
pub fn failing_operation(view: &View, now: Instant) -> Option<String> {
    let last = view.ended.as_ref().filter(|it| it.failures > 1)?;
    let (_, retry_at) = steps::backoff(view, &last.operation)?;
    let is_retried = view.operation.is_some() || now < retry_at + view.settings.loop_wait;
    let (what, cause) = (last.operation.description(), last.end.failure()?);
    is_retried.then(|| format!("{what} keeps failing: {cause}"))
}

/// The message of a member's reason, in which a hint has the complete command.
pub fn message_about(view: &View, member: &MemberName, reason: &Reason) -> String {
    let store = &view.me.store;
    match view.cluster.get() {
        Some(cluster) => reason
            .message_with(store, &cluster.failover_command(&view.settings, member))
            .to_string(),
        None => reason.message(store).to_string(),
    }
}

/// The reasons that `pgherd list` shows to the operator.
fn trouble(view: &View, reason: &Reason) -> Option<String> {
    match reason {
        Reason::CatchingUp { .. } if !view.serving()?.wal_removed => None,
        Reason::Diverged(_)
        | Reason::CatchingUp { .. }
        | Reason::ForeignData { .. }
        | Reason::DataUnusable { .. }
        | Reason::StartHeldUp { .. }
        | Reason::CrashBackoff { .. }
        | Reason::DataPrecedesRestore
        | Reason::WalRemoved { .. }
        | Reason::WalLost { .. }
        | Reason::DcsRolledBack { .. }
        | Reason::RestoreWouldLoseCommits
        | Reason::InitializeIsGarbage => Some(message_about(view, &view.me.name, reason)),
        _ => None,
    }
}

/// The most important problem of a running server.
fn server_trouble(postgres: &PostgresState) -> Option<String> {
    let serving = postgres.serving()?;
    let next_start = || {
        let cause = serving.refuses_restart.as_ref()?;
        Some(format!(
            "PostgreSQL would fail to restart: {cause}; hint: correct the configuration before the next restart"
        ))
    };
    let replays = || serving.replay_held_up.clone();
    serving
        .refuses
        .clone()
        .or(serving.stream_error.clone())
        .or_else(next_start)
        .or_else(replays)
        .or_else(|| postgres.is_warm_standby().then(|| WARM_STANDBY.into()))
}

/// A stalled write in PostgreSQL, or else the first disk problem.
fn disk_trouble(view: &View) -> Option<String> {
    let mut troubles = view.disks.found.iter().filter_map(Disk::trouble);
    let running = view.running();
    let stuck_write = running.and_then(|running| running.stuck_write.clone());
    stuck_write.or_else(|| troubles.next().map(|(_, text)| text))
}

/// A request that the DCS has refused. A failed acquisition no longer matters once there is a leader.
fn dcs_trouble(view: &View, now: Instant) -> Option<String> {
    let has_leader = view.cluster.get()?.leader.is_some();
    let store = &view.me.store;
    view.requests
        .refusals(now)
        .find_map(|(key, cause)| match key {
            LOCK if has_leader => None,
            LOCK => Some(format!("could not acquire the leader lock: {cause}")),
            RELEASE => Some(format!("could not release the leader lock: {cause}")),
            // The member key could report these only after they have ended.
            LEASE | "members" => None,
            _ => Some(format!("{store} refuses the key {key}: {cause}")),
        })
}

/// Every member reads every member key, so the text is truncated. The log and `/patroni` have the
/// full text.
fn shortened(text: String) -> String {
    if text.chars().count() <= TROUBLE_CHARS_MAX {
        return text;
    }
    text.chars()
        .take(TROUBLE_CHARS_MAX)
        .chain("…".chars())
        .collect()
}
