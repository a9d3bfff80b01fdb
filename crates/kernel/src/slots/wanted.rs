//! Computes the slots that this node should have.

use super::chain::keeps_own_copies;
use super::consumer;
use super::versions::{CAN_ADVANCE, NATIVE_FAILOVER, major_version};
use crate::View;
use crate::cascade::{self, upstream_chain};
use alloc::borrow::ToOwned;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use pgherd_types::{
    Cluster, ConsumerSlot, Instant, Lsn, Member, RunningServer, SeenSlot, SlotKind, SlotNote,
    Timeline, err,
};

/// A slot that should exist here.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WantedSlot {
    pub kind: SlotKind,
    /// The known position of the slot's consumer.
    pub at: Option<Lsn>,
    /// The consumer connects to this node rather than to another member; `None` if that is
    /// unknown, or the consumer is still being cloned.
    pub used_here: Option<bool>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WantedSlots {
    pub slots: BTreeMap<String, WantedSlot>,
    /// Configured slots that cannot be created.
    pub refused: Vec<SlotNote>,
    /// Those of `slots` that consumers have created.
    pub of_consumers: BTreeMap<String, ConsumerSlot>,
    /// See [`keeps_own_copies`].
    pub keeps_own_copies: bool,
}

impl WantedSlots {
    /// Whether PostgreSQL synchronizes this logical slot. Otherwise the agent copies its file.
    pub fn is_native(&self, slot: &str, version: u32) -> bool {
        version >= NATIVE_FAILOVER
            && !self.keeps_own_copies
            && self.of_consumers.get(slot).is_none_or(|it| it.failover)
    }

    /// Whether this is the agent's copy of a slot that PostgreSQL would synchronize, which it does
    /// not while that copy exists. Patroni may leave a permanent slot without `failover`.
    pub fn is_superseded(
        &self,
        cluster: &Cluster,
        running: &RunningServer,
        slot: &SeenSlot,
    ) -> bool {
        let has_failover = self.of_consumers.contains_key(&slot.name)
            || (cluster.leader_member()).is_some_and(|it| it.doc.pgherd.is_some());
        running.in_recovery
            && !slot.physical
            && !slot.failover
            && has_failover
            && self.is_native(&slot.name, major_version(running))
    }
}

pub fn wanted(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
    now: Instant,
) -> WantedSlots {
    let is_standby_leader = view.settings.standby_cluster.is_some() && view.leads(now);
    let is_default_upstream = !running.in_recovery || is_standby_leader;
    let keeps_for_later =
        major_version(running) >= CAN_ADVANCE && !view.settings.member_slots_ttl.is_zero();
    let (version, timeline) = (major_version(running), running.timeline);
    let finder = Finder {
        view,
        cluster,
        version,
        timeline,
        is_default_upstream,
        keeps_for_later,
    };
    let mut wants = WantedSlots {
        keeps_own_copies: keeps_own_copies(view, cluster),
        ..WantedSlots::default()
    };
    finder.members(&mut wants);
    finder.absent_members(&mut wants, now);
    finder.permanent(&mut wants);
    finder.of_consumers(&mut wants);
    wants
}

struct Finder<'v> {
    view: &'v View,
    cluster: &'v Cluster,
    version: u32,
    timeline: Option<Timeline>,
    /// The other members stream from this node unless their tags specify another source.
    is_default_upstream: bool,
    /// This node also keeps slots that are used only after a failover.
    keeps_for_later: bool,
}

