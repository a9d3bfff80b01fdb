//! The client for the Kubernetes API.

mod options;

pub use options::{
    ApiServer, Credentials, LeaderAddress, Objects, Port, RoleLabels, SharedServer, endpoint,
};

use crate::port::{Capabilities, Dcs};
use pgherd_types::{MemberName, StoreDescription};

pub const CAPABILITIES: Capabilities = Capabilities {
    transactions: false,
    native_leases: false,
};

pub(crate) fn description(_: &Objects, _scope: &str) -> StoreDescription {
    StoreDescription::new("Kubernetes", String::new())
}

pub(crate) fn open(_: SharedServer, _: Objects, _scope: &str, _: MemberName) -> Box<dyn Dcs> {
    unimplemented!()
}
