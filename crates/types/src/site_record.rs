//! The `site_role` key, and what two sites learn about each other. They share no DCS, so each
//! server publishes the role of its cluster in a PostgreSQL parameter.

use crate::{Error, Lsn, Revision, SystemId, Timeline, WallTime};
use derive_more::Display;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The `site_role` key. It exists once a cluster has had `standby_cluster` or `remote_site`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteRecord {
    /// The section `standby_cluster`, as JSON. It stays in effect after its removal from the
    /// configuration, until the standby leader has approved the promotion.
    pub source: Option<String>,
    /// An operator's statement about the other site. The decision that uses it also removes it.
    pub primary_is_down: bool,
    /// Why the last request for a promotion was refused. That request is not evaluated again.
    pub refusal: Option<Error>,
    pub term: SiteTerm,
    /// The system whose timeline `term` refers to.
    pub system: Option<SystemId>,
    pub superseded_by: Option<Successor>,
    /// The hosts in `remote_site` that are known to have had a server, each with its
    /// `cluster_name`. That is empty if unknown.
    pub known_hosts: BTreeMap<String, String>,
    /// A change shows the members that have just booted that their site may start a primary.
    pub heartbeat: u64,
    /// `None` if the key is absent.
    #[serde(skip)]
    pub revision: Option<Revision>,
}

impl SiteRecord {
    pub const KEY: &str = "site_role";

    /// Takes the value that was read. The loss of the key must not promote the cluster.
    pub fn update(&mut self, read: &Self) {
        match read.revision {
            Some(_) => self.clone_from(read),
            None => self.revision = None,
        }
    }

    /// What a member publishes. `has_section`: the `config` key has `standby_cluster`.
    pub fn role(&self, has_section: bool, is_leader: bool) -> Option<SiteRole> {
        self.system?;
        Some(match (&self.source, &self.superseded_by) {
            (Some(_), _) if !has_section && self.refusal.is_none() => SiteRole::Promoting,
            (Some(_), _) if is_leader => SiteRole::StandbyLeader,
            (Some(_), _) => SiteRole::Standby,
            (None, Some(_)) => SiteRole::Superseded,
            (None, None) => SiteRole::Primary(self.term),
        })
    }
}

/// Orders the promotions of sites. A failover within a site does not change it. A site that has
/// replicated from another one is on a later timeline than that site was promoted from, so the
/// clocks decide only between promotions that did not follow from each other.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct SiteTerm {
    /// Zero if the site has been the primary one since its record was created.
    pub promoted_from: u32,
    pub since: WallTime,
}

impl SiteTerm {
    /// A site without a recorded promotion may have had one before its record was created, so its
    /// term precedes only the promotions since then.
    pub fn is_comparable_with(self, other: Self) -> bool {
        let (earlier, later) = (self.min(other), self.max(other));
        later.promoted_from > 0 && (earlier.promoted_from > 0 || earlier.since <= later.since)
    }
}

/// A server of the site that has taken over.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Successor {
    pub host: String,
    pub term: SiteTerm,
}

/// The value of [`SiteRole::PARAMETER`].
#[derive(Copy, Clone, PartialEq, Eq, Debug, Display)]
pub enum SiteRole {
    #[display("primary {} {}", _0.promoted_from, _0.since.0)]
    Primary(SiteTerm),
    #[display("superseded")]
    Superseded,
    #[display("standby")]
    Standby,
    /// This member holds the leader lock, so no other member of its cluster can be a primary.
    #[display("standby_leader")]
    StandbyLeader,
    /// A standby cluster whose promotion has been requested.
    #[display("promoting")]
    Promoting,
}

impl SiteRole {
    pub const PARAMETER: &str = "pgherd.site_role";

    pub fn parse(text: &str) -> Option<Self> {
        if let Some(term) = text.strip_prefix("primary ") {
            let (promoted_from, since) = term.split_once(' ')?;
            return Some(Self::Primary(SiteTerm {
                promoted_from: promoted_from.parse().ok()?,
                since: WallTime(since.parse().ok()?),
            }));
        }
        let roles = [
            Self::Superseded,
            Self::Standby,
            Self::StandbyLeader,
            Self::Promoting,
        ];
        roles.into_iter().find(|role| role.to_string() == text)
    }
}

/// A request to query the servers of other sites.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SiteQuery {
    pub servers: Vec<(String, u16)>,
    /// Also query the servers that these stream from, and inspect the end of the local WAL.
    pub for_promotion: bool,
}

impl SiteQuery {
    /// The limit for each server, and for each further step of a query.
    pub const STEP_TIMEOUT: Duration = Duration::from_secs(3);
    pub const TIMEOUT: Duration = Self::STEP_TIMEOUT.saturating_mul(4);
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SiteReport {
    pub servers: Vec<SiteServer>,
    /// Whether the local WAL ends with a shutdown checkpoint; `None` if that was not determined.
    pub ends_with_shutdown: Option<bool>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SiteServer {
    pub host: String,
    /// The address in the query: that of this server, or of a standby that streams from it.
    pub listed: (String, u16),
    pub response: SiteResponse,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SiteResponse {
    Sample(SiteSample),
    /// The host is up, and nothing listens on the port.
    Closed,
    /// The server is starting up or shutting down.
    NotReady,
    Rejected(Error),
    Unreachable(Error),
}

/// What a server of another site reports about itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SiteSample {
    pub system_id: SystemId,
    pub cluster_name: String,
    pub in_recovery: bool,
    pub timeline: Timeline,
    /// The end of its WAL.
    pub position: Lsn,
    /// `None` unless pgherd manages the server and its cluster has the `site_role` key.
    pub role: Option<SiteRole>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_published_role_is_parsed() {
        let term = SiteTerm {
            promoted_from: 18,
            since: WallTime(1_700_000_000_000),
        };
        for role in [SiteRole::Primary(term), SiteRole::StandbyLeader] {
            assert_eq!(SiteRole::parse(&role.to_string()), Some(role));
        }
        assert_eq!(SiteRole::parse("primary 18"), None);
    }
}
