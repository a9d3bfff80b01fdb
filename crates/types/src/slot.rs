//! Replication slots: their configuration, their observed state, and changes to them.

use crate::{Error, Lsn, MemberName, Upstream};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The database and output plugin of a logical slot.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Decoding {
    pub database: String,
    pub plugin: String,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SlotKind {
    /// Retains WAL.
    Physical,
    /// Retains WAL and catalog rows for logical decoding.
    Logical(Decoding),
}

/// A permanent slot of the dynamic configuration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PermanentSlot {
    pub kind: SlotKind,
    /// Restricts the slot to a standby cluster (true) or to a primary cluster (false).
    pub in_standby_cluster: Option<bool>,
}

/// A logical slot that its consumer has created on the primary, as the `status` key lists it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConsumerSlot {
    #[serde(flatten)]
    pub decoding: Decoding,
    /// PostgreSQL synchronizes the slot itself.
    pub failover: bool,
    /// The slot has not advanced for so long that it no longer prevents a switchover.
    pub is_idle: bool,
}

/// An entry of `ignore_slots`. A slot matches if it has all the specified properties.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SlotMatcher {
    pub name: Option<String>,
    /// Physical (true) or logical.
    pub physical: Option<bool>,
    pub database: Option<String>,
    /// The output plugin.
    pub plugin: Option<String>,
}

impl SlotMatcher {
    pub fn matches(&self, slot: &SeenSlot) -> bool {
        self.name.as_ref().is_none_or(|name| *name == slot.name)
            && self
                .physical
                .is_none_or(|physical| physical == slot.physical)
            && self
                .database
                .as_ref()
                .is_none_or(|name| slot.database.as_ref() == Some(name))
            && self
                .plugin
                .as_ref()
                .is_none_or(|name| slot.plugin.as_ref() == Some(name))
    }
}

/// The slot options of the dynamic configuration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SlotSettings {
    /// `slots`.
    pub permanent: BTreeMap<String, PermanentSlot>,
    /// `ignore_slots`.
    pub ignore: Vec<SlotMatcher>,
    /// `drop_unknown_slots`: drop inactive slots that the agent neither needs nor created, as
    /// Patroni does.
    pub drop_unknown: bool,
    /// `slot_wal_warning`: warn about a slot that retains more than this many bytes of WAL. Zero
    /// disables the warning.
    pub wal_warning: u64,
    /// `manage_synchronized_standby_slots`: on PostgreSQL 17 and later, consumers of failover slots
    /// wait for the standbys that may be promoted.
    pub consumers_wait: bool,
    /// A consumer that would skip changes is stopped, unless the same key is explicitly false.
    pub stops_consumers: bool,
    /// `failover_consumer_slots`: logical slots that consumers create fail over like permanent ones.
    pub adopts: bool,
    /// `failover_consumer_slots` is unset: such slots fail over where PostgreSQL can synchronize
    /// them, because that restarts no standby.
    pub adopts_natively: bool,
    /// `invalidate_lagging_slots`: the WAL budget also applies to the user's slots.
    pub invalidates: bool,
}

impl Default for SlotSettings {
    fn default() -> Self {
        Self {
            permanent: BTreeMap::new(),
            ignore: Vec::new(),
            drop_unknown: false,
            wal_warning: 4 << 30,
            consumers_wait: false,
            stops_consumers: true,
            adopts: false,
            adopts_natively: true,
            invalidates: false,
        }
    }
}

impl SlotSettings {
    /// The permanent logical slots.
    pub fn logical(&self) -> impl Iterator<Item = (&String, &Decoding)> {
        self.permanent
            .iter()
            .filter_map(|(name, slot)| match &slot.kind {
                SlotKind::Logical(decoding) => Some((name, decoding)),
                SlotKind::Physical => None,
            })
    }
}

/// A transaction ID, which is subject to wraparound.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
pub struct Xid(pub u32);

