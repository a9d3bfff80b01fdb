//! Starts PostgreSQL as a primary or as a standby.

use crate::config_files::{
    self, Recovery, config_backup, first_commits, hot_standby, restore_command,
    settings_that_worked,
};
use crate::data_dir::contents::observe_data_directory;
use crate::data_dir::duplicate_marker;
use crate::data_dir::wal::timeline_files;
use crate::data_dir::{leftovers, rewind_marker};
use crate::observe::warm_standby;
use crate::operations::spawn::{Spawned, spawn, wait_until_ready};
use crate::operations::{by_hand, ready_wal, unarchived_wal};
use crate::process::control::OperationControl;
use crate::process::error::{OperationError, Outcome};
use crate::server::Postgres;
use crate::server::control_data::{self, ControlFile};
use pgherd_dynamic_config::RoleClass;
use pgherd_postmaster::{Postmaster, find_postmaster};
use pgherd_types::{DataDirectory, Timeline, Upstream, bail};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How often pgherd checks for a warm standby, which involves reading its WAL.
const WARM_POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Starts PostgreSQL as primary on the current timeline and waits until it accepts connections.
/// There is no time limit for crash recovery. If the operation is cancelled or the fence deadline
/// passes, PostgreSQL is stopped. This also applies to a server that was started outside pgherd.
pub fn start_primary(server: &Postgres, control: &OperationControl) -> Outcome<()> {
    let may_be_writable = || control.may_be_writable();
    by_hand::start_or_take_over(
        server,
        may_be_writable,
        || start_own_primary(server, control),
        |other| {
            control.may_become_writable()?;
            wait_until_ready(
                server,
                &server.options.data_dir,
                other,
                None,
                may_be_writable,
            )
        },
    )
}

/// No server may be running here.
fn start_own_primary(server: &Postgres, control: &OperationControl) -> Outcome<()> {
    rewind_marker::require_intact(server)?;
    duplicate_marker::require_absent(&server.options)?;
    let dir = &server.options.data_dir;
    leftovers::repair(server);
    timeline_files::forget_unused(dir)?;
    first_commits::block_if_strict(server)?;
    config_files::clean_auto_conf(server, dir)?;
    first_commits::delay_sessions(server)?;
    config_files::write(server, Recovery::Primary)?;
    control.may_become_writable()?;
    config_files::set_standby_signal(server, dir, false)?;
    let controlled = server.config().controlled;
    let start = |overrides: &BTreeMap<String, String>| {
        control.may_become_writable()?;
        let spawned = spawn(server, dir, &merged(&controlled, overrides), &[])?;
        wait_until_ready(server, dir, &spawned, None, || control.may_be_writable())
    };
    let ready = settings_that_worked::start(server, start);
    first_commits::end_delay(server);
    after_start(server, &ready);
    let may_not_continue = matches!(
        ready,
        Err(OperationError::Cancelled | OperationError::TooLate)
    );
    if may_not_continue {
        server.terminate()?;
    }
    ready
}

/// Starts PostgreSQL as a standby and waits until it is a hot or warm standby, but not longer than
/// `pg_ctl_timeout`. A standby with much WAL to replay continues to start after that, even if the
/// operation is cancelled. This also applies to a standby that was started outside pgherd.
pub fn start_replica(
    server: &Postgres,
    upstream: Option<&Upstream>,
    control: &OperationControl,
) -> Outcome<()> {
    let dir = &server.options.data_dir;
    if !control_data::has_signal_file(dir) {
        let started = server
            .require_stopped()
            .and_then(|()| start_own_replica(server, upstream, control));
        return started.or_else(|cause| kill_foreign_primary(server, control, cause));
    }
    by_hand::start_or_take_over(
        server,
        || control.check_cancelled(),
        || start_own_replica(server, upstream, control),
        |other| {
            config_files::write(server, Recovery::Standby(upstream))?;
            server.reload();
            await_standby(server, other, control)
        },
    )
}

/// A former primary may have been started outside pgherd before `standby.signal` was written. Such
/// a server accepts writes although this node must not be primary, so pgherd kills it.
fn kill_foreign_primary(
    server: &Postgres,
    control: &OperationControl,
    cause: OperationError,
) -> Outcome<()> {
    let other = match &cause {
        OperationError::Failed(_) => {
            by_hand::await_server(&server.options.data_dir, || control.check_cancelled())?
                .postmaster()
        }
        OperationError::Refused(_) | OperationError::Cancelled | OperationError::TooLate => None,
    };
    let Some(other) = other else {
        return Err(cause);
    };
    server.kill_all()?;
    bail!(
        "PostgreSQL (pid {}) was running without standby.signal while this node must not be \
         primary; pgherd stopped it",
        other.pid
    )
}

