//! Determines whether early failover is available.
//!
//! All of the following must hold. Otherwise a failover waits for the lease to expire.
//!
//! - `early_failover` and a synchronous mode are on, and the `sync` key names the leader and at
//!   least one standby.
//! - The cluster is not in maintenance mode, is not a standby cluster, and its DCS has not gone
//!   back in time.
//! - The DCS is not etcd v2, which cannot perform the takeover. Kubernetes needs two writes
//!   (`crates/dcs/src/kubernetes/takeover.rs`).
//! - The leader's member key exists. On Consul it is missing while the leader has no session.
//! - Every member key has `pgherd_early_failover`.
//! - There are at least three members, or two that both support challenges.
//!
//! A member publishes `pgherd_early_failover` only if its `synchronous_commit` waits for standbys
//! and it runs PostgreSQL 13 or later. Minor releases that can skip the synchronous wait just after
//! a start are excluded (docs/limitations.md). The member must also have read the `early_failover`
//! setting, so that a partitioned leader is never replaced under rules that it does not know are in
//! force.

use crate::View;
use alloc::string::{String, ToString};
use pgherd_types::{Cluster, LeaderKey, Member, MemberName, Settings, SyncKey, SyncMode, SyncName};

/// Without challenges, a majority of all members, counting the leader, must confirm its failure.
const MEMBERS_MIN: usize = 3;

/// Why early failover is unavailable, so that a failover waits for the lease to expire.
#[derive(Clone, PartialEq, Eq, Debug, derive_more::Display)]
pub enum Unavailable {
    #[display("early_failover is off")]
    Disabled,
    #[display("maintenance mode is on")]
    MaintenanceMode,
    #[display("this is a standby cluster")]
    StandbyCluster,
    #[display("synchronous_mode is off")]
    NotSynchronous,
    /// The `sync` key does not name the current leader, or lists no standby.
    #[display("the sync key lists no standby for the current leader")]
    NoVoters,
    /// This member cannot give a fencing vote, or could not be fenced by votes as the old leader.
    #[display(
        "{_0} does not support early failover, which requires pgherd, a DCS API with \
                 transactions, a recent minor release of PostgreSQL 13 or later, and a \
                 synchronous_commit level that waits for standbys"
    )]
    Unsupported(MemberName),
    /// No majority could confirm a failure, and this member does not support challenges.
    #[display(
        "too few members are running to confirm a failure, and the agent of {_0} \
                 cannot use the DCS for that"
    )]
    NoChallenges(MemberName),
    /// Too few of the standbys in the `sync` key could vote, or none could be promoted.
    #[display("too few synchronous standbys are running or eligible")]
    VotersMissing,
    /// A voter is bound by a failsafe acknowledgement, and may have the most WAL.
    #[display(
        "the leader has not yet released a synchronous standby from its failsafe \
                 acknowledgement"
    )]
    FailsafeHold,
    /// The DCS cannot perform the takeover.
    #[display("the {_0} API in use has no transactions, which early failover requires")]
    NoTransactions(&'static str),
    /// The keys may be outdated until the leader has rewritten them.
    #[display("the DCS has gone back in time")]
    DcsRolledBack,
    /// The cluster has no leader, or its leader key is not attached to a lease.
    #[display("the cluster has no leader")]
    NoLeader,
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
    match cluster.doc_of(&leader.name) {
        None => return Err(Unavailable::Unsupported(leader.name.clone())),
        // It would never be stopped.
        Some(doc) if doc.pause => return Err(Unavailable::MaintenanceMode),
        Some(_) => {}
    }
    if let Some(member) = cluster.members.values().find(|it| !it.doc.early_failover) {
        return Err(Unavailable::Unsupported(member.name.clone()));
    }
    match without_challenges(cluster) {
        _ if cluster.members.len() == 1 => Err(Unavailable::VotersMissing),
        Some(name) if cluster.members.len() < MEMBERS_MIN => {
            Err(Unavailable::NoChallenges(name.clone()))
        }
        _ => Ok((leader, key)),
    }
}

/// An agent of an older release would neither respond to a challenge nor expect its outcome.
pub(super) fn supports_challenges(cluster: &Cluster) -> bool {
    without_challenges(cluster).is_none()
}

fn without_challenges(cluster: &Cluster) -> Option<&MemberName> {
    let mut members = cluster.members.values();
    members
        .find(|it| !it.doc.supports_challenges)
        .map(|it| &it.name)
}

