//! Creates, drops and advances replication slots as requested by the coordinator. If one change
//! fails, its error is reported for that slot, and the other changes are still applied.

use super::consumer_reports::{remove_report, report_lost};
use super::decoding_start::is_in_time;
use super::logical_advance::{Advance, advance_logical};
use super::sessions::Sessions;
use super::{consumer_stop, leader, snapshots};
use crate::process::error::Outcome;
use crate::server::Postgres;
use crate::server::session::{STATEMENT_TIMEOUT, Session, own_address};
use crate::settings::libraries::{INSTALL_HINT, allow_hint};
use crate::sql::slot_queries;
use pgherd_process::task::spawn_blocking;
use pgherd_sql_client::error::SqlError;
use pgherd_types::{
    Error, Result, SlotChange, SlotFault, SlotReport, SlotTarget, Upstream, bail, err,
};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio_postgres::error::SqlState;

/// Applies the changes. Returns an error if the remaining ones were skipped because the server is
/// unreachable or the fence deadline has passed.
pub async fn align(
    server: &Arc<Postgres>,
    target: &SlotTarget,
    may_continue: impl Fn() -> bool,
) -> Result<SlotReport> {
    let mut report = SlotReport::default();
    if !target.claim.is_empty() {
        let claim = target.claim.clone();
        on_disk(server, move |server| {
            server.managed_slots.add(&server.state, &claim)
        })
        .await?;
    }
    if !target.release.is_empty() {
        let release = Vec::from_iter(target.release.clone());
        on_disk(server, move |server| {
            server.managed_slots.remove(&server.state, &release)
        })
        .await?;
    }
    let mut sessions = Sessions::new(server);
    forget(server, &mut sessions, &target.forget).await?;
    if let Some(comparison) = &target.compare {
        // This comes before the slots are advanced: without its snapshot logical decoding would
        // wait for running transactions.
        report.in_time = copies_in_time(server, &mut sessions, &comparison.leader)
            .await
            .unwrap_or_else(|cause| {
                log::info!("could not check the copied logical slots: {cause}");
                BTreeSet::new()
            });
    }
    for change in &target.changes {
        if !may_continue() {
            bail!("the fence deadline passed before the slots were updated");
        }
        let error = match apply_change(server, &mut sessions, change).await {
            Ok(()) => None,
            Err(ChangeError::Disk(cause)) => return Err(cause),
            Err(ChangeError::Sql(error)) => Some(error).filter(|it| !is_harmless(it)),
        };
        // If a slot is recreated, the failure to drop it takes precedence.
        if !report.faults.contains_key(change.slot()) {
            let text = error.as_ref().map(|error| describe(change, error));
            server.failing_slots.record(
                change,
                &server.dynamic().settings,
                text,
                &server.conditions,
            );
        }
        if let Some(error) = error {
            let fault = SlotFault {
                text: Error::from(&error),
                wal_is_gone: error.has_code(&SqlState::UNDEFINED_FILE),
            };
            report.faults.insert(change.slot().to_owned(), fault);
        }
    }
    if let Some(comparison) = target.compare.clone() {
        let server = server.clone();
        let response = spawn_blocking(move || leader::query_slots(&server, &comparison)).await;
        let response = response.and_then(|response| response.map_err(Error::from));
        match response {
            Ok(slots) => report.leader = Some(slots),
            Err(cause) => log::info!("could not query the leader's slots: {cause}"),
        }
    }
    Ok(report)
}

/// The logical slots from which consumers can continue without a gap. If a slot lacks a snapshot,
/// pgherd copies it from the leader.
async fn copies_in_time(
    server: &Arc<Postgres>,
    sessions: &mut Sessions<'_>,
    leader: &Upstream,
) -> Result<BTreeSet<String>> {
    let copies = async { slot_queries::logical_slots(sessions.of(None).await?).await };
    let copies = copies.await.map_err(|e: SqlError| e.to_string())?;
    let (server, leader) = (server.clone(), leader.clone());
    let examine = move || {
        let (mut in_time, late): (Vec<_>, Vec<_>) = copies
            .into_iter()
            .partition(|copy| is_in_time(&server, copy));
        if !late.is_empty() {
            for snapshot in leader::snapshots(&server, &leader, &late)?.values() {
                snapshots::save(&server, snapshot)?;
            }
        }
        for copy in late {
            if is_in_time(&server, &copy) {
                in_time.push(copy);
            }
        }
        Ok(in_time.into_iter().map(|copy| copy.name).collect())
    };
    let examined: Outcome<_> = spawn_blocking(examine).await?;
    examined.map_err(Error::from)
}

enum ChangeError {
    Disk(Error),
    Sql(SqlError),
}

impl From<SqlError> for ChangeError {
    fn from(error: SqlError) -> Self {
        Self::Sql(error)
    }
}

