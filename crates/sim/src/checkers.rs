//! The invariant checkers. They see the state of every node and of etcd, and are independent of the
//! decision rules. `docs/inside/simulation.md` defines the invariants.
//!
//! - Safety: `safety`, `sync`, `durability`, `promotion`, `slots`.
//! - Liveness: `liveness`, `leadership`, `deadlines`.
//! - Cluster operations: `operations`, `restore`.
//! - What the members report: `statements`.
//! - Shared by the checkers: `eligibility`, `evidence`, `lock_loss`, `unfenced`, `rollback`,
//!   `exemptions`.
//!
//! An exemption follows from the simulated world, which includes the observations that an agent
//! has received ([`evidence`]), and never from the kernel's state. The exceptions are the
//! invariants that are defined by what an agent reports: the warning about an unsafe slot
//! ([`slots`]), the predicted failover ([`deadlines`]) and its [`statements`].
//! `tests/independence.rs` enforces this rule, and [`exemptions`] limits how often each applies.
//!
//! # Exemptions for operator actions
//!
//! - Deleting the leader key: S1 to S3 and S5, for `ttl`.
//! - Starting a primary with `pg_ctl` in maintenance mode: S1, S3, S5, A3 and A4 for that server, until
//!   shortly after its agent has seen the mode end.
//! - A manual failover to a named member: S3, S5 and durability, for three times `ttl` after the
//!   request and after the start of its election. Lost commits are counted.
//! - Disabling the synchronous mode or corrupting the `sync` key: S3 and S5, until a primary
//!   rewrites the key.
//! - Restoring etcd from a backup: all of the above, for one to three times `ttl`.
//! - Rolling the DCS back while leases survive: only S5 and A1, until a leader rewrites the `sync` key.
//!
//! # Exemptions where no agent has enough information
//!
//! - A foreign WAL receiver connects: S3 and S5, for commits that only this receiver acknowledges
//!   within 4.5 s. PostgreSQL counts the connection immediately, whereas the leader needs a health
//!   check, a probe, a write of the `sync` key and a reload. The period restarts while the leader's
//!   agent cannot reach etcd or PostgreSQL.
//! - The leader's disk is restored, and neither the DCS nor a reachable member shows the lost WAL:
//!   S3 and S9, because this is indistinguishable from a restart. The run ends if the node resumes
//!   on its timeline.
//! - A restored node has not caught up yet: S5 for this node, for a leader that its vote has
//!   elected, and for the votes of both, because the `sync` key cannot describe a disk that goes
//!   back in time. S3 still applies, and so does A1 while the DCS shows the lost WAL.
//! - After a restore, no eligible member is known to have the lost WAL: L1, and the run ends. Only
//!   an operator may accept the data loss.
//! - etcd revokes the lease of a standby leader whose term the next leader has not seen: S1 for the
//!   virtual IP address until the lease would have expired, because no key records that term.
//! - etcd has just revoked the lease of a node that begins a promotion: S2 for this node, whose
//!   agent cannot know yet. S1 and S3 still apply.
//! - etcd revokes a lease within 3 s after a renewal in its final second: S1 until the lease would
//!   have expired. A member that has missed the renewal sees the expiry that it expected.
//! - The former leader may still accept writes, and a fault hides whether it has stopped: L4 for
//!   `ttl` ([`lock_loss`]).
//! - A primary may still be in maintenance mode or use another DCS, and cannot report its state: L4
//!   until it does ([`unfenced`]).
//! - The member key of a former holder outlasts its lock and its responses are unusable: L4 until
//!   that key expires, because the key is the only evidence of its role.
//! - The DCS has gone back in time and a member cannot report its position: L4 for every member
//!   but the last primary, because the keys no longer show who has every commit.
//! - etcd was restored and a member has lost its data: L1, and the run ends. That member may have
//!   had the last commits.
//! - A standby cannot read the DCS, or has not yet read the current leader key: A3, because it must
//!   serve queries during an outage of the DCS.
//! - A member's timeline is not in the leader's history: L2 for this member, which may have the
//!   only copy of those commits. This does not apply if the current leader skipped that timeline
//!   in a synchronous election, which proves that it has no acknowledged commit.
//! - A member has diverged and `max_timelines_history` has removed its timeline from `history`: L2
//!   for this member, because the DCS no longer shows whether the leader continued that timeline.

pub mod deadlines;
pub mod durability;
pub mod eligibility;
pub mod evidence;
pub mod exemptions;
pub mod leadership;
pub mod liveness;
pub mod lock_loss;
pub mod operations;
pub mod promotion;
pub mod restore;
pub mod rollback;
pub mod safety;
pub mod slots;
pub mod statements;
pub mod sync;
pub mod unfenced;

use crate::postgres::Data;
use pgherd_types::{Timeline, WalPadding};
use std::collections::{BTreeMap, BTreeSet};

