//! Determines whether early failover is available.

use crate::View;
use alloc::string::{String, ToString};
use core::fmt;
use pgherd_types::{Cluster, LeaderKey, Member, MemberName, Settings, SyncKey, SyncMode};

/// A majority of all members, counting the leader, must find the leader unresponsive.
const MEMBERS_MIN: usize = 3;

/// Why early failover is unavailable, so that a failover waits for the lease to expire.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Unavailable {
    Disabled,
    MaintenanceMode,
    StandbyCluster,
    NotSynchronous,
    /// The `sync` key does not name the current leader, or lists no standby.
    NoVoters,
    /// This member cannot give a fencing vote, or could not be fenced by votes as the old leader.
    Unsupported(MemberName),
    /// Without a third member, a failed leader cannot be distinguished from a network partition.
    TooFewMembers,
    /// The keys may be outdated until the leader has rewritten them.
    DcsRolledBack,
    /// The cluster has no leader, or its leader key is not attached to a lease.
    NoLeader,
}

impl fmt::Display for Unavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disabled => f.write_str("early_failover is off"),
            Self::MaintenanceMode => f.write_str("maintenance mode is on"),
            Self::StandbyCluster => f.write_str("this is a standby cluster"),
            Self::NotSynchronous => f.write_str("synchronous_mode is off"),
            Self::NoVoters => f.write_str("the sync key lists no standby for the current leader"),
            Self::Unsupported(member) => write!(
                f,
                "{member} does not support early failover, which requires pgherd, a DCS API with \
                 transactions, a recent minor release of PostgreSQL 13 or later, and a \
                 synchronous_commit level that waits for standbys"
            ),
            Self::TooFewMembers => f.write_str("the cluster has fewer than three members"),
            Self::DcsRolledBack => f.write_str("the DCS has gone back in time"),
            Self::NoLeader => f.write_str("the cluster has no leader"),
        }
    }
}

/// Returns the leader key and the `sync` key on which an early failover would be based.
pub fn available<'c>(
    view: &View,
    cluster: &'c Cluster,
) -> Result<(&'c LeaderKey, &'c SyncKey), Unavailable> {
    if let Some(cause) = disabled_by(&view.settings) {
        return Err(cause);
    }
    if view.rollback().is_some() {
        return Err(Unavailable::DcsRolledBack);
    }
    let leader = cluster.leader.as_ref().filter(|key| key.lease.is_some());
    let leader = leader.ok_or(Unavailable::NoLeader)?;
    let names_leader = |key: &&SyncKey| key.has_standbys_of(&leader.name);
    let is_ours = !view.system_id_changed(cluster);
    let key = cluster.sync.active().filter(names_leader);
    let key = key.filter(|_| is_ours).ok_or(Unavailable::NoVoters)?;
    if !cluster.members.contains_key(&leader.name) {
        return Err(Unavailable::Unsupported(leader.name.clone()));
    }
    if cluster.members.len() < MEMBERS_MIN {
        return Err(Unavailable::TooFewMembers);
    }
    match cluster.members.values().find(|it| !it.doc.early_failover) {
        Some(member) => Err(Unavailable::Unsupported(member.name.clone())),
        None => Ok((leader, key)),
    }
}

pub(crate) fn is_available(view: &View) -> bool {
    let cluster = view.cluster.get();
    cluster.is_some_and(|cluster| available(view, cluster).is_ok())
}

/// Does any member run Patroni, or a pgherd release without early failover? That rules out an early
/// failover. Any other member may gain support at any moment, before its member key shows it.
pub(crate) fn has_older_agent(cluster: &Cluster) -> bool {
    let is_older = |member: &Member| member.doc.slot.is_none() && !member.doc.early_failover;
    cluster.members.values().any(is_older)
}

/// Returns the cluster-wide setting that disables early failover, if any.
pub(super) fn disabled_by(settings: &Settings) -> Option<Unavailable> {
    match settings {
        _ if !settings.early_failover => Some(Unavailable::Disabled),
        _ if settings.pause => Some(Unavailable::MaintenanceMode),
        _ if settings.standby_cluster.is_some() => Some(Unavailable::StandbyCluster),
        _ if settings.sync_mode() == SyncMode::Off => Some(Unavailable::NotSynchronous),
        _ => None,
    }
}

/// Why a failover must wait for the lease to expire; `None` if early failover is available.
pub fn obstacle(view: &View) -> Option<String> {
    // No change to the members or to the synchronous mode would help, so this cause comes first.
    if view.settings.early_failover && !view.me.early_failover {
        return Some(alloc::format!(
            "the {} API in use has no transactions, which early failover requires",
            view.me.store
        ));
    }
    let Some(cluster) = view.cluster.get() else {
        return Some(Unavailable::NoLeader.to_string());
    };
    match available(view, cluster) {
        Ok(_) => missing_majority(cluster),
        Err(unavailable) => Some(unavailable.to_string()),
    }
}

/// A failed former primary counts as a member until its key expires, but confirms no failure.
fn missing_majority(cluster: &Cluster) -> Option<String> {
    let deposed = || cluster.members.values().filter(|it| cluster.is_deposed(it));
    let name = &deposed().next()?.name;
    let standbys = cluster.members.len() - 1 - deposed().count();
    (2 * standbys <= cluster.members.len()).then(|| {
        alloc::format!(
            "without the former primary {name}, too few members remain to confirm a failure"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::*;
    use pgherd_types::Revision;

    #[test]
    fn a_store_without_transactions_is_reported_instead_of_a_member() {
        let case = replica().with_view(|v| {
            (v.settings.early_failover, v.me.early_failover) = (true, false);
            v.settings.sync.mode = SyncMode::On;
            v.me.store = pgherd_types::StoreDescription::new("Kubernetes", String::new());
        });
        assert_eq!(
            obstacle(&case.build().0).as_deref(),
            Some("the Kubernetes API in use has no transactions, which early failover requires")
        );
    }

    #[test]
    fn early_failover_is_unavailable_with_two_members() {
        let case = replica()
            .with_view(|v| {
                v.settings.early_failover = true;
                v.settings.sync.mode = SyncMode::On;
            })
            .with_cluster(|c| {
                c.members.remove(&"c".into());
                c.sync = pgherd_types::SyncSeen::Valid(SyncKey {
                    mod_revision: Revision::new(7),
                    leader: Some("b".into()),
                    quorum: 0,
                    standbys: ["a".into()].into(),
                });
            });
        let (view, _) = case.build();
        let cause = available(&view, view.cluster.get().unwrap()).err();
        assert_eq!(cause, Some(Unavailable::TooFewMembers));
    }
}
