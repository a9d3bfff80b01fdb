//! Changes `synchronous_standby_names` through the configuration file and a reload.
//!
//! A change takes effect only when every process that uses the value has read it:
//! - The postmaster has sent each process its signal once it responds to a new connection.
//! - Walsenders release commits by their own copy of the value. pgherd waits for them, except on a
//!   standby: there a walsender handles its signal before it can send a commit of the promoted
//!   server and receive the acknowledgement.
//! - The checkpointer maintains a flag that decides whether commits wait at all. During a
//!   checkpoint it reads the configuration files only when it pauses, and a fast checkpoint has no
//!   pauses. [`super::sync_flag`] proves that it has read them.
//!
//! The agent must be the only writer of the parameter. It keeps the value in a separate file that
//! survives restarts, and overrides any user setting, including one in `postgresql.auto.conf`.

use crate::config_files::config_paths::ConfigPaths;
use crate::config_files::reload::{Reload, reload_config, rewrite_in_background};
use crate::config_files::{self, sync_flag, warm_reload};
use crate::server::control_data::has_signal_file;
use crate::server::session::Session;
use crate::server::{Postgres, accept};
use crate::sql::queries;
use pgherd_process::task::spawn_blocking;
use pgherd_process::waits_for_events;
use pgherd_types::{Error, Result, ResultExt, StandbyNames, SyncApply, bail, err};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// A change that has not taken effect within this time fails and is retried later.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);
const APPLY_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Within this time every walsender has read the new value.
const RELOAD_DELAY: Duration = Duration::from_millis(100);
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How long pgherd waits until the standbys have flushed the WAL that it wrote.
const FORCED_TIMEOUT: Duration = Duration::from_secs(1);
const AUTO_CONF: &str = "postgresql.auto.conf";

/// Applies one step of synchronous replication and returns when it has taken effect. Calls
/// `may_continue` immediately before it changes anything.
pub async fn apply(
    server: &Arc<Postgres>,
    apply: &SyncApply,
    may_continue: impl Fn() -> bool,
) -> Result<()> {
    let is_standby = has_signal_file(&server.options.data_dir);
    // Writing WAL must not block the monitoring connection.
    let session = if !is_standby && *apply == SyncApply::ForceWal {
        Some(queries::open(server).await)
    } else if is_standby && queries::accepts_no_sessions(server).await {
        None
    } else {
        Some(queries::reuse_or_open(server).await)
    };
    if !may_continue() {
        bail!("the fence deadline has passed");
    }
    let Some(session) = session else {
        return apply_without_session(server, apply).await;
    };
    let session = session.context("could not connect to PostgreSQL")?;
    match apply {
        SyncApply::Names(names) => set(server, &session, names).await,
        SyncApply::UserNames => restore_user_names(server, &session).await,
        SyncApply::ForceWal => force_wal(&session).await,
    }
}

async fn apply_without_session(server: &Arc<Postgres>, apply: &SyncApply) -> Result<()> {
    let names = match apply {
        SyncApply::Names(names) => Some(names.to_string()),
        SyncApply::UserNames => None,
        SyncApply::ForceWal => bail!("a standby cannot write WAL"),
    };
    let owner = &server.standby_names;
    owner.change_begins(&owner.set_by_agent().unwrap_or_default());
    record(server, names).await?;
    warm_reload::apply_standby_names(server).await
}

/// The value that a connection shows, and the file that sets it.
struct Shown {
    names: String,
    file: String,
}

impl Shown {
    async fn read(session: &Session) -> Result<Self> {
        let read = queries::standby_names(session).await;
        read.map(|(names, file)| Self { names, file })
            .context("could not read synchronous_standby_names")
    }
    async fn by_new_connection(server: &Postgres) -> Result<Self> {
        let session = queries::open(server)
            .await
            .context("could not connect to PostgreSQL")?;
        Self::read(&session).await
    }
}

