//! Distinguishes a failed leader from a broken link without a majority of the members. A voter that
//! suspects the leader challenges it: it keeps changing the heartbeat in its member key. A leader
//! that is alive and reaches the DCS responds by changing its own.
//!
//! The heartbeat is the field `pgherd_heartbeat`. The leader also changes it when it loses contact
//! with its voters. Every member key must have `pgherd_challenges`; otherwise only a majority can
//! confirm a failure.
//!
//! Like the majority, a challenge only prevents needless failovers. Safety depends on the fencing
//! votes and the takeover alone.

use super::available::{available, supports_challenges};
use super::challenge::HEARTBEAT_INTERVAL;
use crate::View;
use core::time::Duration;
use pgherd_types::{Cluster, Instant, MemberName, SyncName, millis};

/// A leader that cannot reach its voters responds for this long without reading a challenge. The
/// broken link may also have stalled its watch, if the DCS shares hosts with the members.
const UNPROMPTED_RESPONSE_TIME: Duration = Duration::from_secs(10);

/// The heartbeat for this node's member key, and when it changes next.
pub fn heartbeat(view: &View, now: Instant) -> (Option<u64>, Option<Instant>) {
    match view.cluster.get() {
        Some(cluster) if view.key_is_ours() => response(view, cluster, now),
        Some(cluster) if challenges(view, cluster) => {
            let challenge = view.early.challenge();
            // The time differs from the values of earlier challenges, and of earlier agents.
            let value = challenge.and_then(|it| it.value(now));
            let next = challenge.map(|it| it.due_at()).filter(|at| now < *at);
            (value.or(Some(now.as_millis())), next)
        }
        Some(_) | None => (None, None),
    }
}

fn challenges(view: &View, cluster: &Cluster) -> bool {
    let early = &view.early;
    let is_running = view.serving().is_some();
    early.suspects(early.probed_leader(), &view.settings)
        && is_running
        && supports_challenges(cluster)
        && !early.leader_has_resigned()
        && available(view, cluster).is_ok_and(|(leader, key)| {
            leader.name == *early.probed_leader()
                && key.standbys.contains(&SyncName::from(&view.me.name))
        })
}

/// The sum changes with every heartbeat of a voter, and with every unprompted one.
fn response(view: &View, cluster: &Cluster, now: Instant) -> (Option<u64>, Option<Instant>) {
    let key = cluster
        .sync
        .active()
        .filter(|_| supports_challenges(cluster));
    let unprompted = key
        .and_then(|key| view.early.voters_unreachable_since(key))
        .filter(|since| now < *since + UNPROMPTED_RESPONSE_TIME)
        .map(|since| {
            let elapsed = millis(now.since(since)) % millis(HEARTBEAT_INTERVAL);
            now.minus(Duration::from_millis(elapsed))
        });
    let others = cluster
        .members
        .values()
        .filter(|it| it.name != view.me.name && !cluster.is_deposed(it));
    let heartbeats = others.filter_map(|it| it.doc.heartbeat);
    let sum = heartbeats
        .chain(unprompted.map(Instant::as_millis))
        .reduce(u64::wrapping_add);
    (sum, unprompted.map(|at| at + HEARTBEAT_INTERVAL))
}

/// Has the leader resigned, or failed to respond to this voter's challenge?
pub(super) fn confirms_failure(view: &View, cluster: &Cluster, now: Instant) -> bool {
    let challenge = view.early.challenge();
    let has_succeeded = challenge.is_some_and(|it| it.has_succeeded(&view.settings, now));
    supports_challenges(cluster) && (has_succeeded || view.early.leader_has_resigned())
}

impl View {
    /// Compares `cluster` with the previous read, which the view must still hold.
    pub(crate) fn heartbeats_read(&mut self, cluster: &Cluster, now: Instant) {
        let of = |cluster: &Cluster, name: &MemberName| cluster.members.get(name)?.doc.heartbeat;
        let leader = self.early.probed_leader();
        let before = self.cluster.get().and_then(|it| of(it, leader));
        let has_responded = of(cluster, leader).is_some_and(|it| Some(it) != before);
        if let Some(challenge) = self.early.challenge_mut() {
            challenge.read(of(cluster, &self.me.name), now);
            if has_responded {
                challenge.leader_responded();
            }
        }
    }
}
