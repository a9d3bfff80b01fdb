//! A1 to A5: no member makes a claim that has been false for longer than news takes to arrive. The
//! truth comes from the ledger and the data directories alone.

use crate::checkers::exemptions::Exemption;
use crate::network::End;
use crate::postgres::Proc;
use crate::world::World;
use std::collections::BTreeMap;

/// Added to the time for one poll and one timeout.
const NEWS_MARGIN_MS: u64 = 5000;
/// While a claim is false, the members are queried at this interval.
const QUERY_INTERVAL_MS: u64 = 2000;
/// A claim about commits can precede them: the first may complete this long after an outage has ended,
/// and the last this long after one has begun.
const COMMIT_DELAY_MS: u64 = 4000;

#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Claim {
    /// A1: "Data loss possible: no".
    NoDataLoss,
    /// A2: "Healthy: yes".
    Healthy,
    /// A3: this node passes `/replica`.
    Replica(usize),
    /// A4: "Writes fail".
    WritesFail,
    /// A5: this node passes `/replica`, so the primary's commits can reach it.
    Connected(usize),
}

#[derive(Debug, Default)]
pub struct Statements {
    false_since: BTreeMap<Claim, u64>,
    /// The number of acknowledged commits at the last tick.
    commits: u64,
    queried_at: u64,
    /// Since when each node has been making a false claim about commits, and when it last did.
    about_commits: BTreeMap<(usize, Claim), (u64, u64)>,
}

impl World {
    /// The claims to check now. Called after the clients have written.
    pub fn false_claims(&mut self) -> Vec<Claim> {
        let replicas = (0..self.nodes.len()).flat_map(|n| [Claim::Replica(n), Claim::Connected(n)]);
        for claim in [Claim::NoDataLoss, Claim::Healthy, Claim::WritesFail]
            .into_iter()
            .chain(replicas)
        {
            let is_true = self.is_true(claim);
            let false_since = &mut self.checks.statements.false_since;
            match is_true {
                true => _ = false_since.remove(&claim),
                false => _ = false_since.entry(claim).or_insert(self.now),
            }
        }
        let (now, news_ms, ttl_ms) = (self.now, self.news_ms(), self.ms(self.setup.settings.ttl));
        let statements = &mut self.checks.statements;
        statements.commits = self.ledger.commits;
        if now < statements.queried_at + QUERY_INTERVAL_MS {
            return Vec::new();
        }
        let previous = std::mem::replace(&mut statements.queried_at, now);
        statements
            .about_commits
            .retain(|_, (_, last)| *last == previous);
        let overdue = (statements.false_since.iter()).filter(|(claim, since)| match claim {
            // One `ttl` for a failsafe acknowledgement or a connection to end, and one without evidence.
            Claim::Connected(_) => now > *since + news_ms + 2 * ttl_ms,
            _ => now > *since + news_ms,
        });
        overdue.map(|(claim, _)| *claim).collect()
    }

    /// Node `n` has made a claim from `false_claims`.
    pub fn check_statement(&mut self, n: usize, claim: Claim, text: &str) {
        if matches!(claim, Claim::Healthy | Claim::WritesFail) {
            let stated = &mut self.checks.statements.about_commits;
            let (since, last) = stated.entry((n, claim)).or_insert((self.now, self.now));
            *last = self.now;
            if self.now < *since + COMMIT_DELAY_MS {
                return;
            }
        }
        let violation = match claim {
            Claim::NoDataLoss => "A1: no running standby has had every commit",
            Claim::Healthy => "A2: no commit has completed",
            Claim::WritesFail => "A4: commits have completed",
            Claim::Replica(_) => "A3: the node has had data from an abandoned timeline",
            Claim::Connected(_) => "A5: the node has reached neither the DCS nor another node",
        };
        match self.statement_exemption(n, claim) {
            Some(exemption) => self.note_exemption(exemption),
            None => {
                let false_ms = self.now - self.checks.statements.false_since[&claim];
                self.fail(format!(
                    "{violation} for {false_ms} ms, but n{} states: {text}",
                    n + 1
                ));
            }
        }
    }

    fn news_ms(&self) -> u64 {
        let settings = &self.setup.settings;
        self.ms(settings.loop_wait + settings.retry_timeout) + NEWS_MARGIN_MS
    }

    fn is_true(&self, claim: Claim) -> bool {
        let data = |n: usize| self.nodes[n].pg.data.as_ref();
        match claim {
            Claim::NoDataLoss => (self.nodes.iter()).any(|node| {
                let survives = node.up && node.pg.proc != Proc::Stopped && !node.pg.writable;
                survives && (node.pg.data.iter()).any(|data| self.ledger.is_within(data))
            }),
            // A standby cluster has no commits of its own.
            Claim::Healthy => {
                self.ledger.commits > self.checks.statements.commits || self.config.standby_cluster
            }
            Claim::WritesFail => self.ledger.commits == self.checks.statements.commits,
            Claim::Replica(n) => {
                let both = data(n).zip(self.serving().and_then(data));
                both.is_none_or(|(standby, primary)| standby.on_history_of(primary))
            }
            Claim::Connected(n) => {
                let others = (0..self.nodes.len()).filter(|m| *m != n).map(End::Node);
                let mut ends = others.chain([End::Etcd]);
                self.nodes[n].me.tags.nostream
                    || self.config.standby_cluster
                    || ends.any(|other| self.net.both(End::Node(n), other))
            }
        }
    }

    fn statement_exemption(&self, n: usize, claim: Claim) -> Option<Exemption> {
        let evidence = self.evidence(n);
        let is_uninformed = evidence.dcs_is_lost
            || evidence.leader != self.etcd.cluster.leader
            || !self.net.both(End::Node(n), End::Etcd);
        let nodes = || 0..self.nodes.len();
        let has_undetectable_restore = nodes().any(|m| self.has_hidden_restore(m));
        match claim {
            Claim::Replica(_) if is_uninformed => Some(Exemption::IsolatedReplica),
            Claim::Replica(standby) => nodes()
                .filter(|m| self.nodes[*m].pg.writable && self.is_on_history_of(standby, *m))
                .find_map(|m| self.split_brain_exemption(m)),
            Claim::NoDataLoss if self.checks.guarantee.key_is_restored => {
                Some(Exemption::RestoredSyncKey)
            }
            Claim::NoDataLoss if has_undetectable_restore => Some(Exemption::RestoredVoter),
            Claim::WritesFail => nodes()
                .filter(|m| self.nodes[*m].pg.writable)
                .find_map(|m| self.split_brain_exemption(m)),
            _ => None,
        }
    }
}
