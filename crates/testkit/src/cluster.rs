//! A test cluster of real processes: etcd, agents and their PostgreSQL servers. Each node has its
//! own directory, configuration file and log, and is connected through proxies that can inject
//! faults. Dropping the cluster terminates all processes. A failed test prints the tail of every
//! log.

use crate::authority::Authority;
use crate::capacity::{self, Reservation};
use crate::etcd::{Etcd, EtcdSetup};
pub use crate::eventually::PATIENCE;
use crate::eventually::{eventually_blocking, limited, pause_after};
use crate::http::Response;
use crate::keys::Keys;
use crate::node::Node;
use crate::postgres::{PASSWORD, TestDir};
pub use crate::program::Program;
use crate::program::server_programs_with_quick_initdb;
use crate::proxy::Proxy;
use crate::writer::Writer;
use pgherd_types::MemberName;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

/// The configuration of a test cluster.
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    /// The agent binary.
    pub program: PathBuf,
    /// The number of etcd members. With 0 the nodes need `Node::configure_store`.
    pub etcd_members: usize,
    /// `ttl`, in seconds.
    pub ttl_s: u32,
    /// `loop_wait`, in seconds.
    pub loop_wait_s: u32,
    /// `retry_timeout`, in seconds.
    pub retry_timeout_s: u32,
    /// The WAL segment size. With the default of 16 MB a cluster writes several times its data
    /// size, mostly zeros.
    pub wal_segment_mb: u32,
    /// Agents use etcd's v2 API.
    pub etcd_v2: bool,
    /// Serve the REST API over TLS with certificates from the cluster's CA. Modifying requests
    /// require a client certificate.
    pub https: bool,
    /// The test mostly waits for a lease to expire and uses little CPU.
    pub mostly_waits: bool,
}

impl ClusterOptions {
    /// One etcd member, and a `ttl` long enough that load on the machine fences no healthy node.
    /// Only tests of lease expiry need other timeouts; `Node::kill_node` revokes the lease.
    pub fn new(program: impl Into<PathBuf>) -> Self {
        Self {
            program: program.into(),
            etcd_members: 1,
            ttl_s: 30,
            loop_wait_s: 1,
            retry_timeout_s: 5,
            wal_segment_mb: 1,
            etcd_v2: false,
            https: false,
            mostly_waits: false,
        }
    }

    /// The load of a cluster, in servers. An etcd member costs about as much as half a node.
    fn weight(&self, nodes: usize) -> usize {
        match self.mostly_waits {
            true => 1,
            false => nodes.max(1) + self.etcd_members / 2,
        }
    }
}

pub struct Cluster {
    /// The nodes, `pg1` first. Declared before `etcd`, so that they are dropped first.
    pub nodes: Vec<Node>,
    /// The etcd members.
    pub etcd: Vec<Etcd>,
    /// The CA that signs the certificates if `https` is set.
    pub authority: Authority,
    options: ClusterOptions,
    directory: TestDir,
    program: Arc<Program>,
    _reservation: Arc<Reservation>,
}

impl Cluster {
    /// Starts etcd and the nodes, and waits until one is the primary and the others stream from it.
    pub fn start(nodes: usize, options: ClusterOptions) -> Self {
        let mut cluster = Self::prepare(nodes, options);
        cluster.nodes.iter_mut().for_each(Node::start);
        cluster.await_complete();
        cluster
    }

    /// Like `start`, but starts no agent.
    pub fn prepare(nodes: usize, options: ClusterOptions) -> Self {
        let reservation = capacity::reserve(options.weight(nodes));
        let program = Program::reachable(&options.program);
        let setup = EtcdSetup::members(options.etcd_members);
        let etcd = match (options.etcd_members, options.etcd_v2) {
            (0, _) => Vec::new(),
            (_, true) => Etcd::start_setup(&setup.with_v2()),
            (_, false) => Etcd::start_setup(&setup),
        };
        let (directory, nodes_wanted) = (TestDir::new(), nodes);
        let authority = Authority::new();
        let mut cluster = Self {
            nodes: Vec::new(),
            etcd,
            authority,
            options,
            directory,
            program,
            _reservation: reservation,
        };
        for _ in 0..nodes_wanted {
            cluster.add_node();
        }
        cluster
    }

