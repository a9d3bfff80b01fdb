//! Real etcd servers on free ports. Dropping one kills it and removes its data directory.

mod setup;

pub use setup::{EtcdSetup, EtcdTls};

use crate::eventually::{PATIENCE, eventually_blocking};
use crate::process::await_stopped;
use crate::service;
use rustix::process::{Pid, Signal, kill_process};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;

/// Errors that etcd returns during a leader election.
const WITHOUT_LEADER: [&str; 3] = [
    "etcdserver: no leader",
    "etcdserver: leader changed",
    "etcdserver: request timed out",
];

/// The path of a binary from Debian's etcd-server and etcd-client, or in `PGHERD_TEST_ETCD`.
fn program(name: &str) -> PathBuf {
    let directory = std::env::var_os("PGHERD_TEST_ETCD").unwrap_or_else(|| "/usr/bin".into());
    Path::new(&directory).join(name)
}

/// One etcd member.
pub struct Etcd {
    dir: TempDir,
    args: Vec<String>,
    host: String,
    client_port: u16,
    child: Child,
    root: Option<String>,
    tls: Option<EtcdTls>,
}

impl Etcd {
    /// Starts a single-member cluster and waits until it is ready.
    pub fn start() -> Self {
        Self::start_cluster(1).remove(0)
    }

    /// Starts a cluster of `n` members and waits until it is ready.
    pub fn start_cluster(n: usize) -> Vec<Self> {
        Self::start_setup(&EtcdSetup::members(n))
    }

    /// Starts a cluster with this setup and waits until it is ready.
    pub fn start_setup(setup: &EtcdSetup) -> Vec<Self> {
        let n = setup.hosts.len();
        // Retry, because another process may bind a port before etcd does.
        let attempt = || {
            let ports: Vec<u16> = (0..2 * n).map(|_| crate::ports::lasting_port()).collect();
            let peers: Vec<_> = (0..n)
                .map(|i| format!("m{i}=http://{}:{}", setup.hosts[i], ports[n + i]))
                .collect();
            let peers = peers.join(",");
            let mut members: Vec<Self> = (0..n)
                .map(|i| Self::member(i, setup, (ports[i], ports[n + i]), &peers))
                .collect();
            members
                .iter_mut()
                .all(Self::await_ready_or_exit)
                .then_some(members)
        };
        (0..5)
            .find_map(|_| attempt())
            .expect("etcd exited at startup five times; see its log in the temporary directory")
    }

    fn member(
        number: usize,
        setup: &EtcdSetup,
        (client_port, peer_port): (u16, u16),
        peers: &str,
    ) -> Self {
        let host = &setup.hosts[number];
        let dir = TempDir::with_prefix("pgherd-etcd-").expect("create a directory for etcd");
        let scheme = if setup.tls.is_some() { "https" } else { "http" };
        let (client, peer) = (
            format!("{scheme}://{host}:{client_port}"),
            format!("http://{host}:{peer_port}"),
        );
        let options = [
            ("name", format!("m{number}")),
            ("data-dir", dir.path().join("data").display().to_string()),
            ("listen-client-urls", client.clone()),
            ("advertise-client-urls", client),
            ("listen-peer-urls", peer.clone()),
            ("initial-advertise-peer-urls", peer),
            ("initial-cluster", peers.to_owned()),
        ];
        let options = options
            .iter()
            .map(|(name, value)| format!("--{name}={value}"));
        let args: Vec<String> = options
            .chain(setup.args.iter().cloned())
            .chain(setup.tls.iter().flat_map(EtcdTls::args))
            .collect();
        let child = spawn(&args, dir.path());
        Self {
            dir,
            args,
            host: host.clone(),
            client_port,
            child,
            root: None,
            tls: setup.tls.clone(),
        }
    }

