//! The cluster as the DCS and the probes show it together.

use crate::operation_progress::{is_planned_stop, pausing_upgrade};
use pgherd_api::cluster::ClusterMember;
use pgherd_api::probe::{Probe, Survey};
use pgherd_api::status::{Status, StatusExtension};
use pgherd_membership::StoreStatus;
use pgherd_types::{Cluster, Lsn, Member, NodeStatus, SyncKey, SyncName, Upgrade, UpgradePhase};
use std::time::Duration;

pub struct Observed<'a> {
    pub status: &'a NodeStatus,
    pub cluster: &'a Cluster,
    /// `None` with an external DCS.
    pub store: Option<&'a StoreStatus>,
    pub members: Vec<ObservedMember<'a>>,
    /// How long a major upgrade has been in its phase.
    pub phase_age: Option<Duration>,
    /// The keys may have changed without this node's knowledge.
    pub is_outdated: bool,
}

/// The cluster operation that has paused writes.
pub enum Pause<'a> {
    Upgrade(&'a Upgrade),
    Restore,
}

pub struct ObservedMember<'a> {
    pub key: &'a Member,
    pub is_leader: bool,
    /// The member's entry in `/cluster`.
    pub listed: &'a ClusterMember,
    /// `None` if the member has just joined or has no `api_url`.
    pub probe: Option<&'a Probe>,
    /// Another member reports that it streams WAL to this one.
    pub has_walsender: bool,
}

impl<'a> Observed<'a> {
    pub fn member(&self, name: &str) -> Option<&ObservedMember<'a>> {
        self.members.iter().find(|member| member.name() == name)
    }

    pub fn leader(&self) -> Option<&ObservedMember<'a>> {
        self.members.iter().find(|member| member.is_leader)
    }

    /// The leader, if it responds and its PostgreSQL is running.
    pub fn serving_leader(&self) -> Option<&ObservedMember<'a>> {
        self.leader().filter(|leader| leader.is_running())
    }

    /// Whether this member is drained and not running.
    pub fn is_down_as_planned(&self, name: &str) -> bool {
        !self.cluster.records.is_active(name)
            && self
                .member(name)
                .is_some_and(|it| !it.is_leader && !it.is_running())
    }

    /// Whether a cluster operation explains that this member is stopped or not streaming.
    pub fn is_planned_stop(&self, member: &ObservedMember) -> bool {
        !member.is_unreachable() && is_planned_stop(self.cluster, &member.key.name)
    }

    /// The operation, while it has paused writes and its leader has not failed. A revert has no
    /// leader until the kept standby acquires the lock.
    pub fn planned_pause(&self) -> Option<Pause<'a>> {
        if let Some(restore) = self.cluster.restore().filter(|it| it.phase.pauses_writes()) {
            let leader = self.member(restore.leader.as_str())?;
            return self.is_planned_stop(leader).then_some(Pause::Restore);
        }
        let upgrade = pausing_upgrade(self.cluster)?;
        let kept = upgrade.kept.as_ref();
        let kept = kept.filter(|_| upgrade.phase == UpgradePhase::Reverting);
        let leader = self.leader().or_else(|| self.member(kept?.as_str()))?;
        self.is_planned_stop(leader)
            .then_some(Pause::Upgrade(upgrade))
    }

    pub fn standbys(&self) -> impl Iterator<Item = &ObservedMember<'a>> {
        self.members.iter().filter(|member| !member.is_leader)
    }

    pub fn sync_key(&self) -> Option<&SyncKey> {
        let mode = self.status.settings.sync_mode();
        self.cluster.sync.active_in(mode)
    }

    /// The running standbys that the `sync` key lists.
    pub fn synchronous_standbys(&self) -> Vec<&ObservedMember<'a>> {
        let is_listed = |member: &ObservedMember| {
            let name = SyncName::from(&member.key.name);
            self.sync_key()
                .is_some_and(|key| key.standbys.contains(&name))
        };
        self.standbys()
            .filter(|member| member.is_operational() && is_listed(member))
            .collect()
    }

    /// A standby cluster of one node is itself the redundancy of its source.
    pub fn is_single_standby_leader(&self) -> bool {
        self.status.settings.standby_cluster.is_some() && self.standbys().next().is_none()
    }

    /// No failover can give this site a primary.
    pub fn is_blocked_by_remote_site(&self) -> bool {
        let mut reported = self.members.iter().filter_map(|it| it.extension());
        self.cluster.site.superseded_by.is_some()
            || reported.any(|it| it.reason.id == "BlockedByRemoteSite")
    }

    pub fn leader_title(&self) -> &'static str {
        match self.status.settings.standby_cluster {
            Some(_) => "standby leader",
            None => "primary",
        }
    }

    /// The member from which `standby` replicates. Patroni does not report its upstream, so the
    /// replication connections of the other members are searched too.
    pub fn upstream(&self, standby: &ObservedMember) -> Option<&'a str> {
        let name = standby.key.name.application_name();
        let sends_wal = |member: &&ObservedMember| {
            let mut senders = member.reported().into_iter().flat_map(|it| &it.replication);
            senders.any(|sender| sender.application_name.as_deref() == Some(&*name))
        };
        let is_configured = |member: &&ObservedMember| {
            let upstream = standby
                .extension()
                .and_then(|own| own.upstream.if_present());
            upstream.is_some_and(|upstream| {
                upstream.host == member.listed.host && upstream.port == member.listed.port
            })
        };
        let others = || self.members.iter().filter(|it| it.name() != standby.name());
        let upstream = others().find(is_configured);
        Some(upstream.or_else(|| others().find(sends_wal))?.name())
    }
}

