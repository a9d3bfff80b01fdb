//! Estimates the positions that the standbys would have if the leader failed now.
//!
//! An election compares positions that were sampled after the loss of the leader. The positions in
//! the member keys are up to `loop_wait` apart, so a prediction from them would count the WAL
//! written in between as lag. The prediction uses the lag that each upstream has measured instead.

use crate::View;
use crate::state::view::Seen;
use alloc::sync::Arc;
use pgherd_types::{Cluster, Lsn, Member, Now, PostgresState, Server};

/// A standby that receives WAL within this time keeps up. Which of these standbys is ahead changes
/// with every commit, so they are treated as equally advanced.
const KEEPS_UP_MS: u64 = 1000;

/// The view with the estimated position of each streaming member. Other members keep their own
/// position.
pub fn aligned(view: &View, now: Now) -> View {
    let mut aligned = view.clone();
    let (Some(cluster), Some(read_at)) = (view.cluster.get(), view.cluster.when()) else {
        return aligned;
    };
    let newest = newest_position(view, cluster);
    let mut estimated = Cluster::clone(cluster);
    for (name, lag) in cluster.measured_lags() {
        let keeps_up = lag.receive.ms_at(now.wall) < KEEPS_UP_MS
            && lag.receive.bytes <= view.settings.maximum_lag_on_failover;
        // Zero would mean that the position is unknown.
        let received = match keeps_up {
            true => newest,
            false => Lsn(cluster
                .status
                .optime
                .0
                .saturating_sub(lag.receive.bytes)
                .max(1)),
        };
        if let Some(member) = estimated.members.get_mut(name) {
            let doc = &mut member.doc;
            (doc.xlog_location, doc.receive_lsn) = (Some(received), Some(received));
            doc.replay_lsn = doc.replay_lsn.map(|replayed| replayed.min(received));
        }
        if *name == view.me.name
            && let Some(postgres) = view.postgres.get()
        {
            let mut postgres = PostgresState::clone(postgres);
            if let Server::Running(running) = &mut postgres.server
                && running.streaming
            {
                (running.received, running.replayed) = (received, running.replayed.min(received));
            }
            let observed_at = postgres.observed_at;
            aligned.postgres = Seen::At(Arc::new(postgres), observed_at);
        }
    }
    aligned.cluster = Seen::At(Arc::new(estimated), read_at);
    aligned
}

/// The highest position that the leader is known to have reached.
fn newest_position(view: &View, cluster: &Cluster) -> Lsn {
    let timeline = cluster.leader_member().and_then(|it| it.doc.timeline);
    let members = cluster.members.values();
    let published = members
        .filter(|it| it.doc.timeline == timeline)
        .map(Member::position);
    let running = view.serving();
    let own = running
        .filter(|it| it.timeline == timeline)
        .and_then(|it| it.position());
    published.chain(own).fold(cluster.status.optime, Lsn::max)
}
