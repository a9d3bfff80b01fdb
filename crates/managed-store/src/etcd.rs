//! The local etcd process, its data directory, and the administrative API of all members.

pub(crate) mod admin;
pub(crate) mod arguments;
pub(crate) mod data_dir;
pub(crate) mod log_file;
pub(crate) mod process;
pub(crate) mod stall;
