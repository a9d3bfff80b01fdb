//! What the members tell an operator and a load balancer, computed by the production assessment.
//! `checkers/statements.rs` compares it with the truth. Requesting it changes nothing in the run.

use crate::checkers::statements::Claim;
use crate::mutants::InjectedBug;
use crate::network::End;
use crate::node::PeerAccess;
use crate::world::World;
use pgherd_api::probe::{Probe, Survey};
use pgherd_api::summary::{Answer, Summary};
use pgherd_assessment::documents::status::document;
use pgherd_assessment::summary::{Inputs, summary};
use pgherd_assessment::{node, prediction};
use pgherd_conditions::member_key::MEMBER_WARNING;
use pgherd_types::{NodeStatus, SyncSeen};
use std::sync::Arc;

impl World {
    /// Has every member state the claims that are due for a check.
    pub fn collect_statements(&mut self) {
        let due = self.false_claims();
        if due.is_empty() {
            return;
        }
        let statuses = Vec::from_iter((0..self.nodes.len()).map(|n| self.node_status(n)));
        for (n, status) in statuses.iter().enumerate() {
            let Some(status) = status else { continue };
            let summary = std::cell::LazyCell::new(|| self.summary_from(n, &statuses));
            let stated = due.iter().filter_map(|claim| {
                let text = match claim {
                    Claim::NoDataLoss => Some(&summary.as_ref()?.data_loss)
                        .filter(|verdict| verdict.answer == Answer::No)
                        .map(|verdict| verdict.text.to_string()),
                    Claim::Healthy => Some(&summary.as_ref()?.health)
                        .filter(|verdict| verdict.answer == Answer::Yes)
                        .map(|verdict| verdict.text.to_string()),
                    Claim::WritesFail => (summary.as_ref()?.no_primary.as_ref())
                        .filter(|found| found.writes_fail == Answer::Yes)
                        .map(|found| found.remedy.clone()),
                    Claim::Replica(member) | Claim::Connected(member) => (*member == n
                        && node::serves_reads(status, self.local(n)))
                    .then(|| "/replica passes".to_owned()),
                };
                Some((*claim, text?))
            });
            for (claim, text) in Vec::from_iter(stated) {
                self.check_statement(n, claim, &text);
            }
        }
    }

    /// What `pgherd status` would show on node `n`.
    pub fn summary(&self, n: usize) -> Option<Summary> {
        let statuses = Vec::from_iter((0..self.nodes.len()).map(|n| self.node_status(n)));
        self.summary_from(n, &statuses)
    }

    /// `None` if the agent would not respond.
    fn node_status(&self, n: usize) -> Option<NodeStatus> {
        let node = &self.nodes[n];
        let agent = (node.agent.as_ref()).filter(|_| node.up && node.paused_until <= self.now)?;
        let mut status = agent.kernel.status(agent.reason.as_ref()?, self.clocks(n));
        // The coordinator raises these.
        let warning = |(_, text): &(_, _)| MEMBER_WARNING.condition(text, None);
        status.conditions = status.troubles.iter().map(warning).collect();
        match self.setup.injected {
            Some(InjectedBug::AnyVoterCountsAsComplete) => {
                if let Some((cluster, _)) = &mut status.cluster
                    && let SyncSeen::Valid(key) = &mut Arc::make_mut(cluster).sync
                {
                    key.quorum = 0;
                }
            }
            Some(InjectedBug::WaitingCommitsUnreported) => status.commits_wait_since = None,
            Some(InjectedBug::AbandonedDataServed) => {
                (status.has_abandoned_data, status.is_unverified) = (false, false)
            }
            Some(InjectedBug::LeaderKeyUnseen) => {
                if let Some((cluster, _)) = &mut status.cluster {
                    Arc::make_mut(cluster)
                        .leader
                        .take_if(|key| key.name != node.me.name);
                }
            }
            _ => {}
        }
        Some(status)
    }

    fn summary_from(&self, n: usize, statuses: &[Option<NodeStatus>]) -> Option<Summary> {
        let (status, now) = (statuses[n].as_ref()?, self.clocks(n));
        let probe = |m: usize| (self.nodes[m].me.name.clone(), self.surveyed(n, m, statuses));
        let survey: Survey = (0..self.nodes.len()).map(probe).collect();
        let kernel = &self.nodes[n].agent.as_ref()?.kernel;
        let losses = prediction::losses(status, &survey, None);
        Some(summary(&Inputs {
            status,
            survey: &survey,
            prediction: Some(&prediction::without_leader(kernel, &losses, now)),
            site_election: None,
            store: None,
            departures: &Default::default(),
            phase_age: None,
            now: now.mono,
        }))
    }

    /// The result of a request from node `n` for the status of node `m`.
    fn surveyed(&self, n: usize, m: usize, statuses: &[Option<NodeStatus>]) -> Probe {
        let (access, target) = match self.nodes[m].peer_access {
            _ if m == n => (PeerAccess::Normal, m),
            access @ PeerAccess::Misaddressed(other) => (access, other),
            access => (access, m),
        };
        let is_connected = target == n || self.net.both(End::Node(n), End::Node(target));
        match statuses[target].as_ref().filter(|_| is_connected) {
            None => Probe::Unreachable("no response".into()),
            Some(status) if access == PeerAccess::Normal => {
                Probe::Responded(Arc::new(document(status, self.local(m))))
            }
            Some(_) => Probe::Invalid("unusable response".into()),
        }
    }
}
