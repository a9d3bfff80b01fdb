//! What this agent remembers about the local data directory for [`crate::lineage`].

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use pgherd_types::{Error, Instant, Lsn, MemberName, Operation, SystemId, Timeline, WalComparison};

/// Positions are ordered by their timeline first.
pub type Position = (Timeline, Lsn);
pub type Positions = BTreeMap<MemberName, Position>;

/// Records the position, unless the member has a later one.
pub fn raise(positions: &mut Positions, member: MemberName, position: Position) {
    let known = positions.entry(member).or_insert(position);
    *known = position.max(*known);
}

/// No automatic rewind discards this primary's WAL up to this position. It is persisted.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Protected {
    pub system: SystemId,
    pub timeline: Timeline,
    pub lsn: Lsn,
    /// It was written while every standby was stopped. Otherwise the quorum guarantee covers it.
    pub is_unreplicated: bool,
}

impl Protected {
    /// The position while every standby is stopped. It covers whatever the primary writes until it
    /// stops too.
    pub const ALL_WAL: Lsn = Lsn(u64::MAX);
}

/// What the standbys have flushed of the timeline on which this node was last the primary.
#[derive(Clone, Debug, Default)]
pub struct Confirmations {
    system: Option<SystemId>,
    positions: Positions,
    /// The slots through which members streamed at the last observation.
    pub active_slots: Vec<(MemberName, String)>,
}

impl Confirmations {
    /// Discards the positions that are not part of the primary's current timeline.
    pub fn observed(&mut self, system: SystemId, (timeline, flushed): Position) {
        let is_same_system = self.system.replace(system) == Some(system);
        self.positions
            .retain(|_, it| is_same_system && it.0 == timeline && it.1 <= flushed);
    }

    pub fn raise(&mut self, member: MemberName, position: Position) {
        raise(&mut self.positions, member, position);
    }

    pub fn of(&self, system: Option<SystemId>) -> impl Iterator<Item = (&MemberName, &Position)> {
        self.positions.iter().filter(move |_| self.system == system)
    }
}

/// The local WAL has diverged from the leader's history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Diverged {
    pub timeline: Timeline,
    /// The leader's timeline when the divergence was detected.
    pub leader_timeline: Timeline,
    /// The end of the local WAL at that time, if the detection was based on it.
    pub end: Option<Lsn>,
    /// A description of the divergence. The remedy, such as a rewind, is logged separately.
    pub text: String,
    /// Why the data directory is not being repaired yet. This is appended to the description but
    /// not stored in the view.
    pub remark: Option<Error>,
}

impl Diverged {
    /// Whether both describe the same divergence, ignoring details learned since.
    pub fn is_same(&self, other: &Self) -> bool {
        (self.timeline, self.leader_timeline) == (other.timeline, other.leader_timeline)
    }
}

#[derive(Clone, Debug, Default)]
pub struct LineageMemory {
    primary_verified: bool,
    lost_position: Option<Position>,
    /// The position that the `status` key has for this member, and when it was first read.
    flushed: Option<(Position, Instant)>,
    pub confirmations: Confirmations,
    protected: Option<Protected>,
    /// This node's timeline when it requested the leader lock for a manual failover.
    pub forced_on: Option<Timeline>,
    /// The server has streamed since it was last seen to start.
    pub has_streamed: bool,
    /// The last position that a running primary has published.
    pub last_published: Lsn,
    diverged: Option<Diverged>,
    suspected: Option<(Diverged, Instant)>,
    /// The timeline of the last restore, and when it was first read.
    restore: Option<(Timeline, Instant)>,
    has_cloned: bool,
    /// This node's timeline and the last reserved one, when it won a synchronous election.
    proof: Option<(Timeline, Option<Timeline>)>,
    /// Has no acknowledged commit, provided that every commit waits for a standby.
    skipped: Option<Timeline>,
    abandoned: Vec<Timeline>,
    /// The last successful [`Operation::CompareWal`], and its result.
    compared: Option<(Operation, WalComparison)>,
}

impl LineageMemory {
    /// This agent has seen PostgreSQL run as the primary, so the data directory is not an older
    /// copy.
    pub fn primary_verified(&self) -> bool {
        self.primary_verified
    }

    /// A position that this node had flushed, has lost, and has not reached again.
    pub fn lost_position(&self) -> Option<Position> {
        self.lost_position
    }

