//! The order in which a standby leader tries the hosts of its source.
//!
//! The WAL receiver always begins with the first host, and ignores `connect_timeout`. A host that
//! accepts connections but never responds would block it indefinitely, so the list is rotated while
//! the standby does not stream. A new list or a restart of the agent restores the configured order.

use alloc::vec::Vec;
use core::time::Duration;
use pgherd_types::{Instant, RunningServer, StandbyCluster, Upstream};

/// Longer than the TCP timeout and PostgreSQL's retry interval, so that an attempt is not interrupted
/// while it passes over unreachable hosts.
const TIMEOUT_PER_HOST: Duration = Duration::from_secs(15);

#[derive(Clone, Debug, Default)]
pub struct RemoteHosts {
    /// The configuration that the other fields refer to.
    source: Option<StandbyCluster>,
    rotations: usize,
    /// Since when the standby has used the current order without streaming.
    stalled_since: Option<Instant>,
}

impl RemoteHosts {
    /// The remote primary, with its hosts in the current order.
    pub fn upstream(&self, source: &StandbyCluster) -> Option<Upstream> {
        let mut upstream = source.upstream()?;
        if self.source.as_ref() == Some(source) {
            let mut hosts: Vec<&str> = upstream.host.split(',').collect();
            let first = self.rotations % hosts.len();
            hosts.rotate_left(first);
            upstream.host = hosts.join(",");
        }
        Some(upstream)
    }

    /// Records one observation of PostgreSQL, and rotates the list if that is due.
    pub fn observed(
        &mut self,
        source: Option<&StandbyCluster>,
        running: Option<&RunningServer>,
        at: Instant,
    ) {
        if self.source.as_ref() != source {
            *self = Self {
                source: source.cloned(),
                ..Self::default()
            };
        }
        let upstream = source.and_then(|it| self.upstream(it));
        let stalled =
            upstream.filter(|to| running.is_some_and(|it| it.follows(to) && !it.streaming));
        let Some(upstream) = stalled else {
            self.stalled_since = None;
            return;
        };
        let timeout: Duration = upstream.host.split(',').map(|_| TIMEOUT_PER_HOST).sum();
        if at >= *self.stalled_since.get_or_insert(at) + timeout {
            (self.rotations, self.stalled_since) = (self.rotations.wrapping_add(1), None);
        }
    }
}
