//! Applies `synchronous_spare_count` to the choice of voters in mode `quorum`. It only restricts
//! the choice, so the quorum guarantee does not depend on it.
//!
//! If commits wait for one standby, an election needs every voter, because any of them may have the
//! only copy of a commit. Each further voter is therefore one more member whose failure, together
//! with that of the primary, prevents a failover.

use super::view::SyncView;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;
use pgherd_types::{Cluster, CrossSite, MemberName, Settings, SyncName};

/// The standbys that become voters. `standbys` is ordered best first.
///
/// Remote sites take turns, and the primary's site comes last, because a voter there fails together
/// with the primary. A voter that delays commits yields to a spare that would not, unless that would
/// move it to the primary's site. Among equals the current voters stay.
pub(super) fn limited<T>(
    view: &SyncView,
    mut standbys: Vec<T>,
    name: impl Fn(&T) -> &SyncName,
) -> Vec<T> {
    let Some(limit) = (view.settings.voters_max()).filter(|limit| *limit < standbys.len()) else {
        return standbys;
    };
    let member = |standby: &T| view.members.get(name(standby));
    let class = |standby: &T| member(standby).map(|it| (!it.is_requested, it.delays_replay));
    let is_slow = |standby: &T| member(standby).is_some_and(|it| it.is_slow && !it.is_requested);
    standbys.sort_by_key(|standby| {
        let priority = member(standby).map(|member| member.sync_priority);
        let (name, key) = (name(standby), view.key.active());
        let is_named = (view.names.as_ref()).is_some_and(|names| names.names.contains(name));
        let is_in_key = key.is_some_and(|key| key.standbys.contains(name));
        (
            class(standby),
            is_slow(standby),
            Reverse((priority, is_named, is_in_key)),
        )
    });
    let mut turns: BTreeMap<Option<&str>, usize> = BTreeMap::new();
    let place = |standby: T| {
        let site = view.site_of(name(&standby));
        let turn = turns.entry(site).or_default();
        *turn += 1;
        let is_local = site.is_some() && site == view.site.as_deref();
        (
            (class(&standby), is_local, is_slow(&standby), *turn),
            standby,
        )
    };
    let mut placed: Vec<_> = standbys.into_iter().map(place).collect();
    placed.sort_by_key(|(place, _)| *place);
    let mut voters = Vec::from_iter(placed.into_iter().take(limit).map(|(_, standby)| standby));
    // A slow voter that stayed would have to catch up before a spare could join it.
    if voters
        .iter()
        .take(view.settings.wanted())
        .all(|it| !is_slow(it))
    {
        voters.retain(|it| !is_slow(it));
    }
    voters
}

/// Does the pending switchover request name this member, or else its site?
pub(crate) fn is_requested(cluster: &Cluster, name: &MemberName) -> bool {
    let site = cluster.doc_of(name).and_then(|doc| doc.site.as_ref());
    let request = cluster.manual().filter(|key| key.leader.is_some());
    request.is_some_and(|key| match &key.candidate {
        Some(candidate) => candidate == name,
        None => site.is_some() && site == key.site.as_ref(),
    })
}

/// Whether nothing but the limit can keep this member from being a voter. The leader then makes it
/// one for a switchover.
pub fn may_become_voter(settings: &Settings, cluster: &Cluster, name: &MemberName) -> bool {
    let (Some(leader), Some(doc)) = (cluster.leader_member(), cluster.doc_of(name)) else {
        return false;
    };
    let (cross_site, own_site) = (settings.sync.cross_site, leader.doc.site.as_deref());
    settings.sync.voters_max().is_some()
        && *name != leader.name
        && doc.is_streaming()
        && doc.is_eligible()
        && doc.tags.allows_sync()
        && (doc.tags.replicatefrom.as_ref()).is_none_or(|source| *source == leader.name.0)
        && !cluster.prefers_another_host(name)
        && cross_site.prefers(own_site, doc.site.as_deref())
        && (cross_site != CrossSite::Balanced || own_site.is_none())
}

#[cfg(test)]
mod tests {
    use super::super::testing::{key, picked, row, streaming, view};
    use super::super::{SyncMember, SyncState};
    use super::*;
    use pgherd_types::{Lsn, StandbyNames, SyncMode};

    /// The primary is `a1`. The letter of a name is the member's site.
    fn cluster(standbys: &[&str]) -> SyncView {
        let rows = standbys.iter().map(|it| row(it, 1000, SyncState::Async));
        let mut view = streaming(view("a1", SyncMode::Quorum), &rows.collect::<Vec<_>>());
        (view.site, view.settings.spare_count) = (Some("a".into()), Some(1));
        for (name, member) in &mut view.members {
            member.site = Some(name.as_str()[..1].to_owned());
        }
        view
    }

    #[test]
    fn the_limit_follows_the_node_count() {
        let mut view = cluster(&["a2", "a3", "a4", "a5"]);
        assert_eq!(picked(&view), "a2,a3");
        view.settings.node_count = 2;
        assert_eq!(picked(&view), "a2,a3,a4");
        view.settings.spare_count = None;
        assert_eq!(picked(&view), "a2,a3,a4,a5");
    }

    #[test]
    fn voters_are_spread_over_the_remote_sites() {
        assert_eq!(picked(&cluster(&["a2", "b1", "b2", "c1"])), "b1,c1");
        assert_eq!(picked(&cluster(&["a2", "b1", "b2"])), "b1,b2");
        assert_eq!(picked(&cluster(&["a2", "a3", "b1"])), "a2,b1");
    }

    #[test]
    fn a_voter_stays_until_it_fails() {
        let mut view = cluster(&["a2", "a3", "a4", "a5"]);
        view.key = key(4, "a1", 1, &["a4", "a5"]);
        view.names = Some(StandbyNames::read("ANY 1 (a4,a5)"));
        (view.rows[0].lsn, view.rows[3].lsn) = (Some(Lsn(900)), Some(Lsn(800)));
        assert_eq!(picked(&view), "a4,a5");
        view.rows[2].unresponsive = true;
        assert_eq!(picked(&view), "a3,a5", "the most advanced replaces it");
    }

    #[test]
    fn priority_a_switchover_and_delayed_replay_replace_a_voter() {
        let changed = |name: &str, change: fn(&mut SyncMember)| {
            let mut view = cluster(&["a2", "a3", "a4"]);
            view.key = key(4, "a1", 1, &["a2", "a3"]);
            change(view.members.get_mut(&name.into()).unwrap());
            picked(&view)
        };
        assert_eq!(changed("a4", |it| it.sync_priority = 2), "a2,a4");
        assert_eq!(changed("a4", |it| it.is_requested = true), "a2,a4");
        assert_eq!(changed("a2", |it| it.delays_replay = true), "a3,a4");
        assert_eq!(changed("a2", |it| it.nofailover = true), "a3,a4");
    }
}
