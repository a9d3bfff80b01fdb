//! Tests of the Consul client beyond the contract.

mod errors;
mod real_consul;

use crate::common::Client;
use pgherd_dcs::consul::{ConsulServer, SharedServer, endpoint};
use pgherd_dcs::{Backend, DcsOptions};

pub fn server(url: &str) -> ConsulServer {
    ConsulServer::new(endpoint(url).unwrap())
}

pub fn open(member: &str, server: SharedServer) -> Client {
    let options = DcsOptions {
        backend: Backend::Consul(server),
        namespace: "service".into(),
        scope: "main".into(),
        member: member.into(),
        state_dir: None,
    };
    options.open()
}
