//! A model of a five-node cluster with one primary.

use crate::timelines::{History, Place};
use pgherd_kernel::sync::{
    KeyWrite, Peer, RaceRule, ReadyMemory, StandbyRow, SyncMember, SyncState, SyncStep, SyncView,
    before_promotion, may_race, next_step, remember, votes,
};
use pgherd_types::{
    Lsn, Revision, StandbyNames, SyncKey, SyncKind, SyncMode, SyncName, SyncSeen, SyncSettings,
    Timeline,
};
use std::collections::BTreeMap;

#[derive(Clone, Debug)]
pub enum Event {
    /// The primary writes.
    Write,
    /// A standby receives this percentage of the WAL that it lacks.
    Follow(usize, u64),
    /// A standby connects after being rewound to the last position that it shares with the primary.
    Connect(usize),
    Disconnect(usize),
    /// The planner's next step is performed.
    Perform,
    /// Like `Perform`, but a key write gets no response and may be applied later.
    PerformDelayed,
    /// A delayed write is applied.
    Arrive,
    /// The agent restarts.
    Forget,
    /// PostgreSQL restarts.
    Restart,
    Settings(SyncMode, bool, u32),
    SpareCount(Option<u32>),
    NoSync(usize, bool),
    ReconnectGrace(bool),
    /// The primary fails. Node `to` takes over if the key allows it, given the mask of reachable
    /// nodes.
    Failover {
        to: usize,
        reachable: u8,
    },
}

#[derive(Clone, Debug)]
struct Node {
    name: SyncName,
    at: Place,
    connected: bool,
    pid: u32,
    nosync: bool,
}

/// An injected bug.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Fault {
    None,
    /// Writes with an unknown outcome are not reported to the planner.
    InDoubtNotReported,
    /// A new primary writes the key only after its promotion.
    KeyAfterPromotion,
    /// A new primary initially waits for no standby.
    NoNamesAtPromotion,
    /// A proof survives a change of `synchronous_standby_names`.
    ProofForEver,
    /// An election compares only positions, not timelines.
    TimelineIgnored,
}

pub struct World {
    nodes: Vec<Node>,
    pub primary: usize,
    promoted: bool,
    view: SyncView,
    /// The last commit that was acknowledged.
    acknowledged: Place,
    history: History,
    /// The last valid key, as all nodes remember it.
    last: Option<SyncKey>,
    pub fault: Fault,
    /// A winner that lacked a commit.
    broken: Option<String>,
    pub late: Vec<(Option<Revision>, SyncKey)>,
    revision: i64,
}

impl World {
    pub const NODES: usize = 5;

    pub fn new() -> Self {
        let node = |name: &str| Node {
            name: name.into(),
            at: (Timeline(1), 100),
            connected: false,
            pid: 1,
            nosync: false,
        };
        let settings = SyncSettings {
            mode: SyncMode::On,
            ..SyncSettings::default()
        };
        let mut world = Self {
            nodes: ["p", "a", "b", "c", "d"].map(node).into(),
            primary: 0,
            promoted: true,
            view: fresh_view("p".into(), SyncSeen::Absent, settings),
            acknowledged: (Timeline(1), 100),
            history: History::default(),
            last: None,
            fault: Fault::None,
            broken: None,
            late: Vec::new(),
            revision: 10,
        };
        world.observe();
        world
    }

    pub fn happen(&mut self, event: &Event) {
        match *event {
            Event::Write if self.promoted => self.nodes[self.primary].at.1 += 10,
            Event::Write => {}
            Event::Follow(who, percent) => self.follow(who, percent),
            Event::Connect(who) => self.connect(who),
            Event::Disconnect(who) => self.nodes[who].connected = false,
            Event::Perform => drop(self.perform(true)),
            Event::PerformDelayed => drop(self.perform(false)),
            Event::Arrive => {
                if let Some((seen, key)) = self.late.pop() {
                    self.put(seen, key);
                }
            }
            Event::Forget => self.view.ready.forget(),
            Event::Restart => {
                self.view.ready.forget();
                self.nodes
                    .iter_mut()
                    .for_each(|node| node.connected = false);
            }
            Event::Settings(mode, strict, node_count) => {
                self.view.settings = SyncSettings {
                    mode,
                    strict,
                    node_count,
                    ..self.view.settings
                };
            }
            Event::SpareCount(count) => self.view.settings.spare_count = count,
            Event::NoSync(who, nosync) => self.nodes[who].nosync = nosync,
            Event::ReconnectGrace(reconnect_grace) => self.view.reconnect_grace = reconnect_grace,
            Event::Failover { to, reachable } => self.fail_over(to, reachable),
        }
        if self
            .view
            .in_doubt
            .is_some_and(|seen| seen != self.view.key.revision())
        {
            self.view.in_doubt = None;
        }
        self.last = remember(self.last.take(), self.view.settings.mode, &self.view.key);
        self.observe();
    }

