//! The processes of the demo: three agents, each of which starts PostgreSQL and etcd.

use crate::cli::installed_postgres;
use pgherd_agent::wire;
use pgherd_api::status::Status;
use pgherd_managed_store::{Secret, find_etcd};
use pgherd_messages::store_manager::StoreStatus;
use pgherd_postgres::state_dir;
use pgherd_postmaster::{Killer, find_postmaster};
use pgherd_process::PidFd;
use pgherd_state_file::names;
use pgherd_types::{Result, ResultExt, bail, err};
use rustix::process::Signal;
use serde::de::DeserializeOwned;
use std::fs::{self, File};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const TEMPLATE: &str = include_str!("../../../config/demo/node.yml");
const NODE_POLL_INTERVAL: Duration = Duration::from_millis(100);
const NODE_STOP_TIMEOUT: Duration = Duration::from_secs(20);
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Node {
    pub name: String,
    pub rest_port: u16,
    pub pg_port: u16,
    store_port: u16,
    directory: PathBuf,
    agent: Option<Child>,
}

/// The demo cluster. Dropping it terminates its processes and removes its directory.
pub struct Cluster {
    directory: PathBuf,
    bin_dir: PathBuf,
    pub nodes: Vec<Node>,
}

impl Node {
    pub fn config(&self) -> PathBuf {
        self.directory.join("node.yml")
    }
    fn data_dir(&self) -> PathBuf {
        self.directory.join("data")
    }
    fn store_dir(&self) -> PathBuf {
        state_dir(&self.data_dir()).join(names::STORE_DIR)
    }
    fn etcd_pid(&self) -> Option<i32> {
        find_etcd(&self.store_dir().join("pgherd-etcd"))
    }
    /// Returns the status code of a health check, or `None` if the node does not respond.
    pub async fn check(&self, path: &str) -> Option<u16> {
        Some(super::writer::get(self.rest_port, path).await?.0)
    }
    /// `Null` if the node does not respond.
    async fn document<T: DeserializeOwned + Default>(&self, path: &str) -> T {
        let response = super::writer::get(self.rest_port, path).await;
        response
            .and_then(|(_, body)| serde_json::from_value(body).ok())
            .unwrap_or_default()
    }
    /// Simulates a host failure by sending SIGKILL to the agent, its guard process, etcd and all
    /// PostgreSQL processes.
    pub fn kill(&mut self) -> Result<()> {
        if let Some(mut agent) = self.agent.take() {
            agent
                .kill()
                .and_then(|()| agent.wait())
                .with_context(|| format!("could not kill the agent of {}", self.name))?;
        }
        pgherd_guard::end(&state_dir(&self.data_dir()));
        if let Some(etcd) = self.etcd_pid().and_then(|pid| PidFd::open(pid).ok()) {
            let _ = etcd.signal(Signal::KILL);
            etcd.wait(KILL_TIMEOUT);
        }
        let killed = Killer::new(&self.data_dir()).kill_all(KILL_TIMEOUT);
        killed.map_err(|e| err!("processes {:?} of {} survived SIGKILL", e.0, self.name))
    }
    /// Sends SIGTERM to the agent.
    fn stop(&mut self) {
        if let Some(agent) = &self.agent {
            terminate(agent);
        }
    }
    /// Waits for the agent to exit, then kills any remaining processes. etcd and PostgreSQL outlive
    /// an agent that was killed or is in maintenance mode.
    fn finish(&mut self) {
        if let Some(mut agent) = self.agent.take() {
            wait_or_kill(&mut agent);
        }
        let _ = self.kill();
    }
}

impl Cluster {
    /// Chooses ports, and creates the directory and the configuration files.
    pub fn prepare(bin_dir: Option<&Path>) -> Result<Self> {
        let bin_dir = installed_postgres::find(bin_dir, None)?.bin_dir;
        wire::check_etcd_binary(Path::new("etcd"))?;
        let directory = std::env::temp_dir().join(format!("pgherd-demo-{}", std::process::id()));
        fs::create_dir(&directory)
            .with_context(|| format!("could not create {}", directory.display()))?;
        let mut cluster = Self {
            directory,
            bin_dir,
            nodes: Vec::new(),
        };
        for n in 1..=3u16 {
            let node = Node {
                name: format!("pg{n}"),
                rest_port: free_ports(18007 + n, 1)?,
                pg_port: free_ports(15431 + n, 1)?,
                store_port: free_ports(12477 + 2 * n, 2)?,
                directory: cluster.directory.join(format!("pg{n}")),
                agent: None,
            };
            cluster.nodes.push(node);
        }
        let secret = Secret::generate();
        for node in &cluster.nodes {
            cluster
                .write_config(node, &secret)
                .with_context(|| format!("could not write the configuration of {}", node.name))?;
        }
        Ok(cluster)
    }

