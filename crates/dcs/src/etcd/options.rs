//! How to reach etcd.

use crate::http::endpoint::Endpoint;
use crate::http::tls::ClientTls;
use arc_swap::ArcSwap;
use pgherd_types::Result;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

const CLIENT_PORT: u16 = 2379;

/// Parses a client URL. The scheme and the port are optional.
pub fn endpoint(text: &str) -> Result<Endpoint> {
    Endpoint::parse(text, "etcd", CLIENT_PORT)
}

/// Parses a client URL that a member advertises. `None` if this client cannot use it.
pub(crate) fn advertised(url: &str) -> Option<Endpoint> {
    endpoint(url)
        .ok()
        .filter(|endpoint| !endpoint.is_wildcard())
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum EtcdApi {
    /// The JSON gateway of the v3 API.
    #[default]
    V3,
    /// The old v2 API.
    V2,
}

/// The value can be replaced from any thread while the node runs.
pub type SharedServer = Arc<ArcSwap<EtcdServer>>;

#[derive(Clone, PartialEq, Debug, Default)]
pub struct EtcdServer {
    /// etcd members, or proxies in front of them.
    pub endpoints: Vec<Endpoint>,
    /// The first endpoint is on this machine, so it is used whenever it works.
    pub first_is_local: bool,
    /// If set, the endpoints are discovered through DNS.
    pub srv: Option<Srv>,
    /// Also use the other members that these endpoints report. Must be off for proxies.
    pub discover: bool,
    /// For endpoints with `https://`.
    pub tls: Option<ClientTls>,
    /// The credentials, if etcd requires authentication.
    pub login: Option<EtcdLogin>,
    /// Move etcd's leadership to another host if etcd's leader runs on the host of the primary.
    pub move_leader: bool,
}

/// SRV records that name the endpoints: `_etcd-client._tcp.<domain>`, or
/// `_etcd-client-<suffix>._tcp.<domain>`, and similar names.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Srv {
    pub domain: String,
    /// Distinguishes several etcd clusters in one domain.
    pub suffix: Option<String>,
    /// Use TLS even if the name of the SRV record does not end with `-ssl`.
    pub always_tls: bool,
    /// Replaces the name servers from /etc/resolv.conf.
    pub name_server: Option<SocketAddr>,
}

impl Srv {
    /// The trailing dot makes the name absolute, so that the resolver appends no search domain.
    pub(crate) fn name(&self, service: &str) -> String {
        let suffix = self
            .suffix
            .as_ref()
            .map(|suffix| format!("-{suffix}"))
            .unwrap_or_default();
        format!("{service}{suffix}._tcp.{}", self.domain)
    }
}

impl EtcdServer {
    pub fn shared(self) -> SharedServer {
        Arc::new(ArcSwap::from_pointee(self))
    }
}

#[derive(Clone, PartialEq, Eq)]
pub struct EtcdLogin {
    pub username: String,
    /// Never logged.
    pub password: String,
}

impl fmt::Debug for EtcdLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EtcdLogin")
            .field("username", &self.username)
            .finish_non_exhaustive()
    }
}
