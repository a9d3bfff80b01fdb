//! How long commits wait for a missing standby that no other one can replace.
//!
//! Continuing without it gives up both durability and automatic failover, so that needs far stronger
//! evidence than an exchange ([`super::silence`]). A standby that has requested its removal is not
//! waited for.

use super::silence::acknowledged_lsn;
use super::view::{SyncView, may_be_chosen};
use crate::View;
use core::time::Duration;
use pgherd_types::{Instant, SyncName};

/// For a standby in the `sync` key of this or the primary's previous term. A shorter `ttl` or a longer
/// `early_failover_timeout` replaces it, because each states how long a member may be unresponsive.
const LAST_STANDBY_TIMEOUT: Duration = Duration::from_secs(10);
/// For a standby that is not in the key yet, and may first need a rewind.
pub(super) const NEW_STANDBY_TIMEOUT: Duration = Duration::from_secs(3);

/// Is a synchronous standby missing that may still return, or catch up?
pub(super) fn applies(view: &View, planned: &SyncView, now: Instant) -> bool {
    let is_awaited = |name: &SyncName| {
        let mut rows = planned.rows.iter();
        let streams = rows.any(|it| it.name == *name && it.lsn.is_some() && !it.unresponsive);
        let is_wanted = planned.members.get(name).is_none_or(may_be_chosen);
        let may_return = !streams && deadline(view, planned, name).is_some_and(|it| now < it);
        is_wanted && (may_return || is_catching_up(view, name, now))
    };
    planned.chosen().iter().any(is_awaited)
}

/// A promotion switches to a new WAL segment, which puts every standby up to one segment behind. On
/// a slow link, a healthy standby is ineligible until it has received that segment.
fn is_catching_up(view: &View, name: &SyncName, now: Instant) -> bool {
    let memory = &view.sync;
    let is_new = (memory.primary_since).is_some_and(|since| now < since + LAST_STANDBY_TIMEOUT);
    let (Some(primary), Some(at), true) = (view.running(), view.postgres.when(), is_new) else {
        return false;
    };
    let limit = view.settings.sync.maximum_lag.filter(|limit| *limit > 0);
    primary.walsenders.iter().any(|sender| {
        let lag = acknowledged_lsn(&primary.sync, sender).map(|it| primary.flushed.ahead_of(it));
        SyncName::from(sender.application_name.as_str()) == *name
            && (sender.state == "catchup" || limit.is_some_and(|limit| lag > Some(limit)))
            && !(memory.responsiveness).is_unresponsive(sender, memory.commits_wait_since(), at)
    })
}

fn deadline(view: &View, planned: &SyncView, name: &SyncName) -> Option<Instant> {
    let settings = &view.settings;
    let alive_at = view.sync.responsiveness.alive_at(name);
    let is_in_key = (planned.key.active()).is_some_and(|key| key.standbys.contains(name));
    let is_retained = alive_at.is_none() && view.leader_change.retained_standbys.contains(name);
    let timeout = match is_in_key || is_retained {
        true => LAST_STANDBY_TIMEOUT
            .min(settings.ttl)
            .max(settings.early_failover_timeout),
        false => NEW_STANDBY_TIMEOUT,
    };
    let since = alive_at.or(view.sync.primary_since)?;
    // The time begins again after this node's own outage, unless such outages keep recurring.
    let resumed_at = view.outages.ended_at().unwrap_or(since);
    let outage = resumed_at.since(since).min(settings.ttl);
    // TCP doubles its retransmission timeout, so a connection can stay silent for as long again.
    Some(since + outage + timeout.max(outage * 3 / 2))
}

#[cfg(test)]
mod tests;
