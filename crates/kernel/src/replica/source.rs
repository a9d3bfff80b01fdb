//! Chooses where a new data directory comes from.
//!
//! The order is: replicas with the tag `clonefrom`, other standbys if `offload_clones` is set, and
//! the leader. Only the operation can read the backup repository, so it decides whether a backup is
//! fresh enough to be restored instead.
//!
//! An election assumes that a member of the `sync` key still has every commit that it has
//! acknowledged. A replica or a backup may lack some of them. While the key lists a member, its
//! only source is therefore `pg_basebackup` of the primary: the clone does not accept connections
//! before it has all WAL up to the end of that backup. A member without data has no position, and
//! so is neither a candidate nor a voter. The rule needs no state, and other members need not know
//! it.

use crate::{Reason, View};
use alloc::vec::Vec;
use pgherd_types::{
    CloneMethods, Cluster, Condition, Lag, Member, Operation, Role, SyncMode, SyncName, Upstream,
};

/// Does the `sync` key that applies in an election list this member, as a standby or as the leader?
pub(super) fn is_in_sync_key(view: &View, cluster: &Cluster) -> bool {
    let key = cluster.sync.active().or(view.sync.last_key.as_ref());
    let key = key.filter(|_| view.settings.sync_mode() != SyncMode::Off);
    key.is_some_and(|key| {
        let former_name = view.former_name(cluster);
        key.has_member(&SyncName::from(&view.me.name))
            || former_name.is_some_and(|name| key.has_member(&name))
    })
}

/// The member to clone, and how.
pub(super) struct Source {
    from: Upstream,
    is_leader: bool,
    methods: CloneMethods,
    is_synchronous: bool,
}

impl Source {
    /// Sources in this node's site come first. Each failure moves on to the next source.
    pub fn choose(view: &View, cluster: &Cluster, from_leader: bool) -> Option<Self> {
        // The key may have changed during a DCS outage.
        let may_be_listed =
            view.dcs_lost_since.is_some() && view.settings.sync_mode() != SyncMode::Off;
        let is_synchronous = may_be_listed || is_in_sync_key(view, cluster);
        let basebackup_only = from_leader || is_synchronous;
        let mut sources = Vec::new();
        if !basebackup_only {
            sources.extend(clonefrom_replicas(view, cluster));
            sources.extend(fit_standbys(view, cluster));
        }
        // A base backup of a leader that is still in recovery covers only the replayed WAL.
        let leader = cluster
            .leader_member()
            .filter(|leader| leader.doc.is_running())
            .filter(|leader| !is_synchronous || leader.doc.role == Some(Role::Primary));
        sources.extend(leader);
        sources.retain(|source| source.upstream().is_some());
        sources.sort_by_key(|source| !is_in_own_site(view, source));
        let failures = view
            .ended
            .as_ref()
            .filter(|e| matches!(e.operation, Operation::Clone { .. }))
            .map_or(0, |e| e.failures);
        let source = *sources.get(failures as usize % sources.len().max(1))?;
        Some(Self {
            from: source.upstream()?,
            is_leader: cluster.is_led_by(&source.name),
            methods: match basebackup_only {
                true => CloneMethods::BasebackupOnly,
                false if prefers_backup(view, cluster, source) => CloneMethods::FreshBackupFirst,
                false => CloneMethods::Configured,
            },
            is_synchronous,
        })
    }

    pub fn reason(&self) -> Reason {
        Reason::Cloning {
            from: self.from.member.clone(),
            is_leader: self.is_leader,
            is_synchronous: self.is_synchronous,
        }
    }

    pub fn operation(self, replace: bool) -> Operation {
        Operation::Clone {
            from: self.from,
            replace,
            methods: self.methods,
        }
    }
}

fn is_in_own_site(view: &View, member: &Member) -> bool {
    view.me.site.is_some() && member.doc.site == view.me.site
}

