//! Points one PgBouncer at the leader, and verifies the result on its admin console.

use pgherd_clock::Stopwatch;
use pgherd_log_once::LogOnce;
use pgherd_pgbouncer::{Console, Database, PgbouncerOptions, Pooler, WILDCARD};
use pgherd_process::task::spawn_blocking;
use pgherd_sql_client::error::SqlError;
use pgherd_state_file::names;
use pgherd_types::{Error, PoolerTarget, Result, err, log_warning};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use tokio::time::sleep;

/// How long another member may take to write the file that this PgBouncer reads.
pub(super) const TARGET_TIMEOUT: Duration = Duration::from_secs(1);
const TARGET_POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct Routing {
    pooler: Pooler,
    /// The configured entries of PgBouncer's `[databases]` section.
    names: Vec<String>,
    /// This PgBouncer includes the databases file that pgherd writes.
    pub reads_file: bool,
    reload_failure: LogOnce,
    state_dir: PathBuf,
    /// When the certificate files that PgBouncer may use were written, as of its last reload.
    certificates: [Option<SystemTime>; 2],
}

impl Routing {
    pub fn new(pooler: Pooler, options: &PgbouncerOptions, state_dir: &Path) -> Self {
        Self {
            pooler,
            names: options.databases.keys().cloned().collect(),
            reads_file: options.databases_file.is_some(),
            reload_failure: LogOnce::default(),
            state_dir: state_dir.to_owned(),
            certificates: [None; 2],
        }
    }

    /// An error in PgBouncer's other files does not necessarily affect the databases file.
    pub async fn reload(&self, console: &Console) -> Result<(), SqlError> {
        if !self.reads_file {
            return Ok(());
        }
        if console.reload().await? {
            self.reload_failure.resolve();
        } else if self.reload_failure.is_first() {
            log_warning!(
                "PgBouncer {} found an error in its configuration files during RELOAD; continuing",
                self.pooler,
                hint = "see PgBouncer's log"
            );
        }
        Ok(())
    }

    /// True if all configured entries point at this server.
    pub async fn points_at(
        &self,
        console: &Console,
        target: &PoolerTarget,
    ) -> Result<bool, SqlError> {
        let mut databases = console.databases().await?;
        if self.has_wildcard() {
            databases.extend(console.wildcard().await?);
        }
        let matches = |name: &String| {
            databases
                .iter()
                .any(|it| it.name == *name && is_at(it, target))
        };
        Ok(self.names.iter().all(matches))
    }

    /// The configured databases, including those created from the wildcard, that point at this
    /// server.
    pub async fn databases_at(
        &self,
        console: &Console,
        target: &PoolerTarget,
    ) -> Result<Vec<String>, SqlError> {
        let is_managed = |it: &Database| self.has_wildcard() || self.names.contains(&it.name);
        let databases = console.databases().await?.into_iter();
        Ok(databases
            .filter(|it| is_managed(it) && is_at(it, target))
            .map(|it| it.name)
            .collect())
    }

    /// PgBouncer reads its certificates only at a reload.
    pub async fn reload_certificates(&mut self) -> Result<(), SqlError> {
        if !self.reads_file {
            return Ok(());
        }
        let paths = [names::TLS_CA, names::TLS_IDENTITY].map(|it| self.state_dir.join(it));
        let read = move || paths.map(|it| it.metadata().ok()?.modified().ok());
        let written = spawn_blocking(read).await.unwrap_or(self.certificates);
        if written != self.certificates {
            self.reload(&Console::open(&self.pooler).await?).await?;
            self.certificates = written;
        }
        Ok(())
    }

    /// Reloads until PgBouncer points at the new leader, because it may read a file that another
    /// member is still writing.
    pub async fn await_target(
        &self,
        console: &Console,
        target: &PoolerTarget,
    ) -> Result<(), SqlError> {
        let watch = Stopwatch::start();
        while !self.points_at(console, target).await? {
            if watch.elapsed() >= TARGET_TIMEOUT {
                log::warn!("resuming clients although {}", self.misrouted(target));
                break;
            }
            sleep(TARGET_POLL_INTERVAL).await;
            self.reload(console).await?;
        }
        Ok(())
    }

    /// Describes a PgBouncer that points at another server.
    pub fn misrouted(&self, target: &PoolerTarget) -> Error {
        let PoolerTarget { member, host, port } = target;
        err!(
            "PgBouncer {} does not point at the leader {member} ({host}:{port})",
            self.pooler,
            hint = "%include pgbouncer.databases_file in its configuration, and check its log for \
                    errors"
        )
    }

    fn has_wildcard(&self) -> bool {
        self.names.iter().any(|name| name == WILDCARD)
    }
}

fn is_at(database: &Database, target: &PoolerTarget) -> bool {
    database.host.as_ref() == Some(&target.host) && database.port == target.port
}
