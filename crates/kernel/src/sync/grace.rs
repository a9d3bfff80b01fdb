//! How long commits wait for a missing standby that no other one can replace.
//!
//! Continuing without it gives up both durability and automatic failover, so that needs far stronger
//! evidence than an exchange ([`super::silence`]). A standby that has requested its removal is not
//! waited for.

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
    let limit = planned.settings.maximum_lag.filter(|limit| *limit > 0);
    let lags = |lsn| limit.is_some_and(|limit| planned.position.ahead_of(lsn) > limit);
    let is_awaited = |name: &SyncName| {
        let rows = planned.rows.iter();
        let responsive = rows.filter(|it| it.name == *name && !it.unresponsive);
        let position = responsive.filter_map(|it| it.lsn).max();
        let is_wanted = planned.members.get(name).is_none_or(may_be_chosen);
        let may_return =
            position.is_none() && deadline(view, planned, name).is_some_and(|it| now < it);
        let may_catch_up = position.is_none_or(lags) && follows_new_primary(view, name, now);
        is_wanted && (may_return || may_catch_up)
    };
    planned.chosen().iter().any(is_awaited)
}

/// A promotion switches to a new WAL segment, which puts every standby up to one segment behind. On
/// a slow link, a healthy standby can seem to lag or to hang until it has received that segment.
fn follows_new_primary(view: &View, name: &SyncName, now: Instant) -> bool {
    let is_new = (view.sync.primary_since).is_some_and(|since| now < since + LAST_STANDBY_TIMEOUT);
    let mut senders = view.running().into_iter().flat_map(|it| &it.walsenders);
    is_new && senders.any(|it| SyncName::from(it.application_name.as_str()) == *name)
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