impl Xid {
    /// Whether this ID precedes or equals `other`, modulo 2^32. IDs that are in use at the same
    /// time are less than 2^31 apart.
    pub const fn not_after(self, other: Self) -> bool {
        other.0.wrapping_sub(self.0) < 1 << 31
    }
}

/// An observed replication slot.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SeenSlot {
    pub name: String,
    /// `physical` (true) or `logical`.
    pub physical: bool,
    /// A consumer is connected.
    pub active: bool,
    pub active_pid: Option<u32>,
    /// The oldest WAL position that the slot retains.
    pub restart_lsn: Option<Lsn>,
    /// Logical slots only.
    pub database: Option<String>,
    /// The output plugin of a logical slot.
    pub plugin: Option<String>,
    /// `confirmed_flush_lsn` of a logical slot.
    pub confirmed: Option<Lsn>,
    /// The oldest transaction whose rows the slot retains.
    pub xmin: Option<Xid>,
    /// The oldest transaction whose catalog rows the slot retains.
    pub catalog_xmin: Option<Xid>,
    /// The slot is invalidated because required WAL or rows have been removed.
    pub lost: bool,
    /// PostgreSQL 17 and later: the server synchronizes the slot to standbys.
    pub failover: bool,
    /// The slot is a copy that the server has synchronized from the primary.
    pub synced: bool,
    /// The amount of WAL after `restart_lsn`.
    pub held_bytes: Option<u64>,
    /// The agent created the slot, or adopted an existing one that it needed.
    pub managed: bool,
    /// The agent has put this physical slot in place of a logical one whose consumer would skip
    /// changes. Another logical slot would let that consumer continue with a gap.
    pub stops_consumer: bool,
    /// Another slot keeps the changes since the promotion, for this one's consumer.
    pub has_kept_copy: bool,
}

impl SeenSlot {
    /// A subscription creates such a slot while it copies a table, and drops it afterwards.
    pub fn synchronizes_table(&self) -> bool {
        self.name.starts_with("pg_") && self.name.contains("_sync_")
    }

    /// The position that the consumer has reached.
    pub fn position(&self) -> Option<Lsn> {
        if self.physical {
            self.restart_lsn
        } else {
            self.confirmed
        }
    }
    /// Whether this is a logical slot with the given database and plugin.
    pub fn decodes(&self, decoding: &Decoding) -> bool {
        !self.physical
            && self.database.as_ref() == Some(&decoding.database)
            && self.plugin.as_ref() == Some(&decoding.plugin)
    }
}

/// What determines a server's WAL retention, besides its persistent slots.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WalRetention {
    /// Including the copies that keep the changes since a promotion.
    pub temporary_slots: Vec<SeenSlot>,
    /// `max_slot_wal_keep_size` in bytes, if the user has set it. `u64::MAX` stands for -1.
    pub user_limit: Option<u64>,
    /// `wal_keep_size` in bytes.
    pub keep_bytes: u64,
}

/// A change to one slot. It is applied only if the slot is still in the expected state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SlotChange {
    /// Drop the slot unless it is active.
    Drop { name: String, cause: &'static str },
    /// Create a physical slot that reserves WAL immediately.
    CreatePhysical { name: String },
    /// Create a logical slot.
    CreateLogical {
        name: String,
        decoding: Decoding,
        /// Have the server synchronize the slot to standbys (PostgreSQL 17 and later).
        failover: bool,
    },
    /// Stop a consumer that would skip changes, by giving the name of its slot to a physical one.
    StopConsumer { name: String },
    /// Set `failover` on a logical slot (PostgreSQL 17 and later). Its consumer is disconnected.
    EnableFailover { name: String },
    /// Advance the slot to this position, or as far as this server allows.
    Advance {
        name: String,
        to: Lsn,
        /// Set for a logical slot.
        database: Option<String>,
    },
}

impl SlotChange {
    /// The name of the affected slot.
    pub fn slot(&self) -> &str {
        match self {
            Self::Drop { name, .. }
            | Self::CreatePhysical { name }
            | Self::CreateLogical { name, .. }
            | Self::StopConsumer { name }
            | Self::EnableFailover { name }
            | Self::Advance { name, .. } => name,
        }
    }
}

