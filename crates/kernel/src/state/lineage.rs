//! What this agent remembers about the local data directory for [`crate::lineage`].

use alloc::string::String;
use alloc::vec::Vec;
use pgherd_types::{Error, Instant, Lsn, Operation, Timeline, WalComparison};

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
    lost_position: Option<(Timeline, Lsn)>,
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
    pub fn lost_position(&self) -> Option<(Timeline, Lsn)> {
        self.lost_position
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

    pub fn lost(&mut self, position: Option<(Timeline, Lsn)>) {
        self.lost_position = position;
    }

    pub fn reached(&mut self, position: (Timeline, Lsn)) {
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
        self.compared = None;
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
