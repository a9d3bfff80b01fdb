//! Timelines that provably have no acknowledged commit.
//!
//! A member that is promoted briefly and fails leaves a timeline that no later leader continues.
//! Every leader writes the `sync` key before its promotion, so the winner of the next synchronous
//! election has all commits that were acknowledged on that timeline. If the winner is still on an
//! earlier one, there were none. This holds only for the last reserved timeline: an earlier one may
//! have been skipped by a manual failover.

use alloc::vec::Vec;
use pgherd_types::Timeline;

#[derive(Clone, Debug, Default)]
pub struct SkippedTimelines {
    /// The last reserved timeline when this node entered a synchronous election from an earlier one.
    pending: Option<Timeline>,
    abandoned: Vec<Timeline>,
}

impl SkippedTimelines {
    /// The timelines that this node has proven to be without acknowledged commits.
    pub fn abandoned(&self) -> &[Timeline] {
        &self.abandoned
    }

    pub fn election_entered(&mut self, skipped: Option<Timeline>) {
        self.pending = skipped;
    }

    /// This node has reserved the timeline after `previous`, whose primary can no longer resume.
    pub fn reserved_after(&mut self, previous: Option<Timeline>) {
        let skipped = self.pending.take();
        self.abandoned
            .extend(skipped.filter(|_| skipped == previous));
    }
}
