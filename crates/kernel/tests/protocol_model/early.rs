//! Early failover in the model: voters give fencing votes, one of them takes over in a single
//! transaction, and the old primary may keep running until its lease expires.

use crate::Mutant;
use crate::actions;
use crate::cluster::{Cluster, Key, NODES, Node, Protocol, Response, Role};
use crate::kernel::Step;

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// A voter persists its vote and clears `primary_conninfo`.
    FencingVote(usize),
    /// The voter's WAL receiver exits.
    EndReceiver(usize),
    /// The voter reads the end of its WAL and responds.
    Response(usize),
    /// A voter has enough votes and sends its transaction.
    TakeOver(usize, Key),
    /// The transaction reaches etcd, perhaps much later.
    Arrive,
    /// The old leader responds again, and a voter rewrites the `sync` key unchanged.
    RevokeVote(usize),
    /// A standby reads the leader key and follows the leader.
    Follow(usize),
    /// A restarted standby has replayed its local WAL.
    Replayed(usize),
    /// The old primary sees another leader, or a `sync` key that names another one.
    Deposed(usize),
    /// PostgreSQL restarts as a primary, with or without its agent.
    StartPrimary(usize),
    /// The elected member releases the leader lock before its promotion.
    Release(usize),
    /// The leader key of a former leader expires.
    Expire,
    /// A primary recreates its missing leader key.
    Recreate(usize),
    /// An operator changes `config`, for example to a `synchronous_commit` that does not wait.
    Reconfigure,
    /// The primary reads that change together with its own lock.
    ReadConfig(usize),
}

impl Protocol {
    /// The primary waits for its standbys, and the `sync` key lists them.
    pub fn begin_to_wait(&self, cluster: &mut Cluster) {
        loop {
            match self.step(cluster, 0) {
                Step::Nothing => return,
                step => self.act(cluster, actions::Action::Perform(0, step)),
            }
        }
    }

    pub fn possible_early(&self, cluster: &Cluster, found: &mut Vec<actions::Action>) {
        let mut add = |action| found.push(actions::Action::Early(action));
        if cluster.takeover.is_some() {
            add(Action::Arrive);
        }
        let is_leader = |at: usize| matches!(cluster.nodes[at].role, Role::Elected | Role::Primary);
        if self.bounds.reconfigures {
            add(Action::Reconfigure);
        }
        if self
            .lease_owner(cluster)
            .is_some_and(|owner| !is_leader(owner))
        {
            add(Action::Expire);
        }
        for at in 0..NODES {
            let node = &cluster.nodes[at];
            match node.role {
                Role::Down if node.deadline > 0 => add(Action::StartPrimary(at)),
                Role::Down => {}
                Role::Standby => self.standby_early(cluster, at, &mut add),
                Role::Elected if cluster.leader != Some(at) => add(Action::Deposed(at)),
                Role::Elected if Some(cluster.releases) < self.bounds.early => {
                    add(Action::Release(at));
                }
                Role::Elected => {}
                Role::Primary if cluster.leader == Some(at) => {
                    if cluster.reconfigured {
                        add(Action::ReadConfig(at));
                    }
                }
                Role::Primary => {
                    add(Action::Deposed(at));
                    let is_named = cluster.key.leader == at;
                    if cluster.leader.is_none()
                        && node.deadline > 0
                        && (is_named || self.mutant == Mutant::KeyRecreatedBlindly)
                    {
                        add(Action::Recreate(at));
                    }
                }
            }
        }
    }

    fn standby_early(&self, cluster: &Cluster, at: usize, add: &mut impl FnMut(Action)) {
        let (node, key) = (&cluster.nodes[at], cluster.key);
        let leader = self.holder_unless(cluster, Mutant::VotersIgnoreRecord);
        let leader = leader.filter(|leader| *leader != at);
        let is_voter = key.voters & 1 << at != 0;
        if node.replays {
            add(Action::Replayed(at));
        }
        if is_voter && !node.voted && leader == Some(key.leader) {
            add(Action::FencingVote(at));
        }
        let follows_another = leader.is_some() && leader != node.follows;
        if follows_another && (!node.voted || self.mutant == Mutant::StreamsTooSoon) {
            add(Action::Follow(at));
        }
        if !node.voted {
            return;
        }
        if node.upstream.is_some() {
            add(Action::EndReceiver(at));
        }
        if leader == Some(key.leader) {
            add(Action::RevokeVote(at));
        }
        let has_ended = node.upstream.is_none() || self.mutant == Mutant::VoteBeforeReceiverExit;
        if self.stores_responses() && has_ended && self.response(node) != cluster.responses[at] {
            add(Action::Response(at));
        }
        if leader.is_some()
            && !node.replays
            && cluster.takeover.is_none()
            && self.may_attempt(cluster)
            && !cluster.reconfigured
            && cluster.objects.record.is_none()
            && cluster.objects.pending.is_none()
            && let Some(key) = self.takeover(cluster, at)
        {
            add(Action::TakeOver(at, key));
        }
    }

    /// A voter's position cannot change while replication is suspended, so responses need to be
    /// stored only for injected bugs.
    fn stores_responses(&self) -> bool {
        matches!(
            self.mutant,
            Mutant::VoteBeforeReceiverExit
                | Mutant::PositionReadTooEarly
                | Mutant::VoteNotOnDisk
                | Mutant::StartupProcessNotAwaited
                | Mutant::StaleVotesCounted
        )
    }

