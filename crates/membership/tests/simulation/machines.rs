//! Changes of the machines of a healthy store: replaced members, members that return with their old
//! list, copies of a machine, and damaged data directories.

use crate::agent::Agent;
use crate::etcd::Change;
use crate::world::{Node, World};
use pgherd_membership::{StoreId, check_removal};
use std::collections::BTreeSet;

const STEPS_MAX: usize = 8000;
/// Long enough for a join that must not happen.
const QUIET_STEPS: usize = 400;

impl World {
    /// Returns the name of the change.
    pub fn run_with_changed_machines(&mut self) -> Result<&'static str, String> {
        self.converge()?;
        (0..QUIET_STEPS / 10).try_for_each(|_| self.step_in_turn())?;
        let store = self.nodes[0].recorded().expect("a store");
        let (size, node) = (self.nodes.len(), self.random.below(self.nodes.len()));
        let mut list = self.nodes[0].listed.clone();
        let change = match self.random.below(4) {
            0 => {
                list = (0..size).map(|n| format!("new{n}")).collect();
                self.replace(&list, store)?;
                "all members replaced"
            }
            1 => {
                self.power_off(node);
                list[node] = "new".to_owned();
                self.replace(&list, store)?;
                self.start_agent(node);
                "removed member returns"
            }
            2 => {
                self.copy(node);
                "machine copied"
            }
            _ => {
                (self.nodes[node].etcd, self.nodes[node].is_damaged) = (None, true);
                "data damaged"
            }
        };
        self.await_voters(&list, store)?;
        for _ in 0..QUIET_STEPS {
            self.step_randomly(store)?;
            if !self.has_voters(&list, store) {
                return Err(format!(
                    "{change}: the members changed to {:?}",
                    self.logs[&store].last()
                ));
            }
        }
        Ok(change)
    }

    /// The running agents are reloaded with the new list, and the new machines are started.
    fn replace(&mut self, list: &[String], store: StoreId) -> Result<(), String> {
        for node in self.nodes.iter_mut().filter(|it| it.agent.is_some()) {
            node.listed = list.to_vec();
        }
        for name in list {
            if self.nodes.iter().all(|it| it.name != *name) {
                self.nodes.push(Node {
                    name: name.clone(),
                    address: name.clone(),
                    listed: list.to_vec(),
                    agent: Some(Agent::default()),
                    ..Node::default()
                });
            }
        }
        // Each agent takes a step at least once a second while a member is absent.
        (0..2 * self.nodes.len()).try_for_each(|_| self.step_in_turn())?;
        self.await_voters(list, store)
    }

    /// The copy keeps its configuration, or becomes a single node with another name.
    fn copy(&mut self, node: usize) {
        let (is_renamed, original) = (self.random.one_in(2), &self.nodes[node]);
        let name = if is_renamed { "copy" } else { &original.name };
        self.nodes.push(Node {
            name: name.to_owned(),
            address: "copy".to_owned(),
            listed: if is_renamed {
                vec![name.to_owned()]
            } else {
                original.listed.clone()
            },
            record: original.record,
            replica: original.replica,
            identity: original.identity.clone(),
            known: original.known.clone(),
            ..Node::default()
        });
        self.start_agent(self.nodes.len() - 1);
        if self.random.one_in(2) {
            self.nodes[node].etcd = None;
        }
    }

    fn step_randomly(&mut self, store: StoreId) -> Result<(), String> {
        let node = self.random.below(self.nodes.len());
        if self.nodes[node].agent.is_some() && self.random.one_in(200) {
            self.kill_agent(node);
            self.start_agent(node);
        }
        self.step(node)?;
        match self
            .nodes
            .iter()
            .filter_map(Node::recorded)
            .all(|it| it == store)
        {
            true => Ok(()),
            false => Err("a second store was founded".to_owned()),
        }
    }

    fn has_voters(&self, list: &[String], store: StoreId) -> bool {
        let members = self.logs[&store].last().into_iter().flatten();
        let found: BTreeSet<_> = members.map(|it| (&it.peer_url, it.is_learner)).collect();
        let is_running = |it: &Node| it.etcd.is_some() || !list.contains(&it.address);
        found == list.iter().map(|it| (it, false)).collect() && self.nodes.iter().all(is_running)
    }

    /// The operator removes a member that is not listed whenever the command allows it, but keeps
    /// three voters.
    fn await_voters(&mut self, list: &[String], store: StoreId) -> Result<(), String> {
        for _ in 0..STEPS_MAX {
            if self.has_voters(list, store) {
                return Ok(());
            }
            self.step_randomly(store)?;
            let node = self.random.below(self.nodes.len());
            let members = self.logs[&store].last().cloned().unwrap_or_default();
            let is_dead = |name: &str| {
                self.nodes
                    .iter()
                    .any(|it| it.name == name && it.agent.is_none())
            };
            let has_spare = members.iter().filter(|it| !it.is_learner).count() > list.len();
            let unlisted = members
                .iter()
                .find(|it| !list.contains(&it.peer_url) && (has_spare || is_dead(&it.name)));
            if let Some((member, facts)) = unlisted.zip(self.facts(node))
                && let Ok(id) = check_removal(&facts, &member.name)
            {
                self.commit(node, store, &Change::Remove(id));
            }
        }
        Err(format!(
            "the voters are not {list:?}: {:?}",
            self.logs[&store].last()
        ))
    }
}