impl<'a> ObservedMember<'a> {
    /// Whether this leader publishes an empty `synchronous_standby_names`.
    pub fn commits_alone(&self) -> bool {
        self.key.doc.sync_names.as_deref() == Some("")
    }

    pub fn name(&self) -> &'a str {
        self.key.name.as_str()
    }

    pub fn reported(&self) -> Option<&'a Status> {
        match self.probe? {
            Probe::Responded(document) => Some(document),
            Probe::Unreachable(_) | Probe::Invalid(_) => None,
        }
    }

    /// The part of the member's status that only pgherd reports.
    pub fn extension(&self) -> Option<&'a StatusExtension> {
        self.reported()?.pgherd.get()
    }

    /// Where an operator finds the reason for the member's action.
    pub fn diagnostics(&self) -> &'static str {
        match self.key.doc.pgherd.is_none() && self.key.doc.version.is_some() {
            true => "Patroni's log",
            false => "pgherd explain",
        }
    }

    pub fn is_unreachable(&self) -> bool {
        matches!(self.probe, Some(Probe::Unreachable(_)))
    }

    /// The state of PostgreSQL. The member's response is more recent than its key.
    pub fn state(&self) -> &'a str {
        let reported = self.reported().and_then(|it| it.state.as_str());
        reported.unwrap_or(&self.key.doc.state)
    }

    pub fn is_running(&self) -> bool {
        !self.is_unreachable() && self.state() == "running"
    }

    /// Whether PostgreSQL is running, or is a warm standby.
    pub fn is_operational(&self) -> bool {
        let doc = &self.key.doc;
        self.is_running()
            || (!self.is_unreachable() && self.state() == doc.state && doc.is_operational())
    }

    /// `streaming` or `in archive recovery`.
    pub fn replication_state(&self) -> Option<&'a str> {
        let state = match self.reported() {
            _ if self.has_walsender && self.key.doc.omits_replication_state() => Some("streaming"),
            Some(document) => document.replication_state.as_str(),
            None => self.key.doc.replication_state.as_deref(),
        };
        state.filter(|state| self.is_operational() && !state.is_empty())
    }

    /// Whether PostgreSQL is out of recovery; `None` without a response.
    pub fn is_primary(&self) -> Option<bool> {
        let status = self.reported().filter(|it| it.role.is_present())?;
        Some(self.is_running() && status.has_primary_role())
    }

    pub fn has_lost_dcs(&self) -> bool {
        self.extension()
            .is_some_and(|own| own.timing.dcs_lost_ms.is_present())
    }

    pub fn lag_bytes(&self) -> Option<u64> {
        self.listed.lag.as_ref()?.bytes()
    }

    /// `None` if replay is delayed or paused on purpose.
    pub fn replay_lag_bytes(&self) -> Option<u64> {
        let lag = self.listed.replay_lag.as_ref()?;
        lag.bytes().filter(|_| !self.key.doc.delays_replay)
    }

    /// The end of a standby's WAL; zero if it has not reported one.
    pub fn wal_end(&self) -> Lsn {
        let xlog = self.reported().and_then(|status| status.xlog.get());
        let end = xlog.and_then(|xlog| xlog.received_location.max(xlog.replayed_location));
        end.unwrap_or_default()
    }

    pub fn has_abandoned_data(&self) -> bool {
        self.extension().is_some_and(|own| own.has_abandoned_data)
    }
}

pub fn has_walsender(survey: &Survey, member: &Member) -> bool {
    let name = member.name.application_name();
    let mut senders = survey.values().flat_map(|probe| match probe {
        Probe::Responded(document) => document.replication.as_slice(),
        Probe::Unreachable(_) | Probe::Invalid(_) => &[],
    });
    senders.any(|it| it.application_name.as_deref() == Some(&*name) && it.state == "streaming")
}

pub fn names<'a>(members: impl IntoIterator<Item = &'a ObservedMember<'a>>) -> Vec<&'a str> {
    members.into_iter().map(ObservedMember::name).collect()
}