/// The state of the checkers. Times are simulation time.
#[derive(Debug)]
pub struct Checks {
    /// What each node's agent can know.
    pub evidence: Vec<evidence::Evidence>,
    /// The exemptions that this run has used.
    pub exemptions: BTreeSet<exemptions::Exemption>,
    /// For each timeline, the node that created it and its parent timeline.
    pub made: BTreeMap<Timeline, (usize, Timeline)>,
    /// When the leader lock last disappeared, and the data of every running standby at that time.
    pub at_expiry: Option<(u64, Vec<Option<Data>>)>,
    /// Data loss is tolerated until this time, after a manual failover or a restore of etcd.
    pub loss_tolerated_until: u64,
    /// The system identifier and the highest timeline of each node's data directory.
    pub timelines: Vec<Option<(u64, Timeline)>>,
    /// A primary has been available continuously since this time.
    pub serving_since: Option<u64>,
    /// No primary has passed its health check since this time (L14).
    pub unavailable_since: Option<u64>,
    /// When the last commit was acknowledged (L16).
    pub acknowledged_at: u64,
    /// State for L10 to L12.
    pub deadlines: Vec<deadlines::Deadline>,
    /// All nodes have been healthy since this time.
    pub settled_since: Option<u64>,
    /// The WAL that the consumer of the logical slot has received.
    pub consumer: slots::Consumer,
    /// When the leader first published each logical slot.
    pub slots_published: BTreeMap<&'static str, u64>,
    /// State for A1 to A4.
    pub statements: statements::Statements,
    /// State for S3 and S5.
    pub guarantee: sync::QuorumGuarantee,
    /// Milliseconds from healing all faults until a primary last became available.
    pub healed_after: Option<u64>,
    /// Since this time the leader lock has been free although a member was eligible.
    pub eligible_since: Option<u64>,
    /// The longest such period, in milliseconds.
    pub leaderless_max: u64,
    /// Like `eligible_since`, but without the exemptions from L4.
    pub candidate_since: Option<u64>,
    /// When a leader last requested a pause of the connection poolers.
    pub pause_wanted_at: u64,
    /// The node of the last forced segment switch, and its padding, which is not lag.
    pub last_padding: Option<(usize, WalPadding)>,
    /// How the leader lock last ended.
    pub lock_loss: Option<lock_loss::LockLoss>,
    pub paused_holder: Option<unfenced::PausedHolder>,
    /// All members have moved to another DCS, which has not had a leader yet.
    pub awaits_moved_members: bool,
    pub interruptions: Vec<lock_loss::Interruptions>,
    /// The timelines whose primary lost the leader lock in an early failover.
    pub early_failovers: BTreeSet<Timeline>,
    /// The timelines on which a commit was acknowledged, unless an operator had overridden a guarantee.
    pub protected_timelines: BTreeSet<Timeline>,
    /// The timelines whose asynchronous primary has run after an operator had stopped every standby.
    pub timelines_run_alone: BTreeSet<Timeline>,
    /// The nodes that have accepted writes, and on which timelines.
    pub primaries: BTreeSet<(usize, Timeline)>,
    /// The end of every commit record, acknowledged or not.
    pub commit_records: BTreeSet<(Timeline, u64)>,
    /// The timelines that the next promotion skipped while the guarantee was in effect.
    pub skipped_timelines: BTreeSet<Timeline>,
    /// An acknowledged commit has been in two sites, so the new cluster has applied strict mode.
    pub has_replicated_across_sites: bool,
    /// The node that was the primary when the DCS was rolled back.
    pub last_primary_before_rollback: Option<usize>,
}

impl Checks {
    pub fn new(nodes: usize) -> Self {
        Self {
            evidence: (0..nodes).map(|_| Default::default()).collect(),
            exemptions: BTreeSet::new(),
            made: BTreeMap::new(),
            at_expiry: None,
            loss_tolerated_until: 0,
            timelines: vec![None; nodes],
            serving_since: None,
            unavailable_since: None,
            acknowledged_at: 0,
            deadlines: Vec::new(),
            settled_since: None,
            consumer: slots::Consumer::default(),
            slots_published: BTreeMap::new(),
            statements: Default::default(),
            guarantee: sync::QuorumGuarantee::default(),
            healed_after: None,
            eligible_since: None,
            leaderless_max: 0,
            candidate_since: None,
            pause_wanted_at: 0,
            last_padding: None,
            lock_loss: None,
            paused_holder: None,
            awaits_moved_members: false,
            interruptions: vec![Default::default(); nodes],
            early_failovers: BTreeSet::new(),
            protected_timelines: BTreeSet::new(),
            timelines_run_alone: BTreeSet::new(),
            primaries: BTreeSet::new(),
            commit_records: BTreeSet::new(),
            skipped_timelines: BTreeSet::new(),
            has_replicated_across_sites: false,
            last_primary_before_rollback: None,
        }
    }
}