/// An operator's choice of the source takes precedence, and so does a source that avoids traffic
/// between sites, because the repository may be in any site.
fn prefers_backup(view: &View, cluster: &Cluster, source: &Member) -> bool {
    let is_tagged = source.doc.tags.clonefrom && !cluster.is_led_by(&source.name);
    let mut others = cluster.other_members(&view.me.name);
    let has_other_sites = others.any(|member| !is_in_own_site(view, member));
    let saves_traffic = has_other_sites && is_in_own_site(view, source);
    view.settings.offload_clones && !is_tagged && !saves_traffic
}

/// The running replicas on the leader's timeline. One on another timeline may never reach it.
fn replicas<'c>(view: &'c View, cluster: &'c Cluster) -> impl Iterator<Item = &'c Member> {
    let leader_timeline = cluster
        .leader_member()
        .and_then(|leader| leader.doc.timeline);
    cluster.other_members(&view.me.name).filter(move |member| {
        (leader_timeline.is_none() || member.doc.timeline == leader_timeline)
            && member.doc.timeline >= cluster.restored_timeline()
            && member.doc.is_running()
            && !cluster.is_led_by(&member.name)
    })
}

/// The replicas with the tag `clonefrom`, starting at a random one.
fn clonefrom_replicas<'c>(view: &'c View, cluster: &'c Cluster) -> Vec<&'c Member> {
    let tagged = replicas(view, cluster).filter(|member| member.doc.tags.clonefrom);
    starting_at(tagged.collect(), view.random as usize)
}

/// The untagged standbys that can serve a clone. Synchronous ones come last, because the reads of a
/// base backup can delay commits.
///
/// A clone needs the leader's WAL from its source's replay position on, but this member's slot
/// retains WAL only since the member has joined. `wal_keep_size` covers a normal lag.
fn fit_standbys<'c>(view: &'c View, cluster: &'c Cluster) -> Vec<&'c Member> {
    if !view.settings.offload_clones {
        return Vec::new();
    }
    let lags = cluster.measured_lags();
    let is_fit = |member: &&Member| {
        let (doc, lag) = (&member.doc, lags.get(&member.name));
        lag.is_some_and(|lag| lag.replay.bytes <= Lag::NORMAL_BYTES_MAX)
            && !(doc.delays_replay || doc.replay_held_up || doc.shutting_down)
            && !(doc.tags.clonefrom || doc.tags.is_drained())
            && doc.trouble.is_none()
            && doc
                .conditions
                .iter()
                .all(|found| found.id != Condition::BACKUP_DAMAGED)
    };
    // Unlike a random offset, this one is the same for every attempt, so that each standby is tried
    // before the leader.
    let offset = view.me.name.as_str().bytes().map(usize::from).sum();
    let mut standbys = starting_at(replicas(view, cluster).filter(is_fit).collect(), offset);
    let key = cluster.sync.active_in(view.settings.sync_mode());
    standbys
        .sort_by_key(|member| key.is_some_and(|key| key.has_member(&SyncName::from(&member.name))));
    standbys
}

fn starting_at(mut members: Vec<&Member>, offset: usize) -> Vec<&Member> {
    let first = offset % members.len().max(1);
    members.rotate_left(first);
    members
}

#[cfg(test)]
mod tests {
    use crate::testing::*;
    use crate::{Action, Observation, Reason, decide};
    use pgherd_types::*;

    fn key(leader: &str, standby: &str) -> SyncKey {
        SyncKey {
            mod_revision: Revision::new(3),
            leader: Some(leader.into()),
            quorum: 0,
            standbys: [standby.into()].into(),
        }
    }

    /// Member `a` has no data. It could restore a backup or clone the replica `c`.
    fn wiped(mode: SyncMode, key: SyncKey) -> Case {
        replica()
            .empty()
            .with_view(|v| (v.settings.sync.mode, v.me.can_restore) = (mode, true))
            .with_cluster(|c| {
                c.members.get_mut(&"c".into()).unwrap().doc.tags.clonefrom = true;
                c.sync = SyncSeen::Valid(key);
            })
    }

