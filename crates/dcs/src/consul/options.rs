//! How to reach Consul, and what to register there.

use crate::http::endpoint::Endpoint;
use crate::http::tls::ClientTls;
use crate::http::token::Token;
use arc_swap::ArcSwap;
use pgherd_types::Result;
use std::sync::Arc;

const HTTP_PORT: u16 = 8500;

/// Parses the URL of a Consul agent. The scheme and the port are optional.
pub fn endpoint(text: &str) -> Result<Endpoint> {
    Endpoint::parse(text, "Consul", HTTP_PORT)
}

/// The value can be replaced from any thread while the node runs.
pub type SharedServer = Arc<ArcSwap<ConsulServer>>;

#[derive(Clone, PartialEq, Debug)]
pub struct ConsulServer {
    /// The local Consul agent. Sessions and services belong to its node.
    pub endpoint: Endpoint,
    /// For an endpoint with `https://`.
    pub tls: Option<ClientTls>,
    pub token: Option<Token>,
    /// Defaults to the datacenter of the agent.
    pub datacenter: Option<String>,
    pub consistency: Consistency,
    /// The health checks whose failure invalidates this member's session.
    pub checks: Vec<String>,
    /// `None` if the member is not registered as a service.
    pub service: Option<Service>,
}

impl ConsulServer {
    pub const fn new(endpoint: Endpoint) -> Self {
        Self {
            endpoint,
            tls: None,
            token: None,
            datacenter: None,
            consistency: Consistency::Default,
            checks: Vec::new(),
            service: None,
        }
    }

    pub fn shared(self) -> SharedServer {
        Arc::new(ArcSwap::from_pointee(self))
    }
}

/// The consistency mode of the watch. Reads on which a decision is based are always `consistent`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Consistency {
    Default,
    Consistent,
    Stale,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Service {
    /// Registered in addition to the tags for the role.
    pub tags: Vec<String>,
    /// A duration in Consul's syntax, such as `5s`.
    pub check_interval: String,
    /// The name that the health check expects in the certificate of the REST API.
    pub check_tls_server_name: Option<String>,
}
