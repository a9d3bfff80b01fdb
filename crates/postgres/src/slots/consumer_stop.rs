//! Stops a logical consumer that was ahead of a new primary, and keeps the changes that it skips.
//!
//! PostgreSQL shows a consumer's position only once it streams, and by then the slot may have passed
//! those changes. A new primary therefore copies each slot at once, and drops the copy if the
//! consumer resumes in time.

use crate::server::Postgres;
use crate::slots::sessions::Sessions;
use crate::sql::kept_changes::{self, copy_of};
use crate::sql::{queries, slot_queries};
use pgherd_sql_client::error::SqlError;
use pgherd_types::{err, log_warning};
use std::collections::BTreeMap;
use std::time::Duration;

/// A terminated walsender releases its slot within milliseconds.
const RELEASE_INTERVAL: Duration = Duration::from_millis(10);
const RELEASE_ATTEMPTS: u32 = 100;

/// A consumer may reconnect at any moment, so the slots of a database share one connection. A failure
/// only limits the remedies for a consumer that turns out to be ahead.
pub(super) async fn keep_changes(server: &Postgres, slots: &[&String]) {
    let (mut databases, mut sessions) = (BTreeMap::new(), Sessions::new(server));
    for slot in slots {
        let copied = async {
            if databases.is_empty() {
                databases = kept_changes::databases(&queries::reuse_or_open(server).await?).await?;
            }
            let session = sessions
                .of(databases.get(*slot).map(String::as_str))
                .await?;
            kept_changes::keep(session, slot).await
        };
        match copied.await {
            Ok(true) => log::info!(
                "copied the logical slot {slot} to {} until its consumer has resumed",
                copy_of(slot)
            ),
            Ok(false) => warn_of_shortage(slot),
            Err(cause) => log::warn!(
                "could not copy the logical slot {slot}: {cause}; if its consumer is ahead of this primary, it must be reinitialized"
            ),
        }
    }
}

/// The copy of an idle consumer's slot must not prevent the creation of other slots.
pub(super) async fn free_slot(server: &Postgres, slot: &str) -> Result<(), SqlError> {
    if kept_changes::drop_if_scarce(&queries::reuse_or_open(server).await?, slot).await? {
        warn_of_shortage(slot);
    }
    Ok(())
}

fn warn_of_shortage(slot: &str) {
    log_warning!(
        "too few replication slots are free for a copy of the logical slot {slot}; if its consumer is ahead of this primary, it must be reinitialized",
        hint = "raise max_replication_slots by the number of logical slots"
    );
}

pub(super) async fn disconnect(server: &Postgres, slot: &str) -> Result<(), SqlError> {
    let session = queries::reuse_or_open(server).await?;
    kept_changes::disconnect(&session, slot).await.map(drop)
}

pub(super) async fn stop(server: &Postgres, slot: &str) -> Result<(), SqlError> {
    let session = queries::reuse_or_open(server).await?;
    for _ in 0..RELEASE_ATTEMPTS {
        if kept_changes::stop(&session, slot).await? {
            log::warn!(
                "stopped the consumer of the logical slot {slot}, by giving its name to a physical \
                 one; manage_synchronized_standby_slots: false disables this"
            );
            return Ok(());
        }
        tokio::time::sleep(RELEASE_INTERVAL).await;
    }
    Err(SqlError::Unreachable(err!("the slot {slot} is in use")))
}

pub(super) async fn drop_copy(server: &Postgres, copy: &str) -> Result<(), SqlError> {
    slot_queries::drop_unused(&queries::reuse_or_open(server).await?, copy).await
}
