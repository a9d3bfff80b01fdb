//! The replication mode of a new cluster: its dynamic configuration, and what it means for commits.

use clap::ValueEnum;
use pgherd_dynamic_config::DynamicConfig;
use pgherd_dynamic_config::growth::{PENDING_STRICT, STRICT};
use pgherd_types::{Error, Result, Settings, SyncMode, bail, err};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// What commits do while no standby is available.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum WithoutStandby {
    Wait,
    Continue,
}

impl WithoutStandby {
    /// The refusal of two databases without a choice.
    pub fn required() -> Error {
        err!(
            "two databases need a choice of what commits do while one of them is down: with wait, \
             no commit is lost, but writes stop until it returns or an operator intervenes. With \
             continue, writes stay available, but those commits are lost if the primary fails too",
            hint = "add --without-standby wait or --without-standby continue; three databases \
                    default to wait"
        )
    }

    /// The change of a running cluster's dynamic configuration. It blocks no commit before a
    /// standby is synchronous.
    pub fn change(self, config: &DynamicConfig) -> Result<Value> {
        let sync = config.settings.sync;
        if sync.mode == SyncMode::Off && !config.growth.awaits_second_database(&config.text) {
            bail!(
                "--without-standby does not apply, because replication is asynchronous",
                hint = "omit it, or first run pgherd edit-config -s synchronous_mode=quorum"
            );
        }
        Ok(match self {
            Self::Wait if sync.strict && sync.mode != SyncMode::Off => json!({}),
            Self::Wait => json!({STRICT: null, PENDING_STRICT: true}),
            Self::Continue => json!({STRICT: false, PENDING_STRICT: null}),
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Replication {
    /// The agent's defaults, for a join token that names no mode and for a standby cluster.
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

const FOR_ONE_DATABASE: &str = "
    pgherd_mode_for_databases: 1   # a second database enables synchronous and failsafe mode";

const FOR_TWO_DATABASES: &str = "
    pgherd_mode_for_databases: 2   # a third database enables quorum commit";

const WAIT: &str = "
    synchronous_mode_strict: true   # commits wait while no standby is available";

const WAIT_ONCE_SYNCHRONOUS: &str = "
    pgherd_pending_strict: true  # the first synchronous standby enables synchronous_mode_strict";

const CONTINUE: &str = "
    synchronous_mode_strict: false   # commits continue while no standby is available";

/// Without early failover, the lease determines the downtime.
const ASYNCHRONOUS_TTL_S: u64 = 10;
const ASYNCHRONOUS_LOOP_WAIT_S: u64 = 2;
/// How long an early failover takes without `early_failover_timeout`.
const STALL_MIN_S: u64 = 2;
/// After a stall, the store may have to elect a leader before the lease can be renewed.
const STORE_RECOVERY_S: u64 = 5;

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

    /// Lines of `bootstrap.dcs`, each preceded by a line break. The clients of an adopted server
    /// must not wait for the first clone.
    pub fn dynamic_configuration(
        self,
        databases: usize,
        without_standby: Option<WithoutStandby>,
        is_adopted: bool,
    ) -> String {
        let strict = match without_standby {
            Some(WithoutStandby::Wait) if databases == 1 || is_adopted => WAIT_ONCE_SYNCHRONOUS,
            Some(WithoutStandby::Wait) => WAIT,
            Some(WithoutStandby::Continue) => CONTINUE,
            None => "",
        };
        match self {
            Self::Unspecified => UNSPECIFIED.to_owned(),
            Self::Synchronous if databases == 1 => [FOR_ONE_DATABASE, strict].concat(),
            Self::Synchronous if databases > 2 => [QUORUM, strict, FAILSAFE].concat(),
            Self::Synchronous if without_standby.is_none() => [PRIORITY, FAILSAFE].concat(),
            Self::Synchronous => [PRIORITY, strict, FAILSAFE, FOR_TWO_DATABASES].concat(),
            Self::Asynchronous => format!(
                "\n    loop_wait: {ASYNCHRONOUS_LOOP_WAIT_S}\n    retry_timeout: 3{FAILSAFE}"
            ),
        }
    }

    /// A stall can begin just before a renewal, and fencing takes the last tenth of the lease.
    fn ttl_s(self, tolerated_stall_s: Option<u16>) -> u64 {
        let defaults = Settings::default();
        let (ttl_s, loop_wait_s) = match self {
            Self::Asynchronous => (ASYNCHRONOUS_TTL_S, ASYNCHRONOUS_LOOP_WAIT_S),
            _ => (defaults.ttl.as_secs(), defaults.loop_wait.as_secs()),
        };
        let needed_s = u64::from(tolerated_stall_s.unwrap_or(0)) + loop_wait_s + STORE_RECOVERY_S;
        ttl_s.max((needed_s * 10).div_ceil(9))
    }

    /// Further lines of `bootstrap.dcs`.
    pub fn timeouts(self, tolerated_stall_s: Option<u16>) -> String {
        let ttl_s = Some(self.ttl_s(tolerated_stall_s))
            .filter(|it| *it != Settings::default().ttl.as_secs());
        let ttl = ttl_s.map(|it| format!("\n    ttl: {it:<24}# seconds until the lease expires"));
        let early = tolerated_stall_s.map(|it| {
            format!("\n    early_failover_timeout: {it:<5}# seconds that the primary may stall")
        });
        ttl.into_iter().chain(early).collect()
    }

    pub fn consequences(
        self,
        databases: usize,
        without_standby: Option<WithoutStandby>,
        tolerated_stall_s: Option<u16>,
    ) -> Option<String> {
        let alone = match without_standby {
            Some(WithoutStandby::Wait) => "commits wait for one (--without-standby)",
            _ => "commits continue and exist only on the primary",
        };
        let commits = match self {
            Self::Unspecified => return None,
            Self::Synchronous if databases == 1 => return None,
            Self::Synchronous => &format!(
                "Replication is synchronous: a failover loses no acknowledged commit, and each commit\n\
                 waits for a network round trip and a standby's disk (--async avoids that wait).\n\
                 While no standby is available, {alone}."
            ),
            Self::Asynchronous => {
                "Replication is asynchronous: commits do not wait for a standby, so a failover can\n\
                 lose the most recent ones."
            }
        };
        let failover_s = match self {
            Self::Asynchronous => self.ttl_s(tolerated_stall_s),
            _ => STALL_MIN_S.max(tolerated_stall_s.unwrap_or(0).into()),
        };
        Some(format!(
            "{commits}\n\
             A primary that fails or stalls is replaced after about {failover_s} seconds \
             (--tolerate-stalls).\n\
             Failsafe mode keeps the primary writable during a store outage, if all members respond."
        ))
    }
}
