//! The members that may be a primary although the leader lock is free, however long it has been
//! free. No member is promoted until their keys show otherwise, or an operator states that they are
//! down. There are two causes:
//!
//! - A primary is not fenced in maintenance mode, and stays in that mode until its agent reads the
//!   end of it. The members remember that primary. It also marks the `status` key, for a member that
//!   is down at the time.
//! - The lock in an empty or different DCS excludes no member that still uses the former DCS. Such a
//!   member can be elected there at any time, so its response to a probe proves nothing: it must
//!   have a key in this DCS. That key must also show a WAL position, because the new DCS does not
//!   record which member has every commit. A leader ends the wait, since it has passed this check,
//!   or has been the primary throughout.
//!
//! Each member publishes its own list while the lock is free, and respects those of the others.
//!
//! The remembered members are also probed in every election. That protects a member that returns to
//! a DCS which the others have left.

use crate::View;
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::sync::Arc;
use pgherd_types::{Cluster, Initialize, Instant, KnownCluster, MemberName, Role};

impl View {
    /// The members on which an election must wait, according to this node and to the others.
    pub(crate) fn unfenced_members(&self, cluster: &Cluster) -> BTreeSet<MemberName> {
        let reported = cluster.other_members(&self.me.name);
        let reported = reported.flat_map(|it| &it.doc.unfenced_members);
        let mut names = self.own_unfenced_members(cluster);
        names.extend(self.without_evidence(cluster, reported));
        names
    }

    /// Only this list is published, so that members do not repeat each other's reports forever.
    pub(crate) fn own_unfenced_members(&self, cluster: &Cluster) -> BTreeSet<MemberName> {
        let Some(known) = self.known_cluster() else {
            return BTreeSet::new();
        };
        let peers = known.peers.keys().filter(|_| self.is_in_new_dcs());
        self.without_evidence(cluster, peers.chain(&known.paused_primary))
    }

    /// Whether the DCS is empty or different, and has not had a leader yet.
    pub(crate) fn is_in_new_dcs(&self) -> bool {
        self.known_cluster()
            .is_some_and(|it| it.dcs.as_ref() != Some(&self.me.dcs_location))
    }

