//! The order in which a standby leader tries the hosts of its source.
//!
//! The WAL receiver always begins with the first host, and ignores `connect_timeout`. A host that
//! accepts connections but never responds would block it indefinitely, so the list is rotated while
//! the standby does not stream.

use alloc::format;
use alloc::string::String;
use core::time::Duration;
use pgherd_types::{Instant, RunningServer, StandbyCluster, Upstream};

/// Longer than the TCP timeout and PostgreSQL's retry interval, so that an attempt is not interrupted
/// while it passes over unreachable hosts.
const TIMEOUT_PER_HOST: Duration = Duration::from_secs(15);

#[derive(Clone, Debug, Default)]
pub struct RemoteHosts {
    /// The hosts in the last observed `primary_conninfo`.
    order: String,
    /// Since when the standby has used that order without streaming.
    stalled_since: Option<Instant>,
}

impl RemoteHosts {
    pub fn observed(&mut self, running: Option<&RunningServer>, at: Instant) {
        let upstream = running.and_then(|it| it.upstream.as_ref());
        if let Some((hosts, _)) = upstream.filter(|(hosts, _)| *hosts != self.order) {
            (self.order, self.stalled_since) = (hosts.clone(), None);
        }
        let is_stalled = upstream.is_some() && running.is_some_and(|it| !it.streaming);
        self.stalled_since = is_stalled.then(|| self.stalled_since.unwrap_or(at));
    }

    /// The remote primary, with its hosts in the order last used.
    pub fn upstream(&self, source: &StandbyCluster) -> Option<Upstream> {
        let mut upstream = source.upstream()?;
        if source.is_at(&self.order, source.port) {
            upstream.host.clone_from(&self.order);
        }
        Some(upstream)
    }

    /// The next order of the hosts, if the current one has been tried for long enough.
    pub fn rotated(&self, observed_at: Instant) -> Option<String> {
        let (first, others) = self.order.split_once(',')?;
        let timeout: Duration = self.order.split(',').map(|_| TIMEOUT_PER_HOST).sum();
        let is_due = observed_at >= self.stalled_since? + timeout;
        Some(format!("{others},{first}")).filter(|next| is_due && *next != self.order)
    }
}
