//! Sets `synchronized_standby_slots`, if pgherd manages it. Consumers of logical slots wait for
//! these standbys.

use crate::config_files::Recovery;
use crate::config_files::recovery_section::value_in;
use crate::config_files::reload::{Reload, rewrite};
use crate::server::Postgres;
use crate::server::directives::WaitedSlots;
use crate::settings::server_config::ServerConfig;
use crate::sql::{queries, slot_queries};
use pgherd_sql_client::error::SqlError;
use pgherd_types::{Error, log_warning};
use std::collections::BTreeSet;

pub(crate) const PARAMETER: &str = "synchronized_standby_slots";
/// The first version with this parameter.
const SINCE: u32 = 17;

impl WaitedSlots {
    /// The value that overrides the user's. Until the coordinator has decided, for example just
    /// after pgherd has started, the value in the current file is kept.
    pub fn value(&self, config: &ServerConfig, major_version: u32, old: &str) -> Option<String> {
        if !config.consumers_wait || major_version < SINCE {
            return None;
        }
        match self.get() {
            Some(slots) => Some(slots.into_iter().collect::<Vec<_>>().join(", ")),
            None => old.lines().find_map(|line| value_in(line, PARAMETER)),
        }
    }
}

/// Called before a primary is stopped. Removes standbys from the list that are not connected,
/// because they would delay the shutdown. Logical walsenders wait for every standby in the list,
/// even during a shutdown. They read no new configuration by then.
pub(crate) async fn keep_connected(server: &Postgres) {
    let slots = server.directives.waited_slots.get().unwrap_or_default();
    if slots.is_empty() || !server.config().consumers_wait {
        return;
    }
    let connected = async {
        let session = queries::open(server).await?;
        slot_queries::connected(&session).await
    };
    let connected: Result<BTreeSet<String>, SqlError> = connected.await;
    let changed = match connected {
        Ok(connected) if slots.is_subset(&connected) => return,
        Ok(connected) => {
            server
                .directives
                .waited_slots
                .set(slots.intersection(&connected).cloned().collect());
            rewrite(server, Recovery::Keep, Reload::IfChanged)
                .await
                .map(drop)
                .map_err(Error::from)
        }
        Err(e) => Err(e.into()),
    };
    if let Err(cause) = changed {
        log_warning!(
            "could not update {PARAMETER}: {cause}; logical consumers may delay the shutdown if a \
             listed standby is disconnected",
            hint = "disconnect the consumers if the shutdown hangs"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_value_in_the_file_is_kept_until_the_coordinator_has_decided() {
        let slots = WaitedSlots::default();
        let enabled = ServerConfig {
            consumers_wait: true,
            ..ServerConfig::default()
        };
        let old = "port = '5432'\nsynchronized_standby_slots = 'b, c'\n";
        assert_eq!(slots.value(&enabled, 17, old).as_deref(), Some("b, c"));
        assert_eq!(slots.value(&enabled, 17, ""), None);
        slots.set(["c".to_owned(), "d".to_owned()].into());
        assert_eq!(slots.value(&enabled, 18, old).as_deref(), Some("c, d"));
        slots.set(BTreeSet::new());
        assert_eq!(
            slots.value(&enabled, 17, old).as_deref(),
            Some(""),
            "it also overrides the user's value"
        );
        assert_eq!(
            (
                slots.value(&enabled, 16, old),
                slots.value(&ServerConfig::default(), 17, old)
            ),
            (None, None)
        );
    }
}
