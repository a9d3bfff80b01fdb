//! The typed part of the dynamic configuration that decisions depend on.

use crate::{SlotSettings, StandbyCluster, SyncMode, SyncSettings};
use std::time::Duration;

const DEFAULT_START_TIMEOUT: Duration = Duration::from_secs(300);
/// A query whose temporary files have filled the disk fails and removes them within this time.
const FULL_DISK_CONFIRMATION_DELAY: Duration = Duration::from_secs(1);

/// The cluster-wide configuration, after validation and correction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Settings {
    /// Lease time to live.
    pub ttl: Duration,
    /// The longest interval between two iterations of the coordinator.
    pub loop_wait: Duration,
    /// The timeout of one DCS operation.
    pub retry_timeout: Duration,
    /// A replica that lags more than this many bytes behind the last known leader position is not
    /// promoted.
    pub maximum_lag_on_failover: u64,
    /// How long a primary may take to start before it releases the lock. Zero means a failover
    /// after every crash. `None` leaves the choice between crash recovery and a failover to the
    /// kernel.
    pub primary_start_timeout: Option<Duration>,
    /// How long the slot of an absent member is kept.
    pub member_slots_ttl: Duration,
    /// `postgresql.use_slots`.
    pub use_slots: bool,
    /// Permanent slots, and the handling of unknown slots.
    pub slots: SlotSettings,
    /// Rows kept in `history`; 0 keeps all.
    pub max_timelines_history: usize,
    /// Maintenance mode.
    pub pause: bool,
    /// How long a fast shutdown of a primary may take before it escalates to an immediate shutdown.
    /// Zero means `pg_ctl_timeout`.
    pub primary_stop_timeout: Duration,
    /// How long a standby that is still receiving WAL waits before it joins an election.
    pub primary_race_backoff: Duration,
    /// Only a standby on the cluster's latest timeline may be promoted.
    pub check_timeline: bool,
    /// Keep the primary running during a DCS outage as long as every member acknowledges it.
    pub failsafe_mode: bool,
    /// In a synchronous mode, replace an unresponsive leader before its lease expires, once enough
    /// standbys have suspended replication.
    pub early_failover: bool,
    /// How long the leader may be unresponsive before an early failover. The probes take about 1.5
    /// s in any case.
    pub early_failover_timeout: Duration,
    /// A leader whose disk has not been writable for this long is replaced if there is a candidate.
    /// Zero disables this.
    pub disk_stall_timeout: Duration,
    /// The leader follows the primary of another cluster, and no member is promoted.
    pub standby_cluster: Option<StandbyCluster>,
    /// The section `standby_cluster` as JSON; `None` once it has been removed from the `config` key,
    /// even while it is still in effect.
    pub standby_section: Option<String>,
    /// The servers of another cluster, which may have been promoted in place of this one.
    pub remote_site: Option<StandbyCluster>,
    /// Synchronous replication.
    pub sync: SyncSettings,
    /// Clone a fresh backup or a standby rather than the primary.
    pub offload_clones: bool,
    /// How a diverged data directory is repaired.
    pub rewind: RewindPolicy,
    /// Demote after `retry_timeout` without the DCS (as Patroni does) instead of at the fence
    /// deadline.
    pub dcs_outage_demote_early: bool,
}

impl Settings {
    /// Whether `failover_consumer_slots` is on, and applies.
    pub fn adopts_slots(&self) -> bool {
        self.adopts_slot(false)
    }

    /// Whether a slot of a consumer fails over. `is_native` if PostgreSQL can synchronize it.
    pub fn adopts_slot(&self, is_native: bool) -> bool {
        let is_adopted = self.slots.adopts || (self.slots.adopts_natively && is_native);
        is_adopted && self.use_slots && self.standby_cluster.is_none()
    }

    /// Whether a logical consumer that would skip changes after a failover is stopped.
    pub fn stops_consumers(&self) -> bool {
        self.slots.stops_consumers && self.use_slots && !self.pause
    }

    /// Whether the slots of consumers are changed, so that PostgreSQL holds them back.
    pub fn guards_consumers(&self) -> bool {
        self.slots.consumers_wait && self.sync_mode() != SyncMode::Off && !self.pause
    }

