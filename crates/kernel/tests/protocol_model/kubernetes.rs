//! Kubernetes in the model: a write is conditional on the version of one object, and may be applied
//! at any later time. `crates/dcs/src/kubernetes/takeover.rs` describes the protocol.
//!
//! `Cluster::leader` is the holder that a list presents. While a takeover is incomplete, the leader
//! object itself still names the former leader.

use crate::Mutant;
use crate::actions;
use crate::cluster::{Cluster, Key, Protocol, Role};

#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Objects {
    /// The takeover record on the `sync` object, while it applies.
    pub record: Option<Record>,
    /// The lock that the takeover in flight replaces, unless it has been released or taken since.
    pub replaces: Option<usize>,
    /// The sender of a second write in flight.
    completing: Option<usize>,
    /// The winner of an election has taken the lock, but has not written the `sync` object yet.
    pub pending: Option<usize>,
}

#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
pub struct Record {
    pub former: usize,
    successor: usize,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// The successor, or its next agent, lists the objects and sends the second write.
    SendSecondWrite(usize),
    SecondWriteArrives,
    /// The former leader renews its lock, because its cache lacks the record.
    Renew,
    /// The first write of an ordinary acquisition.
    Take(usize),
}

impl Protocol {
    pub fn possible_on_kubernetes(&self, cluster: &Cluster, found: &mut Vec<actions::Action>) {
        let mut add = |action| found.push(actions::Action::Kubernetes(action));
        if cluster.objects.completing.is_some() {
            add(Action::SecondWriteArrives);
        }
        let Some(Record { former, successor }) = cluster.objects.record else {
            return;
        };
        if cluster.nodes[former].deadline > 0 {
            add(Action::Renew);
        }
        if cluster.leader == Some(successor)
            && cluster.nodes[successor].role == Role::Standby
            && (!cluster.reconfigured || self.mutant == Mutant::ConfigNotRechecked)
        {
            add(Action::SendSecondWrite(successor));
        }
    }

    pub fn act_on_kubernetes(&self, cluster: &mut Cluster, action: Action) {
        match action {
            Action::SendSecondWrite(at) => cluster.objects.completing = Some(at),
            Action::SecondWriteArrives => {
                let at = cluster.objects.completing.take().unwrap();
                self.lock_replaced(cluster);
                cluster.leader = Some(at);
                if cluster.nodes[at].role == Role::Standby {
                    self.elect(cluster, at);
                }
            }
            Action::Renew => cluster.objects.completing = None,
            Action::Take(at) => {
                cluster.attempts += 1;
                self.lock_replaced(cluster);
                (cluster.leader, cluster.objects.pending) = (Some(at), Some(at));
            }
        }
    }

    /// The bounds allow one attempt that leads to no promotion.
    pub fn may_attempt(&self, cluster: &Cluster) -> bool {
        cluster.attempts <= self.bounds.promotions
    }

    /// The first write compares only the `sync` object. Its sender may have crashed.
    pub fn first_write_arrives(&self, cluster: &mut Cluster, successor: usize, key: Key) {
        let replaces = cluster.objects.replaces.take();
        self.put(cluster, key);
        if let Some(former) = replaces {
            cluster.objects.record = Some(Record { former, successor });
            cluster.leader = Some(successor);
        }
    }

    /// The leader object gets another holder, or none.
    pub fn lock_replaced(&self, cluster: &mut Cluster) {
        let is_unconditional = self.mutant == Mutant::SecondWriteNotConditional;
        cluster.objects = Objects {
            completing: cluster.objects.completing.filter(|_| is_unconditional),
            ..Objects::default()
        };
    }

    /// The holder of the lock, for a reader that overlooks the record if this bug is injected.
    pub fn holder_unless(&self, cluster: &Cluster, bug: Mutant) -> Option<usize> {
        let overlooked = cluster.objects.record.filter(|_| self.mutant == bug);
        overlooked.map(|record| record.former).or(cluster.leader)
    }

    /// The member with whose lease the lock expires.
    pub fn lease_owner(&self, cluster: &Cluster) -> Option<usize> {
        let record = cluster.objects.record;
        let record = record.filter(|_| self.mutant != Mutant::IncompleteTakeoverReleased);
        cluster
            .leader
            .map(|leader| record.map_or(leader, |it| it.former))
    }
}
