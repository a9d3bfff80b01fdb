//! Rules for a node without the leader lock: cloning, following an upstream, and rewinding.

pub mod blocked_replay;
pub mod bootstrap;
mod capacity;
pub mod compare_wal;
pub mod dcs_unreachable;
pub mod diverged;
pub mod follow;
pub mod lacks_wal;
pub mod reinitialize;
pub mod replaced_source;
pub mod replay_priority;
mod source;
mod stream_failure;
pub mod suspend_replication;
pub mod upstream;
