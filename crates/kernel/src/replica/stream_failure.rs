//! Remedies for a standby that cannot stream, although its upstream is healthy.

use crate::operator::restart;
use crate::state::update::ViewUpdate;
use crate::state::upstream::Detour;
use crate::steps::set_upstream;
use crate::verdict::Verdict;
use crate::{Reason, View};
use core::time::Duration;
use pgherd_types::{Cluster, Instant, Lsn, Member, Program, RunningServer};

/// Each new attempt interrupts replication until it has failed.
const SOURCE_RETRY_INTERVAL: Duration = Duration::from_secs(300);
/// PostgreSQL names this library in every language if its version differs from the server's.
const RECEIVER_LIBRARY: &str = "libpqwalreceiver";

pub fn remedy(
    view: &View,
    cluster: &Cluster,
    leader: &Member,
    running: &RunningServer,
    now: Instant,
) -> Option<Verdict> {
    let error = running
        .stream_error
        .as_ref()
        .filter(|_| !view.settings.pause)?;
    // The restart ends the condition, so it is not repeated.
    let is_replaced = |it: &pgherd_types::Condition| it.id == Program::Postgres.restart_id();
    if view.me.conditions.iter().any(is_replaced) && error.cause().contains(RECEIVER_LIBRARY) {
        return Some(Verdict {
            reason: Reason::RestartingReplaced,
            ..restart::begin(view, ViewUpdate::RestartNeeded, now)
        });
    }
    let name = view.me.tags.replicatefrom.as_deref()?.into();
    let source = cluster
        .members
        .get(&name)
        .filter(|it| it.doc.is_streaming())?;
    let reason = Reason::UpstreamUnreachable {
        upstream: source.name.clone(),
        leader: leader.name.clone(),
    };
    let detour = |retry_at| {
        ViewUpdate::Detours(Detour {
            around: name.clone(),
            until: Lsn::default(),
            retry_at,
        })
    };
    match view.upstream.detour() {
        None if running.upstream == source.doc.endpoint() => {
            let follow = set_upstream(view, now, Some(leader.upstream()?), reason);
            Some(follow.with_update(detour(now + SOURCE_RETRY_INTERVAL)))
        }
        // The leader is unreachable too, and the source may recover first.
        Some(it) if now < it.retry_at => Some(Verdict::hold(reason).with_update(detour(now))),
        _ => None,
    }
}