/// The work order for the slot manager.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SlotTarget {
    /// Required slots that already exist. They are recorded as managed by the agent.
    pub claim: BTreeSet<String>,
    /// Slots that neither exist nor are required. They are removed from the record, so that a later
    /// slot of the same name counts as foreign.
    pub forget: BTreeSet<String>,
    /// Existing slots that belong to their consumers. They are removed from the record too.
    pub release: BTreeSet<String>,
    /// Applied in this order.
    pub changes: Vec<SlotChange>,
    /// On a standby with logical slots: query the leader for the state of its slots.
    pub compare: Option<SlotComparison>,
    /// Invalidate every slot that retains more than this many bytes of WAL.
    pub wal_limit: Option<u64>,
    /// The slots that must survive that, each with the most WAL that it may retain beforehand.
    pub spared: BTreeMap<String, u64>,
    /// Remove the WAL that nothing needs, without waiting for a restartpoint.
    pub frees_wal: bool,
    /// The changes release WAL, which only a checkpoint removes.
    pub needs_checkpoint: bool,
}

impl SlotTarget {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Ignores the query of the leader, which changes nothing.
    pub fn has_same_effect(&self, other: &Self) -> bool {
        (&self.changes, &self.claim, &self.forget) == (&other.changes, &other.claim, &other.forget)
            && self.release == other.release
            && (self.wal_limit, self.frees_wal) == (other.wal_limit, other.frees_wal)
    }
}

/// A query for the state of the leader's slots.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SlotComparison {
    pub leader: Upstream,
    /// The physical slot on the leader that retains catalog rows for this standby.
    pub through: String,
}

/// The result of a [`SlotComparison`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LeaderSlots {
    pub leader: MemberName,
    /// The `catalog_xmin` of the physical slot. The outer `None` means that the slot does not
    /// exist.
    pub through: Option<Option<Xid>>,
    /// The oldest `catalog_xmin` of the leader's logical slots.
    pub oldest_logical: Option<Xid>,
}

/// A failed slot change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SlotFault {
    /// The server's error message.
    pub text: Error,
    /// WAL that the slot needs is not available on this server.
    pub wal_is_gone: bool,
}

/// The result of a [`SlotTarget`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SlotReport {
    /// Failed changes, by slot name.
    pub faults: BTreeMap<String, SlotFault>,
    /// The leader's response, if it was queried successfully.
    pub leader: Option<LeaderSlots>,
    /// If the leader was queried: the local logical slots that can be decoded from their consumers'
    /// positions.
    pub in_time: BTreeSet<String>,
}

/// A warning about a slot.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SlotNote {
    pub slot: String,
    /// The condition, as a single word.
    pub state: &'static str,
    /// A description with a hint.
    pub text: Error,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transaction_ids_are_compared_with_wraparound() {
        for (a, b, not_after) in [
            (999, 1000, true),
            (1000, 999, false),
            (5, 5, true),
            (u32::MAX - 5, 7, true),
            (7, u32::MAX - 5, false),
        ] {
            assert_eq!(Xid(a).not_after(Xid(b)), not_after, "{a} {b}");
        }
    }

    #[test]
    fn a_matcher_requires_all_specified_properties() {
        let slot = SeenSlot {
            name: "x".into(),
            database: Some("db".into()),
            plugin: Some("test_decoding".into()),
            ..SeenSlot::default()
        };
        let by = |name: Option<&str>, physical, plugin: Option<&str>| {
            let (name, plugin) = (name.map(str::to_owned), plugin.map(str::to_owned));
            SlotMatcher {
                name,
                physical,
                plugin,
                database: None,
            }
            .matches(&slot)
        };
        assert!(by(Some("x"), None, None) && by(None, Some(false), Some("test_decoding")));
        assert!(
            !by(Some("y"), None, None)
                && !by(Some("x"), Some(true), None)
                && !by(None, None, Some("pgoutput"))
        );
    }
}
