//! The client for Consul.

mod options;

pub use options::{Consistency, ConsulServer, Service, SharedServer, endpoint};

use crate::layout::Layout;
use crate::port::{Capabilities, Dcs};
use pgherd_types::StoreDescription;

pub const CAPABILITIES: Capabilities = Capabilities {
    transactions: true,
    native_leases: false,
};

pub(crate) fn description(layout: &Layout) -> StoreDescription {
    let prefix = layout.prefix().trim_start_matches('/');
    StoreDescription::new("Consul", format!("consul kv delete {prefix}"))
}

pub(crate) fn open(_: SharedServer, _: &str, _: Layout) -> Box<dyn Dcs> {
    unimplemented!()
}
