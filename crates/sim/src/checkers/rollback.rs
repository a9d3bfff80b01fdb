//! How long a member may distrust the keys after the simulator has set the DCS back in time.

use crate::world::World;
use pgherd_types::{Cluster, Instant, Lsn, Timeline};

#[derive(Debug, Default)]
pub struct RollbackEvidence {
    /// When the DCS last went back in time, on the node's clock.
    happened_at: Option<Instant>,
    /// The published position in the last read since then.
    position: Option<(Timeline, Lsn)>,
    /// The node has since seen a leader publish a later position, and no report of the rollback.
    is_repaired: bool,
}

impl RollbackEvidence {
    /// The highest timeline that members report as lost. Without a real rollback, a report is no
    /// evidence.
    pub fn reported_timeline(&self, cluster: &Cluster) -> Option<Timeline> {
        self.happened_at?;
        let members = cluster.members.values();
        members.filter_map(|it| it.doc.dcs_rollback).max()
    }

    pub fn cluster_read(&mut self, cluster: &Cluster, read_at: Instant) {
        if self.happened_at.is_none_or(|at| read_at <= at) {
            return;
        }
        let published = cluster.status.published_by.as_ref();
        let position = published.map(|(_, timeline)| (*timeline, cluster.status.optime));
        let before = std::mem::replace(&mut self.position, position);
        let has_advanced = cluster.leader.is_some() && before.is_some() && before < position;
        self.is_repaired =
            (self.is_repaired || has_advanced) && self.reported_timeline(cluster).is_none();
    }
}

impl World {
    pub fn note_rollback(&mut self) {
        for n in 0..self.nodes.len() {
            self.checks.evidence[n].durable.rollback = RollbackEvidence {
                happened_at: Some(self.local(n)),
                ..RollbackEvidence::default()
            };
        }
    }

    /// After a rollback, every member but the last primary needs the positions of all others.
    pub(super) fn lacks_positions_after_rollback(&self, n: usize) -> bool {
        let evidence = self.evidence(n);
        let rollback = &evidence.durable.rollback;
        let was_last_primary = evidence.primary_on.is_some()
            && evidence.primary_on >= evidence.durable.highest_timeline;
        rollback.happened_at.is_some()
            && !rollback.is_repaired
            && !was_last_primary
            && !(0..self.nodes.len()).all(|m| m == n || self.responds_to_probe(m, n))
    }
}
