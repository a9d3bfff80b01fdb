//! The work after the pause: the WAL archive and the planner's statistics.

use super::archive;
use super::places::{create_dir, work_dir};
use super::record::Record;
use super::tools::Tools;
use crate::process::control::OperationControl;
use crate::process::error::Outcome;
use crate::server::Postgres;
use pgherd_types::Stage;
use std::sync::Arc;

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
    let prepared = archive::prepare(server, is_primary, control).await;
    if is_primary && record.summary.stage == Stage::Switched && !record.has_statistics {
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
    Record::update(server, |Record { summary, .. }| {
        (summary.stage, summary.archive_pending) = (Stage::Finished, None)
    })
}
