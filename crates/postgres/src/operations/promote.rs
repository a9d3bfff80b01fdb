//! Promotes a standby to exactly the timeline that was reserved for it. pgherd requests the
//! promotion with a signal file and a signal, as `pg_ctl promote` does, and reads the result from
//! files. This also works with a server that rejects pgherd's connections.

use crate::config_files::reload::{self, Reload};
use crate::config_files::restore_command::{self, HangingCommand};
use crate::config_files::{Recovery, warm_reload};
use crate::data_dir::contents::observe_data_directory;
use crate::data_dir::wal::{promotion_floor, timeline_files};
use crate::operations::start::start_replica;
use crate::operations::stop::stop_fast;
use crate::process::control::OperationControl;
use crate::process::error::{Outcome, Tried};
use crate::server::control_data::major_version;
use crate::server::file_modes::file_mode;
use crate::server::state_dir::set_owner;
use crate::server::{Postgres, files, scripts};
use crate::settings::server_config::ServerConfig;
use crate::sql::queries;
use pgherd_postmaster::{PidFileStatus, find_postmaster, startup_process};
use pgherd_process::PidFd;
use pgherd_state_file::names;
use pgherd_types::postgres::ControlState;
use pgherd_types::{DataDirectory, Lsn, Promotion, Timeline, bail, log_warning};
use rustix::process::Signal;
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often pgherd checks whether the promotion may continue.
const PROMOTION_POLL_INTERVAL: Duration = Duration::from_millis(15);
/// The signal is repeated until PostgreSQL has begun the promotion.
const SIGNAL_REPEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the `pre_promote` script, if one is configured. It must succeed before [`promote`].
pub fn pre_promote(server: &Postgres, control: &OperationControl) -> Outcome<()> {
    let ServerConfig {
        primary_start_timeout: timeout,
        scripts,
        ..
    } = server.config();
    scripts::pre_promote(&server.current(), &scripts.pre_promote, timeout, control)
}

/// Promotes to this timeline, with every complete WAL record up to `min_lsn`.
///
/// The request cannot be withdrawn, because PostgreSQL may act on it at any later signal. The
/// server is therefore stopped if the promotion cannot be completed: when the fence deadline
/// passes, when the operation is cancelled, when a backend crashes, or when recovery ends below
/// `min_lsn`.
pub async fn promote(
    server: &Arc<Postgres>,
    timeline: Timeline,
    min_lsn: Lsn,
    switches_wal: bool,
    control: &OperationControl,
) -> Outcome<()> {
    let options = &server.options;
    // After a hung command the archive is ignored for some seconds, but it may have more WAL. A
    // command that is being terminated still needs the mark.
    if restore_command::hung_command(server).is_none() {
        restore_command::allow_archive(server)?;
    }
    leave_unreplayed_timelines(server, control).await?;
    if server.own_standby_names(true).is_none() {
        // The value from an earlier term must not return with the role.
        server.standby_names.set(&server.state, None)?;
    }
    if queries::accepts_no_sessions(server).await {
        // An earlier agent may have recorded the synchronous standbys without applying them.
        warm_reload::apply_standby_names(server).await?;
    }
    let postmaster =
        find_postmaster(&options.data_dir).filter(|it| it.status != PidFileStatus::Stopping);
    let startup_pid = postmaster.as_ref().and_then(startup_process);
    let startup = startup_pid.and_then(|pid| PidFd::open(pid).ok());
    let (Some(postmaster), Some(startup_pid), Some(startup)) = (postmaster, startup_pid, startup)
    else {
        bail!("could not promote: no standby is running");
    };
    let floor = promotion_floor::find(server, postmaster, min_lsn, control)?;
    timeline_files::reserve(server, timeline)?;
    resume_replay_if_needed(server).await;
    if let Err(refused) = control.may_become_writable() {
        timeline_files::forget_unused(&options.data_dir)?;
        return Err(refused);
    }
    // If pgherd dies now, its next process must know that PostgreSQL may become writable at any
    // time.
    let marker = marker(server);
    std::fs::write(&marker, "").tried(|| format!("write {}", marker.display()))?;
    let reached = order(server)
        .and_then(|()| wait_until_writable(server, startup_pid, &startup, control))
        .and_then(|promotion| require_floor(floor, promotion));
    if reached.is_err() {
        server.terminate()?;
    }
    if let Ok(promotion) = &reached
        && promotion.timeline() == timeline
    {
        log::debug!("PostgreSQL accepts writes on timeline {timeline}");
        // Most clients are routed here only after the notification.
        if switches_wal && let Err(e) = queries::switch_wal(server).await {
            log_warning!(
                "could not switch to a new WAL segment after the promotion, so commits may not \
                 wait for a standby: {e}",
                hint = "run SELECT pg_switch_wal()"
            );
        }
        control.notify_promotion(promotion.clone());
    }
    forget_promotion(server);
    let promotion = reached?;
    verify(timeline, &promotion)?;
    // The recovery targets stay in the file. If they were removed, the running server would show a
    // pending restart.
    reload::rewrite(server, Recovery::Standby(None), Reload::Always).await?;
    Ok(())
}

