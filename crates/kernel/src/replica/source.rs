//! Chooses where a new data directory comes from.
//!
//! An election assumes that a member of the `sync` key still has every commit that it has
//! acknowledged. A replica or a backup may lack some of them. While the key lists a member, its
//! only source is therefore `pg_basebackup` of the primary: the clone does not accept connections
//! before it has all WAL up to the end of that backup. A member without data has no position, and
//! so is neither a candidate nor a voter. The rule needs no state, and other members need not know
//! it.

use crate::{Reason, View};
use alloc::vec::Vec;
use pgherd_types::{Cluster, Member, Operation, Role, SyncMode, SyncName, Upstream};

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
    /// A custom method is not used, because it may restore a backup instead of reading `from`.
    basebackup_only: bool,
    is_synchronous: bool,
}

impl Source {
    /// A random running replica with the tag `clonefrom`, otherwise the leader once it is running.
    /// Sources in this node's site come first. Each failure moves on to the next source.
    pub fn choose(view: &View, cluster: &Cluster, from_leader: bool) -> Option<Self> {
        // The key may have changed during a DCS outage.
        let may_be_listed =
            view.dcs_lost_since.is_some() && view.settings.sync_mode() != SyncMode::Off;
        let is_synchronous = may_be_listed || is_in_sync_key(view, cluster);
        let basebackup_only = from_leader || is_synchronous;
        let replicas = if basebackup_only {
            Vec::new()
        } else {
            clonefrom_replicas(view, cluster)
        };
        // A base backup of a leader that is still in recovery covers only the replayed WAL.
        let leader = cluster
            .leader_member()
            .filter(|leader| leader.doc.is_running())
            .filter(|leader| !is_synchronous || leader.doc.role == Some(Role::Primary))
            .and_then(Member::upstream);
        let mut sources: Vec<_> = replicas.into_iter().map(|from| (from, false)).collect();
        sources.extend(leader.map(|from| (from, true)));
        if let Some(site) = view.me.site.as_deref() {
            sources.sort_by_key(|(from, _)| {
                let mut local = cluster.members_in(site);
                !local.any(|member| member.name == from.member)
            });
        }
        let failures = view
            .ended
            .as_ref()
            .filter(|e| matches!(e.operation, Operation::Clone { .. }))
            .map_or(0, |e| e.failures);
        let index = failures as usize % sources.len().max(1);
        let (from, is_leader) = sources.into_iter().nth(index)?;
        Some(Self {
            from,
            is_leader,
            basebackup_only,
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
            basebackup_only: self.basebackup_only,
        }
    }
}

/// The usable replicas, starting at a random one.
fn clonefrom_replicas(view: &View, cluster: &Cluster) -> Vec<Upstream> {
    let leader = cluster.leader.as_ref().map(|l| &l.name);
    let leader_timeline = cluster
        .leader_member()
        .and_then(|leader| leader.doc.timeline);
    let usable = |m: &&Member| {
        // A replica that is not on the leader's timeline may never reach it.
        (leader_timeline.is_none() || m.doc.timeline == leader_timeline)
            && m.doc.tags.clonefrom
            && m.doc.is_running()
            && m.name != view.me.name
            && Some(&m.name) != leader
    };
    let members = cluster.members.values().filter(usable);
    let mut replicas: Vec<Upstream> = members.filter_map(Member::upstream).collect();
    let offset = view.random as usize % replicas.len().max(1);
    replicas.rotate_left(offset);
    replicas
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
                operation:
                    Operation::Clone {
                        from,
                        basebackup_only,
                        ..
                    },
                ..
            } => (from.member.0, basebackup_only),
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
}
