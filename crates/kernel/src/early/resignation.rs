//! A leader whose agent responds is not suspected, even if it knows that its primary cannot serve.
//! It therefore resigns in its response to the voters' probes, which they count as failed. The
//! response has the header `X-Pgherd-Resigned`. An agent of an older release ignores the header,
//! and the failover then happens as without it.
//!
//! A resignation is only an input to failure detection, and needs neither the DCS nor the disk. It
//! only saves time, so a leader that may have unreplicated commits waits for its lease instead, and
//! keeps them if it recovers meanwhile.
//!
//! While a resignation lasts, the leader leaves the `sync` key unchanged, because replacing a voter
//! that has suspended replication would invalidate the votes. The leader withdraws the resignation
//! by rewriting the `sync` key, and is not promoted before then. A takeover compares the same
//! revision, so only one of the two succeeds.
//!
//! An outage of the DCS alone must not move the primary. A voter therefore accepts a resignation
//! only after a read of the DCS, and not while it shares the outage. To leave time for the
//! withdrawal, it accepts none for `retry_timeout` plus 3 s after its own DCS outage.

use super::available::{has_successor, is_available};
use crate::View;
use pgherd_types::{Instant, Resignation};

/// Why this leader asks its voters to take over, if it does.
pub fn resignation(view: &View, now: Instant) -> Option<Resignation> {
    let leader = view.cluster.get()?.leader.as_ref()?;
    if leader.name != view.me.name || !is_available(view) || !view.all_commits_wait() {
        None
    } else if view.lets_lease_expire(now) {
        Some(Resignation::HungDisk)
    } else if stays_down_without_dcs(view, now) {
        Some(Resignation::DcsUnreachable)
    } else {
        let is_stopping = view.operation.as_ref().is_some_and(|it| it.is_stop());
        let is_down = is_stopping || !view.may_be_writable();
        (is_down && replaces_recovery(view, now)).then_some(Resignation::SlowRecovery)
    }
}

/// Whether this voter has not read the DCS since its leader resigned.
pub fn awaits_dcs_read(view: &View) -> bool {
    view.cluster.when() < view.early.leader_resigned_since()
}

/// Whether an early failover should replace the crash recovery. No member takes over while its
/// failsafe acknowledgement is valid.
pub fn replaces_recovery(view: &View, now: Instant) -> bool {
    view.prefers_failover_to_recovery(now) && has_successor(view) && !view.lease.agreed(now)
}

/// The primary was demoted, isolated or has crashed, and needs the DCS to start again. A planned
/// stop does not count, so that a brief outage does not abort a restart or an upgrade.
fn stays_down_without_dcs(view: &View, now: Instant) -> bool {
    let is_demoted = !view.leads(now) || view.early_demotion_at().is_some_and(|at| at <= now);
    view.dcs_lost_since.is_some()
        && view.postgres.get().is_some()
        && !view.may_be_writable()
        && (is_demoted || view.server.has_crashed() || view.unreplicated.are_stranded())
}
