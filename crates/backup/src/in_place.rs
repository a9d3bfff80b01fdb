//! The steps of a restore on the member that becomes the primary. Its private server archives
//! nothing, so an attempt that is never committed leaves no trace in the repository.

use pgherd_dynamic_config::Parameters;
use pgherd_postgres::data_dir::outside::{External, known_externals};
use pgherd_postgres::data_dir::staging::require_replaceable;
use pgherd_postgres::data_dir::wal::timeline_files;
use pgherd_postgres::data_dir::wal::wal_files::{FIRST_PAGE_HEADER, WalFiles};
use pgherd_postgres::data_dir::{in_place, interrupted, operation_marker, own_files};
use pgherd_postgres::operations::from_repository::{
    overwrite_for, recovery_parameters, require_separate_state,
};
use pgherd_postgres::operations::{bootstrap, restored, unarchived_wal};
use pgherd_postgres::process::control::OperationControl;
use pgherd_postgres::process::error::{OperationError, Outcome};
use pgherd_postgres::repository::Repository;
use pgherd_postgres::repository::archive::local::Tail;
use pgherd_postgres::repository::resolve::Contents;
use pgherd_postgres::server::control_data::{ControlFile, is_incomplete};
use pgherd_postgres::server::{Postgres, files};
use pgherd_types::{Bound, ControlData, RestorePoint, RestoreStep, Timeline, bail};

const OPERATION: &str = "restore";

/// PostgreSQL must be stopped. Every step can be repeated after an interruption.
pub async fn run_step(
    server: &Postgres,
    step: &RestoreStep,
    control: &OperationControl,
) -> Outcome<()> {
    server.require_stopped()?;
    match step {
        RestoreStep::ArchiveTail => {
            require_switched(server)?;
            save_wal(server, Tail::Ignored, control)
        }
        RestoreStep::Recover { point, timeline } => {
            unarchived_wal::try_to_save_waiting(server, control)?;
            recover(server, (point, *timeline), false, control).await
        }
        RestoreStep::Replace {
            point,
            timeline,
            keeps_data,
        } => {
            // An empty data directory may have left its WAL and tablespaces.
            let has_data = !is_incomplete(&server.options)?;
            if has_data {
                save_wal(server, Tail::Partial, control)?;
            }
            recover(server, (point, *timeline), *keeps_data && has_data, control).await
        }
        RestoreStep::Resume { timeline } => resume(server, *timeline, control),
    }
}

/// A primary that archives begins a new segment for its shutdown checkpoint.
fn require_switched(server: &Postgres) -> Outcome<()> {
    let files = WalFiles::of(&server.options)?;
    match control_data(server)?.redo_lsn.0 % files.segment == FIRST_PAGE_HEADER {
        true => Ok(()),
        false => bail!("WAL archiving was off"),
    }
}

/// The recovery reads the saved files, and the agent archives them in the background.
fn save_wal(server: &Postgres, tail: Tail, control: &OperationControl) -> Outcome<()> {
    unarchived_wal::stop_background_archiver(server);
    unarchived_wal::save_held(server, control)?;
    let repository = Repository::of(server, control)?;
    let Contents { archive, .. } = Contents::with_local_wal(&repository, tail)?;
    let mut unsaved = archive
        .local
        .iter()
        .filter(|(_, file)| file.starts_with(&archive.files.dir));
    let progress = server.count_progress();
    unsaved.try_for_each(|(name, file)| {
        progress.add(archive.files.segment);
        unarchived_wal::save(server, file, name)
    })
}

/// Until this has succeeded, the data directory counts as empty.
async fn recover(
    server: &Postgres,
    (point, timeline): (&RestorePoint, Timeline),
    keeps_data: bool,
    control: &OperationControl,
) -> Outcome<()> {
    let repository = Repository::of(server, control)?;
    require_separate_state(server)?;
    require_replaceable(server, true)?;
    repository.tablespaces(&point.backup)?;
    interrupted::begin(server, OPERATION)?;
    let recovered = async {
        in_place::save_own_files(server)?;
        let parts = known_externals(server, &server.real_data_dir())?;
        // pgBackRest overwrites nothing without this file.
        let is_delta = !keeps_data && files::exists(&server.options.data_dir.join("PG_VERSION"))?;
        let work = in_place::begin_restore(server, is_delta)?;
        match overwrite_and_replay(server, &repository, (point, timeline), &parts).await {
            Ok(()) if keeps_data => work.succeeded_keeping(server),
            Ok(()) => work.succeeded(server),
            Err(e) => {
                server.kill_all()?;
                // The member's own files may be in the new directory, which is removed.
                if !is_delta {
                    own_files::save_with_logs(server)?;
                }
                work.failed(server)?;
                if !is_delta {
                    own_files::restore(server)?;
                }
                Err(e)
            }
        }
    };
    let recovered = recovered.await;
    operation_marker::finish(server).and(recovered)
}

async fn overwrite_and_replay(
    server: &Postgres,
    repository: &Repository<'_>,
    (point, timeline): (&RestorePoint, Timeline),
    parts: &[External],
) -> Outcome<()> {
    let (dir, control) = (&server.options.data_dir, repository.control);
    overwrite_for(
        server,
        &Contents::with_local_wal(repository, Tail::Ignored)?,
        point,
        parts,
        OPERATION,
    )?;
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
    let files = WalFiles::of(&server.options)?;
    let wanted = match point.bound {
        Bound::ArchiveEnd => files.begin_of(files.number_at(point.lsn)),
        // The end of the previous record may precede the header of a page.
        Bound::Before | Bound::After => {
            pgherd_types::Lsn(point.lsn.0.saturating_sub(FIRST_PAGE_HEADER))
        }
    };
    let history = timeline_files::history(
        &server.options.data_dir,
        control_data(server)?.wal_timeline(),
    );
    let reached = history.last().map(|row| row.switch_lsn).unwrap_or_default();
    match reached >= wanted {
        true => Ok(()),
        false => bail!(
            "recovery has ended at {reached}, before its target {}",
            point.lsn,
            hint = "check access to the repository"
        ),
    }
}

pub(super) fn control_data(server: &Postgres) -> Outcome<ControlData> {
    let file = ControlFile::read(&server.options);
    let control = file.and_then(|it| it.control_data(&server.options.data_dir, 0));
    control.map_err(OperationError::Failed)
}

/// The archive has the timelines of the restored cluster, so only `pg_wal` is read. After an
/// interruption, the timeline may exist already.
fn resume(server: &Postgres, timeline: Timeline, control: &OperationControl) -> Outcome<()> {
    let current = control_data(server)?.wal_timeline();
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
