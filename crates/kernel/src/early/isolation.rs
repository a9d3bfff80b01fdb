//! The old leader's side of an early failover. A primary that can reach neither the DCS nor the
//! standbys that a commit needs cannot acknowledge commits, and may already have been replaced.
//!
//! After 1 s in that state, `/primary` returns 503, the virtual IP address is removed, and clients
//! are disconnected and rejected, because their reads could be stale. To detect it quickly, the
//! primary reads the DCS every second while too few standbys respond. PostgreSQL is stopped only
//! after half the lease time: after a brief outage of the whole network no member has taken over,
//! and stopping would force a needless crash recovery.
//!
//! PostgreSQL detects unresponsive standbys only when a commit waits for them, so the agent also
//! probes the voters every second. If those probes are the only evidence, clients are redirected,
//! but PostgreSQL keeps running until a commit waits.

use super::available::{available, has_older_agent};
use crate::View;
use crate::state::server_history::Condition;
use core::time::Duration;
use pgherd_types::{Instant, RunningServer, StandbyNames};

/// How long the isolation must last before it is reported to load balancers.
const ISOLATION_REPORT_DELAY: Duration = Duration::from_secs(1);

/// No takeover can happen this soon after the DCS has confirmed the leader lock, because the
/// voters' probes must fail first.
const LOCK_CONFIRMATION_MAX_AGE: Duration = Duration::from_secs(1);

/// Since when too few standbys have been responsive to acknowledge a commit.
#[derive(Copy, Clone)]
struct Unresponsiveness {
    /// PostgreSQL receives no acknowledgements from the standbys, so commits block or would block.
    to_postgres: Option<Instant>,
    /// Neither the standbys' agents nor their servers respond to this agent's probes.
    to_agent: Option<Instant>,
}

impl Unresponsiveness {
    /// Returns `None` if early failover is unavailable.
    fn of(view: &View) -> Option<Self> {
        let (_, key) = available(view, view.cluster.get()?).ok()?;
        Some(Self {
            to_postgres: view.early.unacknowledged_since,
            to_agent: view.early.voters_unreachable_since(key),
        })
    }

    fn to_either(self) -> Option<Instant> {
        self.to_postgres.into_iter().chain(self.to_agent).min()
    }
}

/// Are too few standbys responsive to acknowledge a commit? If so, the primary needs to know
/// whether the DCS is still reachable.
pub fn commits_are_blocked(view: &View) -> bool {
    Unresponsiveness::of(view).is_some_and(|silence| silence.to_either().is_some())
}

/// When load balancers should stop routing clients to this primary, if nothing changes. No member
/// takes over while the failsafe acknowledgements of all members are valid.
pub fn isolated_at(view: &View) -> Option<Instant> {
    let unresponsive_from = Unresponsiveness::of(view)?.to_either()?;
    let at = view.dcs_lost_since?.max(unresponsive_from) + ISOLATION_REPORT_DELAY;
    Some(view.lease.kept_until().map_or(at, |until| at.max(until)))
}

/// Whether this primary must disconnect its clients and reject new ones.
pub fn rejects_clients(view: &View, now: Instant) -> bool {
    view.may_be_writable() && view.key_is_ours() && isolated_at(view).is_some_and(|at| at <= now)
}

/// When PostgreSQL is stopped if nothing changes: after half the lease time. No member takes over
/// during a brief outage of the whole network, and stopping would force a crash recovery. Only the
/// replication connections are considered, because a firewall may separate the agents.
pub fn stop_deadline(view: &View) -> Option<Instant> {
    let unresponsive_from = Unresponsiveness::of(view)?.to_postgres?;
    Some(view.dcs_lost_since?.max(unresponsive_from) + view.settings.ttl / 2)
}

/// PostgreSQL is down and the DCS has not confirmed the leader lock recently. A voter may have
/// taken over in the meantime, so this node must not start PostgreSQL as a primary yet. The
/// existence of voters is deliberately not checked, because the last read may predate the `sync`
/// key.
///
/// Early failover cannot happen while the cluster contains an older agent. If that agent was
/// replaced after the last read, PostgreSQL is started prematurely but acknowledges nothing,
/// because even its first commit waits for standbys.
pub fn awaits_confirmation(view: &View, now: Instant) -> bool {
    let confirmed_at = view.lease.leader.map(|proof| proof.grant.sent_at);
    let lease_decides = view.cluster.get().is_some_and(|it| has_older_agent(it));
    view.may_be_succeeded_early()
        && !lease_decides
        && view.server.since(Condition::Stopped).is_some()
        && view.operation.is_none()
        && confirmed_at < Some(now.minus(LOCK_CONFIRMATION_MAX_AGE))
        && !view.lease.agreed(now)
}

impl View {
    /// Records whether as many standbys are responsive as a commit on this primary needs.
    pub(crate) fn record_unresponsive_standbys(&mut self, running: &RunningServer, at: Instant) {
        let names = StandbyNames::read(&running.sync.names);
        let responsive = self.sync.responsive_standbys(running, at);
        let listed = names.names.intersection(&responsive).count();
        let commits_are_blocked = !running.in_recovery && listed < names.number as usize;
        self.early.unacknowledged_since = if commits_are_blocked {
            self.early.unacknowledged_since.or(Some(at))
        } else {
            None
        };
    }
}
