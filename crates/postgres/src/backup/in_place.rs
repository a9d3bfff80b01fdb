//! The steps of a restore on the member that becomes the primary. Its private server archives
//! nothing, so an attempt that is never committed leaves no trace in the repository.

use crate::data_dir::staging::require_replaceable;
use crate::data_dir::wal_files::WalFiles;
use crate::data_dir::{in_place, interrupted, operation_marker, own_files, timeline_files};
use crate::operations::from_repository::{overwrite, recovery_parameters, require_separate_state};
use crate::operations::{bootstrap, ready_wal, restored};
use crate::process::control::OperationControl;
use crate::process::error::{OperationError, Outcome};
use crate::repository::Repository;
use crate::server::Postgres;
use crate::server::archive_status;
use crate::server::control_data::ControlFile;
use pgherd_dynamic_config::Parameters;
use pgherd_types::{Bound, RestorePoint, RestoreStep, Timeline};

const OPERATION: &str = "restore";

/// PostgreSQL must be stopped. Every step can be repeated after an interruption.
pub async fn run_step(
    server: &Postgres,
    step: &RestoreStep,
    control: &OperationControl,
) -> Outcome<()> {
    server.require_stopped()?;
    match step {
        RestoreStep::ArchiveTail => archive_tail(server, control),
        RestoreStep::Recover { point, timeline } => {
            recover(server, point, *timeline, control).await
        }
        RestoreStep::Resume { timeline } => resume(server, *timeline, control),
    }
}

fn archive_tail(server: &Postgres, control: &OperationControl) -> Outcome<()> {
    let report = ready_wal::archive(server, |_| true, control)?;
    match archive_status::ready(&server.options.data_dir).first() {
        Some(file) => {
            let cause = report
                .failed
                .first()
                .map_or("archiving is off", |(_, cause)| cause);
            Err(OperationError::failed(format!(
                "{file} is not archived: {cause}"
            )))
        }
        None => Ok(()),
    }
}

/// Until this has succeeded, the data directory counts as empty.
async fn recover(
    server: &Postgres,
    point: &RestorePoint,
    timeline: Timeline,
    control: &OperationControl,
) -> Outcome<()> {
    let repository = Repository::of(server, control)?;
    require_separate_state(server)?;
    require_replaceable(server, true)?;
    repository.tablespaces(&point.backup)?;
    interrupted::begin(server, OPERATION)?;
    let recovered = async {
        own_files::save_with_logs(server)?;
        let work = in_place::begin_restore(server)?;
        match overwrite_and_replay(server, &repository, point, timeline).await {
            Ok(()) => work.succeeded(server),
            Err(e) => server
                .kill_all()
                .and_then(|()| work.failed(server))
                .and(Err(e)),
        }
    };
    let recovered = recovered.await;
    operation_marker::finish(server).and(recovered)
}

async fn overwrite_and_replay(
    server: &Postgres,
    repository: &Repository<'_>,
    point: &RestorePoint,
    timeline: Timeline,
) -> Outcome<()> {
    let (dir, control) = (&server.options.data_dir, repository.control);
    log::info!("restoring the backup {}", point.backup);
    overwrite(server, repository, &point.backup, OPERATION)?;
    log::info!(
        "replaying WAL up to {} on timeline {}",
        point.lsn,
        point.timeline
    );
    let parameters = recovery_parameters(repository, point, dir)?;
    restored::replay(
        server,
        parameters,
        Some((point.timeline, timeline)),
        control,
    )?;
    require_reached(server, point)?;
    bootstrap::reset_passwords(server, control).await
}

/// A recovery without a target, and any on PostgreSQL 12, also ends if a segment cannot be read.
fn require_reached(server: &Postgres, point: &RestorePoint) -> Outcome<()> {
    let files = WalFiles::of(&server.options).map_err(OperationError::Failed)?;
    let wanted = match point.bound {
        Bound::ArchiveEnd => files.begin_of(files.number_at(point.lsn)),
        // The end of the previous record may precede the header of a page.
        Bound::Before | Bound::After => pgherd_types::Lsn(
            point
                .lsn
                .0
                .saturating_sub(crate::data_dir::wal_files::FIRST_PAGE_HEADER),
        ),
    };
    let history = timeline_files::history(&server.options.data_dir, own_timeline(server)?);
    let reached = history.last().map(|row| row.switch_lsn).unwrap_or_default();
    match reached >= wanted {
        true => Ok(()),
        false => Err(OperationError::failed(format!(
            "recovery has ended at {reached}, before its target {}; hint: check access to the repository",
            point.lsn
        ))),
    }
}

fn own_timeline(server: &Postgres) -> Outcome<Timeline> {
    let file = ControlFile::read(&server.options);
    let control = file.and_then(|it| it.control_data(&server.options.data_dir, 0));
    Ok(control.map_err(OperationError::Failed)?.wal_timeline())
}

/// The archive has the timelines of the restored cluster, so only `pg_wal` is read. After an
/// interruption, the timeline may exist already.
fn resume(server: &Postgres, timeline: Timeline, control: &OperationControl) -> Outcome<()> {
    let current = own_timeline(server)?;
    if current >= timeline {
        return restored::replay(server, Parameters::new(), None, control);
    }
    let parameters = [
        ("restore_command".to_owned(), "false".to_owned()),
        ("recovery_target_timeline".to_owned(), current.to_string()),
    ];
    restored::replay(
        server,
        parameters.into(),
        Some((current, timeline)),
        control,
    )
}
