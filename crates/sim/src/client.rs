//! The ledger of the client, which writes to any server that accepts writes. The acknowledged
//! commits of a timeline form a prefix of its WAL, so one position per timeline is a complete
//! record.

use crate::postgres::Data;
use pgherd_types::Timeline;
use std::collections::BTreeMap;

/// The acknowledged commits.
#[derive(Debug, Default)]
pub struct Ledger {
    /// The end of the last acknowledged commit on each timeline.
    pub acknowledged: BTreeMap<Timeline, u64>,
    /// The number of acknowledged commits.
    pub commits: u64,
    /// The timeline of the newest primary.
    newest: Timeline,
}

impl Ledger {
    /// Records an acknowledged commit. Returns false if its timeline has been superseded.
    pub fn acknowledge(&mut self, timeline: Timeline, end: u64) -> bool {
        self.commits += 1;
        if timeline < self.newest {
            // A deposed primary could not be fenced, so its commits are lost immediately.
            return false;
        }
        let last = self.acknowledged.entry(timeline).or_default();
        *last = end.max(*last);
        true
    }
    /// Drops the commits that a new primary lacks, so that a loss is counted only once. Returns
    /// whether any were lost.
    pub fn continue_from(&mut self, primary: &Data) -> bool {
        self.newest = self.newest.max(primary.timeline);
        let before = self.acknowledged.clone();
        for (timeline, end) in &mut self.acknowledged {
            *end = primary.end_on(*timeline).min(*end);
        }
        before != self.acknowledged
    }
    /// Does this data directory have every acknowledged commit?
    pub fn is_within(&self, data: &Data) -> bool {
        let mut commits = self.acknowledged.iter();
        commits.all(|(timeline, end)| data.end_on(*timeline) >= *end)
    }
    /// The first timeline on which `has` holds an acknowledged commit that `lacks` does not.
    pub fn missing(&self, has: &Data, lacks: &Data) -> Option<(Timeline, u64, u64)> {
        self.acknowledged.iter().find_map(|(timeline, end)| {
            let (there, here) = (
                has.end_on(*timeline).min(*end),
                lacks.end_on(*timeline).min(*end),
            );
            (here < there).then_some((*timeline, here, there))
        })
    }
}
