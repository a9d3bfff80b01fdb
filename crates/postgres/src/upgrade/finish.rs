//! The work after the pause: the WAL archive and the planner's statistics.

use super::places::{create_dir, work_dir};
use super::record::Record;
use super::tools::Tools;
use crate::config_files::reload::reload_config;
use crate::process::control::OperationControl;
use crate::process::error::{OperationError, Outcome};
use crate::server::Postgres;
use crate::server::scripts::{ScriptEnd, run_script};
use pgherd_types::{Stage, UpgradeRecord};
use std::sync::Arc;
use std::time::Duration;

const SCRIPT_TIMEOUT: Duration = Duration::from_secs(600);
/// From this version on, `pg_upgrade` keeps the column statistics, which the first stages of
/// `--analyze-in-stages` would replace with worse ones.
const STATISTICS_KEPT_SINCE: u32 = 18;

/// A failing script does not delay the statistics.
pub(super) async fn run(
    server: &Arc<Postgres>,
    is_primary: bool,
    control: &OperationControl,
) -> Outcome<()> {
    let record = Record::read(server)?;
    let prepared = prepare_archive(server, &record.summary, is_primary, control).await;
    if is_primary && !record.has_statistics {
        let to = record.summary.to;
        let mode = if to >= STATISTICS_KEPT_SINCE {
            "--analyze-only"
        } else {
            "--analyze-in-stages"
        };
        create_dir(server, &work_dir(server), 0o700)?;
        Tools { server, control }.require_client(
            to,
            "vacuumdb",
            "--maintenance-db",
            &["--all", mode],
        )?;
        Record::update(server, |record| record.has_statistics = true)?;
    }
    prepared?;
    Record::update(server, |record| record.summary.stage = Stage::Finished)
}

async fn prepare_archive(
    server: &Arc<Postgres>,
    record: &UpgradeRecord,
    is_primary: bool,
    control: &OperationControl,
) -> Outcome<()> {
    if !server.archive_is_suspended() {
        return Ok(());
    }
    let options = server.current();
    let role = if is_primary { "primary" } else { "replica" };
    let mut command = options.after_upgrade.clone();
    if !command.is_empty() {
        command.extend([
            role.to_owned(),
            record.from.to_string(),
            record.to.to_string(),
        ]);
        match run_script(
            &options,
            &command,
            |_| {},
            SCRIPT_TIMEOUT,
            || control.check_cancelled().is_ok(),
        ) {
            ScriptEnd::Exited(0) => {}
            end => {
                return Err(OperationError::failed(format!(
                    "the after_upgrade script {} {end}; the WAL archive stays suspended, and the script is retried",
                    command[0]
                )));
            }
        }
    }
    server.resume_archive()?;
    reload_config(server).await.map(drop)
}
