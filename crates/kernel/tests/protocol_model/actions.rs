//! The actions of the model and their effects.

use crate::Mutant;
use crate::cluster::{Cluster, Key, NODES, Node, Protocol, Role, TTL, Waits};
use crate::early;
use crate::kernel::Step;
use crate::kubernetes;

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Time passes.
    Tick,
    KeepAlive(usize),
    /// A node whose deadline has passed stops PostgreSQL. The guard enforces this before the next
    /// tick.
    Fence(usize),
    /// A node reads the `sync` key.
    Observe(usize),
    /// A node wins an election in which the nodes in the mask responded.
    Win(usize, u8),
    /// The winner acquires the leader lock.
    Acquire(usize),
    /// The next step of synchronous replication.
    Perform(usize, Step),
    /// A write of the `sync` key is sent, and its outcome is unknown.
    Send(usize, Key),
    /// The delayed write is applied.
    Arrive,
    Promote(usize),
    Write(usize),
    /// A standby receives one record.
    Receive(usize),
    /// A standby connects to a primary, and discards the records that the primary does not have.
    Connect(usize, usize),
    Break(usize),
    Crash(usize),
    /// The node restarts as a standby.
    Start(usize),
    Early(early::Action),
    Kubernetes(kubernetes::Action),
}

impl Protocol {
    pub fn possible(&self, cluster: &Cluster, found: &mut Vec<Action>) {
        let is_leader = |node: &Node| matches!(node.role, Role::Elected | Role::Primary);
        // An early failover does not depend on time, so the old primary may run indefinitely.
        let time_passes = self.bounds.early.is_none();
        if time_passes
            && !cluster
                .nodes
                .iter()
                .any(|node| is_leader(node) && node.deadline == 0)
        {
            found.push(Action::Tick);
        }
        if cluster.late.is_some() {
            found.push(Action::Arrive);
        }
        if self.bounds.early.is_some() {
            self.possible_early(cluster, found);
            self.possible_on_kubernetes(cluster, found);
        }
        let holder = self.holder_unless(cluster, Mutant::LeaderIgnoresRecord);
        for at in (0..NODES).filter(|at| cluster.absent != Some(*at)) {
            let (node, is_leader) = (&cluster.nodes[at], holder == Some(at));
            if node.role == Role::Down {
                found.push(Action::Start(at));
                continue;
            }
            if cluster.crashes < self.bounds.crashes {
                found.push(Action::Crash(at));
            }
            // A standby needs the key only in an election.
            let deposed = node.role == Role::Primary && !is_leader;
            if node.stale.is_some()
                && !deposed
                && (node.role != Role::Standby || cluster.leader.is_none())
            {
                found.push(Action::Observe(at));
            }
            match node.role {
                Role::Standby => self.standby(cluster, at, found),
                Role::Elected | Role::Primary => {
                    if node.deadline == 0 {
                        found.push(Action::Fence(at));
                    }
                    if is_leader && cluster.lease < TTL && self.bounds.early.is_none() {
                        found.push(Action::KeepAlive(at));
                    }
                    self.leader(cluster, at, found);
                }
                Role::Down => {}
            }
        }
    }

    fn standby(&self, cluster: &Cluster, at: usize, found: &mut Vec<Action>) {
        let node = &cluster.nodes[at];
        if node.won {
            let compares = self.mutant != Mutant::CompareForgotten;
            let may_acquire = match self.bounds.kubernetes {
                true => cluster.objects.pending == Some(at),
                false => cluster.leader.is_none(),
            };
            if self.bounds.kubernetes && cluster.leader.is_none() && self.may_attempt(cluster) {
                found.push(Action::Kubernetes(kubernetes::Action::Take(at)));
            }
            if may_acquire && (node.stale.is_none() || !compares) {
                found.push(Action::Acquire(at));
            }
        } else if cluster.leader.is_none() && !node.replays {
            let mut others = (0..1 << NODES).filter(|mask: &u8| mask & 1 << at == 0);
            found.extend(
                others
                    .find(|mask| self.wins(cluster, at, *mask))
                    .map(|mask| Action::Win(at, mask)),
            );
        }
        match node.upstream {
            Some(upstream) => {
                if node.log.len() < cluster.nodes[upstream].log.len() {
                    found.push(Action::Receive(at));
                }
                if cluster.breaks < self.bounds.breaks {
                    found.push(Action::Break(at));
                }
            }
            None => found.extend(
                cluster
                    .writable()
                    .filter(|primary| self.may_connect(node, *primary))
                    .map(|primary| Action::Connect(at, primary)),
            ),
        }
    }

    fn leader(&self, cluster: &Cluster, at: usize, found: &mut Vec<Action>) {
        let (node, step) = (&cluster.nodes[at], self.step(cluster, at));
        // The write compares the revision of the key and the lease of the leader key.
        let holder = self.holder_unless(cluster, Mutant::LeaderIgnoresRecord);
        let valid = holder == Some(at) && node.stale.is_none();
        match step {
            Step::Key(_) if !valid => {}
            Step::Nothing
                if node.role == Role::Elected && cluster.promotions < self.bounds.promotions =>
            {
                found.push(Action::Promote(at));
            }
            Step::Nothing => {}
            step => found.push(Action::Perform(at, step)),
        }
        if let (Step::Key(key), true, None) = (
            step,
            valid && cluster.delayed_writes < self.bounds.delayed_writes,
            cluster.late,
        ) {
            found.push(Action::Send(at, key));
        }
        if node.role == Role::Primary && cluster.writes < self.bounds.writes {
            found.push(Action::Write(at));
        }
    }

    pub fn lease_taken(&self, cluster: &mut Cluster, at: usize) {
        let margin = u8::from(self.mutant != Mutant::MarginZero);
        cluster.lease = TTL;
        cluster.nodes[at].deadline = TTL - margin;
    }

