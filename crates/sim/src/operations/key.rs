//! The writes of cluster operations.

use crate::dcs::Kind;
use crate::etcd::next_revision;
use crate::world::World;
use pgherd_types::{
    Cluster, ClusterOperation, DcsWrite, Initialize, MemberRecords, StatusKey, SyncKey, SyncSeen,
    SystemChange,
};

/// Is the key still at the revision from which this value was derived?
pub fn is_unchanged(cluster: &Cluster, operation: &ClusterOperation) -> bool {
    cluster.operation_revision == operation.revision
}

pub fn shows(cluster: &Cluster, operation: &ClusterOperation) -> bool {
    let found = cluster.operation.as_ref();
    found.is_some_and(|it| (it.id, &it.plan) == (operation.id, &operation.plan))
}

pub fn put(cluster: &mut Cluster, operation: &ClusterOperation) {
    let revision = Some(next_revision(cluster));
    cluster.operation_revision = revision;
    cluster.operation = Some(ClusterOperation {
        revision,
        ..operation.clone()
    });
}

pub fn put_records(cluster: &mut Cluster, records: &MemberRecords) {
    cluster.records = MemberRecords {
        revision: Some(next_revision(cluster)),
        ..records.clone()
    };
    cluster.hide_removed_members();
}

/// The transaction that commits or reverts a major upgrade.
pub fn change_system(cluster: &mut Cluster, change: &SystemChange) {
    put(cluster, &change.operation);
    cluster.initialize = Some(Initialize::Done(change.system_id));
    if let Some(write) = &change.sync {
        cluster.sync = SyncSeen::Valid(SyncKey {
            mod_revision: next_revision(cluster),
            leader: Some(write.leader.clone()),
            quorum: write.quorum,
            standbys: write.standbys.clone(),
        });
    }
    (cluster.history, cluster.timeline_reserved, cluster.failover) = (None, None, None);
    (cluster.status, cluster.status_is_leaders) = (StatusKey::default(), false);
}

impl World {
    /// Is node `n` waiting for the outcome of that transaction?
    pub(super) fn is_changing_system(&self, n: usize) -> bool {
        let mut calls = self.nodes[n].agent.iter().flat_map(|agent| &agent.calls);
        calls.any(|call| matches!(&call.kind, Kind::Write(it) if matches!(**it, DcsWrite::ChangeSystem(_))))
    }
}