pub(crate) fn is_available(view: &View) -> bool {
    let cluster = view.cluster.get();
    cluster.is_some_and(|cluster| available(view, cluster).is_ok())
}

/// Early failover is available, and one of the voters may be promoted.
pub(super) fn has_successor(view: &View) -> bool {
    view.cluster.get().is_some_and(|cluster| {
        let mut eligible = cluster.members.values().filter(|it| it.doc.is_eligible());
        available(view, cluster)
            .is_ok_and(|(_, key)| eligible.any(|it| key.standbys.contains(&(&it.name).into())))
    })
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
    expected(view).err().map(|cause| cause.to_string())
}

/// The command or action that removes the obstacle, unless it is temporary or inherent.
pub fn remedy(view: &View) -> Option<String> {
    Some(match expected(view).err()? {
        Unavailable::Disabled => "pgherd edit-config -s early_failover=true".into(),
        Unavailable::MaintenanceMode => "pgherd resume".into(),
        Unavailable::NotSynchronous => "pgherd edit-config -s synchronous_mode=true".into(),
        Unavailable::NoVoters | Unavailable::VotersMissing => {
            "start a replica without the tags nosync and nofailover".into()
        }
        Unavailable::Unsupported(member) => format!(
            "on {member}, install current releases of pgherd and PostgreSQL, and set \
             synchronous_commit to on"
        ),
        Unavailable::NoChallenges(member) => format!("upgrade pgherd on {member}"),
        Unavailable::NoTransactions(_) => {
            "move the cluster to etcd's v3 API; see \"Changing the DCS\" in the manual".into()
        }
        Unavailable::StandbyCluster
        | Unavailable::FailsafeHold
        | Unavailable::DcsRolledBack
        | Unavailable::NoLeader => {
            return None;
        }
    })
}

/// Like `available`, but also requires enough members for a takeover to succeed.
fn expected(view: &View) -> Result<(), Unavailable> {
    // No change to the members or to the synchronous mode would help, so this cause comes first.
    if view.settings.early_failover && !view.me.early_failover {
        return Err(Unavailable::NoTransactions(view.me.store.name()));
    }
    let cluster = view.cluster.get().ok_or(Unavailable::NoLeader)?;
    let (leader, key) = available(view, cluster)?;
    // A failed former primary counts as a member until its key expires, but confirms no failure.
    let standbys = cluster
        .members
        .values()
        .filter(|it| it.name != leader.name && !cluster.is_deposed(it));
    let voters = standbys
        .clone()
        .filter(|it| key.standbys.contains(&SyncName::from(&it.name)));
    match without_challenges(cluster) {
        Some(name) if 2 * standbys.count() <= cluster.members.len() => {
            Err(Unavailable::NoChallenges(name.clone()))
        }
        _ if voters.clone().count() <= key.quorum as usize => Err(Unavailable::VotersMissing),
        _ if !voters.clone().any(|it| it.doc.is_eligible()) => Err(Unavailable::VotersMissing),
        _ if voters.clone().any(|it| it.doc.failsafe_hold) => Err(Unavailable::FailsafeHold),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::*;

    #[test]
    fn a_store_without_transactions_is_reported_instead_of_a_member() {
        let case = replica().with_view(|v| {
            (v.settings.early_failover, v.me.early_failover) = (true, false);
            v.settings.sync.mode = SyncMode::On;
            v.me.store = pgherd_types::StoreDescription::new("etcd", String::new());
        });
        assert_eq!(
            obstacle(&case.build().0).as_deref(),
            Some("the etcd API in use has no transactions, which early failover requires")
        );
    }

    #[test]
    fn an_early_failover_is_expected_only_if_a_voter_can_be_promoted() {
        let is_expected = |nofailover| {
            let case = replica().with_view(|v| {
                (v.settings.early_failover, v.me.early_failover) = (true, true);
                v.settings.sync.mode = SyncMode::On;
            });
            let case = case.with_cluster(|cluster| {
                cluster.sync = pgherd_types::SyncSeen::Valid(SyncKey {
                    leader: Some("b".into()),
                    standbys: ["c".into()].into(),
                    ..SyncKey::default()
                });
                for Member { name, doc, .. } in cluster.members.values_mut() {
                    doc.early_failover = true;
                    doc.tags.nofailover = nofailover && name.as_str() == "c";
                }
            });
            expected(&case.build().0).is_ok()
        };
        assert!(is_expected(false));
        assert!(!is_expected(true));
    }
}
