//! Makes both ends close a replication connection whose packets are lost: the sender after about 4 s, which
//! frees the slot, and the standby after 7 s. The standby has then reconnected before the primary
//! continues without it.
//!
//! That happens when either host gets a new address, or a firewall drops its state. PostgreSQL's
//! own timeouts take a minute, in which the standby does not reconnect, and the old walsender keeps
//! the member's slot and name. They cannot be shortened as safely, because they also expire while a
//! process is busy.
//!
//! The sender has no `tcp_user_timeout`, which also expires while a slow standby reads nothing. Its
//! keepalives cover an idle connection, and its agent closes one with unacknowledged packets.
//!
//! A standby cluster sets only the standby's timeouts, because a proxy in front of its source may
//! reject `options`. They also limit the attempt to connect to a failed host in a list.

use crate::settings::server_config::ServerConfig;
use pgherd_sql_client::conninfo;
use std::collections::BTreeMap;

/// The current keywords come first. A standby keeps those of an earlier release with its upstream.
const RECEIVER_KEYWORDS: [&str; 2] = [
    " keepalives_idle=2 keepalives_interval=1 keepalives_count=5 tcp_user_timeout=7000",
    " keepalives_idle=4 keepalives_interval=2 keepalives_count=3 tcp_user_timeout=10000",
];
const SENDER_KEYWORDS: [&str; 3] = [
    " options='-c tcp_keepalives_idle=2 -c tcp_keepalives_interval=1 -c tcp_keepalives_count=2'",
    " options='-c tcp_keepalives_idle=4 -c tcp_keepalives_interval=2 -c tcp_keepalives_count=3'",
    " options='-c tcp_keepalives_idle=4 -c tcp_keepalives_interval=2 -c tcp_keepalives_count=3 \
     -c tcp_user_timeout=10000'",
];
/// Before this version, a change of `primary_conninfo` needs a restart.
const SINCE: u32 = 13;
/// The user has chosen a timeout, or the standby would reconnect only after its delayed replay.
pub(crate) const DISABLED_BY: [&str; 3] = [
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
    let applies = major_version >= SINCE && !DISABLED_BY.iter().any(is_set);
    let is_kept =
        |keywords: &str| kept.is_some_and(|text| text.contains(&keywords.replace('\'', "''")));
    let choose = |known: &[&'static str]| {
        let current = known.first().filter(|_| config.is_strict || kept.is_none());
        known.iter().find(|it| is_kept(it)).or(current).copied()
    };
    if let Some(text) = section.get_mut("primary_conninfo")
        && applies
        && !text.is_empty()
    {
        let has_options = conninfo::parse(text).contains_key("options");
        let allows_options = config.standby_cluster.is_none() && !has_options;
        text.extend(choose(&RECEIVER_KEYWORDS));
        text.extend(choose(&SENDER_KEYWORDS).filter(|_| allows_options));
    }
}

pub(crate) fn strip(conninfo: &str) -> String {
    let all = RECEIVER_KEYWORDS.iter().chain(&SENDER_KEYWORDS);
    all.fold(conninfo.to_owned(), |text, keywords| {
        text.replace(keywords, "")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_dynamic_config::DynamicConfig;

    fn conninfo(is_standby_cluster: bool, kept: Option<&str>) -> String {
        let source = DynamicConfig::first(r#"{"standby_cluster": {"host": "a"}}"#).unwrap();
        let config = ServerConfig {
            standby_cluster: source.standby_cluster.filter(|_| is_standby_cluster),
            ..ServerConfig::default()
        };
        let mut section = BTreeMap::from([("primary_conninfo".to_owned(), "host=a".to_owned())]);
        add(&mut section, &config, kept, SINCE);
        section.into_values().collect()
    }

    #[test]
    fn a_standby_cluster_sets_only_the_timeouts_of_the_standby() {
        let text = conninfo(true, None);
        assert!(text.contains(" tcp_user_timeout=") && !text.contains("options"));
        assert!(conninfo(false, None).contains("options"));
        assert_eq!(strip(&text), "host=a");
    }

    #[test]
    fn other_options_do_not_prevent_the_timeouts_of_the_standby() {
        let text = "host=a,b options='-c default_transaction_read_only=off'";
        let mut section = BTreeMap::from([("primary_conninfo".to_owned(), text.to_owned())]);
        add(&mut section, &ServerConfig::default(), None, SINCE);
        assert_eq!(
            section["primary_conninfo"],
            format!("{text}{}", RECEIVER_KEYWORDS[0])
        );
    }

    #[test]
    fn a_standby_that_keeps_its_upstream_is_not_disconnected_to_add_timeouts() {
        let before_promotion = conninfo(true, None);
        assert_eq!(conninfo(false, Some(&before_promotion)), before_promotion);
        assert_eq!(conninfo(true, Some("host=a")), "host=a");
        let former = format!("host=a{}{}", RECEIVER_KEYWORDS[1], SENDER_KEYWORDS[2]);
        assert_eq!(conninfo(false, Some(&former.replace('\'', "''"))), former);
        assert_eq!(strip(&former), "host=a");
    }
}
