//! The replication mode of a new cluster: its dynamic configuration, and what it means for commits.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Replication {
    /// The agent's defaults, for a single node and for a join token that names no mode.
    #[default]
    Unspecified,
    Synchronous,
    Asynchronous,
}

const UNSPECIFIED: &str = "
    # synchronous_mode: true     # no data loss in a failover; commits wait for a standby";

const PRIORITY: &str = "
    synchronous_mode: true       # no data loss in a failover; commits wait for a standby";

/// With several standbys, a stalled one then blocks no commit.
const QUORUM: &str = "
    synchronous_mode: quorum     # no data loss in a failover; commits wait for any one standby";

const FAILSAFE: &str = "
    failsafe_mode: true          # stay writable during a store outage, if all members respond";

/// Without early failover, the lease determines the downtime.
const ASYNCHRONOUS: &str = "
    ttl: 10                      # seconds until a failed primary is replaced
    loop_wait: 2
    retry_timeout: 3";

/// `remote_only` would leave the survivors of a lost site without a synchronous standby.
const CROSS_SITE: &str = "
    synchronous_cross_site: prefer_remote   # commits wait for a standby in another site";

impl Replication {
    /// Further lines of `bootstrap.dcs`.
    pub fn cross_site(self, has_site: bool) -> &'static str {
        match self {
            Self::Synchronous if has_site => CROSS_SITE,
            _ => "",
        }
    }

    /// Lines of `bootstrap.dcs`, each preceded by a line break.
    pub fn dynamic_configuration(self, databases: usize) -> String {
        match self {
            Self::Unspecified => UNSPECIFIED.to_owned(),
            Self::Synchronous if databases > 2 => [QUORUM, FAILSAFE].concat(),
            Self::Synchronous => [PRIORITY, FAILSAFE].concat(),
            Self::Asynchronous => [ASYNCHRONOUS, FAILSAFE].concat(),
        }
    }

    pub fn consequences(self) -> Option<String> {
        let commits = match self {
            Self::Unspecified => return None,
            Self::Synchronous => {
                "Replication is synchronous: a failover loses no acknowledged commit, and each commit\n\
                 waits for a network round trip and a standby's disk (--async avoids that wait).\n\
                 While no standby is available, commits continue and exist only on the primary."
            }
            Self::Asynchronous => {
                "Replication is asynchronous: commits do not wait for a standby, so a failover can\n\
                 lose the most recent ones. A failed host is replaced after about 10 seconds (ttl)."
            }
        };
        Some(format!(
            "{commits}\nFailsafe mode keeps the primary writable during a store outage, if all \
             members respond."
        ))
    }
}
