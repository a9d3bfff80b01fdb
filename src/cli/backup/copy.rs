//! `backup verify` and `restore --into`, which recover a copy on this machine.

use super::{POLL_INTERVAL, leader, request};
use crate::cli::console::{Outcome, Stop, Verdict};
use crate::cli::progress::Progress;
use crate::cli::session::Session;
use pgherd_agent::wire::postgres_options;
use pgherd_api::requests::BackupRequestKind;
use pgherd_api_client::printable;
use pgherd_backup::{CopyRequest, RecoveredCopy, Verified, verify_backup};
use pgherd_postgres::{OperationControl, PostgresOptions, state_dir_for};
use pgherd_types::{Error, RestoreTarget, WallTime, err};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

/// Most targets are archived already, so a slow archiver must not delay the copy for long.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(15);

pub async fn verify(session: &Session<'_>, scope: &str, scratch: Option<&Path>) -> Outcome {
    let options = local_options(session, scope)?;
    let dir = absolute(scratch.unwrap_or(&options.verify_dir()))?;
    let complete_until = archive_current_wal(session, scope, &options).await;
    let verified = with_progress(session, move |control, report| {
        verify_backup(&options, &dir, complete_until, control, report)
    });
    let (result, checked_in) = match verified.await? {
        Verified::Passed { result, checked_in } => (result, checked_in),
        Verified::Failed(cause) | Verified::Skipped(cause) => return Err(cause.into()),
    };
    let check = match checked_in {
        Some(took) => format!("pg_amcheck found no corruption in {} s", took.as_secs() + 1),
        None => "the data was not checked, because pg_amcheck needs PostgreSQL 14".to_owned(),
    };
    session.console.print(format!(
        "The backup was restored and recovered in {} s; {check}.",
        result.recovery_s()
    ))?;
    Ok(Verdict::Done)
}

pub async fn serve(
    session: &Session<'_>,
    scope: &str,
    (dir, port): (&Path, u16),
    target: RestoreTarget,
) -> Outcome {
    let (options, dir) = (local_options(session, scope)?, absolute(dir)?);
    std::net::TcpListener::bind(("127.0.0.1", port)).map_err(|e| {
        err!(
            "cannot use port {port}",
            source = e,
            hint = "choose another one with --port"
        )
    })?;
    let (user, pg_ctl) = (
        options.user_of(&options.superuser),
        options.program("pg_ctl"),
    );
    let (complete_until, own_dir) = (
        archive_current_wal(session, scope, &options).await,
        dir.clone(),
    );
    let served = with_progress(session, move |control, report| {
        let request = CopyRequest {
            options: &options,
            dir: &own_dir,
            port,
            target: &target,
            complete_until,
            is_temporary: false,
        };
        RecoveredCopy::create(&request, control, report)?.serve()
    });
    served.await?.map_err(Error::from)?;
    let (dir, pg_ctl) = (dir.display(), pg_ctl.display());
    session.console.print(format!(
        "A read-only server is running. Connect to it, and remove it when you are done:\n\n    \
         psql -h '{dir}' -p {port} -U {user}\n    {pg_ctl} stop -D '{dir}/data' && rm -r '{dir}'"
    ))?;
    Ok(Verdict::Done)
}

fn absolute(path: &Path) -> Result<PathBuf, Stop> {
    std::path::absolute(path)
        .map_err(|e| Stop::Error(err!("invalid directory {}", path.display(), source = e)))
}

fn local_options(session: &Session<'_>, scope: &str) -> Result<PostgresOptions, Stop> {
    let settings = session.local_member(scope).ok_or_else(|| {
        err!(
            "this command needs the valid configuration file of a member",
            hint = "run it on a member, and see pgherd check"
        )
    })?;
    let options = postgres_options(&settings);
    let state_dir = || state_dir_for(&options.data_dir, options.state_dir.as_deref()).metadata();
    let owner = options
        .data_dir
        .metadata()
        .or_else(|_| state_dir())
        .map(|it| it.uid());
    match owner.ok() == Some(rustix::process::geteuid().as_raw()) {
        true => Ok(options),
        false => Err(err!(
            "this command must run as the owner of the data directory {}",
            options.data_dir.display(),
            hint = "use sudo -u postgres"
        )
        .into()),
    }
}

/// Without a primary, the archive is used as it is.
async fn archive_current_wal(
    session: &Session<'_>,
    scope: &str,
    options: &PostgresOptions,
) -> Option<WallTime> {
    options.backup.as_ref()?;
    let asked_at = pgherd_clock::wall();
    let archived = async {
        request(
            session,
            leader(&session.cluster(scope).await?)?,
            BackupRequestKind::Wal,
        )
        .await
    };
    let late = |_| Err(err!("WAL archiving is behind", hint = "see pgherd status").into());
    match tokio::time::timeout(ARCHIVE_TIMEOUT, archived)
        .await
        .unwrap_or_else(late)
    {
        Ok(_) => return Some(asked_at),
        Err(Stop::Error(cause)) => session
            .console
            .warn(format!("the latest commits may not be archived: {cause}")),
        Err(_) => {}
    }
    None
}

/// Ctrl-C drops the command's future. The copy is then stopped and removed before the process exits.
struct Work(Arc<OperationControl>, Option<JoinHandle<()>>);

impl Drop for Work {
    fn drop(&mut self) {
        self.0.cancel();
        self.1.take().map(JoinHandle::join);
    }
}

/// Runs `work` on a thread, and prints the lines that it reports.
async fn with_progress<T: Send + 'static>(
    session: &Session<'_>,
    work: impl FnOnce(&OperationControl, &dyn Fn(String)) -> T + Send + 'static,
) -> Result<T, Stop> {
    let (steps, mut lines) = tokio::sync::mpsc::channel(8);
    let (done, result) = tokio::sync::oneshot::channel();
    let control = Arc::new(OperationControl::new(None));
    let own = control.clone();
    let thread = std::thread::spawn(move || {
        // The member's own server shares the machine with the copy.
        pgherd_process::lower_thread_priority();
        drop(done.send(work(&own, &|line| drop(steps.try_send(line)))));
    });
    let _work = Work(control, Some(thread));
    let (progress, mut step) = (
        Progress::<()>::begin(session.console),
        "the recovery".to_owned(),
    );
    loop {
        match tokio::time::timeout(POLL_INTERVAL, lines.recv()).await {
            Ok(Some(line)) => {
                session.console.print(printable(&line))?;
                step = line;
            }
            Ok(None) => break,
            Err(_) => progress.remind(&step),
        }
    }
    let result = result.await;
    result.map_err(|_| err!("the recovery has terminated unexpectedly").into())
}
