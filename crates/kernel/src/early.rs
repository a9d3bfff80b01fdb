//! Early failover: a failover that does not wait for the leader's lease to expire. In a synchronous
//! mode the old leader can be fenced sooner: once enough of its voters have suspended replication,
//! it cannot acknowledge any commit, even if it is still running.
//!
//! A voter's `Follow` operation without an upstream succeeds only after verifying that no WAL
//! receiver is running and that none can be started. Only then is its vote available.
//!
//! Reading order: `memory`, `available` (preconditions), `voting` (the voter), `duty`, `traffic`,
//! `heartbeat` and `challenge` (failure detection and takeover), `resignation` and `isolation` (the
//! old leader). Votes are counted in `sync::fencing_vote`.
//!
//! # Protocol
//!
//! The voters are the standbys in the `sync` key. Let R be the revision of that key.
//!
//! 1. **Suspicion.** Each standby probes the leader's agent every 0.5 s and when its WAL receiver
//!    exits, and the PostgreSQL port if the agent does not respond. It suspects the leader after
//!    two refused connections or resignations 0.1 s apart, or three consecutive timeouts.
//!    `early_failover_timeout` raises the limit to two timeouts per configured second. Counting
//!    probes instead of elapsed time keeps an agent that was itself frozen from suspecting a
//!    healthy leader.
//! 2. **Confirmation.** A voter queries all members. It continues only if none can reach the
//!    leader, `quorum + 1` voters suspect it, and a majority of the members or a challenge
//!    (`heartbeat`) confirms the failure. That keeps a partitioned standby from deposing a healthy
//!    primary.
//! 3. **Fencing vote.** Each voter writes R to the file `pledge` in its state directory, and
//!    flushes the file and the directory. It suspends replication, proves that no more WAL can
//!    arrive (`crates/postgres/src/operations/stop_receiving.rs`), and then reports the end of its
//!    WAL. The vote survives a restart, and binds the voter until the `sync` key has a different
//!    revision.
//! 4. **Tally.** The voter with the most WAL proceeds once it has `quorum + 1` votes, including its
//!    own. Responses are valid for 1 s. It defers for up to 3 s to a voter that
//!    `election::preference` prefers. Without enough votes, the failover waits for the lease.
//! 5. **Takeover.** One transaction overwrites the leader key and the `sync` key. It compares the
//!    old leader key and its lease, R, and the revision of `config`. The winner and the old leader
//!    swap places in the `sync` key, so the old leader stays eligible if the promotion fails. The
//!    promotion then proceeds as after any election.
//! 6. **Withdrawal.** If the probes of the leader no longer fail or the feature is disabled, a
//!    voter rewrites the `sync` key unchanged, comparing R. The new revision invalidates any
//!    takeover in flight, and the voters resume replication when they read it.
//!
//! # Safety argument
//!
//! 1. The quorum guarantee (`sync`) holds for revision R, so every commit needs an acknowledgement
//!    from at least one of any `quorum + 1` voters.
//! 2. While that many voters have suspended replication, the old primary can acknowledge no new
//!    commit.
//! 3. Each earlier commit is on at least one of those voters, and the winner has at least as much
//!    WAL as each of them.
//! 4. After the takeover, the old leader can write neither key, so it cannot relax its
//!    `synchronous_standby_names`. The voters follow only the leader that the DCS names.
//! 5. Any other relevant change to the cluster modifies a value that the transaction compares, and
//!    the takeover fails.
//!
//! # The old leader
//!
//! - It stops PostgreSQL as soon as the leader key or the `sync` key names another leader.
//! - It recreates a missing leader key only if the `sync` key is unchanged and names it.
//! - It starts PostgreSQL as a primary only if the DCS confirmed its lock within the last second,
//!   because an unexpired lease grant no longer proves leadership. This check is unnecessary if a
//!   member runs Patroni, which rules out an early failover.
//! - If it can reach neither the DCS nor the standbys that a commit needs, it suspends PostgreSQL
//!   unless the members rule out a takeover (`isolation`).

mod available;
mod challenge;
mod duty;
mod heartbeat;
mod isolation;
mod memory;
mod resignation;
mod traffic;
mod voting;

pub(crate) use available::{has_older_agent, is_available};
pub use available::{obstacle, remedy};
pub use duty::{Due, due, reach};
pub use heartbeat::heartbeat;
pub use isolation::{
    awaits_confirmation, can_suspend, commits_are_blocked, isolated_at, must_not_serve, poll,
};
pub use memory::{EarlyFact, EarlyMemory, EarlyStep};
pub use resignation::{awaits_dcs_read, replaces_recovery, resignation};
pub use voting::{may_vote, own_fencing_vote, receiver_stopped_since};

#[cfg(test)]
mod isolation_tests;
#[cfg(test)]
mod tests;
