//! Runs every command against a real etcd and mock members, and checks the output, the requests
//! sent, and the exit codes under both binary names.

mod changing;
mod cluster_wide;
mod conventions;
mod failover;
mod operators;
mod reading;
mod repeatable;
mod stage;
mod status;
