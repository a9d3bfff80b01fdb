//! Which hosts of its source a member of a standby cluster uses, and in which order.
//!
//! The WAL receiver always begins with the first host, and ignores `connect_timeout`. A host that
//! accepts connections but never responds would block it indefinitely, so unresponsive hosts are
//! omitted. A host can also hang after its first response, so the list is rotated while the standby
//! does not stream. Every change reconnects the WAL receiver, so the list is kept while WAL arrives,
//! even across a restart of the agent.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;
use pgherd_types::{Instant, PostgresState, RunningServer, StandbyCluster, Upstream};

/// Longer than the TCP timeout and PostgreSQL's retry interval, so that an attempt is not interrupted
/// while it passes over unreachable hosts.
const TIMEOUT_PER_HOST: Duration = Duration::from_secs(15);

#[derive(Clone, Debug, Default)]
pub struct RemoteHosts {
    /// The configuration that the other fields refer to.
    source: Option<StandbyCluster>,
    hosts: Vec<String>,
    /// Since when the standby has used these hosts without streaming.
    stalled_since: Option<Instant>,
}

impl RemoteHosts {
    /// The remote primary, with the hosts to use. `running` is the last observation of the server.
    pub fn upstream(
        &self,
        source: &StandbyCluster,
        running: Option<&RunningServer>,
    ) -> Option<Upstream> {
        let mut upstream = source.upstream()?;
        let inherited = running.filter(|it| source.is_upstream_of(it));
        match (&self.source, inherited.and_then(|it| it.upstream.as_ref())) {
            (Some(known), _) if known == source => upstream.host = self.hosts.join(","),
            (None, Some((hosts, _))) => upstream.host.clone_from(hosts),
            _ => {}
        }
        Some(upstream)
    }

    /// Records one observation of PostgreSQL. In maintenance mode, the list does not change.
    pub fn observed(
        &mut self,
        source: Option<&StandbyCluster>,
        state: &PostgresState,
        is_paused: bool,
    ) {
        let running = state.serving();
        let upstream = source.and_then(|source| self.upstream(source, running));
        if self.source.as_ref() != source {
            let hosts = upstream.iter().flat_map(|it| it.host.split(','));
            *self = Self {
                source: source.cloned(),
                hosts: hosts.map(String::from).collect(),
                stalled_since: None,
            };
        }
        let Some((source, upstream)) = source.zip(upstream).filter(|_| !is_paused) else {
            self.stalled_since = None;
            return;
        };
        let follower = running.filter(|it| it.follows(&upstream));
        let streams = follower.is_some_and(|it| it.streaming);
        let has_changed = self.use_responsive(source, &state.responsive_sources, streams);
        if has_changed || streams || follower.is_none() {
            self.stalled_since = None;
        } else {
            self.rotate_if_due(state.observed_at);
        }
    }

    /// Returns whether the list has changed. A host that is back does not interrupt the stream.
    fn use_responsive(
        &mut self,
        source: &StandbyCluster,
        responsive: &BTreeSet<String>,
        streams: bool,
    ) -> bool {
        let wanted = source.hosts().filter(|host| responsive.contains(*host));
        let wanted: Vec<String> = wanted.map(String::from).collect();
        let has_unresponsive = self.hosts.iter().any(|host| !wanted.contains(host));
        let lacks_responsive = wanted.iter().any(|host| !self.hosts.contains(host));
        let changes = !wanted.is_empty() && (has_unresponsive || (lacks_responsive && !streams));
        if changes {
            self.hosts = wanted;
        }
        changes
    }

    fn rotate_if_due(&mut self, at: Instant) {
        let timeout: Duration = self.hosts.iter().map(|_| TIMEOUT_PER_HOST).sum();
        if at >= *self.stalled_since.get_or_insert(at) + timeout {
            self.hosts.rotate_left(1);
            self.stalled_since = None;
        }
    }
}