    /// Adds a node without starting it, and returns its index.
    pub fn add_node(&mut self) -> usize {
        let name = format!("pg{}", self.nodes.len() + 1);
        let directory = self.directory.path().join(&name);
        fs::create_dir(&directory).expect("create a node's directory");
        let links = self
            .etcd
            .iter()
            .map(|etcd| Proxy::start(etcd.port()))
            .collect();
        let mut node = Node::new(&name, &directory, &self.program.path, links, self.keys());
        fs::write(node.config(), self.settings(&node, &directory))
            .expect("write a node's configuration");
        if self.options.https {
            node.write_file("rest.pem", &self.authority.signed());
            node.write_file("ca.crt", &self.authority.pem());
            node.rest_tls = Some(self.authority.client(self.directory.path(), true));
        }
        for path in [&directory, &node.config()] {
            chown_to_server_user(path);
        }
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    /// The parent of the node directories. Tests may create files in it.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    fn settings(&self, node: &Node, directory: &Path) -> String {
        let ClusterOptions {
            ttl_s,
            loop_wait_s,
            retry_timeout_s,
            wal_segment_mb,
            ..
        } = self.options;
        let (name, directory) = (&node.name, directory.display());
        let hosts: Vec<_> = node
            .etcd_links
            .iter()
            .map(|link| format!("127.0.0.1:{}", link.port()))
            .collect();
        let bin_dir = server_programs_with_quick_initdb()
            .map(|dir| format!("\n  bin_dir: {}", dir.display()))
            .unwrap_or_default();
        let tls = match self.options.https {
            true => format!(
                "\n  certfile: {directory}/rest.pem\n  cafile: {directory}/ca.crt\n  verify_client: optional\nctl:\n  certfile: {directory}/rest.pem"
            ),
            false => String::new(),
        };
        // `use_proxies` prevents member discovery, which would bypass the proxies.
        let section = if self.options.etcd_v2 {
            "etcd"
        } else {
            "etcd3"
        };
        let etcd = match hosts.is_empty() {
            true => String::new(),
            false => format!(
                "{section}:\n  hosts: {}\n  use_proxies: true\n",
                hosts.join(",")
            ),
        };
        // JSON is valid YAML.
        let password = serde_json::Value::from(PASSWORD);
        format!(
            "scope: test
name: {name}
restapi:
  listen: 127.0.0.1:{rest}
  connect_address: 127.0.0.1:{rest_link}{tls}
{etcd}bootstrap:
  dcs:
    ttl: {ttl_s}
    loop_wait: {loop_wait_s}
    retry_timeout: {retry_timeout_s}
    postgresql:
      use_slots: true
  initdb:
    - encoding: UTF8
    - data-checksums
    - wal-segsize: {wal_segment_mb}
    - auth: scram-sha-256
postgresql:
  listen: 127.0.0.1:{pg}
  connect_address: 127.0.0.1:{pg_link}
  data_dir: {directory}/data{bin_dir}
  pgpass: {directory}/pgpass
  authentication:
    superuser: {{username: postgres, password: {password}}}
    replication: {{username: replicator, password: {password}}}
  parameters:
    unix_socket_directories: {directory}
    # For speed; no test crashes the machine.
    fsync: off
    # Autovacuum writes WAL and commits at unpredictable times.
    autovacuum: off
    jit: off
    shared_buffers: 16MB
    max_connections: 50
  pg_hba:
    - local all all scram-sha-256
    - host all all 127.0.0.1/32 scram-sha-256
    - host replication replicator 127.0.0.1/32 scram-sha-256
log:
  level: DEBUG
",
            rest = node.rest_port,
            rest_link = node.rest_link.port(),
            pg = node.pg_port,
            pg_link = node.pg_link.port(),
        )
    }

    /// The cluster's keys, accessed through the last etcd member.
    pub fn keys(&self) -> Keys {
        Keys::new(self.etcd.last().map_or(0, Etcd::port), "/service/test/")
    }

    /// The index of the node whose agent, and not only a stand-in, reports that it is the primary.
    pub fn primary(&self) -> Option<usize> {
        let confirms = |response: Response| response.status == 200 && !response.is_from_stand_in();
        self.nodes.iter().position(|node| {
            node.agent_pid().is_some() && node.get("/primary").is_some_and(confirms)
        })
    }

    /// Waits until a node reports itself as the primary and is out of recovery.
    pub fn await_primary(&self) -> usize {
        eventually_blocking(PATIENCE, "a node is the primary", || {
            self.primary().filter(|node| self.is_writable(*node))
        })
    }

    /// A node holds the leader lock shortly before its promotion, and standbys may already stream
    /// from it.
    fn is_writable(&self, node: usize) -> bool {
        self.nodes[node]
            .try_sql("SELECT pg_current_wal_flush_lsn()")
            .is_ok()
    }

    /// Waits until one node is the primary and all other running nodes stream from it. Returns the
    /// primary's index.
    pub fn await_complete(&mut self) -> usize {
        let is_wanted = |node: &Node| node.agent_pid().is_some() && !node.is_witness;
        let wanted: Vec<_> = (0..self.nodes.len())
            .filter(|n| is_wanted(&self.nodes[*n]))
            .collect();
        let begun = Instant::now();
        loop {
            if let Some(dead) = self
                .nodes
                .iter_mut()
                .find_map(|n| n.agent_has_exited().then(|| n.name.clone()))
            {
                panic!("the agent of {dead} exited");
            }
            let is_complete = |primary: &usize| {
                let mut standbys = wanted.clone();
                standbys.retain(|node| node != primary);
                self.replicates(*primary, &standbys)
            };
            if let Some(primary) = self.primary().filter(is_complete) {
                return primary;
            }
            assert!(
                begun.elapsed() < limited(PATIENCE),
                "timed out after {:.1?}: a primary with streaming standbys among the nodes {wanted:?}",
                begun.elapsed()
            );
            std::thread::sleep(pause_after(begun.elapsed()));
        }
    }