    fn follow(&mut self, who: usize, percent: u64) {
        let (primary, at) = (self.nodes[self.primary].at, self.nodes[who].at.1);
        let end = primary.1;
        if self.nodes[who].connected {
            self.nodes[who].at = self
                .history
                .on_line(primary, at + (end - at) * percent / 100);
        }
    }

    fn connect(&mut self, who: usize) {
        if who == self.primary || !self.promoted || self.nodes[who].connected {
            return;
        }
        let primary = self.nodes[self.primary].at;
        let at = self
            .history
            .on_line(primary, self.history.common(self.nodes[who].at, primary));
        let node = &mut self.nodes[who];
        (node.at, node.connected, node.pid) = (at, true, node.pid + 1);
    }

    fn has(&self, node: &Node, commit: Place) -> bool {
        self.history.common(node.at, commit) >= commit.1
    }

    fn put(&mut self, seen: Option<Revision>, key: SyncKey) {
        if self.view.key.revision() == seen {
            self.revision += 1;
            self.view.key = SyncSeen::Valid(SyncKey {
                mod_revision: Revision::new(self.revision),
                ..key
            });
        }
    }

    pub fn perform(&mut self, is_applied: bool) -> SyncStep {
        let step = if self.promoted {
            next_step(&self.view)
        } else {
            self.before_promotion()
        };
        match step.clone() {
            SyncStep::WriteKey(KeyWrite {
                leader,
                quorum,
                standbys,
                seen,
            }) => {
                let key = SyncKey {
                    mod_revision: Revision::new(0),
                    leader: Some(leader),
                    quorum,
                    standbys,
                };
                if is_applied {
                    self.put(seen, key);
                } else {
                    self.late.push((seen, key));
                    self.view.in_doubt = (self.fault != Fault::InDoubtNotReported).then_some(seen);
                }
            }
            SyncStep::DeleteKey { seen } => {
                assert_eq!(self.view.key.revision(), Some(seen));
                self.view.key = SyncSeen::Absent;
            }
            SyncStep::SetNames(names) => self.view.names = Some(names),
            SyncStep::SetUserNames => self.view.names = Some(self.view.user_names.clone()),
            SyncStep::ForceWal => {
                self.nodes[self.primary].at.1 += 1;
                self.view.ready.forced();
            }
            SyncStep::Nothing if !self.promoted => self.promote(),
            SyncStep::Nothing | SyncStep::Wait(_) => {}
        }
        step
    }

    fn before_promotion(&self) -> SyncStep {
        match (before_promotion(&self.view), self.fault) {
            (SyncStep::WriteKey(_), Fault::KeyAfterPromotion) => SyncStep::Nothing,
            (SyncStep::SetNames(_), Fault::NoNamesAtPromotion) => SyncStep::Nothing,
            (step, _) => step,
        }
    }

    fn promote(&mut self) {
        let node = &mut self.nodes[self.primary];
        node.at = self.history.branch(node.at);
        // The end-of-recovery record: a standby that has received it is on the new timeline.
        node.at.1 += 1;
        self.promoted = true;
        self.view.expected.clear();
        self.view.caught_up.clear();
        if self.view.key.active().is_none() {
            self.acknowledged = node.at; // Earlier commits were not covered by any guarantee.
        }
    }

    fn fail_over(&mut self, to: usize, reachable: u8) {
        let me = &self.nodes[to];
        let timeline = |node: &Node| {
            if self.fault == Fault::TimelineIgnored {
                Timeline(1)
            } else {
                node.at.0
            }
        };
        let seen = |(at, _): &(usize, &Node)| *at != to && reachable & 1 << at != 0;
        let peer = |(_, node): (usize, &Node)| Peer {
            name: node.name.clone(),
            position: Lsn(node.at.1),
            timeline: Some(timeline(node)),
            in_recovery: true,
        };
        let peers: Vec<Peer> = self
            .nodes
            .iter()
            .enumerate()
            .filter(seen)
            .map(peer)
            .collect();
        let free = match may_race(
            &self.view.key,
            self.last.as_ref(),
            self.view.settings.mode,
            &me.name,
        ) {
            RaceRule::Asynchronous => true,
            RaceRule::Barred(_) => false,
            RaceRule::Ballot(ballot) => {
                let wins = votes(
                    &ballot,
                    &me.name,
                    (Some(timeline(me)), Lsn(me.at.1)),
                    &peers,
                )
                .wins();
                if wins && !self.has(me, self.acknowledged) {
                    self.broken = Some(format!("{me:?} wins and lacks {:?}", self.acknowledged));
                }
                wins
            }
        };
        if free && to != self.primary {
            let new = self.nodes[to].at;
            let common = self.history.common(new, self.acknowledged);
            if common < self.acknowledged.1 {
                // The rest is lost, which asynchronous replication permits.
                self.acknowledged = (new.0, common);
            }
            (self.primary, self.promoted) = (to, false);
            self.view = fresh_view(
                self.nodes[to].name.clone(),
                self.view.key.clone(),
                self.view.settings,
            );
            let level = self.nodes.iter().filter(|it| it.at == new);
            self.view.caught_up = level.map(|it| it.name.clone()).collect();
            self.view.expected = peers.into_iter().map(|peer| peer.name).collect();
            self.nodes
                .iter_mut()
                .for_each(|node| node.connected = false);
            self.late.clear(); // Each write also compares the lease of the leader key.
        }
    }

