//! The client of the distributed configuration store (DCS): the trait [`Dcs`] that the actors use,
//! and its adapters for etcd, Consul, Kubernetes and ZooKeeper.
//!
//! Reading order: `port` (the trait), `options` (the choice of an adapter), `layout` (key names)
//! and `codec` (values). Any adapter can use `http`, `conditional` and `emulated_lease`. `etcd` holds
//! what the adapters `etcd3` and `etcd2` share.
//!
//! This crate neither decides when to write nor renews leases automatically. The caller does both.
//!
//! The simulator's results for Consul and Kubernetes hold for an adapter that follows these rules:
//!
//! - An acquire is conditional on the version of the record that the member has timed. No member
//!   deletes an expired record, because a member whose timer ends later would wait for another
//!   `ttl`.
//! - A lease grant proves leadership only if the same call wrote the record.
//! - The remaining time of the lock comes from a new read of the record.
//! - On Consul, an ended session is replaced under the same lease ID.
//! - On Kubernetes, every write of the leader object by its holder changes the record.
//! - On Kubernetes, every acquire gives the `sync` object a new version, even if the key is absent.
//!   Any agent can read whether that step was applied. Without it, the lock is released and never
//!   renewed.
//! - On Kubernetes, a read that shows the `sync` key of a takeover also shows its new leader.

pub mod codec;
mod conditional;
pub mod conditions;
pub mod consul;
mod emulated_lease;
pub mod etcd;
mod etcd2;
mod etcd3;
mod http;
pub mod kubernetes;
mod layout;
mod options;
mod port;
pub mod zookeeper;

pub use etcd3::version::revokes_live_leases;
pub use http::endpoint::{Endpoint, is_loopback};
pub use http::tls::ClientTls;
pub use http::token::Token;
pub use layout::Layout;
pub use options::{Backend, DcsOptions};
pub use port::{Capabilities, Dcs, DcsLeases, DcsWrites, Reading, Watch, WatchEnded, WatchEvent};
