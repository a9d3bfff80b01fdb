//! A cluster whose leader is itself a standby, of a primary that belongs to another cluster.

use crate::{MemberName, Upstream};
use std::collections::BTreeSet;

/// What a standby cluster's leader streams from (section `standby_cluster` of the dynamic
/// configuration).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StandbyCluster {
    /// A host or a comma-separated list of hosts; `None` if WAL is only restored from an archive.
    pub host: Option<String>,
    /// The port, which is the same for all hosts.
    pub port: u16,
}

impl StandbyCluster {
    /// How messages refer to the primary of the other cluster.
    pub const REMOTE: &str = "the remote primary";

    /// Whether this is the address of the remote primary, with the hosts in any order.
    pub fn is_at(&self, hosts: &str, port: u16) -> bool {
        self.port == port && (self.host.as_deref()).is_some_and(|it| are_same_hosts(it, hosts))
    }

    /// The remote primary, if it can be streamed from.
    pub fn upstream(&self) -> Option<Upstream> {
        let host = self.host.clone()?;
        Some(Upstream {
            member: MemberName(Self::REMOTE.to_owned()),
            host,
            port: self.port,
            has_slot: true,
        })
    }
}

/// Whether two comma-separated lists differ at most in their order.
pub fn are_same_hosts(first: &str, second: &str) -> bool {
    BTreeSet::from_iter(first.split(',')) == BTreeSet::from_iter(second.split(','))
}
