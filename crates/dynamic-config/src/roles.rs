//! Role-specific overrides: `parameters_<role>`, `pg_hba_<role>` and `pg_ident_<role>`.

use std::collections::BTreeMap;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum RoleClass {
    Primary,
    Replica,
    /// The leader of a standby cluster.
    StandbyLeader,
}

impl RoleClass {
    pub const ALL: [Self; 3] = [Self::Primary, Self::Replica, Self::StandbyLeader];

    /// The suffix of the keys.
    pub const fn suffix(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Replica => "replica",
            Self::StandbyLeader => "standby_leader",
        }
    }
}

/// The overrides for one role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Overlay {
    /// Override `parameters`.
    pub parameters: Option<BTreeMap<String, String>>,
    /// Replaces `pg_hba`.
    pub pg_hba: Option<Vec<String>>,
    /// Replaces `pg_ident`.
    pub pg_ident: Option<Vec<String>>,
    /// Replaces `pg_hosts`.
    pub pg_hosts: Option<Vec<String>>,
}

impl Overlay {
    /// Fills unset fields from `other`.
    pub fn over(self, other: Self) -> Self {
        Self {
            parameters: self.parameters.or(other.parameters),
            pg_hba: self.pg_hba.or(other.pg_hba),
            pg_ident: self.pg_ident.or(other.pg_ident),
            pg_hosts: self.pg_hosts.or(other.pg_hosts),
        }
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