    /// Lets PostgreSQL acknowledge commits, and observes its state.
    fn observe(&mut self) {
        let names = self.view.names.clone().unwrap();
        let state = if names.kind == SyncKind::Any {
            SyncState::Quorum
        } else {
            SyncState::Sync
        };
        let others = || {
            self.nodes
                .iter()
                .enumerate()
                .filter(|(at, _)| *at != self.primary)
                .map(|(_, node)| node)
        };
        let row = |node: &Node| StandbyRow {
            name: node.name.clone(),
            pid: node.pid,
            lsn: Some(Lsn(node.at.1)),
            sync_state: if names.names.contains(&node.name) {
                state
            } else {
                SyncState::Async
            },
            verified: true,
            unresponsive: false,
        };
        let member = |node: &Node| {
            (
                node.name.clone(),
                SyncMember {
                    nosync: node.nosync,
                    ..SyncMember::default()
                },
            )
        };
        let rows: Vec<StandbyRow> = others().filter(|node| node.connected).map(row).collect();
        self.view.members = others().map(member).collect();
        self.view.rows = rows;
        self.view.position = Lsn(self.nodes[self.primary].at.1);
        if self.promoted {
            self.acknowledge(&names);
            let before = self
                .view
                .names
                .clone()
                .filter(|_| self.fault == Fault::ProofForEver);
            self.view
                .ready
                .observe(&names, self.view.position, &self.view.rows);
            if before.is_some() {
                // The bug: every streaming standby is assumed to have all earlier commits.
                let all = self.view.rows.iter().map(|row| StandbyRow {
                    lsn: Some(self.view.position),
                    ..row.clone()
                });
                self.view
                    .ready
                    .observe(&names, self.view.position, &all.collect::<Vec<_>>());
            }
        }
    }

    fn acknowledge(&mut self, names: &StandbyNames) {
        let rows = self
            .view
            .rows
            .iter()
            .filter(|row| names.names.contains(&row.name));
        let mut positions: Vec<Lsn> = rows.filter_map(|row| row.lsn).collect();
        positions.sort_unstable();
        let replicated = match names.number as usize {
            0 => Some(self.view.position),
            number => positions.len().checked_sub(number).map(|at| positions[at]),
        };
        let timeline = self.nodes[self.primary].at.0;
        let began = self.history.began(timeline);
        if let Some(Lsn(lsn)) = replicated.filter(|lsn| lsn.0 >= began.max(self.acknowledged.1)) {
            self.acknowledged = (timeline, lsn);
        }
    }

    /// Checks the quorum guarantee: at most `quorum` of the voters and the leader may lack an
    /// acknowledged commit. The key's leader must not lack any, because it can win alone.
    pub fn lost(&self) -> Option<String> {
        if self.broken.is_some() {
            return self.broken.clone();
        }
        let key = self.view.key.active()?;
        let leader = SyncName::from(key.leader.as_ref().unwrap());
        let lacks = |node: &&Node| !self.has(node, self.acknowledged);
        let lacking = self.nodes.iter().filter(lacks).map(|node| &node.name);
        let lacking: Vec<&SyncName> = lacking
            .filter(|name| key.standbys.contains(name) || **name == leader)
            .collect();
        let lost = lacking.len() > key.quorum as usize || lacking.contains(&&leader);
        lost.then(|| {
            format!(
                "{:?}, lacking {lacking:?}, {key:?}, {:?}",
                self.acknowledged, self.view.names
            )
        })
    }

    /// Stops injecting faults and runs until the planner converges.
    pub fn converge(&mut self) -> Result<(), String> {
        self.late.clear();
        for _ in 0..40 {
            self.view.reconnect_grace = false;
            for who in 0..Self::NODES {
                self.happen(&Event::NoSync(who, false));
                self.happen(&Event::Connect(who));
                self.happen(&Event::Follow(who, 100));
            }
            let promoted = self.promoted;
            if self.perform(true) == SyncStep::Nothing && promoted {
                return Ok(());
            }
            self.happen(&Event::ReconnectGrace(false));
            if let Some(lost) = self.lost() {
                return Err(lost);
            }
        }
        Err(format!("does not converge: {:?}", self.view))
    }
}

fn fresh_view(me: SyncName, key: SyncSeen, settings: SyncSettings) -> SyncView {
    SyncView {
        expected: Default::default(),
        foreign: Default::default(),
        me,
        settings,
        key,
        in_doubt: None,
        names: Some(StandbyNames::none()),
        user_names: StandbyNames::none(),
        rows: Vec::new(),
        members: BTreeMap::new(),
        position: Lsn(0),
        ready: ReadyMemory::default(),
        reconnect_grace: false,
        no_commits_yet: false,
        site: None,
        caught_up: Default::default(),
    }
}
