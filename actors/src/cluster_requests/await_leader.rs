//! Waits for the result of a switchover or failover: a new leader, a rejection by the current
//! leader, or a timeout. Reads only the published status, which the DCS watcher keeps current.

use super::STATUS_POLL_INTERVAL;
use arc_swap::ArcSwap;
use pgherd_clock::timeout_without_progress;
use pgherd_messages::cluster_requests::{Reply, RequestFailover};
use pgherd_types::{
    Cluster, Error, FailoverKey, Instant, MemberName, NodeStatus, RefusedRequest, Revision, Role,
};
use std::time::Duration;

/// A request and the state of the cluster before it.
pub(super) struct Awaited {
    switchover: bool,
    asked: FailoverKey,
    leader_before: Option<MemberName>,
    revision_before: Option<Revision>,
    /// When that state was read. Earlier reads cannot reflect the result.
    known_at: Instant,
    written_at: Option<Instant>,
    /// The key's revision after the write, once observed.
    seen_revision: Option<Revision>,
}

/// Retrieves the leader's reason for rejecting a request.
pub(super) trait RefusalSource {
    async fn refused_request(&self) -> Option<RefusedRequest>;
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Seen {
    NewLeader(MemberName),
    Rejected,
    Nothing,
}

impl Awaited {
    /// Captures the cluster state before the key is written.
    pub(super) fn from_now(
        request: &RequestFailover,
        asked: FailoverKey,
        cluster: &Cluster,
        known_at: Instant,
    ) -> Self {
        Self {
            switchover: request.action == "switchover",
            asked,
            leader_before: cluster.leader.as_ref().map(|leader| leader.name.clone()),
            revision_before: cluster.failover.as_ref().map(|key| key.mod_revision),
            known_at,
            written_at: None,
            seen_revision: None,
        }
    }

    pub(super) fn written(self, at: Instant) -> Self {
        Self {
            written_at: Some(at),
            ..self
        }
    }

    fn observe(&mut self, cluster: &Cluster, read_at: Instant) -> Seen {
        if read_at < self.known_at {
            return Seen::Nothing;
        }
        let leader = cluster.leader.as_ref().map(|leader| &leader.name);
        if let Some(leader) = leader.filter(|leader| Some(*leader) != self.leader_before.as_ref()) {
            // The lock holder accepts writes only after its promotion.
            let role = cluster.leader_member().and_then(|member| member.doc.role);
            let is_promoted = matches!(
                role,
                Some(Role::Primary | Role::Promoted | Role::StandbyLeader)
            );
            return if is_promoted {
                Seen::NewLeader(leader.clone())
            } else {
                Seen::Nothing
            };
        }
        let key = cluster
            .failover
            .as_ref()
            .filter(|key| key.mod_revision.is_written_after(self.revision_before));
        if let Some(key) = key.filter(|key| self.is_ours(key)) {
            self.seen_revision = Some(key.mod_revision);
            return Seen::Nothing;
        }
        // A read from before the write cannot reflect its result.
        let reflects_write =
            self.seen_revision.is_some() || self.written_at.is_some_and(|at| read_at >= at);
        // Without a leader, the key may be gone because the next leader has already consumed it.
        if key.is_some() && reflects_write && leader.is_some() {
            Seen::Rejected
        } else {
            Seen::Nothing
        }
    }

    /// The leader replaces a requested site by a candidate.
    fn is_ours(&self, key: &FailoverKey) -> bool {
        key.leader == self.asked.leader
            && (key.candidate == self.asked.candidate || self.asked.site.is_some())
    }

    fn succeeded(&self, leader: &MemberName) -> Reply {
        let done = if self.switchover {
            "switched over"
        } else {
            "failed over"
        };
        match self
            .asked
            .candidate
            .as_ref()
            .filter(|candidate| *candidate != leader)
        {
            None => Reply::new(
                200,
                format!("Successfully {done} to \"{}\"", leader.as_str()),
            ),
            Some(candidate) => {
                let begin = if self.switchover {
                    "Switched"
                } else {
                    "Failed"
                };
                let (to, asked) = (leader.as_str(), candidate.as_str());
                Reply::new(
                    200,
                    format!("{begin} over to \"{to}\" instead of \"{asked}\""),
                )
            }
        }
    }

    /// Appends the leader's reason if it refers to this request. Tools treat certain phrases as
    /// success, so a reason that contains one is omitted.
    fn failed(&self, refused: Option<RefusedRequest>) -> Reply {
        let is_ours = |revision: Revision| match self.seen_revision {
            Some(seen) => revision == seen,
            None => revision.is_written_after(self.revision_before),
        };
        let sounds_like_success = |text: &Error| {
            ["switched over", "failed over"]
                .iter()
                .any(|word| text.to_string().contains(word))
        };
        let reason = refused.filter(|refused| {
            is_ours(refused.mod_revision) && !sounds_like_success(&refused.cause)
        });
        let reason_text = reason
            .map(|refused| format!(": {}", refused.cause))
            .unwrap_or_default();
        Reply::new(503, format!("{} failed{reason_text}", self.name()))
    }

    fn unknown(&self, timeout: Duration) -> Reply {
        let (name, seconds) = (self.name(), timeout.as_secs());
        let text = format!(
            "{name} status unknown after {seconds} seconds; operation may still be in progress"
        );
        Reply::new(503, text)
    }

    fn name(&self) -> &'static str {
        if self.switchover {
            "Switchover"
        } else {
            "Failover"
        }
    }
}

/// Waits for the result until the leader change has made no progress for `timeout`.
pub(super) async fn outcome(
    status: &ArcSwap<NodeStatus>,
    mut awaited: Awaited,
    leader: &impl RefusalSource,
    timeout: Duration,
) -> Reply {
    let result = async {
        loop {
            if let Some((cluster, read_at)) = &status.load_full().cluster {
                match awaited.observe(cluster, *read_at) {
                    Seen::NewLeader(leader) => return Some(leader),
                    Seen::Rejected => return None,
                    Seen::Nothing => {}
                }
            }
            tokio::time::sleep(STATUS_POLL_INTERVAL).await;
        }
    };
    let progress = async || status.load().leader_change_progress();
    match timeout_without_progress(timeout, result, progress).await {
        Some(Some(leader)) => awaited.succeeded(&leader),
        Some(None) => awaited.failed(leader.refused_request().await),
        None => awaited.unknown(timeout),
    }
}

#[cfg(test)]
mod tests;