    fn listed_cases() -> Vec<Case> {
        let renamed = wiped(SyncMode::On, key("b", "old"))
            .with_view(|v| v.me.former_name = Some("old".into()));
        let key_deleted = wiped(SyncMode::On, key("b", "a"))
            .with_cluster(|c| c.sync = SyncSeen::Absent)
            .with_view(|v| v.sync.last_key = Some(key("b", "a")));
        vec![
            wiped(SyncMode::On, key("b", "a")),
            wiped(SyncMode::Quorum, key("b", "a")),
            wiped(SyncMode::On, key("a", "b")),
            renamed,
            key_deleted,
        ]
    }

    fn unlisted_cases() -> [Case; 2] {
        [
            wiped(SyncMode::On, key("b", "c")),
            wiped(SyncMode::Off, key("b", "a")),
        ]
    }

    /// The source of the clone, and whether custom methods are skipped.
    fn source(case: Case) -> (String, bool) {
        match check(case, "Start Clone", "Cloning").role {
            Action::Start {
                operation: Operation::Clone { from, methods, .. },
                ..
            } => (from.member.0, methods == CloneMethods::BasebackupOnly),
            other => panic!("{other:?}"),
        }
    }

    fn reinitialized(case: Case) -> Case {
        case.with_view(|v| v.operator.begin_reinitialization(false, Instant::default()))
    }

    #[test]
    fn a_member_of_the_sync_key_does_not_restore_a_backup_without_a_leader() {
        for case in listed_cases() {
            check(case.unlocked(), "Hold", "RestoreWouldLoseCommits");
        }
        for case in unlisted_cases() {
            check(case.unlocked(), "Start Restore", "Restoring");
        }
    }

    #[test]
    fn a_member_of_the_sync_key_uses_only_a_base_backup_of_the_leader() {
        for prepare in [|case| case, reinitialized] {
            for case in listed_cases() {
                assert_eq!(source(prepare(case)), ("b".to_owned(), true));
            }
            for case in unlisted_cases() {
                assert_eq!(source(prepare(case)), ("c".to_owned(), false));
            }
        }
    }

    #[test]
    fn a_member_of_the_sync_key_waits_until_the_leader_is_promoted() {
        let case = wiped(SyncMode::On, key("b", "a"))
            .with_member("b", |doc| doc.role = Some(Role::Replica));
        check(case, "Hold", "WaitingForLeaderToBootstrap");
    }

    #[test]
    fn during_a_dcs_outage_the_member_may_be_in_the_sync_key() {
        let (mut view, now) = reinitialized(wiped(SyncMode::On, key("b", "c"))).build();
        view.apply(Observation::DcsLost { since: now.mono }, now);
        assert_eq!(
            decide(&view, now).reason,
            Reason::Cloning {
                from: "b".into(),
                is_leader: true,
                is_synchronous: true
            }
        );
    }

    #[test]
    fn a_source_in_the_same_site_comes_first() {
        let source = |own: &str, clonefrom| {
            let case = replica().empty().with_cluster(|c| {
                for (name, member) in &mut c.members {
                    member.doc.site = Some(format!("site of {name}"));
                    member.doc.tags.clonefrom = clonefrom;
                }
            });
            let (view, _) = case.with_view(|v| v.me.site = Some(own.into())).build();
            let source = super::Source::choose(&view, view.cluster.get().unwrap(), false);
            source.unwrap().from.member.0
        };
        assert_eq!(source("site of b", true), "b", "the leader");
        assert_eq!(source("site of c", true), "c");
        assert_eq!(source("site of c", false), "b");
        assert_eq!(source("third", true), "c");
    }

    /// `a` has no data. `c` and `d` stream from the leader `b` without lag.
    fn offloading() -> Case {
        let case = replica().empty().with_cluster(|cluster| {
            let standby = cluster.members.get_mut(&"c".into()).unwrap();
            standby.doc.replication_state = Some("streaming".into());
            let mut other = standby.clone();
            other.name = "d".into();
            cluster.members.insert(other.name.clone(), other);
        });
        let lags = ["c", "d"].map(|name| (name.into(), StandbyLag::default()));
        case.with_member("b", |doc| doc.standbys = lags.into())
            .with_view(|view| view.settings.offload_clones = true)
    }

