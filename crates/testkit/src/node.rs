//! A node of a test cluster: an agent with its configuration, log and PostgreSQL server, and the
//! proxies that connect it to etcd and to the other members.

mod log;

use crate::eventually::{PATIENCE, eventually_blocking, hesitate};
use crate::http::{self, Response, Tls};
use crate::keys::Keys;
use crate::postgres::{end_server, run_as, sql, sql_once_connected};
use crate::process::await_stopped;
use crate::program::write_script;
use crate::proxy::Proxy;
use crate::service;
use pgherd_postgres::state_dir;
use pgherd_postmaster::Killer;
use pgherd_process::PidFd;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::fs::{self, OpenOptions};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

pub struct Node {
    /// The member's name.
    pub name: String,
    /// PostgreSQL's port. Other members connect through `pg_link`.
    pub pg_port: u16,
    /// The REST API's port. Other members connect through `rest_link`.
    pub rest_port: u16,
    /// One proxy for each etcd member.
    pub etcd_links: Vec<Proxy>,
    /// The proxy in front of this node's PostgreSQL.
    pub pg_link: Proxy,
    /// The proxy in front of this node's REST API.
    pub rest_link: Proxy,
    /// The test's TLS configuration for the REST API.
    pub rest_tls: Tls,
    /// The agent is started as `pgherd witness`.
    pub is_witness: bool,
    store_port: OnceLock<u16>,
    directory: PathBuf,
    program: PathBuf,
    keys: Keys,
    agent: Option<Child>,
    frozen: AtomicBool,
}

impl Node {
    /// Creates a node without starting it. `directory` must exist and belong to the server user.
    pub fn new(
        name: &str,
        directory: &Path,
        program: &Path,
        etcd_links: Vec<Proxy>,
        keys: Keys,
    ) -> Self {
        let (pg_port, rest_port) = (crate::ports::lasting_port(), crate::ports::lasting_port());
        Self {
            name: name.to_owned(),
            pg_port,
            rest_port,
            etcd_links,
            pg_link: Proxy::start(pg_port),
            rest_link: Proxy::start(rest_port),
            rest_tls: None,
            is_witness: false,
            store_port: OnceLock::new(),
            directory: directory.to_owned(),
            program: program.to_owned(),
            keys,
            agent: None,
            frozen: AtomicBool::new(false),
        }
    }