    /// The configured synchronous mode; always off in a standby cluster.
    pub fn sync_mode(&self) -> SyncMode {
        if self.standby_cluster.is_some() {
            SyncMode::Off
        } else {
            self.sync.mode
        }
    }
    /// Whether `synchronous_mode_strict` applies.
    pub fn is_strict(&self) -> bool {
        self.sync.strict && self.sync_mode() != SyncMode::Off
    }
    /// Whether an unresponsive leader may be replaced before its lease expires. Only synchronous
    /// replication can prove that the old leader acknowledges no more commits.
    pub fn allows_early_failover(&self) -> bool {
        self.early_failover && self.sync_mode() != SyncMode::Off
    }
    /// How long a primary may take to start. A `primary_start_timeout` of zero only affects the
    /// handling of a crash, so the default applies here.
    pub fn start_timeout(&self) -> Duration {
        let configured = self.primary_start_timeout.filter(|it| !it.is_zero());
        configured.unwrap_or(DEFAULT_START_TIMEOUT)
    }
    /// How long a request waits for the new leader. The fencing of a failed one can take `ttl`.
    pub fn leader_change_timeout(&self, awaits_fencing: bool) -> Duration {
        self.loop_wait.max(Duration::from_secs(10)) * 2 + self.ttl * u32::from(awaits_fencing)
    }
    /// Whether a full disk causes a failover without `disk_stall_timeout`. With asynchronous
    /// replication that failover can lose commits, so the operator gets time to free disk space.
    pub fn fails_over_on_full_disk(&self) -> bool {
        self.sync_mode() != SyncMode::Off && !self.disk_stall_timeout.is_zero()
    }
    /// How long a disk must be full before the leader is replaced. Zero disables this.
    pub fn disk_full_timeout(&self) -> Duration {
        if self.fails_over_on_full_disk() {
            FULL_DISK_CONFIRMATION_DELAY
        } else {
            self.disk_stall_timeout
        }
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            ttl: Duration::from_secs(30),
            loop_wait: Duration::from_secs(10),
            retry_timeout: Duration::from_secs(10),
            maximum_lag_on_failover: 1_048_576,
            primary_start_timeout: None,
            member_slots_ttl: Duration::from_secs(1800),
            use_slots: true,
            offload_clones: false,
            slots: SlotSettings::default(),
            max_timelines_history: 0,
            pause: false,
            primary_stop_timeout: Duration::ZERO,
            primary_race_backoff: Duration::ZERO,
            check_timeline: false,
            failsafe_mode: false,
            early_failover: true,
            early_failover_timeout: Duration::ZERO,
            disk_stall_timeout: Duration::from_secs(30),
            standby_cluster: None,
            standby_section: None,
            remote_site: None,
            sync: SyncSettings::default(),
            rewind: RewindPolicy::default(),
            dcs_outage_demote_early: false,
        }
    }
}

/// The permitted repairs of a data directory that has diverged from the leader's history (section
/// `postgresql`).
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub struct RewindPolicy {
    /// `use_pg_rewind`. If it is unset, only WAL that an early failover left behind is rewound.
    pub use_pg_rewind: Option<bool>,
    /// `remove_data_directory_on_rewind_failure`: reinitialize if pg_rewind fails.
    pub replace_on_failure: bool,
    /// `remove_data_directory_on_diverged_timelines`: reinitialize if pg_rewind cannot be used.
    pub replace_on_divergence: bool,
}

/// Local policy for a diverged data directory. It overrides the dynamic configuration.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub struct LocalPolicy {
    /// `use_pg_rewind`.
    pub use_pg_rewind: Option<bool>,
    /// `remove_data_directory_on_rewind_failure`.
    pub replace_on_failure: Option<bool>,
    /// `remove_data_directory_on_diverged_timelines`.
    pub replace_on_divergence: Option<bool>,
}

impl LocalPolicy {
    /// The settings of the dynamic configuration, overridden by the local ones.
    pub fn over(self, settings: Settings) -> Settings {
        let shared = settings.rewind;
        let rewind = RewindPolicy {
            use_pg_rewind: self.use_pg_rewind.or(shared.use_pg_rewind),
            replace_on_failure: self.replace_on_failure.unwrap_or(shared.replace_on_failure),
            replace_on_divergence: self
                .replace_on_divergence
                .unwrap_or(shared.replace_on_divergence),
        };
        Settings { rewind, ..settings }
    }
}
