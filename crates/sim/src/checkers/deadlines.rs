//! L10 to L12: an outage ends while its fault lasts. L1 applies only after all faults are healed,
//! so it accepts a cluster that waits for the failed primary or for a query.

use crate::world::World;

#[derive(Copy, Clone, Debug)]
pub struct Deadline {
    pub violation: &'static str,
    pub since: u64,
    pub within: u64,
    /// The new primary must be another node than this one.
    pub excluded: Option<usize>,
    /// The new primary must acknowledge a commit.
    pub needs_commit: bool,
}

impl World {
    pub(super) fn check_deadlines(&mut self) {
        for deadline in std::mem::take(&mut self.checks.deadlines) {
            if self.is_met(&deadline) {
                continue;
            }
            self.checks.deadlines.push(deadline);
            if self.now > deadline.since + deadline.within {
                let cause = |n: usize| format!("n{}: {}", n + 1, self.describe_decision(n));
                let reasons: Vec<String> = (0..self.nodes.len()).map(cause).collect();
                let (violation, within) = (deadline.violation, deadline.within);
                self.fail(format!(
                    "{violation} within {within} ms: {}",
                    reasons.join("; ")
                ));
            }
        }
    }

    /// The leader, if its server accepts connections and responds.
    pub fn responsive_primary(&self) -> Option<usize> {
        self.serving()
            .filter(|n| self.nodes[*n].pg.stalled_until <= self.now)
    }

    fn is_met(&self, deadline: &Deadline) -> bool {
        let primary = self
            .responsive_primary()
            .filter(|n| deadline.excluded != Some(*n));
        primary
            .and_then(|n| self.nodes[n].pg.data.as_ref())
            .is_some_and(|data| {
                // A start and a promotion both end with a checkpoint.
                let acknowledged = self.ledger.acknowledged.get(&data.timeline);
                !deadline.needs_commit || acknowledged > Some(&data.checkpoint.1)
            })
    }
}
