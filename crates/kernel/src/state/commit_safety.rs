//! Whether a failover keeps every commit. Only then may a leader that could still keep its commits
//! step down or resign to save time.
//!
//! A commit that did not wait for a standby exists only on the primary, so no setting of
//! `synchronous_commit` may skip the wait, and an unknown setting counts as one that does. A setting
//! may also be newer than the last observation of a crashed primary. The observer then reads the
//! configuration files, and the standbys check their copy of the catalogs: the member key of a
//! standby that no longer streams is based on an observation after the crash.

use super::disks::DiskTimeouts;
use super::view::View;
use alloc::vec::Vec;
use core::time::Duration;
use pgherd_types::{Instant, MemberDoc, SyncMode, SyncName};

/// A standby normally publishes the loss of its primary well within this time.
const STANDBY_REPORT_TIME: Duration = Duration::from_secs(1);

impl View {
    /// Whether this leader and its synchronous standbys last saw only settings that wait.
    pub(crate) fn all_commits_wait(&self) -> bool {
        let standbys = self.running_sync_standbys();
        self.server.commits_wait()
            && !standbys.is_empty()
            && standbys.iter().all(|doc| doc.commits_wait)
    }

    /// Like [`Self::all_commits_wait`], but after a crash the standbys must have checked again.
    pub(crate) fn failover_keeps_all_commits(&self) -> bool {
        let streams = |doc: &MemberDoc| doc.is_streaming();
        let is_outdated = self.crash_recovery.since().is_some()
            && self.running_sync_standbys().into_iter().any(streams);
        self.all_commits_wait() && !is_outdated
    }

    /// A statement that crashes one primary also crashes the next, and each failover costs a
    /// standby until the former primary is rewound. The last one is kept for the commits.
    pub(crate) fn must_spare_last_standby(&self) -> bool {
        let failure = self
            .leader_change
            .loss
            .as_ref()
            .filter(|it| !it.cause.is_planned());
        let timeline = self.control().map(|it| it.wal_timeline());
        let others = self
            .cluster
            .get()
            .into_iter()
            .flat_map(|it| it.other_members(&self.me.name));
        let standbys = others
            .map(|it| &it.doc)
            .filter(|it| it.is_operational() && it.timeline == timeline && it.tags.allows_sync());
        self.settings.sync_mode() != SyncMode::Off
            && self
                .crash_recovery
                .is_repeated(failure.map(|it| it.noticed_at))
            && standbys.count() < 2
    }

    /// Until when a decision waits for the standbys to check again, if only that check is missing.
    pub(crate) fn awaits_standby_reports(&self, now: Instant) -> Option<Instant> {
        let until = self.crash_recovery.since()? + STANDBY_REPORT_TIME;
        let is_missing = self.all_commits_wait() && !self.failover_keeps_all_commits();
        (is_missing && now < until).then_some(until)
    }

    /// If a failover can lose commits, the operator gets the whole timeout to free disk space.
    pub(crate) fn disk_timeouts(&self) -> DiskTimeouts {
        let timeouts = DiskTimeouts::of(&self.settings);
        match self.failover_keeps_all_commits() {
            true => timeouts,
            false => DiskTimeouts {
                full: timeouts.stall,
                ..timeouts
            },
        }
    }

    fn running_sync_standbys(&self) -> Vec<&MemberDoc> {
        let Some(cluster) = self.cluster.get() else {
            return Vec::new();
        };
        let key = cluster.sync.active_in(self.settings.sync_mode());
        let Some(key) = key.filter(|key| key.has_standbys_of(&self.me.name)) else {
            return Vec::new();
        };
        let members = cluster.members.values();
        members
            .filter(|member| key.standbys.contains(&SyncName::from(&member.name)))
            .map(|member| &member.doc)
            .filter(|doc| doc.is_running())
            .collect()
    }
}