async fn set(server: &Arc<Postgres>, session: &Session, wanted: &StandbyNames) -> Result<()> {
    let started_at = Instant::now();
    let names = wanted.to_string();
    let before = Shown::read(session).await?.names;
    if before != names {
        log::info!(
            "Assigning synchronous_standby_names to {}",
            if names.is_empty() { "''" } else { &names }
        );
    }
    let former = server.standby_names.change_begins(&before);
    write_and_reload(server, Some(names.clone())).await?;
    wait_until_shown(server, session, &names, started_at).await?;
    accept::await_postmaster(server).await?;
    let is_standby = queries::in_recovery(session).await == Ok(true);
    // Observations obtain a missing proof, so that neither a promotion nor an exchange of standbys
    // waits for a checkpoint.
    let moment = server.standby_names.moment();
    let reloaded = sync_flag::await_checkpointer(session);
    let is_proven = match is_standby {
        _ if names.is_empty() => false,
        true if moment.is_flag_proven() => true,
        true => timeout(sync_flag::PROMOTION_TIMEOUT, reloaded)
            .await
            .is_ok_and(|it| it.is_ok()),
        false => former.is_empty() && reloaded.await.map(|()| true)?,
    };
    if is_proven {
        server.standby_names.flag_proven(moment);
    }
    if !is_standby {
        wait_for_walsenders(session).await?;
        release_commits(server, session, wanted).await;
    }
    server.standby_names.settled();
    Ok(())
}

/// Restores the user's value. A value in the user's own file is not changed.
async fn restore_user_names(server: &Arc<Postgres>, session: &Session) -> Result<()> {
    let started_at = Instant::now();
    let in_recovery = queries::in_recovery(session).await;
    let in_recovery = in_recovery.context("could not check whether PostgreSQL is in recovery")?;
    let wanted = server.users_standby_names(in_recovery);
    if server.standby_names.set_by_agent().is_some() {
        log::info!("Assigning synchronous_standby_names to the user's value '{wanted}'");
    }
    write_and_reload(server, None).await?;
    server.standby_names.settled();
    let ours = ConfigPaths::of(server).main();
    loop {
        let shown = Shown::by_new_connection(server).await?;
        if shown.names == wanted || Path::new(&shown.file) != ours {
            return Ok(());
        }
        if started_at.elapsed() >= APPLY_TIMEOUT {
            return Err(not_shown(&wanted, &shown));
        }
        sleep(APPLY_POLL_INTERVAL).await;
    }
}

async fn record(server: &Arc<Postgres>, names: Option<String>) -> Result<()> {
    let owner = server.clone();
    let set = spawn_blocking(move || owner.standby_names.set(&owner.state, names.as_deref())).await;
    set.map_err(Error::new)?.map_err(Error::from)
}

/// Writes the state file, then the configuration file, and reloads it.
async fn write_and_reload(server: &Arc<Postgres>, names: Option<String>) -> Result<()> {
    record(server, names).await?;
    rewrite_in_background(server, Reload::Always)
        .await
        .map(drop)
        .map_err(Error::from)
}

async fn wait_until_shown(
    server: &Arc<Postgres>,
    session: &Session,
    names: &str,
    started_at: Instant,
) -> Result<()> {
    let mut cleaned = false;
    loop {
        let shown = Shown::read(session).await?;
        if shown.names == names {
            return Ok(());
        }
        let is_from_auto_conf = Path::new(&shown.file)
            .file_name()
            .is_some_and(|name| name == AUTO_CONF);
        if is_from_auto_conf && !cleaned {
            log::warn!(
                "removing '{}' from {}: pgherd manages synchronous_standby_names",
                shown.names,
                shown.file
            );
            remove_from_auto_conf(server).await?;
            cleaned = true;
            continue;
        }
        if started_at.elapsed() >= APPLY_TIMEOUT {
            return Err(not_shown(names, &shown));
        }
        sleep(APPLY_POLL_INTERVAL).await;
    }
}

