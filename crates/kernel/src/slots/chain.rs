//! The effects of [cascading replication](crate::cascade) on slots and `hot_standby_feedback`.

use crate::View;
use crate::cascade::upstream_chain;
use alloc::string::String;
use pgherd_types::{
    Cluster, ConsumerSlot, MemberName, PermanentSlot, ServerPhase, Settings, SlotKind, Tags,
};

/// Is a member between this one and the leader being cloned? It then loses the slot through which
/// this member's `hot_standby_feedback` reaches the primary.
pub(crate) fn upstream_is_cloned(view: &View, cluster: &Cluster) -> bool {
    let chain = upstream_chain(cluster, &view.me.name, &view.me.tags).unwrap_or_default();
    let cloning = ServerPhase::CreatingReplica.as_str();
    chain.iter().any(|member| member.doc.state == cloning)
}

/// Does this member's `hot_standby_feedback` reach the primary through another standby?
pub(crate) fn has_upstream_standby(view: &View) -> bool {
    let chain = |cluster| upstream_chain(cluster, &view.me.name, &view.me.tags);
    let chain = view.cluster.get().and_then(|it| chain(it.as_ref()));
    chain.is_some_and(|it| !it.is_empty())
}

/// Does a member with these tags keep the logical slots?
fn keeps_logical(view: &View, cluster: &Cluster, name: &MemberName, tags: &Tags) -> bool {
    let has_listed = consumer_slots(&view.settings, cluster).next().is_some();
    (has_listed || permanent_logical_slots(&view.settings).next().is_some())
        && tags.allows_promotion()
        && upstream_chain(cluster, name, tags).is_some()
}

/// Are there synchronized copies of managed slots? Only PostgreSQL can drop them, and it does so
/// only while slot synchronization is running, which requires `hot_standby_feedback`.
fn has_synced_copies(view: &View) -> bool {
    let running = view.running();
    running.is_some_and(|running| running.slots.iter().any(|slot| slot.synced && slot.managed))
}

/// The permanent logical slots of this cluster; a standby cluster has none.
pub(super) fn permanent_logical_slots(settings: &Settings) -> impl Iterator<Item = &String> {
    let here = |slot: &PermanentSlot| {
        matches!(slot.kind, SlotKind::Logical(_))
            && slot.in_standby_cluster != Some(true)
            && settings.use_slots
            && settings.standby_cluster.is_none()
    };
    settings
        .slots
        .permanent
        .iter()
        .filter(move |(_, slot)| here(slot))
        .map(|(name, _)| name)
}

/// Does this node need `hot_standby_feedback`? It does if it keeps logical slots or is upstream of
/// a member that does. `None` while unknown.
pub fn feedback(view: &View) -> Option<bool> {
    let cluster = view
        .cluster
        .get()
        .filter(|cluster| cluster.config.as_ref().is_some_and(|config| config.valid))?;
    let me = &view.me;
    if keeps_logical(view, cluster, &me.name, &me.tags) || has_synced_copies(view) {
        return Some(true);
    }
    let feeds = cluster.other_members(&me.name).any(|member| {
        let chain = upstream_chain(cluster, &member.name, &member.doc.tags);
        let passes = chain.is_some_and(|chain| chain.iter().any(|passed| passed.name == me.name));
        passes && keeps_logical(view, cluster, &member.name, &member.doc.tags)
    });
    Some(feeds)
}

/// Whether the agent copies all logical slots to this standby, on every version, because PostgreSQL
/// synchronizes none to a cascading standby. The tag decides, so that a source that is down for a while
/// does not cost the copies.
pub(super) fn keeps_own_copies(view: &View, cluster: &Cluster) -> bool {
    let source = view.me.tags.replicatefrom.as_deref();
    source.is_some_and(|it| !cluster.is_led_by(&it.into()))
}

/// Can PostgreSQL (17 and later) synchronize logical slots from the primary? Not on a cascading
/// standby, and not while local failover slots conflict: the slots of a former primary are dropped
/// first. `None` while unknown.
pub fn can_sync_natively(view: &View) -> Option<bool> {
    let (running, cluster) = (view.running()?, view.cluster.get()?);
    let has_conflict = running
        .slots
        .iter()
        .filter(|slot| {
            !view.settings.adopts_slot(true) || cluster.status.slots.contains_key(&slot.name)
        })
        .any(|slot| slot.failover && !slot.synced);
    let streams = upstream_chain(cluster, &view.me.name, &view.me.tags).is_some();
    Some(streams && !keeps_own_copies(view, cluster) && !has_conflict)
}

