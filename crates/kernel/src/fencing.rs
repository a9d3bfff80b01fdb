//! Prevents split-brain: when PostgreSQL must be stopped, and when an address must be removed.
//!
//! The old primary must stop before another member can acquire the leader lock, even if its agent
//! is dead, its host hangs, or it is partitioned from the DCS. docs/concepts/fencing.md describes
//! the deadlines and the three fencing layers, and docs/operate/durability.md their assumptions.
//!
//! # The lease grant
//!
//! The leader key is attached to a lease, which the leader renews every `loop_wait` seconds, or
//! more often if `ttl` is short. A renewal produces a lease grant only after the agent has also
//! verified that the key is still attached to that lease (`crates/dcs/src/etcd3/lease.rs`).
//! `state::lease` derives the fence deadline from the grant. Deadlines use the local boot-time
//! clock, which is unaffected by changes to the time of day and keeps running while the host is
//! suspended.
//!
//! PostgreSQL is considered stopped only when no process of the data directory is alive. Backends
//! briefly outlive a dead postmaster and can still acknowledge commits, so they are killed too. A
//! promotion cannot be cancelled, so if the agent dies during one, the next agent first stops that
//! server.
//!
//! # Releasing the lock
//!
//! A voluntary release bypasses the lease expiry, so it has its own preconditions. No server may be
//! accepting writes, the virtual IP address must be gone, and no writable server may be able to
//! start. `crates/postgres/src/server/closed.rs` enforces the last condition.
//!
//! # Related modules
//!
//! - A lock that vanishes before it expires: `state::leader_lease` and `election::former_primary`.
//! - The evidence that a successor needs: `state::fence_evidence`.
//! - A hung disk, on which PostgreSQL cannot be killed: `leader::disk`.
//! - Failsafe mode, and why a majority is not enough: `leader::failsafe`.
//! - Two sites: `site_role`.
//! - Maintenance mode: `lifecycle::maintenance`.
//! - Leases in Consul and Kubernetes: `crates/types/src/observed_lease.rs`.
//! - The guard process, and the rejected alternatives: `crates/guard/src/lib.rs`.
//! - Health checks while the agent is down: `crates/guard/src/stand_in.rs`.
//! - The timing of the watchdog: `crates/watchdog/src/lib.rs`.
//! - Removing virtual IP addresses: `actors/src/address_keeper.rs`.

pub mod manual_start;
pub mod order;
pub mod remote_site;
pub mod replica_address;
pub mod resumed;
pub mod stop;
pub mod unmanaged;
pub mod virtual_ip;
