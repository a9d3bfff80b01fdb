//! Applies `synchronous_cross_site` to the choice of synchronous standbys. It only restricts and
//! orders them, so the quorum guarantee does not depend on sites.

use super::view::SyncView;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use pgherd_types::{CrossSite, SyncName};

impl SyncView {
    pub(super) fn site_of(&self, name: &SyncName) -> Option<&str> {
        self.members.get(name)?.site.as_deref()
    }

    pub(super) fn site_allows(&self, name: &SyncName) -> bool {
        let mode = self.settings.cross_site;
        mode.allows(self.site.as_deref(), self.site_of(name))
    }

    pub(super) fn site_prefers(&self, name: &SyncName) -> bool {
        let mode = self.settings.cross_site;
        mode.prefers(self.site.as_deref(), self.site_of(name))
    }

    /// Whether commits wait for a standby in a preferred site that is about to connect, so that no
    /// other standby may replace it yet.
    pub(super) fn awaits_preferred_standby(&self) -> bool {
        self.reconnect_grace && self.expected_standbys().any(|it| self.site_prefers(it))
    }

    pub(super) fn balances_sites(&self) -> bool {
        self.settings.cross_site == CrossSite::Balanced && self.site.is_some()
    }
}

/// Reorders standbys by site, and otherwise keeps their order.
pub(super) fn ordered<T>(
    view: &SyncView,
    standbys: Vec<T>,
    name: impl Fn(&T) -> &SyncName,
) -> Vec<T> {
    let mut turns: BTreeMap<Option<&str>, usize> = BTreeMap::new();
    let place = |standby: T| {
        let site = view.site_of(name(&standby));
        let turn = turns.entry(site).or_default();
        *turn += 1;
        let place = match view.balances_sites() {
            true => (site.is_none(), *turn, site == view.site.as_deref()),
            false => (!view.site_prefers(name(&standby)), 0, false),
        };
        (place, standby)
    };
    let mut placed: Vec<_> = standbys.into_iter().map(place).collect();
    placed.sort_by_key(|(place, _)| *place);
    placed.into_iter().map(|(_, standby)| standby).collect()
}

#[cfg(test)]
mod tests {
    use super::super::testing::{key, picked, row, streaming, view};
    use super::super::{SyncState, SyncStep, before_promotion, eligible, next_step};
    use super::*;
    use pgherd_types::{StandbyNames, SyncMode};

    /// The primary is `a1`. The letter of a name is the member's site; `x` has none.
    fn cluster(mode: SyncMode, cross_site: CrossSite, standbys: &[&str]) -> SyncView {
        let rows = standbys.iter().map(|it| row(it, 1000, SyncState::Async));
        let mut view = streaming(view("a1", mode), &rows.collect::<Vec<_>>());
        (view.site, view.settings.cross_site) = (Some("a".into()), cross_site);
        for (name, member) in &mut view.members {
            member.site = Some(name.as_str()[..1].to_owned()).filter(|site| site != "x");
        }
        view
    }

    #[test]
    fn each_mode_chooses_its_sites() {
        use CrossSite::*;
        for (cross_site, count, on, quorum) in [
            (Any, 1, "a2", "a2,b1,b2,c1,x"),
            (LocalOnly, 2, "a2", "a2"),
            (RemoteOnly, 1, "b1", "b1,b2,c1"),
            (RemoteOnly, 5, "b1,b2,c1", "b1,b2,c1"),
            (PreferLocal, 2, "a2,b1", "a2,b1"),
            (PreferRemote, 1, "b1", "b1,b2,c1"),
            (PreferRemote, 4, "a2,b1,b2,c1", "a2,b1,b2,c1"),
            (Balanced, 2, "b1,c1", "b1,c1"),
            (Balanced, 3, "a2,b1,c1", "a2,b1,c1"),
            (Balanced, 4, "a2,b1,b2,c1", "a2,b1,b2,c1"),
        ] {
            for (mode, expected) in [(SyncMode::On, on), (SyncMode::Quorum, quorum)] {
                let mut view = cluster(mode, cross_site, &["a2", "b1", "b2", "c1", "x"]);
                view.settings.node_count = count;
                assert_eq!(picked(&view), expected, "{cross_site:?} {count} {mode:?}");
            }
        }
    }