    fn write_config(&self, node: &Node, secret: &Secret) -> std::io::Result<()> {
        fs::create_dir(&node.directory)?;
        let entry = |node: &Node| format!("'{}=127.0.0.1:{}'", node.name, node.rest_port);
        let members: Vec<_> = self.nodes.iter().map(entry).collect();
        let text = TEMPLATE
            .replace("REST_PORT", &node.rest_port.to_string())
            .replace("PG_PORT", &node.pg_port.to_string())
            .replace("STORE_PORT", &node.store_port.to_string())
            .replace("STORE_MEMBERS", &members.join(", "))
            .replace("STORE_SECRET", secret.expose())
            .replace("BIN_DIR", &self.bin_dir.display().to_string())
            .replace("DIRECTORY", &node.directory.display().to_string())
            .replace("name: NAME", &format!("name: {}", node.name));
        fs::write(node.config(), text)
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Starts the agents.
    pub fn start(&mut self) -> Result<()> {
        let program = std::env::current_exe().context("could not locate the pgherd binary")?;
        for node in &mut self.nodes {
            let mut command = Command::new(&program);
            command.arg("run").arg(node.config());
            node.agent = Some(spawn(command, &node.directory.join("agent.log"))?);
        }
        Ok(())
    }

    /// Waits until the loss of the primary's host would cause an early failover.
    pub async fn wait_until_complete(&mut self, within: Duration) -> Result<()> {
        let deadline = Instant::now() + within;
        loop {
            self.fail_on_dead_processes()?;
            if self.is_complete().await {
                return Ok(());
            }
            if Instant::now() > deadline {
                bail!(
                    "the cluster did not become ready within {} s",
                    within.as_secs()
                );
            }
            tokio::time::sleep(NODE_POLL_INTERVAL).await;
        }
    }

    async fn is_complete(&self) -> bool {
        let mut has_synchronous_standby = false;
        for node in &self.nodes {
            let streams = "/replica?replication_state=streaming";
            let is_up =
                node.check("/primary").await == Some(200) || node.check(streams).await == Some(200);
            let status: Status = node.document("/patroni").await;
            let early = status
                .pgherd
                .get()
                .and_then(|it| it.early_failover.as_ref());
            if !is_up
                || early.is_some_and(|it| !it.obstacle.is_unset())
                || node
                    .document::<StoreStatus>("/store")
                    .await
                    .failures_tolerated
                    != 1
            {
                return false;
            }
            has_synchronous_standby |= node.check("/sync").await == Some(200);
        }
        has_synchronous_standby
    }

    fn fail_on_dead_processes(&mut self) -> Result<()> {
        let has_ended = |child: &mut Option<Child>| {
            child
                .as_mut()
                .is_some_and(|c| !matches!(c.try_wait(), Ok(None)))
        };
        for node in &mut self.nodes {
            if has_ended(&mut node.agent) {
                bail!("the agent of {} exited unexpectedly", node.name);
            }
        }
        Ok(())
    }

    /// The index of the primary, according to its own health check.
    pub async fn primary(&self) -> Option<usize> {
        for (n, node) in self.nodes.iter().enumerate() {
            if node.agent.is_some() && node.check("/primary").await == Some(200) {
                return Some(n);
            }
        }
        None
    }

    /// Prints the output of `pgherd list`.
    pub fn print_members(&self) {
        let Ok(program) = std::env::current_exe() else {
            return;
        };
        let _ = Command::new(program)
            .arg("list")
            .arg("-c")
            .arg(self.nodes[0].config())
            .status();
    }

    /// Returns the URL of the web UI and instructions for triggering a failover.
    pub fn welcome(&self, leader: usize) -> String {
        let survivor = &self.nodes[(leader + 1) % self.nodes.len()];
        let leader = &self.nodes[leader];
        let pids = [
            leader.agent.as_ref().map(|agent| agent.id().cast_signed()),
            find_postmaster(&leader.data_dir()).map(|postmaster| postmaster.pid),
            leader.etcd_pid(),
        ];
        let pids: Vec<_> = pids.iter().flatten().map(i32::to_string).collect();
        format!(
            "The cluster is up. Watch it at http://127.0.0.1:{page}/ui\n\
             To simulate the loss of the primary's host, run this in another terminal:\n\
             \x20 kill -KILL {pids}     # the agent, PostgreSQL and etcd of {name}\n\
             The synchronous standby takes over within seconds, long before the lease expires.",
            pids = pids.join(" "),
            page = survivor.rest_port,
            name = leader.name,
        )
    }

    /// More commands to try, with the addresses of this cluster.
    pub fn instructions(&self) -> String {
        let (node, program) = (
            &self.nodes[0],
            std::env::current_exe().unwrap_or_else(|_| "pgherd".into()),
        );
        let ports: Vec<_> = self.nodes.iter().map(|n| n.pg_port.to_string()).collect();
        format!(
            "More to try:\n\
             \x20 {program} list -c {config}\n\
             \x20 {program} store status -c {config}\n\
             \x20 {program} switchover --force -c {config}\n\
             \x20 {program} explain -c {config}     # the reason for a node's current decision\n\
             \x20 PGPASSWORD=demo-super psql -h 127.0.0.1 -p {first} -U postgres     # PostgreSQL listens on ports {ports}\n\
             \x20 tail -f {log}\n\
             Ctrl-C stops the cluster and removes {dir}.",
            program = program.display(),
            config = node.config().display(),
            first = node.pg_port,
            ports = ports.join(", "),
            log = node.directory.join("agent.log").display(),
            dir = self.directory.display(),
        )
    }

    /// Prints the last lines of every log, after an error.
    pub fn print_logs(&self) {
        for path in self.nodes.iter().flat_map(|n| {
            [
                n.directory.join("agent.log"),
                n.store_dir().join("etcd.log"),
            ]
        }) {
            let text = fs::read_to_string(&path).unwrap_or_default();
            let lines: Vec<_> = text.lines().rev().take(15).collect();
            eprintln!("--- {}", path.display());
            lines.iter().rev().for_each(|line| eprintln!("{line}"));
        }
    }

    /// Terminates all processes and removes the directory.
    pub fn stop(&mut self) {
        self.nodes.iter_mut().for_each(Node::stop);
        self.nodes.iter_mut().for_each(Node::finish);
        let _ = fs::remove_dir_all(&self.directory);
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Starts a process in its own process group, so that Ctrl-C reaches only the demo, which then
/// stops its children in the correct order.
fn spawn(mut command: Command, log: &Path) -> Result<Child> {
    use std::os::unix::process::CommandExt;
    let program = command.get_program().to_string_lossy().into_owned();
    let log_file =
        File::create(log).with_context(|| format!("could not create {}", log.display()))?;
    let error_file = log_file.try_clone().with_context(|| {
        format!(
            "could not duplicate the file descriptor of {}",
            log.display()
        )
    })?;
    command
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(log_file)
        .stderr(error_file);
    command
        .spawn()
        .with_context(|| format!("could not start {program}"))
}

pub fn terminate(child: &Child) {
    if let Some(pid) = i32::try_from(child.id())
        .ok()
        .and_then(rustix::process::Pid::from_raw)
    {
        let _ = rustix::process::kill_process(pid, Signal::TERM);
    }
}

fn wait_or_kill(child: &mut Child) {
    let deadline = Instant::now() + NODE_STOP_TIMEOUT;
    while let Ok(None) = child.try_wait() {
        if Instant::now() > deadline {
            let _ = child.kill();
            let _ = child.wait();
            return;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Returns the first of `count` consecutive free ports at or above `wanted`.
fn free_ports(wanted: u16, count: u16) -> Result<u16> {
    static TAKEN: std::sync::Mutex<Vec<u16>> = std::sync::Mutex::new(Vec::new());
    let mut taken = TAKEN
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner);
    let is_free = |port| !taken.contains(&port) && TcpListener::bind(("127.0.0.1", port)).is_ok();
    let first = (wanted..wanted.saturating_add(500))
        .find(|first| (*first..first + count).all(is_free))
        .ok_or_else(|| format!("no free port at or above {wanted}"))?;
    taken.extend(first..first + count);
    Ok(first)
}