    /// The names of the standbys that stream from this node.
    pub fn streaming_from(&self, node: usize) -> Option<Vec<String>> {
        let text =
            "SELECT application_name FROM pg_stat_replication WHERE state = 'streaming' ORDER BY 1";
        let shown = self.nodes[node].try_sql(text).ok()?;
        let member = |shown: &String| {
            let is_it = |node: &&Node| {
                MemberName::from(node.name.as_str()).application_name() == shown.as_str()
            };
            self.nodes
                .iter()
                .find(is_it)
                .map_or_else(|| shown.clone(), |node| node.name.clone())
        };
        Some(shown.iter().map(member).collect())
    }

    /// Waits until that node streams from the primary.
    pub fn await_streaming(&self, node: usize) {
        let name = &self.nodes[node].name;
        eventually_blocking(
            PATIENCE,
            &format!("{name} streams from the primary"),
            || self.replicates(self.primary()?, &[node]).then_some(()),
        );
    }

    /// Is the primary writable, and do these standbys stream from it? The standbys are queried too,
    /// because the primary may still list the connection of a server that has exited.
    fn replicates(&self, primary: usize, standbys: &[usize]) -> bool {
        let standbys = || standbys.iter().map(|n| &self.nodes[*n]);
        let receives = |node: &Node| {
            let text = "SELECT pid FROM pg_stat_wal_receiver WHERE status = 'streaming'";
            node.try_sql(text).is_ok_and(|rows| !rows.is_empty())
        };
        let lists_all = |names: Vec<String>| standbys().all(|node| names.contains(&node.name));
        // Each query costs a login, so none is sent while a standby is still being cloned.
        standbys().all(|node| node.postmaster().is_some())
            && self.streaming_from(primary).is_some_and(lists_all)
            && standbys().all(receives)
            && self.is_writable(primary)
    }

    /// The indexes of all other nodes.
    pub fn others(&self, node: usize) -> Vec<usize> {
        (0..self.nodes.len()).filter(|n| *n != node).collect()
    }

    /// Creates the table `ledger` and starts a writer.
    pub fn write(&self) -> Writer {
        self.nodes[self.await_primary()].sql("CREATE TABLE ledger (id bigint PRIMARY KEY)");
        let writer = self.write_on(1);
        self.await_acks(&writer, 20);
        writer
    }

    /// Starts a writer on the existing table. Row numbers from `first` on must be unused.
    pub fn write_on(&self, first: i64) -> Writer {
        Writer::start(self.nodes.iter().map(|node| node.pg_port).collect(), first)
    }

    /// Waits until `more` additional rows are acknowledged.
    pub fn await_acks(&self, writer: &Writer, more: usize) {
        let wanted = writer.acks().len() + more;
        let what = format!("{more} more rows are acknowledged");
        eventually_blocking(PATIENCE, &what, || {
            (writer.acks().len() >= wanted).then_some(())
        });
    }

    /// Waits until a standby has replayed everything that the primary has written.
    pub fn await_caught_up(&self, primary: usize, standby: usize) {
        let end = self.nodes[primary]
            .sql("SELECT pg_current_wal_lsn()")
            .remove(0);
        let text = format!("SELECT pg_last_wal_replay_lsn() >= '{end}'");
        let what = format!("{} has replayed {end}", self.nodes[standby].name);
        eventually_blocking(PATIENCE, &what, || {
            (self.nodes[standby].try_sql(&text).ok()?.first()? == "t").then_some(())
        });
    }

    /// Runs `pgherd` with the node's configuration and returns its standard output. The command
    /// must succeed, and print nothing but its progress to standard error.
    pub fn run(&self, node: usize, arguments: &[&str]) -> String {
        self.try_run(node, arguments)
            .unwrap_or_else(|cause| panic!("pgherd {arguments:?}: {cause}"))
    }

    /// Like `run`, for a command that may fail. The error contains the exit status and all output.
    pub fn try_run(&self, node: usize, arguments: &[&str]) -> Result<String, String> {
        let node = &self.nodes[node];
        let mut command = node.command();
        command.args(arguments).arg("-c").arg(node.config());
        let output = command.output().expect("run pgherd");
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        let errors = String::from_utf8_lossy(&output.stderr);
        match output.status.success() && errors.lines().all(is_progress) {
            true => Ok(printed),
            false => Err(format!("{}: {errors}{printed}", output.status)),
        }
    }
}

/// A command prints these lines if a wait is long, or if a shutdown or its checkpoint takes more
/// than a second.
fn is_progress(line: &str) -> bool {
    line.starts_with("Still waiting after ")
        || line.contains(": PostgreSQL has been shutting down for ")
        || line.contains(": writing buffers and sending WAL before the shutdown: ")
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.nodes.iter().for_each(|node| node.print_log(60));
        }
        self.nodes.iter_mut().for_each(Node::kill_agent);
    }
}

fn chown_to_server_user(path: &Path) {
    if let Some((uid, gid)) = crate::postgres::run_as() {
        std::os::unix::fs::chown(path, Some(uid), Some(gid)).expect("chown");
    }
}