    #[test]
    fn without_a_remote_standby_only_the_preference_falls_back() {
        for mode in [SyncMode::On, SyncMode::Quorum] {
            let preferring = cluster(mode, CrossSite::PreferRemote, &["a2"]);
            assert_eq!(picked(&preferring), "a2");
            let mut view = cluster(mode, CrossSite::RemoteOnly, &["a2", "x"]);
            view.key = key(4, "a1", 0, &["a2", "x"]);
            assert_eq!(picked(&view), "");
            view.site = None;
            assert_ne!(picked(&view), "", "the primary has no site");
        }
    }

    #[test]
    fn a_local_quorum_standby_stays_until_a_remote_one_has_caught_up() {
        let mut view = cluster(SyncMode::Quorum, CrossSite::PreferRemote, &["a2", "b1"]);
        let names = StandbyNames::read("ANY 2 (a2,b1)");
        (view.key, view.names) = (key(4, "a1", 0, &["a2"]), Some(names.clone()));
        assert_eq!(next_step(&view), SyncStep::ForceWal);
        for row in &mut view.rows {
            row.sync_state = SyncState::Quorum;
        }
        view.ready.observe(&names, view.position, &view.rows);
        let SyncStep::WriteKey(write) = next_step(&view) else {
            panic!("the standbys are not exchanged");
        };
        assert_eq!(write.standbys, ["b1".into()].into());
    }

    #[test]
    fn without_a_remote_standby_a_listed_nofailover_member_leaves_the_quorum() {
        let mut view = cluster(SyncMode::Quorum, CrossSite::PreferRemote, &["a2", "a3"]);
        view.members.get_mut(&"a3".into()).unwrap().nofailover = true;
        view.names = Some(StandbyNames::read("ANY 1 (a2,a3)"));
        assert_eq!(picked(&view), "a2");
    }

    #[test]
    fn commits_also_wait_for_a_successor_if_the_remote_standby_cannot_be_promoted() {
        for mode in [SyncMode::On, SyncMode::Quorum] {
            let mut view = cluster(mode, CrossSite::PreferRemote, &["a2", "b1"]);
            view.members.get_mut(&"b1".into()).unwrap().nofailover = true;
            assert_eq!((picked(&view), eligible(&view).wanted), ("a2,b1".into(), 2));
        }
    }

    #[test]
    fn after_a_switchover_commits_wait_for_the_remote_former_primary() {
        for mode in [SyncMode::On, SyncMode::Quorum] {
            let mut view = cluster(mode, CrossSite::PreferRemote, &["a2", "b1"]);
            view.rows.truncate(1);
            view.key = key(4, "b1", 0, &["a1", "a2"]);
            view.expected = ["a2".into(), "b1".into()].into();
            let SyncStep::SetNames(names) = before_promotion(&view) else {
                panic!("the names are set first");
            };
            assert_eq!(names.names, ["b1".into()].into());
            (view.names, view.reconnect_grace) = (Some(names), true);
            assert_eq!(picked(&view), "");
            view.reconnect_grace = false;
            assert_eq!(picked(&view), "a2");
        }
    }

    #[test]
    fn strict_mode_never_waits_for_a_standby_in_an_excluded_site() {
        let mut view = cluster(SyncMode::Quorum, CrossSite::RemoteOnly, &["a2", "b1"]);
        view.settings.strict = true;
        view.rows.truncate(1);
        view.key = key(4, "b1", 1, &["a1", "a2"]);
        let SyncStep::SetNames(names) = before_promotion(&view) else {
            panic!("the names are set first");
        };
        assert!(names.is_blocked());
        view.key = key(4, "a1", 0, &["a2", "b1"]);
        let SyncStep::WriteKey(write) = next_step(&view) else {
            panic!("the key is written first");
        };
        assert_eq!(write.standbys, ["b1".into()].into());
    }
}
