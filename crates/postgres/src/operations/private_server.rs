//! Runs a server that only pgherd can reach while a new cluster is bootstrapped. It listens on no
//! network address. Its socket is in a directory that only its owner can enter, and only two roles
//! can connect, with password authentication.

use crate::operations::spawn::{READY_POLL_INTERVAL, Spawned, spawn, wait_for};
use crate::process::control::OperationControl;
use crate::process::error::{Outcome, Tried};
use crate::server::control_data::ControlFile;
use crate::server::session::{STATEMENT_TIMEOUT, Session, identifier};
use crate::server::state_dir::{private_temp_dir, write_private};
use crate::server::time_limit::TimeLimit;
use crate::server::{KILL_TIMEOUT, Postgres, files};
use pgherd_postmaster::{Alive, Killer, PidFileStatus, alive, server_processes};
use pgherd_process::WorkTimer;
use pgherd_sql_client::connection::Address;
use pgherd_sql_client::credentials::Credentials;
use pgherd_state_file::names;
use pgherd_types::{bail, err, log_error};
use rustix::process::Signal;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tempfile::TempDir;

/// The credentials for the first connection to the private server.
pub(crate) struct FirstLogin {
    pub credentials: Credentials,
    /// The role was created only for the bootstrap and is dropped at its end.
    pub temporary: bool,
    /// The new files must be flushed at the end. Until then the server runs without `fsync`.
    pub unflushed: bool,
}

/// How long the start or the shutdown may make no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest path of a Unix socket.
const SOCKET_PATH_MAX: usize = 107;

/// The running server. It is killed when this value is dropped.
pub(crate) struct PrivateServer<'a> {
    server: &'a Postgres,
    dir: PathBuf,
    /// Holds the socket if the path of the state directory is too long for one.
    sockets: Option<TempDir>,
    hba: PathBuf,
}

/// Restored data must not consume changes from a publisher before it is in service.
pub(crate) const NO_SUBSCRIPTIONS: (&str, &str) = ("max_logical_replication_workers", "0");
const MAX_PREPARED: &str = "max_prepared_transactions";

/// Even without hot standby, replay needs room for the prepared transactions of the backup's server.
fn max_prepared_transactions(server: &Postgres, dir: &Path) -> u32 {
    let control = ControlFile::read_at(&server.options, dir).ok();
    let recorded = control.and_then(|it| it.text("max_prepared_xacts setting").ok()?.parse().ok());
    let configured = server
        .config()
        .controlled
        .get(MAX_PREPARED)
        .and_then(|it| it.parse().ok());
    recorded.max(configured).unwrap_or(0)
}

impl<'a> PrivateServer<'a> {
    /// Starts the server and waits until it accepts connections of these roles.
    pub fn start(
        server: &'a Postgres,
        dir: &Path,
        roles: &[&str],
        overrides: &[(&str, &str)],
        control: &OperationControl,
    ) -> Outcome<Self> {
        // The method `md5` also accepts passwords that are stored for SCRAM, so it works with each
        // value of `password_encryption`.
        let line = |role: &&str| format!("local all {} md5\n", identifier(role));
        let hba: String = roles.iter().map(line).collect();
        let (private, spawned) = Self::spawn(server, dir, &hba, overrides)?;
        let accepts_connections = [PidFileStatus::Ready, PidFileStatus::Standby];
        let mut timer = WorkTimer::start();
        wait_for(server, dir, &spawned, &accepts_connections, None, || {
            control.check_cancelled()?;
            private.require_progress("start", &mut timer)
        })?;
        Ok(private)
    }

    /// Starts a server that accepts no connections, waits for the end of its recovery, and stops
    /// it.
    pub fn recover(
        server: &'a Postgres,
        dir: &Path,
        limit: TimeLimit<'_>,
        control: &OperationControl,
    ) -> Outcome<()> {
        // Without hot standby the parameters may be smaller than on the server of the backup, and
        // recovery cannot pause. A pause would last forever, because no session could resume
        // replay.
        let prepared = max_prepared_transactions(server, dir).to_string();
        let overrides = [
            NO_SUBSCRIPTIONS,
            ("hot_standby", "off"),
            (MAX_PREPARED, prepared.as_str()),
            ("recovery_target_action", "promote"),
        ];
        let (private, spawned) = Self::spawn(server, dir, "local all all reject\n", &overrides)?;
        let mut check_limit = limit.watch(spawned.pid);
        wait_for(server, dir, &spawned, &[PidFileStatus::Ready], None, || {
            control.check_cancelled()?;
            check_limit().map_err(|exceeded| err!("PostgreSQL {exceeded}").into())
        })?;
        private.stop()
    }