    /// The responses of the voters that have suspended replication.
    pub fn responses(&self, cluster: &Cluster) -> [Option<Response>; NODES] {
        if self.stores_responses() {
            return cluster.responses;
        }
        let is_suspended = |node: &Node| node.voted && node.upstream.is_none();
        [0, 1, 2].map(|at| {
            let node = &cluster.nodes[at];
            if is_suspended(node) {
                self.response(node)
            } else {
                None
            }
        })
    }

    fn response(&self, node: &Node) -> Option<Response> {
        let position = match self.mutant {
            Mutant::PositionReadTooEarly => node.noted,
            Mutant::VoteDuringReplay if node.replays => 1,
            _ => node.log.len(),
        };
        Some(Response {
            timeline: node.log[position - 1],
            position,
        })
    }

    /// A standby connects only to its configured upstream. A voter has none after voting.
    pub fn may_connect(&self, node: &Node, primary: usize) -> bool {
        let late = self.mutant == Mutant::StartupProcessNotAwaited && node.voted;
        self.bounds.early.is_none() || node.follows == Some(primary) || late
    }

    /// The `sync` key is written: transactions that compare the old revision fail, and all votes
    /// are released.
    pub fn revision_passed(&self, cluster: &mut Cluster) {
        if self.mutant != Mutant::RevisionNotCompared {
            (cluster.takeover, cluster.objects.replaces) = (None, None);
        }
        if self.mutant != Mutant::StaleVotesCounted {
            cluster.responses = [None; NODES];
        }
        for node in &mut cluster.nodes {
            node.voted = false;
        }
    }

    pub fn act_early(&self, cluster: &mut Cluster, action: Action) {
        match action {
            Action::FencingVote(at) => {
                let node = &mut cluster.nodes[at];
                (node.voted, node.follows) = (true, None);
                if self.mutant == Mutant::PositionReadTooEarly {
                    node.noted = node.log.len();
                }
            }
            Action::EndReceiver(at) => cluster.nodes[at].upstream = None,
            Action::Response(at) => {
                cluster.responses[at] = self.response(&cluster.nodes[at]);
                if self.mutant == Mutant::VoteNotOnDisk {
                    cluster.nodes[at].voted = false; // The voter's agent restarts.
                }
            }
            Action::TakeOver(at, key) => {
                cluster.takeover = Some((at, key));
                cluster.attempts += u8::from(self.bounds.kubernetes);
                cluster.objects.replaces = cluster.leader.filter(|_| self.bounds.kubernetes);
            }
            Action::Reconfigure => {
                cluster.reconfigured = true;
                cluster.takeover = cluster.takeover.filter(|_| self.bounds.kubernetes);
            }
            Action::ReadConfig(at) => cluster.nodes[at].ignores_votes = true,
            Action::Arrive => self.take_over(cluster),
            Action::RevokeVote(_) => self.put(cluster, cluster.key),
            Action::Follow(at) => {
                let leader = self.holder_unless(cluster, Mutant::VotersIgnoreRecord);
                let node = &mut cluster.nodes[at];
                (node.follows, node.upstream) = (leader, None);
            }
            Action::Replayed(at) => cluster.nodes[at].replays = false,
            Action::Deposed(at) => cluster.end(at, Role::Standby),
            Action::StartPrimary(at) => {
                // A restarted agent always doubts. That matters only if writes can be delayed.
                let node = &mut cluster.nodes[at];
                (node.role, node.in_doubt) = (Role::Primary, cluster.delayed_writes > 0);
            }
            Action::Release(at) => {
                cluster.end(at, Role::Standby);
                (cluster.leader, cluster.lease) = (None, 0);
                self.lock_replaced(cluster);
                cluster.releases += 1;
            }
            Action::Expire => {
                let owner = self.lease_owner(cluster).unwrap();
                cluster.nodes[owner].deadline = 0;
                (cluster.leader, cluster.lease, cluster.objects.pending) = (None, 0, None);
                // On Kubernetes an expiry changes no object.
                cluster.takeover = cluster.takeover.filter(|_| self.bounds.kubernetes);
            }
            Action::Recreate(at) => {
                self.lock_replaced(cluster);
                cluster.leader = Some(at);
                self.lease_taken(cluster, at);
            }
        }
    }

    fn take_over(&self, cluster: &mut Cluster) {
        let Some((at, key)) = cluster.takeover.take() else {
            return;
        };
        if self.bounds.kubernetes {
            return self.first_write_arrives(cluster, at, key);
        }
        if cluster.nodes[at].role != Role::Standby {
            return; // The lease belongs to an earlier agent, so the key expires like any other.
        }
        cluster.leader = Some(at);
        self.put(cluster, key);
        self.elect(cluster, at);
    }

    /// A takeover has succeeded.
    pub fn elect(&self, cluster: &mut Cluster, at: usize) {
        self.lease_taken(cluster, at);
        let node = &mut cluster.nodes[at];
        (node.role, node.stale, node.won, node.upstream) = (Role::Elected, None, false, None);
        (node.follows, node.safe) = (None, node.log.len());
    }
}