/// The archive may have the history file of a lost timeline, but none of its WAL. PostgreSQL targets
/// that timeline and would record it as the parent, so the lost database would not be recognized as
/// diverged. Only a restart changes the target. The archive is ignored until the promotion has ended.
async fn leave_unreplayed_timelines(server: &Postgres, control: &OperationControl) -> Outcome<()> {
    if !server.in_store_recovery() {
        return Ok(());
    }
    let DataDirectory::Present(data) = observe_data_directory(&server.options) else {
        return Ok(());
    };
    let data_dir = &server.options.data_dir;
    if timeline_files::without_wal(data_dir, &data).is_empty() {
        return Ok(());
    }
    log::info!(
        "restarting PostgreSQL before the promotion, because it targets a timeline of which it has no WAL"
    );
    stop_fast(server, control).await?;
    timeline_files::forget(data_dir, &timeline_files::without_wal(data_dir, &data))?;
    restore_command::ignore_archive(server)?;
    start_replica(server, None, control).inspect_err(|_| forget_promotion(server))
}

/// Before PostgreSQL 13 a promotion waits for as long as replay is paused.
async fn resume_replay_if_needed(server: &Postgres) {
    if major_version(&server.options.data_dir).is_none_or(|version| version >= 13) {
        return;
    }
    if let Err(e) = queries::resume_replay(server).await {
        log::debug!("could not resume replay before the promotion: {e}");
    }
}

fn marker(server: &Postgres) -> PathBuf {
    server.state.path().join(names::PROMOTING)
}

/// Did an earlier pgherd process request a promotion and die before it completed? The request
/// cannot be withdrawn, and the fence of that process is gone. True if the marker cannot be read.
pub fn promotion_is_unfinished(server: &Postgres) -> bool {
    marker(server).try_exists().unwrap_or(true)
}

/// Removes the marker once the promotion has completed or its server has exited.
pub fn forget_promotion(server: &Postgres) {
    if let Err(e) = restore_command::allow_archive(server) {
        log::error!("{e}; PostgreSQL cannot restore WAL from the archive while that file exists");
    }
    if let Err(e) = files::remove(&marker(server)) {
        log::error!("{e}; if pgherd restarts, it will stop PostgreSQL");
    }
}

/// PostgreSQL removes this file when it begins the promotion.
fn order_file(server: &Postgres) -> PathBuf {
    server.options.data_dir.join("promote")
}

fn order(server: &Postgres) -> Outcome<()> {
    let file = order_file(server);
    File::options()
        .create(true)
        .append(true)
        .mode(file_mode(&server.options.data_dir))
        .open(&file)
        .tried(|| format!("create the promote signal file {}", file.display()))?;
    set_owner(&file, server.options.run_as)?;
    server.killer().signal_postmaster(Signal::USR1);
    Ok(())
}

/// Waits for the end of recovery, which is when the startup process exits. The control file has the
/// new timeline before the first client can write.
fn wait_until_writable(
    server: &Postgres,
    startup_pid: i32,
    startup: &PidFd,
    control: &OperationControl,
) -> Outcome<Promotion> {
    let mut ordered_at = Instant::now();
    let mut restore_command = HangingCommand::new(server, startup_pid);
    while !startup.wait(PROMOTION_POLL_INTERVAL) {
        control.may_be_writable()?;
        restore_command.end();
        if !order_file(server).exists() {
            // PostgreSQL can accept the request, and then sleep for `wal_retrieve_retry_interval`.
            let _ = startup.signal(Signal::USR2);
        } else if ordered_at.elapsed() >= SIGNAL_REPEAT_INTERVAL {
            server.killer().signal_postmaster(Signal::USR1);
            ordered_at = Instant::now();
        }
    }
    let at = pgherd_clock::now();
    match observe_data_directory(&server.options) {
        DataDirectory::Present(control) if control.state == ControlState::InProduction => {
            let history = timeline_files::history(&server.options.data_dir, control.wal_timeline());
            Ok(Promotion {
                at,
                control,
                history,
            })
        }
        _ => bail!(
            "PostgreSQL exited during promotion",
            hint = "see the server log"
        ),
    }
}

fn require_floor(floor: Lsn, promotion: Promotion) -> Outcome<Promotion> {
    let switch_point = promotion.switch_point();
    if switch_point >= floor {
        return Ok(promotion);
    }
    bail!(
        "promotion lost WAL: timeline {} begins at {switch_point}, but this standby was elected \
         with WAL up to {floor}; PostgreSQL was stopped, because acknowledged commits may be \
         missing",
        promotion.timeline(),
        hint = "fail over to a member that has the WAL, then reinitialize this one"
    )
}

fn verify(wanted: Timeline, promotion: &Promotion) -> Outcome<()> {
    let reached = promotion.timeline();
    if reached == wanted {
        return Ok(());
    }
    bail!(
        "PostgreSQL was promoted to timeline {reached} instead of {wanted}: the archive contains \
         history files of timelines that are unknown to the cluster"
    )
}
