//! How to reach the Kubernetes API server, and which objects hold the cluster's state.

use crate::http::endpoint::Endpoint;
use crate::http::tls::ClientTls;
use crate::http::token::Token;
use arc_swap::ArcSwap;
use pgherd_types::Result;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

const HTTPS_PORT: u16 = 443;

/// Parses the URL of an API server. The port is optional.
pub fn endpoint(text: &str) -> Result<Endpoint> {
    Endpoint::parse(text, "Kubernetes", HTTPS_PORT)
}

/// The value can be replaced from any thread while the node runs.
pub type SharedServer = Arc<ArcSwap<ApiServer>>;

#[derive(Clone, PartialEq, Debug)]
pub struct ApiServer {
    pub endpoint: Endpoint,
    /// Includes the client certificate, if there is one.
    pub tls: Option<ClientTls>,
    pub credentials: Credentials,
    /// Connect to the addresses behind the Service `kubernetes` instead of `endpoint`.
    pub bypass_api_service: bool,
    /// Retried in addition to 500, 503, 504 and any response with `Retry-After`.
    pub retriable_http_codes: Vec<u16>,
}

impl ApiServer {
    pub fn shared(self) -> SharedServer {
        Arc::new(ArcSwap::from_pointee(self))
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Credentials {
    /// At most a client certificate.
    None,
    Bearer(Token),
    /// A bearer token that the kubelet rotates.
    TokenFile(PathBuf),
    /// `user:password` in base64.
    Basic(Token),
}

/// Where the cluster's state is stored. A change requires a restart.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Objects {
    pub namespace: String,
    /// With `scope_label`, the selector of all objects and the labels of new ones.
    pub labels: BTreeMap<String, String>,
    /// The label whose value is the cluster's name.
    pub scope_label: String,
    pub roles: RoleLabels,
    /// Set on the Pod while its data directory is being created.
    pub bootstrap_labels: BTreeMap<String, String>,
    /// `None` if the cluster uses ConfigMaps.
    pub endpoints: Option<LeaderAddress>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RoleLabels {
    pub label: String,
    pub leader: String,
    pub standby_leader: String,
    pub follower: String,
    /// A second label that always has the default values, for a migration to other values.
    pub temporary_label: Option<String>,
}

impl Default for RoleLabels {
    fn default() -> Self {
        Self {
            label: "role".into(),
            leader: "primary".into(),
            standby_leader: "primary".into(),
            follower: "replica".into(),
            temporary_label: None,
        }
    }
}

/// What the leader publishes in its Endpoints object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeaderAddress {
    /// Defaults to the `status.podIP` of the Pod.
    pub pod_ip: Option<IpAddr>,
    pub ports: Vec<Port>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Port {
    pub port: u16,
    pub name: Option<String>,
    pub protocol: Option<String>,
}