fn not_shown(names: &str, shown: &Shown) -> Error {
    let from = match shown.file.as_str() {
        "" => err!(
            "no file sets that value",
            hint = "check whether it is on the command line of the server, or whether the server \
                    uses a different config_file"
        ),
        file => err!(
            "that value is set in {file}",
            hint = "remove it from that file"
        ),
    };
    from.reword(|from| format!(
        "synchronous_standby_names was set to '{names}', but PostgreSQL shows '{}' after {} s; {from}",
        shown.names,
        APPLY_TIMEOUT.as_secs()
    ))
}

/// Removes the value with `ALTER SYSTEM`, because the server locks that file. If the server does
/// not allow this (`allow_alter_system`), pgherd changes the file itself.
async fn remove_from_auto_conf(server: &Arc<Postgres>) -> Result<()> {
    let session = queries::open(server)
        .await
        .context("could not connect to PostgreSQL")?;
    if let Err(e) = queries::reset_standby_names(&session).await {
        log::info!("ALTER SYSTEM RESET failed, {AUTO_CONF} is changed instead: {e}");
        let owner = server.clone();
        let clean =
            spawn_blocking(move || config_files::clean_auto_conf(&owner, &owner.options.data_dir))
                .await;
        clean.map_err(Error::new)??;
    }
    reload_config(server).await.map(drop).map_err(Error::from)
}

/// The signal sets the latch of a walsender, which reloads before it waits for events again. One that
/// is never seen waiting gets [`RELOAD_DELAY`].
async fn wait_for_walsenders(session: &Session) -> Result<()> {
    let pids = session.column("SELECT pid FROM pg_stat_replication").await;
    let (mut pids, since) = (
        pids.context("could not list the walsenders")?,
        Instant::now(),
    );
    loop {
        pids.retain(|pid| !pid.parse().is_ok_and(waits_for_events));
        if pids.is_empty() || since.elapsed() >= RELOAD_DELAY {
            return Ok(());
        }
        sleep(IDLE_POLL_INTERVAL).await;
    }
}

/// Releases commits that wait for a standby that is gone. Another standby may already have them,
/// but its walsender releases them only when the standby replies. A standby that has all WAL
/// replies only every `wal_receiver_status_interval` (10 s).
async fn release_commits(server: &Postgres, session: &Session, names: &StandbyNames) {
    let cannot_be_released = names.number as usize > names.names.len() || names.is_blocked();
    if names.is_none() || cannot_be_released {
        return;
    }
    if let Err(cause) = trigger_reply_if_commits_wait(server, session).await {
        // Usually the server is shutting down.
        log::info!(
            "could not release waiting commits, which may wait until a standby's next status update: {cause}"
        );
    }
}

async fn trigger_reply_if_commits_wait(server: &Postgres, session: &Session) -> Result<()> {
    let commits_wait = queries::commits_wait(session)
        .await
        .context("could not check for commits waiting for a standby")?;
    if commits_wait {
        log::info!(
            "commits are waiting for a standby; writing a WAL record to trigger a reply from the \
             standbys"
        );
        let session = queries::open(server)
            .await
            .context("could not connect to PostgreSQL")?;
        queries::force_wal(&session)
            .await
            .context("could not write WAL")?;
    }
    Ok(())
}

/// Writes a little WAL and waits until the standbys have flushed it, so that the next observation
/// shows this.
async fn force_wal(session: &Session) -> Result<()> {
    let started_at = Instant::now();
    let written = queries::force_wal(session)
        .await
        .context("could not write WAL")?;
    let position = written.ok_or("PostgreSQL did not return its WAL insert position")?;
    while started_at.elapsed() < FORCED_TIMEOUT {
        match queries::standbys_have(session, &position).await {
            Ok(true) => break,
            Ok(false) => sleep(APPLY_POLL_INTERVAL).await,
            Err(e) => {
                log::debug!("could not read the flush positions of the standbys: {e}");
                break;
            }
        }
    }
    Ok(())
}
