//! How to reach ZooKeeper, and who may access the nodes that pgherd creates.

use crate::http::tls::ClientTls;
use arc_swap::ArcSwap;
use pgherd_types::{HostPort, Result};
use std::sync::Arc;

/// The names of the permissions, and their bits in an ACL.
pub const PERMISSIONS: [(&str, i32); 6] = [
    ("READ", 1),
    ("WRITE", 2),
    ("CREATE", 4),
    ("DELETE", 8),
    ("ADMIN", 16),
    ("ALL", ALL_PERMISSIONS),
];
const ALL_PERMISSIONS: i32 = 31;

/// The value can be replaced from any thread while the node runs. It applies to new connections.
pub type SharedServer = Arc<ArcSwap<ZooKeeperServer>>;

#[derive(Clone, PartialEq, Debug)]
pub struct ZooKeeperServer {
    /// In the order in which they are tried.
    pub addresses: Vec<HostPort>,
    tls: Option<ClientTls>,
    pub credentials: Vec<Credential>,
    /// For every node that pgherd creates.
    pub acl: Vec<Acl>,
}

impl ZooKeeperServer {
    /// Without TLS and credentials. Every client has all permissions on new nodes.
    pub fn new(addresses: Vec<HostPort>) -> Self {
        Self {
            addresses,
            tls: None,
            credentials: Vec::new(),
            acl: vec![Acl {
                scheme: "world".to_owned(),
                id: "anyone".to_owned(),
                permissions: ALL_PERMISSIONS,
            }],
        }
    }

    /// As in Patroni, the CA of a server's certificate is verified, but not its host name.
    pub fn with_tls(self, tls: &ClientTls) -> Result<Self> {
        let tls = Some(tls.for_any_name()?);
        Ok(Self { tls, ..self })
    }

    pub(super) const fn tls(&self) -> Option<&ClientTls> {
        self.tls.as_ref()
    }

    pub fn shared(self) -> SharedServer {
        Arc::new(ArcSwap::from_pointee(self))
    }
}

/// One entry of an access control list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Acl {
    pub scheme: String,
    pub id: String,
    /// A combination of [`PERMISSIONS`].
    pub permissions: i32,
}

/// Sent on every connection, and never logged.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("Credential({scheme})")]
pub struct Credential {
    /// `sasl` selects a DIGEST-MD5 login. Any other scheme is passed to the server.
    pub scheme: String,
    /// `user:password` for the schemes `digest` and `sasl`.
    pub secret: String,
}