impl Finder<'_> {
    fn members(&self, wants: &mut WantedSlots) {
        let me = &self.view.me;
        let others = self
            .cluster
            .members
            .values()
            .filter(|m| m.name != me.name && !m.doc.tags.nostream);
        for member in others {
            let used_here = self.streams_from_here(member);
            let named_us = member.replicates_from() == Some(me.name.as_str());
            let wanted = match self.keeps_for_later {
                true => me.tags.allows_promotion() || named_us || used_here,
                false => used_here,
            };
            let slot = member.slot_name();
            if !wanted || slot == me.slot_name() {
                continue;
            }
            if wants.slots.contains_key(&slot) {
                let text = err!(
                    "several members share replication slot {slot}",
                    hint = "restart pgherd on one of them to assign it a different slot"
                );
                wants.refused.push(SlotNote {
                    slot,
                    state: "shared",
                    text,
                });
                continue;
            }
            let (at, used_here) = match self.streamed_by_clone(member) {
                Some(position) => (Some(position), None),
                None => (self.known_position(&slot, Some(member)), Some(used_here)),
            };
            wants.slots.insert(
                slot,
                WantedSlot {
                    kind: SlotKind::Physical,
                    at,
                    used_here,
                },
            );
        }
    }

    /// A base backup receives WAL through a temporary slot on its source, so no connection advances
    /// the member's slot. A position on another timeline may be on an abandoned branch.
    fn streamed_by_clone(&self, member: &Member) -> Option<Lsn> {
        let wal = member.doc.streamed_wal?;
        (Some(wal.timeline) == self.timeline).then_some(wal.restart_lsn)
    }

    fn streams_from_here(&self, member: &Member) -> bool {
        let (view, cluster) = (self.view, self.cluster);
        if !self.is_default_upstream && cluster.is_led_by(&member.name) {
            return false;
        }
        let has_source = || cascade::source(view, cluster, &member.name, &member.doc.tags).is_ok();
        member.replicates_from() == Some(view.me.name.as_str())
            || (self.is_default_upstream && !has_source())
    }

    /// Retains the slots of departed members for `member_slots_ttl`.
    fn absent_members(&self, wants: &mut WantedSlots, now: Instant) {
        if !self.keeps_for_later || !self.view.me.tags.allows_promotion() {
            return;
        }
        let own = self.view.me.slot_name();
        for (slot, seen_at) in self
            .view
            .slots
            .wanted_at
            .iter()
            .filter(|(slot, _)| **slot != own)
        {
            if now.since(*seen_at) <= self.view.settings.member_slots_ttl {
                let kept = WantedSlot {
                    kind: SlotKind::Physical,
                    at: None,
                    used_here: None,
                };
                wants.slots.entry(slot.clone()).or_insert(kept);
            }
        }
    }

    fn permanent(&self, wants: &mut WantedSlots) {
        let view = self.view;
        let standby_cluster = view.settings.standby_cluster.is_some();
        // `replicatefrom` does not apply to a primary, not even while its leader key is missing.
        let fed = (self.is_default_upstream && !view.me.tags.nostream)
            || upstream_chain(self.cluster, &view.me.name, &view.me.tags).is_some();
        let apply = view
            .settings
            .slots
            .permanent
            .iter()
            .filter(|_| view.me.tags.allows_promotion());
        for (name, slot) in apply.filter(|(_, slot)| {
            slot.in_standby_cluster
                .is_none_or(|it| it == standby_cluster)
        }) {
            match &slot.kind {
                SlotKind::Physical => self.permanent_physical(name, wants),
                SlotKind::Logical(_) if standby_cluster || !fed => {}
                SlotKind::Logical(_) => {
                    if let Some(note) = self.cannot_be_logical(name) {
                        wants.refused.push(note);
                        continue;
                    }
                    let at = self.known_position(name, None);
                    let wanted = WantedSlot {
                        kind: slot.kind.clone(),
                        at,
                        used_here: Some(self.is_default_upstream),
                    };
                    wants.slots.insert(name.clone(), wanted);
                }
            }
        }
    }

    fn of_consumers(&self, wants: &mut WantedSlots) {
        let me = &self.view.me;
        // A cascading standby would have to restart for its copies.
        let chain = upstream_chain(self.cluster, &me.name, &me.tags);
        let keeps_copies = me.tags.allows_promotion()
            && chain.is_some()
            && self.view.settings.adopts_slot(!wants.keeps_own_copies);
        if !self.is_default_upstream && !keeps_copies {
            return;
        }
        for (name, slot) in consumer::current(self.view, self.cluster) {
            if let Some(note) = self.cannot_be_logical(&name) {
                wants.refused.push(note);
                continue;
            }
            let wanted = WantedSlot {
                kind: SlotKind::Logical(slot.decoding.clone()),
                at: self.known_position(&name, None),
                used_here: Some(self.is_default_upstream),
            };
            wants.slots.insert(name.clone(), wanted);
            wants.of_consumers.insert(name, slot);
        }
    }

    fn permanent_physical(&self, name: &str, wants: &mut WantedSlots) {
        let known = wants.slots.contains_key(name) || name == self.view.me.slot_name();
        if known || (self.version < CAN_ADVANCE && !self.is_default_upstream) {
            return;
        }
        let member = self.member_of(name);
        let used_here = self.is_default_upstream
            && member.is_none_or(|member| member.doc.tags.replicatefrom.is_none());
        let at = self.known_position(name, member);
        wants.slots.insert(
            name.to_owned(),
            WantedSlot {
                kind: SlotKind::Physical,
                at,
                used_here: Some(used_here),
            },
        );
    }

    fn cannot_be_logical(&self, name: &str) -> Option<SlotNote> {
        let note = |state, text| {
            Some(SlotNote {
                slot: name.to_owned(),
                state,
                text,
            })
        };
        if self.version < CAN_ADVANCE {
            let text = err!(
                "could not create the slot: permanent logical slots require PostgreSQL 11 or \
                 later, but the server version is {}",
                self.version
            );
            return note("refused", text);
        }
        if name == self.view.me.slot_name() || self.member_of(name).is_some() {
            let text = err!(
                "could not create the logical slot: its name is reserved for a member's physical \
                 slot",
                hint = "rename it"
            );
            return note("refused", text);
        }
        None
    }

    fn member_of(&self, slot: &str) -> Option<&Member> {
        self.cluster
            .members
            .values()
            .find(|member| member.slot_name() == slot)
    }

    /// The position in `status` is used only if the current leader wrote it. A former leader's
    /// position may be on an abandoned timeline, and advancing a slot to it would skip changes that
    /// the consumer has not received. For a cascading standby, its member key, which may be newer,
    /// and its failsafe acknowledgement are also considered.
    fn known_position(&self, slot: &str, member: Option<&Member>) -> Option<Lsn> {
        let cascades = member.filter(|member| member.doc.tags.replicatefrom.is_some());
        let acknowledged =
            cascades.and_then(|member| self.view.slots.member_positions.get(&member.name).copied());
        let self_reported = cascades
            .and_then(|member| member.doc.xlog_location)
            .max(acknowledged);
        let published = self
            .cluster
            .status
            .slots
            .get(slot)
            .filter(|_| self.cluster.status_is_leaders);
        published
            .copied()
            .max(self_reported)
            .max(self.position_by_leader(slot))
            .filter(|at| !at.is_zero())
    }

    /// The position that the leader sent directly while the DCS is unreachable.
    fn position_by_leader(&self, slot: &str) -> Option<Lsn> {
        let leader = self.cluster.leader.as_ref().map(|leader| &leader.name);
        let positions = self.view.slots.leader_positions.as_ref()?;
        let still_apply = Some(&positions.leader) == leader && positions.timeline == self.timeline;
        if still_apply {
            positions.slots.get(slot).copied()
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests;