/// The consumers' slots that the `status` key lists.
pub(super) fn consumer_slots<'c>(
    settings: &Settings,
    cluster: &'c Cluster,
) -> impl Iterator<Item = (&'c String, &'c ConsumerSlot)> {
    let all = cluster.status.consumer_slots.iter();
    all.filter(move |(name, slot)| {
        settings.adopts_slot(slot.failover) && !settings.slots.permanent.contains_key(*name)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::*;
    use pgherd_types::Decoding;

    fn with_slot(case: Case) -> Case {
        case.with_view(|v| {
            let decoding = Decoding {
                database: "postgres".into(),
                plugin: "test_decoding".into(),
            };
            let slot = PermanentSlot {
                kind: SlotKind::Logical(decoding),
                in_standby_cluster: None,
            };
            v.settings.slots.permanent.insert("cdc".into(), slot);
        })
    }
    fn tagged(case: Case, name: &'static str, change: impl FnOnce(&mut Tags)) -> Case {
        case.with_cluster(|c| change(&mut c.members.get_mut(&name.into()).unwrap().doc.tags))
    }

    #[test]
    fn feedback_is_enabled_on_and_upstream_of_members_with_logical_slots() {
        assert_eq!(feedback(&replica().build().0), Some(false));
        assert_eq!(feedback(&with_slot(replica()).build().0), Some(true));
        let barred = || with_slot(replica()).with_view(|v| v.me.tags.nofailover = true);
        assert_eq!(feedback(&barred().build().0), Some(false));
        let below = |nostream| {
            tagged(barred(), "c", move |tags| {
                (tags.replicatefrom, tags.nostream) = (Some("a".into()), nostream)
            })
        };
        assert_eq!(feedback(&below(false).build().0), Some(true));
        assert_eq!(feedback(&below(true).build().0), Some(false));
        assert_eq!(
            feedback(
                &with_slot(replica())
                    .with_cluster(|c| c.config = None)
                    .build()
                    .0
            ),
            None
        );
        let copy = |managed| pgherd_types::SeenSlot {
            synced: true,
            managed,
            ..Default::default()
        };
        let left = |managed| {
            feedback(
                &replica()
                    .with_server(|s| s.slots = vec![copy(managed)])
                    .build()
                    .0,
            )
        };
        assert_eq!(
            (left(true), left(false)),
            (Some(true), Some(false)),
            "until the server has dropped its copy"
        );
    }

    #[test]
    fn native_sync_starts_after_the_former_primarys_slots_are_dropped() {
        let slot = |synced| pgherd_types::SeenSlot {
            failover: true,
            synced,
            ..Default::default()
        };
        let may = |case: Case| {
            let case = case.with_view(|it| it.settings.slots.adopts_natively = false);
            can_sync_natively(&case.build().0)
        };
        assert_eq!(may(replica()), Some(true));
        assert_eq!(
            may(replica().with_server(|s| s.slots = vec![slot(true), slot(false)])),
            Some(false)
        );
        assert_eq!(
            may(replica().with_server(|s| s.slots = vec![slot(true)])),
            Some(true)
        );
        assert_eq!(may(replica().stopped()), None);
        let fed_by = |name: &'static str| {
            replica().with_view(|v| v.me.tags.replicatefrom = Some(name.into()))
        };
        assert_eq!(
            (may(fed_by("b")), may(fed_by("c"))),
            (Some(true), Some(false)),
            "b is the leader"
        );
    }

    #[test]
    fn a_replicatefrom_cycle_has_no_upstream_chain() {
        let case = tagged(with_slot(replica()), "c", |tags| {
            tags.replicatefrom = Some("a".into())
        });
        let case = tagged(case, "a", |tags| tags.replicatefrom = Some("c".into()));
        let (view, _) = case
            .with_view(|v| v.me.tags.replicatefrom = Some("c".into()))
            .build();
        assert_eq!(
            upstream_chain(view.cluster.get().unwrap(), &view.me.name, &view.me.tags),
            None
        );
        assert_eq!(feedback(&view), Some(false));
    }
}
