//! A real PgBouncer, from Debian's package, in transaction mode.

use crate::eventually::{PATIENCE, eventually_blocking};
use crate::node::command;
use crate::postgres::{PASSWORD, TestDir, run_as};
use crate::process::await_stopped;
use pgherd_pgbouncer::{Console, Database, Pooler};
use pgherd_sql_client::error::SqlError;
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::path::Path;
use std::process::{Child, Stdio};

const PROGRAM: &str = "/usr/sbin/pgbouncer";
/// The credentials for the admin console.
const ADMIN: (&str, &str) = ("pgherd", "secret of the console");

/// The process is killed on drop.
pub struct PgBouncer {
    pub port: u16,
    process: Child,
    directory: TestDir,
}

impl PgBouncer {
    /// Starts PgBouncer on this port. Its configuration includes the file `databases`.
    pub fn start(port: u16, databases: &Path) -> Self {
        Self::start_with(port, databases, "")
    }

    /// Like `start`, with more lines in the section `[pgbouncer]`.
    pub fn start_with(port: u16, databases: &Path, lines: &str) -> Self {
        let directory = TestDir::new();
        let place = directory.path().display();
        let settings = format!(
            "%include {databases}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
logfile = {place}/pgbouncer.log
auth_type = scram-sha-256
auth_file = {place}/userlist.txt
admin_users = {admin}
pool_mode = transaction
max_client_conn = 200
default_pool_size = 15
server_login_retry = 0.1
{lines}
",
            databases = databases.display(),
            admin = ADMIN.0,
        );
        let users = format!(
            "\"postgres\" \"{PASSWORD}\"\n\"{}\" \"{}\"\n",
            ADMIN.0, ADMIN.1
        );
        for (name, text) in [("pgbouncer.ini", settings), ("userlist.txt", users)] {
            let path = directory.path().join(name);
            fs::write(&path, text).expect("write a file for PgBouncer");
            if let Some((uid, gid)) = run_as() {
                std::os::unix::fs::chown(&path, Some(uid), Some(gid)).expect("chown");
            }
        }
        let process = command(Path::new(PROGRAM), directory.path())
            .arg(directory.path().join("pgbouncer.ini"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("start pgbouncer (Debian package pgbouncer)");
        let started = Self {
            port,
            process,
            directory,
        };
        eventually_blocking(PATIENCE, "PgBouncer responds", || started.databases().ok());
        started
    }

    /// The connection string of the admin console, for an agent's configuration.
    pub fn conninfo(port: u16) -> String {
        let (user, password) = ADMIN;
        format!("host=127.0.0.1 port={port} user={user} password='{password}'")
    }

    /// The databases that the admin console lists.
    pub fn databases(&self) -> Result<Vec<Database>, SqlError> {
        self.on_console(async |console| console.databases().await)
    }

    /// Runs commands on a new connection to the admin console.
    pub fn on_console<T>(
        &self,
        commands: impl AsyncFnOnce(&Console) -> Result<T, SqlError>,
    ) -> Result<T, SqlError> {
        let pooler = Pooler::read(&Self::conninfo(self.port)).expect("a connection string");
        let query = async { commands(&Console::open(&pooler).await?).await };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a runtime");
        runtime.block_on(query)
    }

    /// Is any database paused?
    pub fn is_paused(&self) -> bool {
        let databases = self.databases().unwrap_or_default();
        databases.iter().any(|database| database.paused)
    }

    /// The lines of PgBouncer's log.
    pub fn log(&self) -> Vec<String> {
        let path = self.directory.path().join("pgbouncer.log");
        let text = fs::read_to_string(path).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    /// Whether PgBouncer has executed this admin command, such as `KILL`.
    pub fn has_executed(&self, command: &str) -> bool {
        let entry = format!(" LOG {command} ");
        self.log().iter().any(|line| line.contains(&entry))
    }

    /// Sends SIGSTOP.
    pub fn freeze(&self) {
        self.signal(Signal::STOP);
        await_stopped(self.process.id());
    }

    /// Sends SIGCONT.
    pub fn thaw(&self) {
        self.signal(Signal::CONT);
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).expect("signal PgBouncer");
    }
}

impl Drop for PgBouncer {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = self.log();
            eprintln!("--- PgBouncer on port {}", self.port);
            let end = log.len().saturating_sub(40);
            log[end..].iter().for_each(|line| eprintln!("{line}"));
        }
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