    /// Writes the `sync` key, which invalidates any write in flight.
    pub fn put(&self, cluster: &mut Cluster, key: Key) {
        cluster.late = cluster
            .late
            .filter(|_| self.mutant == Mutant::StaleViewTrusted);
        self.revision_passed(cluster);
        cluster.put(key);
    }

    /// Merges equivalent states. A standby cannot acquire the lock with an outdated key, so the
    /// contents of that key do not matter, and it may as well read the current one at once. On
    /// Kubernetes, the first write of an acquisition does not compare the key.
    pub fn forget_unusable_keys(&self, cluster: &mut Cluster) {
        if self.bounds.kubernetes || self.mutant == Mutant::CompareForgotten {
            return;
        }
        let is_outdated = |node: &&mut Node| node.role == Role::Standby && node.stale.is_some();
        cluster.nodes.iter_mut().filter(is_outdated).for_each(read);
    }

    pub fn act(&self, cluster: &mut Cluster, action: Action) {
        match action {
            Action::Early(action) => self.act_early(cluster, action),
            Action::Kubernetes(action) => self.act_on_kubernetes(cluster, action),
            Action::Tick => tick(cluster, self.mutant != Mutant::StaleViewTrusted),
            Action::KeepAlive(at) => self.lease_taken(cluster, at),
            Action::Fence(at) => cluster.end(at, Role::Standby),
            Action::Observe(at) => read(&mut cluster.nodes[at]),
            Action::Win(at, _) => cluster.nodes[at].won = true,
            Action::Acquire(at) => {
                cluster.leader = Some(at);
                self.lock_replaced(cluster);
                // A takeover compares the leader key, or the version of the `sync` object.
                cluster.takeover = None;
                cluster.late = cluster
                    .late
                    .filter(|_| self.mutant == Mutant::StaleViewTrusted); // The lease has changed.
                self.lease_taken(cluster, at);
                let node = &mut cluster.nodes[at];
                (node.role, node.won, node.upstream, node.safe) =
                    (Role::Elected, false, None, node.log.len());
            }
            Action::Perform(at, Step::Key(key)) => {
                self.put(cluster, key);
                read(&mut cluster.nodes[at]);
            }
            Action::Send(at, key) => {
                cluster.late = Some((at, key));
                cluster.nodes[at].in_doubt = true;
                cluster.delayed_writes += 1;
            }
            Action::Arrive => {
                let (_, key) = cluster.late.take().unwrap();
                self.put(cluster, key);
            }
            Action::Perform(at, Step::Waits(waits)) => {
                let node = &mut cluster.nodes[at];
                (node.waits, node.safe) = (waits, node.log.len());
            }
            Action::Perform(_, Step::Nothing) => {}
            Action::Promote(at) => {
                // Another member may have taken over, in which case this one cannot acknowledge
                // commits.
                let is_leader = cluster.leader == Some(at) || self.bounds.early.is_none();
                promote(cluster, at, is_leader);
            }
            Action::Write(at) => {
                let timeline = *cluster.nodes[at].log.last().unwrap();
                cluster.nodes[at].log.push(timeline);
                cluster.writes += 1;
            }
            Action::Receive(at) => {
                let upstream = cluster.nodes[at].upstream.unwrap();
                let record = cluster.nodes[upstream].log[cluster.nodes[at].log.len()];
                cluster.nodes[at].log.push(record);
            }
            Action::Connect(at, primary) => {
                let same = |(mine, theirs): &(&u8, &u8)| mine == theirs;
                let common = cluster.nodes[at]
                    .log
                    .iter()
                    .zip(&cluster.nodes[primary].log)
                    .take_while(same)
                    .count();
                cluster.nodes[at].log.truncate(common);
                cluster.nodes[at].upstream = Some(primary);
                cluster.nodes[at].won = false;
            }
            Action::Break(at) => {
                cluster.nodes[at].upstream = None;
                cluster.breaks += 1;
            }
            Action::Crash(at) => {
                let before = cluster.nodes[at].clone();
                cluster.end(at, Role::Down);
                cluster.crashes += 1;
                if self.bounds.early.is_some() && before.role == Role::Primary {
                    let node = &mut cluster.nodes[at]; // The node may restart as a primary.
                    (node.waits, node.safe, node.deadline) =
                        (before.waits, before.log.len(), before.deadline);
                }
            }
            Action::Start(at) => {
                let node = &mut cluster.nodes[at];
                (node.role, node.waits, node.deadline, node.safe) =
                    (Role::Standby, Waits::default(), 0, 0);
                node.replays = self.mutant == Mutant::VoteDuringReplay;
            }
        }
    }
}

/// Reads the current key. A new revision resolves any write in doubt and invalidates an election
/// result.
fn read(node: &mut Node) {
    (node.stale, node.won, node.in_doubt) = (None, false, false);
}

fn tick(cluster: &mut Cluster, compares: bool) {
    cluster.lease = cluster.lease.saturating_sub(1);
    if cluster.lease == 0 {
        cluster.leader = None; // Writes in flight compare the leader key, so they fail.
        cluster.takeover = None;
        cluster.late = cluster.late.filter(|_| !compares);
    }
    for node in &mut cluster.nodes {
        node.deadline = node.deadline.saturating_sub(1);
    }
}

fn promote(cluster: &mut Cluster, at: usize, is_leader: bool) {
    cluster.promotions += 1;
    if is_leader {
        cluster.newest = at;
        cluster.lost |= !cluster.nodes[at].log.starts_with(&cluster.acknowledged);
    }
    cluster.nodes[at].log.push(cluster.promotions + 1);
    cluster.nodes[at].role = Role::Primary;
}