    /// The remembered members that have no key, and their API URLs.
    pub(crate) fn absent_peers<'v>(
        &'v self,
        cluster: &Cluster,
    ) -> impl Iterator<Item = (&'v MemberName, &'v String)> {
        let peers = self.known_cluster().into_iter().flat_map(|it| &it.peers);
        peers
            .filter(|(name, _)| !cluster.members.contains_key(name))
            .filter_map(|(name, api_url)| Some((name, api_url.as_ref()?)))
    }

    /// The record does not apply to other data, or to a server that an operator has promoted, as
    /// after a restore of every member.
    fn known_cluster(&self) -> Option<&KnownCluster> {
        let (known, control) = (self.known_cluster.as_deref()?, self.control()?);
        let is_promoted = !control.standby_signal && control.wal_timeline() > known.timeline;
        (known.system == control.system_id && !is_promoted).then_some(known)
    }

    fn without_evidence<'n>(
        &self,
        cluster: &Cluster,
        names: impl Iterator<Item = &'n MemberName>,
    ) -> BTreeSet<MemberName> {
        let has_evidence = |name| {
            cluster.doc_of(name).is_some_and(|doc| {
                let has_no_data = doc.role == Some(Role::Uninitialized) || doc.has_foreign_data;
                let is_comparable = doc.xlog_location.is_some() || !self.is_in_new_dcs();
                has_no_data || (doc.is_read_only_or_down() && is_comparable)
            })
        };
        let is_free = lock_holder(cluster).is_none();
        names
            .filter(|name| is_free && **name != self.me.name && !has_evidence(name))
            .cloned()
            .collect()
    }

    /// Updates the record after a read of the DCS or a change of the dynamic configuration.
    pub(crate) fn remember_cluster(&mut self, now: Instant) {
        let Some(cluster) = self.cluster.get() else {
            return;
        };
        let system = match cluster.initialize {
            Some(Initialize::Done(system)) => Some(system),
            _ => None,
        };
        let recorded = match self.control() {
            Some(_) => self.known_cluster(),
            None => self.known_cluster.as_deref(),
        };
        let mut known = match (recorded, self.control()) {
            (Some(known), _) if system.is_none_or(|it| it == known.system) => known.clone(),
            (_, Some(control)) if system == Some(control.system_id) => KnownCluster {
                system: control.system_id,
                timeline: control.wal_timeline(),
                dcs: Some(self.me.dcs_location.clone()),
                peers: Default::default(),
                paused_primary: None,
                marked_primary: None,
            },
            _ => return,
        };
        known.timeline =
            (cluster.latest_timeline()).map_or(known.timeline, |it| it.max(known.timeline));
        if lock_holder(cluster).is_some() {
            known.dcs = Some(self.me.dcs_location.clone());
            known
                .peers
                .retain(|name, api_url| self.is_expected(cluster, name, api_url, now));
        } else if system.is_none() {
            known.dcs = None;
        }
        let present = cluster.other_members(&self.me.name);
        let present = present.map(|it| (it.name.clone(), it.doc.api_url.clone()));
        known.peers.extend(present);
        let paused_primary = self.paused_primary(cluster, &known);
        known.paused_primary = paused_primary.filter(|it| **it != self.me.name).cloned();
        known.marked_primary = cluster.status.unfenced_primary().cloned();
        if self.known_cluster.as_deref() != Some(&known) {
            self.known_cluster = Some(Arc::new(known));
        }
    }

    /// An absent member is remembered for as long as the leader retains its replication slot, unless
    /// it was removed, or its address now belongs to another name.
    fn is_expected(
        &self,
        cluster: &Cluster,
        name: &MemberName,
        api_url: &Option<String>,
        now: Instant,
    ) -> bool {
        let mut seen = self.peers.last_seen();
        let seen_at = seen.find(|(it, _)| *it == name).map(|(_, at)| at);
        let absent_since = seen_at.unwrap_or_default().max(self.began);
        now < absent_since + self.settings.member_slots_ttl.max(self.settings.ttl)
            && !cluster.records.is_removed(name.as_str())
            && *name != self.me.name
            && !self.members().any(|it| it.doc.api_url == *api_url)
    }

    fn paused_primary<'a>(
        &'a self,
        cluster: &'a Cluster,
        known: &'a KnownCluster,
    ) -> Option<&'a MemberName> {
        let remembered = known.paused_primary.as_ref();
        if let Some(holder) = lock_holder(cluster) {
            let is_unfenced = match cluster.doc_of(holder) {
                Some(doc) if doc.role == Some(Role::StandbyLeader) => false,
                Some(doc) => self.settings.pause || doc.pause,
                None => self.settings.pause || remembered == Some(holder),
            };
            return is_unfenced.then_some(holder);
        }
        // The mark can outlast the evidence that its writer has stopped, so only its changes apply.
        let marked = cluster.status.unfenced_primary();
        let name = match marked == known.marked_primary.as_ref() {
            true => remembered,
            false => marked,
        };
        // A primary that has lost the lock can read the start of the mode before it is fenced.
        let name = name.or(self.former_lock_holder().filter(|_| self.settings.pause))?;
        // The operator of a store recovery has stated that the missing databases are down.
        let has_stopped = cluster.was_handed_over()
            || cluster.status.recovery.is_some()
            || (cluster.doc_of(name)).is_some_and(|it| it.is_read_only_or_down());
        (!has_stopped).then_some(name)
    }
}

/// A leader key without a lease has no holder.
fn lock_holder(cluster: &Cluster) -> Option<&MemberName> {
    let key = cluster.leader.as_ref()?;
    key.lease.map(|_| &key.name)
}

#[cfg(test)]
mod tests;