    fn spawn(
        server: &'a Postgres,
        dir: &Path,
        hba: &str,
        overrides: &[(&str, &str)],
    ) -> Outcome<(Self, Spawned)> {
        let state = server.state.path();
        let sockets = (state.as_os_str().len() + "/.s.PGSQL.65535.lock".len() >= SOCKET_PATH_MAX)
            .then(|| private_temp_dir(&std::env::temp_dir(), "pgherd-", server.options.run_as))
            .transpose()?;
        let files =
            [names::PRIVATE_HBA, names::PRIVATE_IDENT].map(|name| server.state.path().join(name));
        write_private(&files[0], hba, server.options.run_as)?;
        write_private(&files[1], "", server.options.run_as)?;
        let text = |path: &Path| path.display().to_string();
        let (hba, ident) = (text(&files[0]), text(&files[1]));
        let directory = text(sockets.as_ref().map_or(state, TempDir::path));
        let mut all = vec![
            ("listen_addresses", ""),
            ("unix_socket_directories", directory.as_str()),
            ("unix_socket_permissions", "0700"),
            ("hba_file", hba.as_str()),
            ("ident_file", ident.as_str()),
            ("archive_mode", "off"),
            ("synchronous_standby_names", ""),
        ];
        all.extend(overrides);
        let [hba, _] = files;
        server.findings.is_private.store(true, Ordering::Relaxed);
        let private = Self {
            server,
            dir: dir.to_owned(),
            sockets,
            hba,
        };
        let spawned = spawn(server, dir, &server.config().controlled, &all)?;
        Ok((private, spawned))
    }

    /// The directory of its socket.
    pub fn socket_directory(&self) -> &Path {
        self.sockets
            .as_ref()
            .map_or(self.server.state.path(), TempDir::path)
    }

    /// Connects with these credentials.
    pub async fn session(&self, login: &Credentials) -> Outcome<Session> {
        self.session_in(&self.server.options.database, login).await
    }

    pub async fn session_in(&self, database: &str, login: &Credentials) -> Outcome<Session> {
        let mut options = self.server.options.clone();
        options.superuser = login.clone();
        let address = Address::Socket(
            Some(self.socket_directory().to_owned()),
            options.listen_port,
        );
        let session = Session::open_in(database, &options, &address, STATEMENT_TIMEOUT).await;
        session.tried(|| "connect to the new cluster".to_owned())
    }

    /// Shuts the server down cleanly.
    pub fn stop(self) -> Outcome<()> {
        let mut timer = WorkTimer::start();
        Killer::new(&self.dir).signal_postmaster(Signal::INT);
        while alive(&self.dir) != Alive::Nothing {
            self.require_progress("stop", &mut timer)?;
            std::thread::sleep(READY_POLL_INTERVAL);
        }
        Ok(())
    }

    fn require_progress(&self, action: &str, timer: &mut WorkTimer) -> Outcome<()> {
        if timer.is_stalled(STALL_TIMEOUT, || server_processes(&self.dir)) {
            bail!(
                "could not {action} the new cluster: PostgreSQL made no progress for {} s",
                STALL_TIMEOUT.as_secs(),
                hint = "see the server log, and check the disk"
            );
        }
        Ok(())
    }
}

impl Drop for PrivateServer<'_> {
    fn drop(&mut self) {
        if let Err(e) = Killer::new(&self.dir).kill_all(KILL_TIMEOUT) {
            log_error!(
                "could not terminate the bootstrap server: {e}",
                hint = "stop it manually"
            );
        }
        let _ = files::remove(&self.hba);
        let _ = files::remove(&self.hba.with_file_name(names::PRIVATE_IDENT));
        self.server
            .findings
            .is_private
            .store(false, Ordering::Relaxed);
    }
}
