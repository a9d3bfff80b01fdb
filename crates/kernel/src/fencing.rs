//! Prevents split-brain: when PostgreSQL must be stopped, and when an address must be removed.

pub mod manual_start;
pub mod order;
pub mod remote_site;
pub mod replica_address;
pub mod resumed;
pub mod stop;
pub mod unmanaged;
pub mod virtual_ip;
