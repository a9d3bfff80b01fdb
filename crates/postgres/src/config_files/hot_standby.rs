//! Five parameters must be at least as large on a standby as on its primary. Otherwise PostgreSQL
//! refuses to replay WAL. The control file has the values of the primary.

use crate::process::error::Outcome;
use crate::server::Postgres;
use pgherd_dynamic_config::RoleClass;
use pgherd_process::task::spawn_blocking;
use pgherd_types::{Error, RunningServer, err};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The five parameters with their labels in the output of `pg_controldata`.
const AT_LEAST_AS_PRIMARY: [(&str, &str); 5] = [
    ("max_connections", "max_connections setting"),
    ("max_prepared_transactions", "max_prepared_xacts setting"),
    ("max_locks_per_transaction", "max_locks_per_xact setting"),
    ("max_worker_processes", "max_worker_processes setting"),
    ("max_wal_senders", "max_wal_senders setting"),
];

pub(crate) struct Raised {
    pub parameters: BTreeMap<String, String>,
    /// One warning for each parameter that was raised above its configured value.
    pub warnings: Vec<Error>,
}

/// Raises the parameters that are too low for a start in recovery.
pub(crate) fn raise(
    server: &Postgres,
    role: RoleClass,
    mut parameters: BTreeMap<String, String>,
) -> Outcome<Raised> {
    let mut warnings = Vec::new();
    if role == RoleClass::Primary {
        return Ok(Raised {
            parameters,
            warnings,
        });
    }
    let file = server.known_control.read(&server.options)?;
    for (name, label) in AT_LEAST_AS_PRIMARY {
        let needed = file
            .text(label)
            .ok()
            .and_then(|text| text.parse::<u64>().ok())
            .unwrap_or(0);
        let configured = parameters
            .get(name)
            .and_then(|text| text.parse().ok())
            .unwrap_or(0);
        if needed > configured {
            warnings.push(err!(
                "{name} value in pg_controldata: {needed}, in the global configuration: \
                 {configured}. pg_controldata value will be used. Setting 'Pending restart' flag"
            ));
            parameters.insert(name.to_owned(), needed.to_string());
        }
    }
    Ok(Raised {
        parameters,
        warnings,
    })
}

/// PostgreSQL 14 and later pause replay if one of these parameters is too low. Returns that reason.
/// A pause without such a reason was requested by a user.
///
/// pgherd never resumes such a replay, because PostgreSQL would shut down. This standby may have no
/// `pending_restart` although it needs a restart: after a switchover it may run with the configured
/// value, and the new primary still with a larger one.
pub(crate) async fn pause_reason(
    server: &Arc<Postgres>,
    running: &RunningServer,
    settings: &[Value],
) -> Option<Error> {
    let is_paused = running.in_recovery && running.replay_paused;
    if !is_paused {
        return None;
    }
    too_low_parameters(server, settings).await
}

/// Compares the current values with the control file, which holds the values the primary had when
/// it wrote the WAL to be replayed next.
async fn too_low_parameters(server: &Arc<Postgres>, settings: &[Value]) -> Option<Error> {
    let server = server.clone();
    let file = spawn_blocking(move || server.known_control.read(&server.options))
        .await
        .ok()?
        .ok()?;
    let number = |text: &str| text.parse::<u64>().ok();
    let mut too_low = Vec::new();
    for (name, label) in AT_LEAST_AS_PRIMARY {
        let setting = settings.iter().find(|setting| setting["name"] == name);
        let Some(now) = setting.and_then(|setting| setting["now"].as_str()) else {
            continue;
        };
        let needed = file.text(label).ok().and_then(number);
        if let (Some(value), Some(needed)) = (number(now), needed)
            && value < needed
        {
            too_low.push(format!("{name} is {now} here and {needed} on the primary"));
        }
    }
    if too_low.is_empty() {
        return None;
    }
    Some(err!(
        "PostgreSQL has paused replay until it is restarted, because {}",
        too_low.join(" and ")
    ))
}