    /// The sources of the first four attempts, and the methods of the first.
    fn attempts(case: Case) -> (String, CloneMethods) {
        let failed = Operation::Clone {
            from: case.cluster.leader_member().unwrap().upstream().unwrap(),
            replace: false,
            methods: CloneMethods::Configured,
        };
        let case = case.ended(failed, OperationEnd::Failed("refused".into()));
        let (mut view, _) = case.build();
        let sources = [0, 1, 2, 3].map(|failures| {
            view.ended.as_mut().unwrap().failures = failures;
            view.random += 1;
            super::Source::choose(&view, view.cluster.get().unwrap(), false).unwrap()
        });
        let names = sources.iter().map(|source| source.from.member.as_str());
        (names.collect(), sources[0].methods)
    }

    #[test]
    fn an_offloaded_clone_tries_a_backup_each_standby_and_then_the_leader() {
        let expected = ("dcbd".to_owned(), CloneMethods::FreshBackupFirst);
        assert_eq!(attempts(offloading()), expected);
        let unset = offloading().with_view(|view| view.settings.offload_clones = false);
        assert_eq!(attempts(unset), ("bbbb".into(), CloneMethods::Configured));
    }

    #[test]
    fn an_unfit_standby_is_not_cloned() {
        let defects: [fn(&mut MemberDoc); 8] = [
            |doc| doc.replication_state = None,
            |doc| doc.timeline = Some(Timeline(7)),
            |doc| doc.state = "creating replica".into(),
            |doc| doc.delays_replay = true,
            |doc| doc.replay_held_up = true,
            |doc| doc.shutting_down = true,
            |doc| doc.tags = doc.tags.drained(),
            |doc| doc.trouble = Some("full disk".into()),
        ];
        for defect in defects {
            assert_eq!(attempts(offloading().with_member("d", defect)).0, "cbcb");
        }
        let lagging = offloading().with_member("b", |doc| {
            let lag = doc.standbys.get_mut(&"d".into()).unwrap();
            lag.replay.bytes = Lag::NORMAL_BYTES_MAX + 1;
        });
        assert_eq!(attempts(lagging).0, "cbcb");
    }

    #[test]
    fn a_synchronous_standby_is_the_last_standby_to_be_cloned() {
        let listing = |standby| {
            offloading()
                .with_view(|view| view.settings.sync.mode = SyncMode::On)
                .with_cluster(|cluster| cluster.sync = SyncSeen::Valid(key("b", standby)))
        };
        assert_eq!(attempts(listing("d")).0, "cdbc");
        assert_eq!(attempts(listing("c")).0, "dcbd");
        let only_leader = ("bbbb".to_owned(), CloneMethods::BasebackupOnly);
        assert_eq!(attempts(listing("a")), only_leader);
    }

    #[test]
    fn clonefrom_and_the_own_site_take_precedence_over_offloading() {
        let tagged = offloading().with_member("c", |doc| doc.tags.clonefrom = true);
        assert_eq!(attempts(tagged), ("cdbc".into(), CloneMethods::Configured));
        let beside = |names: &[&str]| {
            let case = offloading().with_view(|view| view.me.site = Some("east".into()));
            attempts(names.iter().fold(case, |case, name| {
                case.with_member(name, |doc| doc.site = Some("east".into()))
            }))
        };
        assert_eq!(beside(&["b"]), ("bdcb".into(), CloneMethods::Configured));
        assert_eq!(beside(&["b", "c"]).0, "cbdc");
        assert_eq!(beside(&[]).1, CloneMethods::FreshBackupFirst);
        assert_eq!(beside(&["b", "c", "d"]).1, CloneMethods::FreshBackupFirst);
    }
}
