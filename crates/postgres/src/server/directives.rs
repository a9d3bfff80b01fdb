//! Decisions that determine the content of the configuration files. They are made at startup or by
//! the coordinator, and are read by every writer of those files: operations, configuration changes
//! and the sync manager.

use crate::server::Postgres;
use crate::settings::server_config::ServerConfig;
use parking_lot::{Mutex, MutexGuard};
use pgherd_types::Timeline;
use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

#[derive(Debug, Default)]
pub(crate) struct Directives {
    /// The replication slot through which this server streams from other members.
    slot: OnceLock<String>,
    /// pgherd found this server running and does not manage it yet, so it changes none of its
    /// files.
    left_alone: AtomicBool,
    leads_standby_cluster: AtomicBool,
    in_store_recovery: AtomicBool,
    foreign_timelines_after: Mutex<Option<Timeline>>,
    /// `None` until the coordinator has decided.
    standby_feedback: Mutex<Option<StandbyFeedback>>,
    pub waited_slots: WaitedSlots,
    /// Set while slots are being invalidated. See `operations/invalidate_slots.rs`.
    pub slot_limit: Mutex<Option<SlotLimit>>,
    /// Held during an invalidation, including its preparation.
    pub invalidation: std::sync::Arc<tokio::sync::Mutex<()>>,
    /// Replay must not wait for queries. See `operations/unblock_replay.rs`.
    pub cancels_conflicts: AtomicBool,
}

impl Directives {
    fn standby_feedback(&self) -> MutexGuard<'_, Option<StandbyFeedback>> {
        self.standby_feedback.lock()
    }
}

/// A value for `max_slot_wal_keep_size`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SlotLimit {
    pub bytes: u64,
    /// The limit ends with a change of the role, because promoted copies are the user's slots.
    pub on_primary: bool,
}

/// What the coordinator has decided about logical slots on this node and on standbys that stream
/// from it.
#[derive(Clone, Copy, Debug)]
struct StandbyFeedback {
    /// The upstream must keep rows for them (`hot_standby_feedback`).
    is_needed: bool,
    /// PostgreSQL may copy slots from the primary.
    may_copy_slots: bool,
}

/// The slots for `synchronized_standby_slots` as last decided by the coordinator. See
/// `config_files/waited_slots.rs`.
#[derive(Debug, Default)]
pub(crate) struct WaitedSlots(Mutex<Option<BTreeSet<String>>>);

impl WaitedSlots {
    /// Stores new slots without writing a file.
    pub fn set(&self, slots: BTreeSet<String>) {
        *self.0.lock() = Some(slots);
    }

    /// `None` before the coordinator has decided.
    pub fn get(&self) -> Option<BTreeSet<String>> {
        self.0.lock().clone()
    }
}

impl Postgres {
    /// Sets the replication slot through which this server streams from other members. Called once,
    /// at the start of pgherd.
    pub fn stream_by(&self, slot: String) {
        let _ = self.directives.slot.set(slot);
    }

    /// The replication slot through which this server streams from other members.
    pub(crate) fn slot_name(&self) -> String {
        self.directives
            .slot
            .get()
            .cloned()
            .unwrap_or_else(|| self.options.name.slot_name())
    }

    /// Sets whether pgherd must leave the running server as it is. Then it neither writes nor
    /// reloads its configuration.
    pub fn leave_alone(&self, leave: bool) {
        self.directives.left_alone.store(leave, Ordering::Relaxed);
    }

    pub(crate) fn is_left_alone(&self) -> bool {
        self.directives.left_alone.load(Ordering::Relaxed)
    }

    /// Sets whether this server, in recovery, is the leader of a standby cluster. The next write of
    /// its files takes that into account.
    pub fn set_leads_standby_cluster(&self, leads: bool) {
        self.directives
            .leads_standby_cluster
            .store(leads, Ordering::Relaxed);
    }

    pub(crate) fn leads_standby_cluster(&self) -> bool {
        self.directives
            .leads_standby_cluster
            .load(Ordering::Relaxed)
    }

    /// Sets whether the first election after a recovery of the store is pending.
    pub fn set_in_store_recovery(&self, value: bool) {
        (self.directives.in_store_recovery).store(value, Ordering::Relaxed);
    }

    pub(crate) fn in_store_recovery(&self) -> bool {
        self.directives.in_store_recovery.load(Ordering::Relaxed)
    }

    /// Sets the timeline after which those in the archive are not the cluster's. A standby is started
    /// although it has diverged from them.
    pub fn set_foreign_timelines_after(&self, timeline: Option<Timeline>) {
        *self.directives.foreign_timelines_after.lock() = timeline;
    }

    pub(crate) fn is_foreign_timeline(&self, timeline: Timeline) -> bool {
        (self.directives.foreign_timelines_after.lock()).is_some_and(|last| timeline > last)
    }

    /// Sets whether this standby must send `hot_standby_feedback`. Logical slots on it, or on
    /// standbys that stream from it, may need rows that the upstream would remove otherwise.
    ///
    /// Also sets whether PostgreSQL may copy slots from the primary. If another slot has the same
    /// name, the slot sync worker fails and pauses for 10 s. The next write of the configuration
    /// files applies both.
    pub fn set_standby_feedback(&self, is_needed: bool, may_copy_slots: bool) {
        *self.directives.standby_feedback() = Some(StandbyFeedback {
            is_needed,
            may_copy_slots,
        });
    }

    /// Must this standby send `hot_standby_feedback`? The configuration decides until the
    /// coordinator has decided. Disabling it even briefly would let the upstream remove rows that a
    /// logical slot needs.
    pub(crate) fn needs_standby_feedback(&self, config: &ServerConfig) -> bool {
        let decided = *self.directives.standby_feedback();
        match decided {
            Some(feedback) => feedback.is_needed,
            None => config.use_slots && config.logical_slots && config.standby_cluster.is_none(),
        }
    }

    /// May PostgreSQL copy logical slots from the primary? Not before the coordinator has decided.
    pub(crate) fn copies_slots(&self) -> bool {
        self.directives
            .standby_feedback()
            .is_some_and(|feedback| feedback.is_needed && feedback.may_copy_slots)
    }

    /// Sets whether commits would wait if this standby were promoted. The next write of the
    /// configuration files applies it.
    pub fn set_sync_flag(&self, is_on: bool) {
        self.standby_names.set_standby_flag(is_on);
    }

    /// The `synchronous_standby_names` that pgherd has set for this server in this role.
    pub(crate) fn own_standby_names(&self, is_standby: bool) -> Option<String> {
        let owner = &self.standby_names;
        let has_flag = is_standby && self.config().is_synchronous && owner.standby_flag().is_some();
        owner.set_by_agent().filter(|_| !has_flag)
    }

    /// Sets the slots for `synchronized_standby_slots`: consumers of logical slots wait for these
    /// standbys. The next write of the configuration files applies them, if the dynamic
    /// configuration enables that.
    pub fn set_synchronized_standby_slots(&self, slots: BTreeSet<String>) {
        self.directives.waited_slots.set(slots);
    }
}