async fn apply_change(
    server: &Arc<Postgres>,
    sessions: &mut Sessions<'_>,
    change: &SlotChange,
) -> Result<(), ChangeError> {
    match change {
        SlotChange::Drop { name, cause } => {
            let session = sessions.of(None).await?;
            let Some(what) = slot_queries::describe_unused(session, name).await? else {
                return Ok(());
            };
            slot_queries::drop_unused(session, name).await?;
            log::info!("dropped replication slot {name} ({what}): {cause}");
            let name = name.clone();
            on_disk(server, move |server| {
                remove_report(server, &name)?;
                server.managed_slots.remove(&server.state, [&name])
            })
            .await
            .map_err(ChangeError::Disk)
        }
        SlotChange::CreatePhysical { name } => {
            save_name(server, name).await?;
            slot_queries::create_physical(sessions.of(None).await?, name).await?;
            log::info!("created replication slot {name}");
            Ok(())
        }
        SlotChange::CreateLogical {
            name,
            decoding,
            failover,
        } => {
            save_name(server, name).await?;
            let session = sessions.of(Some(&decoding.database)).await?;
            slot_queries::create_logical(session, name, decoding, *failover).await?;
            log::info!(
                "created logical replication slot {name} ({}, database {})",
                decoding.plugin,
                decoding.database
            );
            Ok(())
        }
        SlotChange::StopConsumer { name } => {
            consumer_stop::stop(server, name).await?;
            let name = name.clone();
            on_disk(server, move |server| report_lost(server, &name))
                .await
                .map_err(ChangeError::Disk)
        }
        SlotChange::EnableFailover { name } => {
            let walsender =
                Session::open_walsender(&server.current(), &own_address(server)).await?;
            slot_queries::enable_failover(&walsender, sessions.of(None).await?, name).await?;
            let settings = &server.dynamic().settings;
            let purpose = if settings.slots.permanent.contains_key(name) {
                "PostgreSQL synchronizes it to the standbys"
            } else if settings.adopts_slots() {
                "its consumer waits for the synchronous standbys; \
                 manage_synchronized_standby_slots: false disables this"
            } else {
                "it survives a leader change; failover_consumer_slots: false disables this"
            };
            log::info!("set failover = true on replication slot {name}, so that {purpose}");
            Ok(())
        }
        SlotChange::Advance {
            name,
            to,
            database: None,
        } => {
            let session = sessions.for_physical_advance().await?;
            Ok(slot_queries::advance_physical(&session, name, *to).await?)
        }
        SlotChange::Advance {
            name,
            to,
            database: Some(database),
        } => {
            let session = sessions.of(Some(database)).await?.clone();
            if advance_logical(server, session, name, *to).await? == Advance::Continues {
                sessions.close(database);
            }
            Ok(())
        }
    }
}

/// Removes slots from the list of managed ones if they do not exist. pgherd checks this again,
/// because the observation may be older than the creation of a slot.
async fn forget(
    server: &Arc<Postgres>,
    sessions: &mut Sessions<'_>,
    names: &BTreeSet<String>,
) -> Result<()> {
    if names.is_empty() {
        return Ok(());
    }
    let existing = async { slot_queries::names(sessions.of(None).await?).await };
    let existing = existing.await?;
    let gone: Vec<String> = names.difference(&existing).cloned().collect();
    on_disk(server, move |server| {
        server.managed_slots.remove(&server.state, &gone)
    })
    .await
}

/// Saves the name before the slot is created, so that pgherd manages the slot even if it is
/// interrupted.
async fn save_name(server: &Arc<Postgres>, name: &str) -> Result<(), ChangeError> {
    let name = name.to_owned();
    on_disk(server, move |server| {
        server.managed_slots.add(&server.state, [&name])
    })
    .await
    .map_err(ChangeError::Disk)
}

async fn on_disk(
    server: &Arc<Postgres>,
    work: impl FnOnce(&Postgres) -> Outcome<()> + Send + 'static,
) -> Result<()> {
    let server = server.clone();
    let done = spawn_blocking(move || work(&server)).await;
    done?.map_err(Error::from)
}

/// Does the slot already exist, or is it already gone? The next observation shows the current
/// state.
fn is_harmless(error: &SqlError) -> bool {
    [
        SqlState::OBJECT_IN_USE,
        SqlState::UNDEFINED_OBJECT,
        SqlState::DUPLICATE_OBJECT,
    ]
    .iter()
    .any(|code| error.has_code(code))
}

fn describe(change: &SlotChange, error: &SqlError) -> Error {
    let cause = err!(
        "replication slot {}: could not {}: {error}",
        change.slot(),
        verb(change)
    );
    match hint(change, error) {
        Some(hint) => cause.with_hint(hint.to_string()),
        None => cause,
    }
}

/// Selected by SQLSTATE, because the message may be translated.
fn hint(change: &SlotChange, error: &SqlError) -> Option<String> {
    let SqlError::Server { code, message } = error else {
        return None;
    };
    let plugin = match change {
        SlotChange::CreateLogical { decoding, .. } => Some(decoding.plugin.as_str()),
        _ => None,
    };
    let hint = match (SqlState::from_code(code), plugin) {
        (SqlState::INSUFFICIENT_PRIVILEGE, Some(plugin)) if message.contains(plugin) => {
            return Some(allow_hint(plugin));
        }
        (SqlState::UNDEFINED_FILE, Some(_)) => INSTALL_HINT,
        (SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, Some(_)) => {
            "check that the database allows connections, and that PostgreSQL runs with wal_level = logical"
        }
        (SqlState::QUERY_CANCELED, Some(_)) => {
            "end long-running and prepared transactions, which delay the creation of a logical slot"
        }
        (SqlState::INVALID_CATALOG_NAME, _) => {
            "create the database, or correct its name in slots with pgherd edit-config"
        }
        (SqlState::CONFIGURATION_LIMIT_EXCEEDED, _) => {
            "drop unused slots, or increase max_replication_slots and restart PostgreSQL"
        }
        _ => return None,
    };
    Some(hint.to_owned())
}

const fn verb(change: &SlotChange) -> &'static str {
    match change {
        SlotChange::Drop { .. } => "drop it",
        SlotChange::CreatePhysical { .. } | SlotChange::CreateLogical { .. } => "create it",
        SlotChange::StopConsumer { .. } => "stop its consumer",
        SlotChange::EnableFailover { .. } => "set failover = true",
        SlotChange::Advance { .. } => "advance it",
    }
}

// Each statement has its own timeout. The limit of the session must be the longest of them.
const _: () = assert!(STATEMENT_TIMEOUT.as_millis() < slot_queries::ADVANCE_TIMEOUT.as_millis());