    /// Returns when this position was first read.
    pub fn flushed_read(&mut self, position: Option<Position>, now: Instant) -> Instant {
        self.flushed.take_if(|(known, _)| Some(*known) != position);
        self.flushed = self.flushed.or(position.map(|it| (it, now)));
        self.flushed.map_or(now, |(_, read_at)| read_at)
    }

    pub fn protected(&self) -> Option<Protected> {
        self.protected
    }

    /// A standby has returned while the primary's WAL ended here.
    pub fn limit_protected(&mut self, (timeline, end): Position) {
        if let Some(it) = &mut self.protected
            && (it.timeline, it.lsn) == (timeline, Protected::ALL_WAL)
        {
            it.lsn = end;
        }
    }

    pub fn protected_up_to(&mut self, protected: Protected) {
        let is_known = self.protected.is_some_and(|it| {
            (it.system, it.timeline) == (protected.system, protected.timeline)
                && protected.lsn <= it.lsn
        });
        if !is_known {
            self.protected = Some(protected);
        }
    }

    /// The last confirmed divergence.
    pub fn diverged(&self) -> Option<&Diverged> {
        self.diverged.as_ref()
    }

    /// A suspected divergence of a running server, and since when. The server is stopped if later
    /// observations confirm it.
    pub fn suspected(&self) -> Option<&(Diverged, Instant)> {
        self.suspected.as_ref()
    }

    pub fn primary_checked(&mut self, has_all_wal: bool) {
        self.primary_verified = has_all_wal;
    }

    pub fn lost(&mut self, position: Option<Position>) {
        self.lost_position = position;
    }

    pub fn reached(&mut self, position: Position) {
        self.lost_position.take_if(|lost| *lost <= position);
    }

    /// Call this for every decision: a suspicion lasts only while each one repeats it.
    pub fn suspect(&mut self, found: Option<&Diverged>, now: Instant) {
        let before = self.suspected.take();
        self.suspected = found.map(|found| {
            let same = before.filter(|(before, _)| before.is_same(found));
            (found.clone(), same.map_or(now, |(_, since)| since))
        });
    }

    pub fn divergence_confirmed(&mut self, found: Diverged) {
        self.diverged = Some(Diverged {
            remark: None,
            ..found
        });
    }

    /// The data directory was rewound or replaced, or it follows a different history.
    pub fn divergence_resolved(&mut self) {
        self.diverged = None;
    }

    /// The WAL now comes from another server.
    pub fn data_replaced(&mut self) {
        (self.compared, self.protected) = (None, None);
    }

    /// The result of exactly this comparison.
    pub fn comparison(&self, wanted: impl FnOnce() -> Option<Operation>) -> Option<WalComparison> {
        let (operation, result) = self.compared.as_ref()?;
        (*operation == wanted()?).then_some(*result)
    }

    pub fn compared(&mut self, operation: Operation, result: WalComparison) {
        self.compared = Some((operation, result));
    }

    pub fn restore_read(&mut self, timeline: Option<Timeline>, now: Instant) {
        if timeline != self.restore.map(|(known, _)| known) {
            (self.restore, self.has_cloned) = (timeline.map(|it| (it, now)), false);
        }
    }

    /// A clone that began at this time has completed.
    pub fn cloned(&mut self, since: Instant) {
        self.has_cloned = self.restore.is_some_and(|(_, at)| at <= since);
    }

    /// Whether the data directory was cloned after the last restore. If the agent restarts before
    /// the clone has reached the restored timeline, it is only cloned again.
    pub fn has_cloned(&self) -> bool {
        self.has_cloned
    }

    /// The timelines that this node has proven to be without acknowledged commits.
    pub fn abandoned(&self) -> &[Timeline] {
        &self.abandoned
    }

    pub fn election_entered(&mut self, proof: Option<(Timeline, Option<Timeline>)>) {
        self.proof = proof;
    }

    /// This node has reserved the timeline after `previous`, whose primary can no longer resume.
    /// Unlike an election, fencing votes also rule out commits after the positions were compared.
    pub fn reserved_after(&mut self, previous: Option<Timeline>, took_over: bool) {
        if let Some((ours, reserved)) = self.proof.take()
            && (took_over || reserved == previous)
        {
            self.skipped = previous.filter(|it| ours < *it);
        }
    }

    /// A standby that accepts no sessions learns only after its promotion whether all commits wait.
    pub fn verify_skipped(&mut self, commits_wait: bool) {
        self.abandoned
            .extend(self.skipped.take().filter(|_| commits_wait));
    }
}
