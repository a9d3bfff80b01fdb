//! Virtual IP addresses, which follow the leader or one of the replicas.

use crate::Instant;
use std::net::IpAddr;

/// The member to which an address is assigned.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub enum AddressRole {
    /// The leader.
    #[default]
    Primary,
    /// One of the replicas, or the leader if there is none.
    Replica,
}

impl AddressRole {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Replica => "replica",
        }
    }
}

/// An address of the section `virtual_ip`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, derive_more::Display)]
#[display("{address}/{prefix_len}")]
pub struct VirtualIp {
    pub address: IpAddr,
    /// The length of the network's prefix: 24 in `10.0.0.10/24`.
    pub prefix_len: u8,
    pub interface: String,
    pub role: AddressRole,
}

/// What this node must do with the addresses of a role.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub enum AddressClaim {
    /// Leave the addresses as they are: too little is known yet, or the server is not managed by
    /// this agent.
    #[default]
    Unchanged,
    /// Hold the addresses until this time. `None` is used in maintenance mode, where they remain
    /// even without an agent.
    Held { until: Option<Instant> },
    /// Keep assigned addresses until this time but add none, because PostgreSQL is not serving.
    Kept { until: Instant },
    /// Remove the addresses.
    Absent,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub struct AddressClaims {
    pub primary: AddressClaim,
    pub replica: AddressClaim,
}

impl AddressClaims {
    pub fn of(&self, role: AddressRole) -> AddressClaim {
        match role {
            AddressRole::Primary => self.primary,
            AddressRole::Replica => self.replica,
        }
    }
}
