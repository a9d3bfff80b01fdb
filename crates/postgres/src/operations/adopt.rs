//! Logs what will change when pgherd adopts a running server, before anything is changed.

use crate::config_files::config_paths::ConfigPaths;
use crate::config_files::{self, Recovery};
use crate::process::error::{Outcome, Tried};
use crate::server::Postgres;
use crate::server::session::{STATEMENT_TIMEOUT, literal};
use crate::sql::pending_restart::shown;
use crate::sql::queries;
use pgherd_dynamic_config::DynamicConfig;
use pgherd_process::task::spawn_blocking;
use pgherd_types::{Error, log_warning};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio_postgres::SimpleQueryRow;

/// A parameter whose value changes.
struct Change {
    text: String,
    needs_restart: bool,
}

/// Logs what will change when this dynamic configuration is applied. A failure is only logged.
pub async fn announce(server: &Arc<Postgres>, dynamic: &Arc<DynamicConfig>) {
    let paths = ConfigPaths::of(server);
    log::info!(
        "adopting the running PostgreSQL server; pgherd now generates {}; its existing contents \
         are kept in {} and still apply, except for the parameters that pgherd sets",
        paths.main().display(),
        paths.base().display()
    );
    if !server.config().pg_hba.is_empty() {
        log::info!(
            "{} will be generated from postgresql.pg_hba; the existing file is kept as \
             pg_hba.conf.original",
            paths.hba().display()
        );
    }
    match changes(server, dynamic).await {
        Ok(changes) => {
            let texts = |needs_restart| {
                changes
                    .iter()
                    .filter(|change| change.needs_restart == needs_restart)
                    .map(|change| change.text.as_str())
                    .collect::<Vec<_>>()
            };
            let (now, later) = (texts(false), texts(true));
            if !now.is_empty() {
                log::info!("parameters that change now: {}", now.join(", "));
            }
            if !later.is_empty() {
                log::info!(
                    "parameters that change at the next restart, which is not automatic (pgherd \
                     restart): {}",
                    later.join(", ")
                );
            }
        }
        Err(e) => log_warning!(
            "could not determine which parameters will change: {e}",
            hint = "compare them before the next restart"
        ),
    }
}

async fn changes(server: &Arc<Postgres>, dynamic: &Arc<DynamicConfig>) -> Outcome<Vec<Change>> {
    server.take_dynamic(dynamic.clone());
    let reader = server.clone();
    let new = spawn_blocking(move || config_files::main_parameters(&reader, &Recovery::Keep)).await;
    let new = new
        .map_err(Error::new)
        .tried(|| "read the configuration".to_owned())??;
    let session = queries::open(server)
        .await
        .tried(|| "connect to PostgreSQL".to_owned())?;
    let names: Vec<String> = new.keys().map(|name| literal(name)).collect();
    // A value that applies only to this session hides the server's, so the files are consulted.
    let query = format!(
        "SELECT name, current_setting(name), vartype, unit, context,
           CASE WHEN source IN ('client', 'session', 'user', 'database', 'database user', 'global') THEN
             COALESCE((SELECT f.setting FROM pg_file_settings f WHERE lower(f.name) = lower(s.name)
               ORDER BY f.seqno DESC LIMIT 1), boot_val) END
         FROM pg_settings s WHERE name IN ({}) ORDER BY name",
        names.join(",")
    );
    let rows = session
        .rows(&query, STATEMENT_TIMEOUT)
        .await
        .tried(|| "read the current parameter values".to_owned())?;
    Ok(rows.iter().filter_map(|row| change(row, &new)).collect())
}

/// The change of one parameter; `None` if its value is unchanged. A string value may contain a
/// secret, so only the name of such a parameter is logged.
fn change(row: &SimpleQueryRow, new: &BTreeMap<String, String>) -> Option<Change> {
    let (name, kind, unit) = (row.get(0)?, row.get(2)?, row.get(3).unwrap_or_default());
    let now = match row.get(5) {
        Some(in_files) => shown(Some(in_files), Some(kind), unit),
        None => row.get(1)?.to_owned(),
    };
    let new = shown(new.get(name).map(String::as_str), Some(kind), unit);
    if new.eq_ignore_ascii_case(&now) {
        return None;
    }
    let text = if kind == "string" {
        name.to_owned()
    } else {
        format!("{name} {now} -> {new}")
    };
    Some(Change {
        text,
        needs_restart: row.get(4) == Some("postmaster"),
    })
}
