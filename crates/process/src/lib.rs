//! Inspects, signals and waits for processes that need not be children of this one.

mod disk_writes;
mod mappings;
mod memory;
mod oom;
mod pid_fd;
mod priority;
pub mod proc_files;
mod sockets;
mod status;
pub mod syscalls;
pub mod task;
mod work;

pub use mappings::runs_replaced_binary;
pub use memory::{memory_limit, spare_memory};
pub use oom::OomCounter;
pub use pid_fd::{PidFd, unwatchable_reason};
pub use priority::{lower_group_priority, lower_thread_priority};
pub use sockets::{may_have_peer, unacknowledged_for};
pub use status::{
    Stat, age, arguments, descendants, has_pending_sighup, parent, sleep_number, start_ticks,
    waits_for_events, waits_for_process,
};
pub use work::{WorkMeter, WorkTimer, bytes_read_by_thread, written_bytes};
