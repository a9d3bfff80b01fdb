//! The guard process, one per data directory. It outlives the agent and stops PostgreSQL at the
//! fence deadline unless the agent extends the deadline.
//!
//! The guard is the pgherd binary, run as `pgherd guard` in its own session. It knows only the
//! deadline and the boot-time clock, and needs no configuration, no network and very little memory.
//!
//! - PostgreSQL becomes writable only after the guard has confirmed the deadline. Without that
//!   confirmation, a promotion fails.
//! - A guard that dies is replaced within about 1 s. One that is unresponsive for about 4 s is
//!   killed and replaced. A running primary is not affected.
//! - The guard never waits for a disk. Separate threads write its log and read `postmaster.pid`. If
//!   they block, the guard stops the postmaster that was found when the deadline was last extended.
//!   The agent's fence thread does the same.
//! - The guard exits when the agent shuts down. Without an agent, it exits after 10 s with nothing
//!   to fence. A primary that was left with virtual IP addresses in maintenance mode delays the
//!   exit until it stops.
//! - If the agent of a primary dies, the guard starts a child process, the stand-in, which responds
//!   to the primary's health checks until the deadline.
//! - Messages carry only deadlines, so agents and guards of different versions interoperate. During
//!   an upgrade, the old guard exits once the new one is armed.
//!
//! Deadlines are sent over a socket because a socket provides an acknowledgement, reports a dead
//! peer immediately, and delivers a message even if the sender has died. A shared file could be on
//! a hung disk.
//!
//! Two designs were rejected. A supervising parent process would conflict with systemd and
//! container runtimes. A guard with its own DCS lease would need all of the agent's configuration
//! and dependencies.
//!
//! Reading order: `message` (the protocol), `watch` (the guard's state machine), `process` (the
//! guard process), `addresses` (removal of virtual IP addresses at the same deadline), `stand_in`
//! (the stand-in's lifecycle), `link` (the agent's side of the connection).

mod addresses;
mod link;
mod log_file;
mod message;
mod place;
mod post;
mod process;
mod socket;
mod stand_in;
mod watch;

pub use link::{GuardProgram, Link};
pub use message::StandInOrder;
pub use place::{end, holder};
pub use post::Post;
pub use process::run;
pub use stand_in::{StandIn, StandInConfigFile};
