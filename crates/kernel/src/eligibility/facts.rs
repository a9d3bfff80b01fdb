//! What the eligibility table knows about a member.

use super::synchronous;
use crate::View;
use crate::lineage::{Evidence, Lineage, classify};
use pgherd_types::{
    Cluster, FailoverKey, Instant, Lsn, MemberName, PeerStatus, Settings, SyncMode, Timeline,
};

/// How much WAL a member must have received.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Received {
    /// All WAL up to this position.
    UpTo(Lsn),
    /// Within `maximum_lag_on_failover` of this leader position.
    CloseTo(Lsn),
    /// What an election requires: like `CloseTo`, unless the `sync` key decides.
    Electable(Lsn),
    /// No minimum: the lag is not checked.
    Anything,
}

#[derive(Copy, Clone)]
pub struct Facts<'a> {
    pub settings: &'a Settings,
    pub cluster: &'a Cluster,
    pub name: &'a MemberName,
    pub priority: i32,
    pub watchdog_failed: bool,
    pub timeline: Option<Timeline>,
    /// Zero if unknown.
    pub position: Lsn,
    pub received: Received,
    /// The manual request that applies.
    pub request: Option<&'a FailoverKey>,
    /// Set if the member is this node. Some conditions are known only to the member itself.
    pub local: Option<(&'a View, Instant)>,
}

impl<'a> Facts<'a> {
    pub fn local(
        view: &'a View,
        cluster: &'a Cluster,
        request: Option<&'a FailoverKey>,
        now: Instant,
    ) -> Self {
        let server = view.serving();
        Self {
            settings: &view.settings,
            cluster,
            name: &view.me.name,
            priority: view.me.tags.priority(),
            watchdog_failed: view.watchdog_failed,
            timeline: server.and_then(|it| it.timeline),
            position: server.and_then(|it| it.position()).unwrap_or_default(),
            received: match view.system_id_changed(cluster) {
                true => Received::Anything,
                false => Received::Electable(cluster.status.optime),
            },
            request,
            local: Some((view, now)),
        }
    }

    /// Another member, according to its response to a probe.
    pub fn reported(
        settings: &'a Settings,
        cluster: &'a Cluster,
        name: &'a MemberName,
        status: &PeerStatus,
    ) -> Self {
        Self {
            settings,
            cluster,
            name,
            priority: status.priority,
            watchdog_failed: status.watchdog_failed,
            timeline: status.timeline,
            position: status.position,
            received: Received::Anything,
            request: None,
            local: None,
        }
    }

    pub(super) fn lineage(&self) -> Lineage {
        match self.local {
            Some((view, _)) => classify(self.cluster, Evidence::Local(view)),
            None => classify(
                self.cluster,
                Evidence::Reported(self.name, self.timeline, self.position),
            ),
        }
    }

    /// Like [`Self::is_synchronous`], but false before the first leader has written the key.
    pub(super) fn has_ballot(&self) -> bool {
        self.is_synchronous() && (self.local.is_some() || self.cluster.sync.active().is_some())
    }

    /// Whether the election relies on the `sync` key.
    fn is_synchronous(&self) -> bool {
        match self.local {
            Some((view, _)) => synchronous::ballot(view, self.cluster, self.request) != Ok(None),
            None => self.settings.sync_mode() != SyncMode::Off,
        }
    }
}
