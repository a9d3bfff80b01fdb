//! Makes both ends close a replication connection whose packets have been lost for 10 s.
//!
//! That happens when either host gets a new address, or a firewall drops its state. PostgreSQL's
//! own timeouts take a minute, in which the standby does not reconnect, and the old walsender keeps
//! the member's slot and name. They cannot be shortened as safely, because they also expire while a
//! process is busy.
//!
//! An asynchronous standby cluster keeps the long timeouts, because a proxy in front of its source
//! may reject `options`.

use crate::settings::server_config::ServerConfig;
use pgherd_sql_client::conninfo;
use std::collections::BTreeMap;

/// `options` configures the walsender's socket.
const KEYWORDS: &str = " keepalives_idle=4 keepalives_interval=2 keepalives_count=3 \
    tcp_user_timeout=10000 options='-c tcp_keepalives_idle=4 -c tcp_keepalives_interval=2 \
    -c tcp_keepalives_count=3 -c tcp_user_timeout=10000'";
/// Before this version, a change of `primary_conninfo` needs a restart.
const SINCE: u32 = 13;
/// The user has chosen a timeout, or the standby would reconnect only after its delayed replay.
const DISABLED_BY: [&str; 3] = [
    "wal_receiver_timeout",
    "wal_sender_timeout",
    "recovery_min_apply_delay",
];

/// Extends `primary_conninfo` in the recovery section. `kept` is the current file if the standby
/// keeps its upstream. A change then interrupts replication, which only strict mode justifies.
pub(crate) fn add(
    section: &mut BTreeMap<String, String>,
    config: &ServerConfig,
    kept: Option<&str>,
    major_version: u32,
) {
    let is_set = |name: &&str| config.parameters.contains_key(*name) || section.contains_key(*name);
    let interrupts = kept.is_some_and(|text| !text.contains(&KEYWORDS.replace('\'', "''")));
    let applies = (config.is_synchronous || config.standby_cluster.is_none())
        && major_version >= SINCE
        && !DISABLED_BY.iter().any(is_set)
        && (config.is_strict || !interrupts);
    if let Some(text) = section.get_mut("primary_conninfo")
        && applies
        && !text.is_empty()
        && !conninfo::parse(text).contains_key("options")
    {
        text.push_str(KEYWORDS);
    }
}

pub(crate) fn strip(conninfo: &str) -> String {
    conninfo.replace(KEYWORDS, "")
}