    /// The client URL.
    pub fn url(&self) -> String {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{}:{}", self.host, self.client_port)
    }
    /// Enables authentication, with `root` and with users that can read and write below a prefix.
    /// Call `knows_root` on the other members.
    pub fn enable_auth(&mut self, root: &str, users: &[(&str, &str, &str)]) {
        self.ctl(&["user", "add", &format!("root:{root}")]);
        self.ctl(&["role", "add", "root"]);
        self.ctl(&["user", "grant-role", "root", "root"]);
        for (name, password, prefix) in users {
            self.ctl(&["user", "add", &format!("{name}:{password}")]);
            self.ctl(&["role", "add", name]);
            self.ctl(&[
                "role",
                "grant-permission",
                "--prefix=true",
                name,
                "readwrite",
                prefix,
            ]);
            self.ctl(&["user", "grant-role", name, name]);
        }
        self.ctl(&["auth", "enable"]);
        self.knows_root(root);
    }
    /// Makes `ctl` authenticate as root.
    pub fn knows_root(&mut self, password: &str) {
        self.root = Some(format!("root:{password}"));
    }
    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }
    /// The port for clients.
    pub fn port(&self) -> u16 {
        self.client_port
    }
    /// Sends SIGSTOP. Connections stay open, but requests get no response.
    pub fn freeze(&self) {
        self.signal(Signal::STOP);
        await_stopped(self.child.id());
    }
    /// Sends SIGCONT.
    pub fn thaw(&self) {
        self.signal(Signal::CONT);
    }
    /// Sends SIGKILL and keeps the data directory.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
    /// Restarts the member with the same data and ports, without waiting until it is ready.
    pub fn spawn_again(&mut self) {
        self.kill();
        self.child = spawn(&self.args, self.dir.path());
    }
    /// Restarts the member and waits until it is ready.
    pub fn restart(&mut self) {
        self.spawn_again();
        self.wait_until_ready();
    }
    /// Restarts the member with an empty data directory, as after a total data loss.
    pub fn restart_empty(&mut self) {
        self.kill();
        std::fs::remove_dir_all(self.dir.path().join("data")).expect("remove etcd's data");
        self.restart();
    }

    /// Saves a snapshot. The file is removed with this member.
    pub fn backup(&self) -> PathBuf {
        let file = self.dir.path().join("backup");
        self.ctl(&["snapshot", "save", &file.display().to_string()]);
        file
    }
    /// Restores a single-member cluster from a snapshot, as in disaster recovery.
    pub fn restore(&mut self, backup: &Path) {
        self.kill();
        let data = self.dir.path().join("data");
        std::fs::remove_dir_all(&data).expect("remove etcd's data");
        let kept = [
            "--name=",
            "--data-dir=",
            "--initial-cluster=",
            "--initial-advertise-peer-urls=",
        ];
        let args = self
            .args
            .iter()
            .filter(|arg| kept.iter().any(|name| arg.starts_with(name)));
        let mut command = Command::new(program("etcdctl"));
        let command = command
            .env("ETCDCTL_API", "3")
            .args(["snapshot", "restore"])
            .arg(backup)
            .args(args);
        let output = command.output().expect("run etcdctl");
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        self.restart();
    }

    /// Like `restore`, then advances the revision by writing another key. This emulates `snapshot
    /// restore --bump-revision` of newer etcd versions.
    pub fn restore_ahead(&mut self, backup: &Path, revisions: u32) {
        self.restore(backup);
        for _ in 0..revisions {
            let put = self.call("/v3/kv/put", r#"{"key":"YWhlYWQ=","value":"YWhlYWQ="}"#);
            assert!(
                put.is_some_and(|(status, _)| status == 200),
                "write to the restored etcd"
            );
        }
    }

    /// Sends a JSON gateway request, such as `("/v3/kv/put", r#"{"key":…}"#)`. Returns the status
    /// and body.
    pub fn call(&self, path: &str, body: &str) -> Option<(u16, String)> {
        self.request("POST", path, "application/json", body)
    }

    /// Sends a v2 request, such as `("PUT", "/service/main/leader", "value=a&ttl=30")`. Returns the
    /// status and body.
    pub fn v2(&self, method: &str, key: &str, form: &str) -> Option<(u16, String)> {
        match method {
            "PUT" => self.request(
                method,
                &format!("/v2/keys{key}"),
                "application/x-www-form-urlencoded",
                form,
            ),
            _ => self.request(method, &format!("/v2/keys{key}?{form}"), "text/plain", ""),
        }
    }

    /// Sends an HTTP request. Returns the status and body.
    pub fn request(
        &self,
        method: &str,
        path: &str,
        kind: &str,
        body: &str,
    ) -> Option<(u16, String)> {
        let mut stream = TcpStream::connect((self.host.as_str(), self.client_port)).ok()?;
        stream.set_read_timeout(Some(PATIENCE)).ok()?;
        let head = format!(
            "{method} {path} HTTP/1.1\r\nHost: etcd\r\nConnection: close\r\nContent-Type: {kind}\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        stream
            .write_all(head.as_bytes())
            .and_then(|()| stream.write_all(body.as_bytes()))
            .ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).ok()?;
        let status = response.split(' ').nth(1)?.parse().ok()?;
        let (_, body) = response.split_once("\r\n\r\n")?;
        Some((status, body.to_owned()))
    }

    /// The value of a key, read with `etcdctl`.
    pub fn get(&self, key: &str) -> Option<String> {
        let out = self.ctl(&["get", "--print-value-only", key]);
        (!out.is_empty()).then(|| out.trim_end_matches('\n').to_owned())
    }
    /// Writes a key without a lease.
    pub fn put(&self, key: &str, value: &str) {
        assert_eq!(self.ctl(&["put", "--", key, value]).trim(), "OK");
    }
    /// Removes a key.
    pub fn delete(&self, key: &str) {
        self.ctl(&["del", key]);
    }
    /// Runs `etcdctl`, retrying while etcd has no leader. Panics on any other error.
    pub fn ctl(&self, args: &[&str]) -> String {
        eventually_blocking(PATIENCE, "etcd has a leader", || {
            let output = self.ctl_command(args).output().expect("run etcdctl");
            let errors = String::from_utf8_lossy(&output.stderr);
            if !output.status.success() && WITHOUT_LEADER.iter().any(|cause| errors.contains(cause))
            {
                return None;
            }
            assert!(output.status.success(), "etcdctl {args:?}: {errors}");
            Some(String::from_utf8_lossy(&output.stdout).into_owned())
        })
    }

    /// Runs `etcdctl` with one line on standard input.
    pub fn ctl_with_input(&self, args: &[&str], line: &str) {
        let mut command = self.ctl_command(args);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .expect("run etcdctl");
        child
            .stdin
            .take()
            .expect("a stdin pipe")
            .write_all(format!("{line}\n").as_bytes())
            .expect("write to etcdctl");
        assert!(
            child.wait().expect("wait for etcdctl").success(),
            "etcdctl {args:?}"
        );
    }

    fn ctl_command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(program("etcdctl"));
        command
            .env("ETCDCTL_API", "3")
            .arg(format!("--endpoints={}", self.url()));
        // The default timeouts are only a few seconds.
        let patience = PATIENCE.as_secs();
        command.args([
            format!("--dial-timeout={patience}s"),
            format!("--command-timeout={patience}s"),
        ]);
        command.args(self.root.iter().map(|root| format!("--user={root}")));
        command
            .args(self.tls.iter().flat_map(EtcdTls::ctl_args))
            .args(args);
        command
    }

    /// Waits until a linearizable read succeeds, and restarts etcd if it exits.
    pub fn wait_until_ready(&mut self) {
        let begun = std::time::Instant::now();
        while !self.await_ready_or_exit() {
            assert!(
                begun.elapsed() < PATIENCE,
                "etcd (Debian package etcd-server) keeps exiting: {}",
                std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
            );
            std::thread::sleep(Duration::from_millis(100));
            self.spawn_again();
        }
    }

    fn await_ready_or_exit(&mut self) -> bool {
        eventually_blocking(PATIENCE, "etcd is ready", || match self.child.try_wait() {
            Ok(Some(_)) => Some(false),
            _ if self.tls.is_some() => self.healthy().then_some(true),
            // An authentication error also shows that etcd is ready.
            _ => self
                .call("/v3/kv/range", r#"{"key":"AA=="}"#)
                .filter(|(status, _)| *status < 500)
                .map(|_| true),
        })
    }

    /// Uses `etcdctl`, because `request` does not support TLS.
    fn healthy(&self) -> bool {
        let endpoint = format!("--endpoints={}", self.url());
        let args = self.tls.iter().flat_map(EtcdTls::ctl_args);
        let mut command = Command::new(program("etcdctl"));
        let command = command
            .env("ETCDCTL_API", "3")
            .arg(endpoint)
            .args(args)
            .args(["endpoint", "health"]);
        command.output().is_ok_and(|output| output.status.success())
    }

    fn signal(&self, signal: Signal) {
        let pid = Pid::from_child(&self.child);
        kill_process(pid, signal).expect("signal etcd");
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        self.kill();
    }
}

fn spawn(args: &[String], dir: &Path) -> Child {
    let log = std::fs::OpenOptions::new()
        .create(true)
        .append(true)
        .open(dir.join("log"))
        .expect("open etcd's log");
    let mut command = service::command(&program("etcd"));
    command.args(args).env_clear();
    command.stdin(Stdio::null()).stdout(Stdio::null());
    command.stderr(log);
    service::spawn(command).expect("start etcd")
}
