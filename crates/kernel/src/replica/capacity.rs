//! Keeps a new member from exhausting `max_wal_senders` or `max_replication_slots`. After the next
//! failover it could otherwise take the place of a synchronous standby.
//!
//! The limits are not raised automatically, because that needs a restart of every member.

use crate::replica::source::is_in_sync_key;
use crate::{Reason, View};
use alloc::collections::BTreeSet;
use alloc::string::String;
use pgherd_types::{Cluster, Member, ReplicationLimits};

/// `pg_basebackup` streams WAL on a second connection.
const CLONE_SENDERS: usize = 2;
/// That connection uses a temporary slot.
const CLONE_SLOTS: usize = 1;

/// Why this member, which has no data, must not join yet. Any member may become the primary, so the
/// lowest limits apply. Commits may be waiting for a member of the `sync` key.
pub(super) fn refusal(view: &View, cluster: &Cluster) -> Option<Reason> {
    let others = cluster.other_members(&view.me.name);
    let limits = others.filter_map(|member| member.doc.replication_limits);
    let available = limits.reduce(|lowest, limits| ReplicationLimits {
        senders: lowest.senders.min(limits.senders),
        slots: lowest.slots.min(limits.slots),
    })?;
    let needed = needed(view, cluster);
    let is_short = needed.senders > available.senders || needed.slots > available.slots;
    (is_short && !is_in_sync_key(view, cluster))
        .then_some(Reason::ReplicationLimitReached { needed, available })
}

/// What the primary needs while this member is cloned. New members join in the order of their names.
fn needed(view: &View, cluster: &Cluster) -> ReplicationLimits {
    let (me, settings) = (&view.me, &view.settings);
    let streams = |member: &&Member| match member.doc.waits_to_join() {
        true => member.name < me.name,
        false => !member.doc.tags.nostream,
    };
    let members = || cluster.other_members(&me.name).filter(streams);
    let is_direct = |member: &&Member| {
        let source = member.replicates_from();
        source.is_none_or(|source| cluster.is_led_by(&source.into()))
            || cluster.is_led_by(&member.name)
    };
    let mut slots: BTreeSet<String> = members().map(Member::slot_name).collect();
    slots.insert(me.slot_name());
    slots.extend(settings.slots.permanent.keys().cloned());
    slots.extend(cluster.status.consumer_slots.keys().cloned());
    // Whether a permanent slot is in use is unknown, and a needless refusal would delay a repair.
    let consumer_slots = cluster.status.consumer_slots.values();
    let consumers = consumer_slots.filter(|slot| !slot.is_idle).count();
    // The primary has neither a connection nor a slot of its own.
    let standbys = members().filter(is_direct).count().saturating_sub(1);
    ReplicationLimits {
        senders: standbys + consumers + CLONE_SENDERS,
        slots: match settings.use_slots {
            true => slots.len() - 1 + CLONE_SLOTS,
            false => 0,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::*;
    use pgherd_types::{MemberDoc, Role};

    /// `a` joins the leader `b`, the standby `c` with these limits, and the changed standby `d`.
    fn is_refused(senders: usize, slots: usize, change: fn(&mut MemberDoc)) -> bool {
        let case = replica().with_cluster(|cluster| {
            let mut other = cluster.members[&"c".into()].clone();
            (other.name, other.doc.slot) = ("d".into(), None);
            change(&mut other.doc);
            cluster.members.insert(other.name.clone(), other);
            let standby = cluster.members.get_mut(&"c".into()).unwrap();
            standby.doc.replication_limits = Some(ReplicationLimits { senders, slots });
        });
        let (view, _) = case.build();
        refusal(&view, view.cluster.get().unwrap()).is_some()
    }

    #[test]
    fn a_member_joins_only_if_its_clone_fits_beside_the_other_standbys() {
        assert!(!is_refused(4, 4, |_| {}));
        assert!(is_refused(3, 4, |_| {}));
        assert!(is_refused(4, 3, |_| {}));
    }

    #[test]
    fn members_that_need_no_connection_to_the_primary_do_not_count() {
        assert!(!is_refused(3, 3, |doc| doc.tags.nostream = true));
        assert!(!is_refused(3, 4, |doc| doc.tags.replicatefrom = Some("c".into())));
        assert!(!is_refused(3, 3, |doc| {
            (doc.role, doc.state) = (Some(Role::Uninitialized), "stopped".into());
        }));
    }
}
