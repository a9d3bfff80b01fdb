//! What the adapters for the v3 and the v2 API of etcd have in common.
//!
//! - `options` describes how to reach etcd, and `client` applies it to the shared HTTP transport.
//! - `srv` and `grpc_only` decide which endpoints are used, and `session` holds the authentication
//!   token.
//! - `wire` and `error` parse responses, and `failure` adds hints for the operator.

pub(crate) mod client;
pub(crate) mod error;
pub(crate) mod failure;
mod grpc_only;
mod options;
pub(crate) mod session;
mod srv;
pub(crate) mod wire;

pub(crate) use options::advertised;
pub use options::{EtcdApi, EtcdLogin, EtcdServer, SharedServer, Srv, endpoint};

use crate::layout::Layout;
use crate::port::Capabilities;
use pgherd_types::StoreDescription;

impl EtcdApi {
    /// The same value as [`crate::Dcs::capabilities`], without a client.
    pub const fn capabilities(self) -> Capabilities {
        let is_v3 = matches!(self, Self::V3);
        Capabilities {
            transactions: is_v3,
            takeover: is_v3,
            native_leases: is_v3,
            unique_names: false,
        }
    }
}

pub(crate) fn description(layout: &Layout) -> StoreDescription {
    StoreDescription::new("etcd", format!("etcdctl del {}", layout.prefix()))
}