    /// The client port of the node's own etcd, if it runs the managed store.
    pub fn store_port(&self) -> u16 {
        *self.store_port.get_or_init(crate::ports::lasting_pair)
    }
    /// The node's own directory.
    pub fn directory(&self) -> &Path {
        &self.directory
    }
    /// The configuration file.
    pub fn config(&self) -> PathBuf {
        self.directory.join("node.yml")
    }
    /// Inserts lines, indented by two spaces, into the `postgresql` section of the configuration
    /// file.
    pub fn add_settings(&self, lines: &str) {
        let text = fs::read_to_string(self.config()).expect("read the configuration");
        let (before, after) = text
            .split_once("\npostgresql:\n")
            .expect("a postgresql section");
        fs::write(
            self.config(),
            format!("{before}\npostgresql:\n{lines}\n{after}"),
        )
        .expect("write the configuration");
    }
    /// Appends a section to the configuration file.
    pub fn add_section(&self, lines: &str) {
        let text = fs::read_to_string(self.config()).expect("read the configuration");
        fs::write(self.config(), format!("{text}{lines}\n")).expect("write the configuration");
    }
    /// Writes a file owned by the server user into the node's directory, and returns its path.
    pub fn write_file(&self, name: &str, text: &str) -> PathBuf {
        let path = self.directory.join(name);
        fs::write(&path, text).expect("write a file");
        if let Some((uid, gid)) = run_as() {
            std::os::unix::fs::chown(&path, Some(uid), Some(gid)).expect("chown");
        }
        path
    }
    /// Writes a shell script into the node's directory, and returns its path.
    pub fn add_script(&self, name: &str, text: &str) -> PathBuf {
        let path = self.directory.join(name);
        write_script(&path, text);
        path
    }
    /// The lines of a file in the node's directory; none if it does not exist.
    pub fn lines_of(&self, name: &str) -> Vec<String> {
        let text = fs::read_to_string(self.directory.join(name)).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }
    /// The data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.directory.join("data")
    }
    /// The unexpected entries in the node's directory.
    pub fn leftovers(&self) -> Vec<String> {
        let known = ["node.yml", "agent.log", "data", "data.pgherd", "pgpass"];
        let entries = fs::read_dir(&self.directory)
            .expect("the node's directory")
            .flatten();
        let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        names
            .filter(|name| !known.contains(&name.as_str()) && !name.starts_with(".s.PGSQL"))
            .collect()
    }
    /// The agent's log file, which persists across restarts.
    pub fn log_path(&self) -> PathBuf {
        self.directory.join("agent.log")
    }
    /// A command that runs the agent binary as the server user, in a clean environment.
    pub fn command(&self) -> Command {
        command(&self.program, &self.directory)
    }

    /// Starts the agent.
    pub fn start(&mut self) {
        self.start_with(|_| {});
    }

    /// Starts the agent after modifying its command.
    pub fn start_with(&mut self, arrange: impl FnOnce(&mut Command)) {
        assert!(
            self.agent.is_none(),
            "the agent of {} is already running",
            self.name
        );
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.log_path())
            .expect("open the agent's log");
        let errors = log.try_clone().expect("share the log");
        let mut command = as_server_user(service::command(&self.program), &self.directory);
        command
            .arg(if self.is_witness { "witness" } else { "run" })
            .arg(self.config())
            .stdin(Stdio::null())
            .stdout(log)
            .stderr(errors);
        arrange(&mut command);
        self.agent = Some(service::spawn(command).expect("start the agent"));
    }

    /// The agent's PID, unless it was never started or the test has stopped it.
    pub fn agent_pid(&self) -> Option<u32> {
        self.agent.as_ref().map(Child::id)
    }
    /// Has the agent exited without being stopped by the test?
    pub fn agent_has_exited(&mut self) -> bool {
        self.agent
            .as_mut()
            .is_some_and(|agent| !matches!(agent.try_wait(), Ok(None)))
    }
    /// Sends SIGKILL to the agent only, and waits until it has exited.
    pub fn kill_agent(&mut self) {
        if let Some(mut agent) = self.agent.take() {
            agent
                .kill()
                .and_then(|()| agent.wait())
                .expect("kill the agent");
        }
        self.frozen.store(false, Ordering::Relaxed);
    }
    /// Simulates the loss of the machine and the expiry of its lease, so that failover starts
    /// immediately.
    pub fn kill_node(&mut self) {
        self.kill_processes();
        self.keys.expire_keys_of(&self.name);
    }
    /// Simulates the loss of the machine by killing the agent, the guard and PostgreSQL. The lease
    /// remains valid.
    pub fn kill_processes(&mut self) {
        self.kill_agent();
        self.kill_guard();
        self.kill_postgres();
    }
    /// Revokes the node's lease instead of waiting for it to expire.
    pub fn revoke_lease(&self) {
        self.keys.revoke_leases_of(&self.name);
    }
    /// The PID of the running guard.
    pub fn guard(&self) -> Option<i32> {
        pgherd_guard::holder(&state_dir(&self.data_dir()))
    }
    /// Sends SIGKILL to the guard and waits until it has exited. A running agent starts a new one.
    pub fn kill_guard(&self) {
        if let Some(guard) = self.guard().and_then(|pid| PidFd::open(pid).ok()) {
            let _ = guard.signal(Signal::KILL);
            assert!(guard.wait(PATIENCE), "kill the guard");
        }
    }
    /// Sends SIGSTOP to the guard.
    pub fn freeze_guard(&self) {
        let pid = self.guard().expect("a guard");
        let guard = PidFd::open(pid).expect("a guard");
        guard.signal(Signal::STOP).expect("freeze the guard");
        await_stopped(pid.unsigned_abs());
    }
    /// Sends SIGKILL to every PostgreSQL process.
    pub fn kill_postgres(&self) {
        for directory in ["data", "data.clone"] {
            Killer::new(&self.directory.join(directory))
                .kill_all(PATIENCE)
                .expect("kill PostgreSQL");
        }
    }
    /// Sends SIGKILL to the postmaster only.
    pub fn kill_postmaster(&self) {
        assert!(
            Killer::new(&self.data_dir()).signal_postmaster(Signal::KILL),
            "no postmaster to kill"
        );
    }
    /// Sends SIGTERM to the agent and returns its exit status.
    pub fn terminate(&mut self) -> ExitStatus {
        self.signal_agent(Signal::TERM);
        self.wait_for_agent()
    }
    /// Waits until the agent has exited.
    pub fn wait_for_agent(&mut self) -> ExitStatus {
        let agent = self.agent.as_mut().expect("an agent");
        let status = eventually_blocking(PATIENCE, "the agent exits", || {
            agent.try_wait().expect("wait for the agent")
        });
        self.agent = None;
        status
    }
    /// Sends SIGSTOP to the agent.
    pub fn freeze(&self) {
        self.frozen.store(true, Ordering::Relaxed);
        self.signal_agent(Signal::STOP);
    }
    /// Sends SIGCONT to the agent.
    pub fn thaw(&self) {
        self.signal_agent(Signal::CONT);
        self.frozen.store(false, Ordering::Relaxed);
    }
    /// Simulates a frozen machine by sending SIGSTOP to the agent, the guard and PostgreSQL. The
    /// lease remains valid.
    pub fn freeze_node(&self) {
        self.freeze_guard();
        self.freeze();
        // Stop the postmaster first, because it would fork new processes.
        for pid in self.postmaster().into_iter().chain(self.server_processes()) {
            if PidFd::open(pid).is_ok_and(|process| process.signal(Signal::STOP).is_ok()) {
                await_stopped(pid.unsigned_abs());
            }
        }
    }
    /// Resumes all processes that `freeze_node` stopped.
    pub fn thaw_node(&self) {
        for pid in self.server_processes().into_iter().chain(self.guard()) {
            let _ = PidFd::open(pid).and_then(|process| process.signal(Signal::CONT));
        }
        self.thaw();
    }
    /// Sends a signal to every process of PostgreSQL, but not to the agent or the guard.
    pub fn signal_postgres(&self, signal: Signal) {
        for pid in self.server_processes() {
            // The process may have exited since it was listed.
            let _ = PidFd::open(pid).and_then(|process| process.signal(signal));
        }
    }
    fn server_processes(&self) -> Vec<i32> {
        pgherd_postmaster::server_processes(&self.data_dir())
    }
    /// Sends the agent a signal.
    pub fn signal_agent(&self, signal: Signal) {
        let agent = self.agent.as_ref().expect("an agent");
        kill_process(Pid::from_child(agent), signal).expect("signal the agent");
        if signal == Signal::STOP {
            await_stopped(agent.id());
        }
    }
    /// The PID of the running postmaster.
    pub fn postmaster(&self) -> Option<i32> {
        pgherd_postmaster::find_postmaster(&self.data_dir()).map(|postmaster| postmaster.pid)
    }
    /// Is any process of its PostgreSQL alive?
    pub fn postgres_is_alive(&self) -> bool {
        Killer::new(&self.data_dir()).anything_alive()
    }

    /// Partitions this node from etcd. Connections are closed and refused.
    pub fn cut_etcd(&self) {
        self.etcd_links.iter().for_each(Proxy::cut);
    }
    /// Blocks all traffic between this node and etcd. Connections stay open.
    pub fn stall_etcd(&self) {
        self.etcd_links.iter().for_each(Proxy::stall);
    }
    /// Restores the connectivity between this node and etcd.
    pub fn heal_etcd(&self) {
        self.etcd_links.iter().for_each(Proxy::heal);
    }
    /// Partitions this node from etcd, and closes the other members' connections to it.
    pub fn isolate(&self) {
        self.cut_etcd();
        self.pg_link.cut();
        self.rest_link.cut();
    }
    /// Ends the partition of `isolate`.
    pub fn reconnect(&self) {
        self.rest_link.heal();
        self.pg_link.heal();
        self.heal_etcd();
    }

    /// The response that a client receives, from the agent or from its stand-in. A frozen agent is
    /// not queried, because the request would hang.
    pub fn get(&self, path: &str) -> Option<Response> {
        let responsive = !self.frozen.load(Ordering::Relaxed);
        responsive.then(|| self.request("GET", path, "", PATIENCE))?
    }
    /// Waits until a restarted agent has taken the REST port over from the stand-in.
    pub fn await_rest_api(&self) {
        let what = format!("the agent of {} serves the REST API", self.name);
        eventually_blocking(PATIENCE, &what, || {
            self.get("/liveness").filter(|it| !it.is_from_stand_in())
        });
    }
    /// Sends a request to the node's REST API, and returns the response unchanged.
    pub fn request(
        &self,
        method: &str,
        path: &str,
        body: &str,
        patience: Duration,
    ) -> Option<Response> {
        hesitate();
        http::request_over(
            http::open(self.rest_port, &self.rest_tls, patience)?,
            method,
            path,
            "",
            body,
        )
    }
    /// The status code of a health check, if the node responds.
    pub fn check(&self, path: &str) -> Option<u16> {
        self.get(path).map(|response| response.status)
    }
    /// The status document; null if the node does not respond.
    pub fn status(&self) -> Value {
        self.get("/patroni")
            .map(|response| response.json())
            .unwrap_or_default()
    }
    /// The reason id of the node's current decision.
    pub fn reason(&self) -> String {
        self.status()["pgherd"]["reason"]["id"]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    }
    /// Runs SQL as superuser and returns the first column of every row.
    pub fn try_sql(&self, text: &str) -> Result<Vec<String>, String> {
        runtime().block_on(sql(self.pg_port, text))
    }
    /// Like `try_sql`, but waits for a starting server and panics on error.
    pub fn sql(&self, text: &str) -> Vec<String> {
        runtime()
            .block_on(sql_once_connected(self.pg_port, text))
            .unwrap_or_else(|cause| panic!("{}: {text}: {cause}", self.name))
    }
    /// The row numbers in `ledger` on this server.
    pub fn rows(&self) -> Result<Vec<i64>, String> {
        let rows = self.try_sql("SELECT id FROM ledger ORDER BY id")?;
        rows.iter()
            .map(|id| id.parse().map_err(|_| format!("not a number: {id}")))
            .collect()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(mut agent) = self.agent.take() {
            let _ = agent.kill();
            let _ = agent.wait();
        }
        if self.store_port.get().is_some() {
            self.kill_etcd();
        }
        pgherd_guard::end(&state_dir(&self.data_dir()));
        ["data", "data.clone"]
            .iter()
            .for_each(|directory| end_server(&self.directory.join(directory)));
    }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime")
}

/// A command that runs `program` as the server user in `directory`. It inherits only `PATH`, and
/// uses UTC so that log timestamps are comparable.
pub fn command(program: &Path, directory: &Path) -> Command {
    as_server_user(Command::new(program), directory)
}

fn as_server_user(mut command: Command, directory: &Path) -> Command {
    command
        .current_dir(directory)
        .env_clear()
        .env("TZ", "UTC")
        .env("LC_ALL", "C.UTF-8");
    command.env(
        "PATH",
        std::env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into()),
    );
    if let Some((uid, gid)) = run_as() {
        command.uid(uid).gid(gid);
    }
    command
}