/// No server may be running here.
fn start_own_replica(
    server: &Postgres,
    upstream: Option<&Upstream>,
    control: &OperationControl,
) -> Outcome<()> {
    rewind_marker::require_intact(server)?;
    duplicate_marker::require_absent(&server.options)?;
    control.check_cancelled()?;
    let dir = &server.options.data_dir;
    leftovers::repair(server);
    timeline_files::forget_unused(dir)?;
    config_files::clean_auto_conf(server, dir)?;
    if becomes_standby_leader(server, upstream) {
        ready_wal::archive_last(server, control)?;
    }
    config_files::signal_standby(server, upstream.is_some())?;
    config_files::write(server, Recovery::Standby(upstream))?;
    // The first restartpoint would remove the WAL that a former primary has not archived.
    if !unarchived_wal::waiting(server).is_empty()
        && !unarchived_wal::hold_waiting(server).unwrap_or(false)
    {
        match upstream {
            Some(_) => _ = unarchived_wal::save_waiting(server, control)?,
            None => unarchived_wal::try_to_save_waiting(server, control)?,
        }
    }
    let start = |overrides: &BTreeMap<String, String>| {
        let parameters = standby_parameters(server, overrides)?;
        let spawned = spawn(server, dir, &parameters, &[])?;
        await_standby(server, &spawned, control)
    };
    let mut ready = settings_that_worked::start(server, start);
    if matches!(ready, Err(OperationError::Failed(_)))
        && let foreign = foreign_targets(server)
        && let Some(&timeline) = foreign.first()
    {
        log::warn!(
            "timeline {timeline} in the WAL archive does not continue the WAL of this server, and \
             is not part of the cluster's history; starting on the server's own timeline"
        );
        server.note_used_timeline(Some(timeline));
        timeline_files::forget(dir, &foreign)?;
        restore_command::ignore_archive(server)?;
        ready = settings_that_worked::start(server, start);
        restore_command::allow_archive(server)?;
    }
    after_start(server, &ready);
    ready
}

fn await_standby(server: &Postgres, spawned: &Spawned, control: &OperationControl) -> Outcome<()> {
    let dir = &server.options.data_dir;
    let deadline = Instant::now() + server.current().ctl_timeout;
    let has_started = |it: Postmaster| {
        it.pid == spawned.pid
            && (it.accepts_clients() || warm_standby::wal_end(server, &it).is_some())
    };
    loop {
        wait_until_ready(server, dir, spawned, Some(WARM_POLL_INTERVAL), || {
            control.check_cancelled()
        })?;
        if find_postmaster(dir).is_some_and(has_started) || Instant::now() >= deadline {
            return Ok(());
        }
        // PostgreSQL does not always fail. It may wait for its last checkpoint on that timeline.
        if !foreign_targets(server).is_empty() {
            server.terminate()?;
            bail!("PostgreSQL cannot follow the latest timeline in the WAL archive");
        }
    }
}

/// The timelines, the newest first, that keep this standby from starting although the cluster has
/// used none of them. A start leaves the archive's history files in `pg_wal`. PostgreSQL chooses its
/// target timeline when it starts, and later switches only to one that contains its WAL.
fn foreign_targets(server: &Postgres) -> Vec<Timeline> {
    let dir = &server.options.data_dir;
    let target = timeline_files::newest_real(dir).filter(|it| server.is_foreign_timeline(*it));
    let Some(DataDirectory::Present(control)) =
        target.map(|_| observe_data_directory(&server.options))
    else {
        return Vec::new();
    };
    let diverged = timeline_files::diverged(dir, &control);
    let applies = diverged.first() == target.as_ref()
        && diverged.iter().all(|it| server.is_foreign_timeline(*it));
    if applies { diverged } else { Vec::new() }
}

/// Does this server begin to follow the primary of another cluster, after it was a primary and was
/// shut down cleanly?
fn becomes_standby_leader(server: &Postgres, upstream: Option<&Upstream>) -> bool {
    let config = server.config();
    let follows_remote = config
        .standby_cluster
        .as_ref()
        .is_some_and(|section| match upstream {
            Some(upstream) => section.remote.is_at(&upstream.host, upstream.port),
            None => section.remote.host.is_none(),
        });
    let was_primary = !control_data::has_signal_file(&server.options.data_dir);
    follows_remote
        && was_primary
        && ControlFile::read(&server.options).is_ok_and(|file| file.was_shut_down())
}

/// The controlled parameters with these overrides. Parameters that must be as large as on the
/// primary are raised to its values.
fn standby_parameters(
    server: &Postgres,
    overrides: &BTreeMap<String, String>,
) -> Outcome<BTreeMap<String, String>> {
    let raised = hot_standby::raise(
        server,
        RoleClass::Replica,
        merged(&server.config().controlled, overrides),
    )?;
    for warning in &raised.warnings {
        log::warn!("{warning}");
    }
    Ok(raised.parameters)
}

fn merged(
    parameters: &BTreeMap<String, String>,
    overrides: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let mut merged = parameters.clone();
    merged.extend(overrides.clone());
    merged
}

/// Backs up the configuration files after a successful start.
fn after_start(server: &Postgres, ready: &Outcome<()>) {
    if ready.is_ok() {
        config_backup::keep(server);
    }
}
