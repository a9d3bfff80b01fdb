//! A real standalone ZooKeeper server on free ports. Dropping it kills it and removes its data
//! directory. Nodes are inspected with a minimal client that shares no code with the adapter.

use crate::eventually::{PATIENCE, eventually_blocking};
use crate::ports::lasting_port;
use crate::process::await_stopped;
use crate::service;
use rustix::process::{Pid, Signal, kill_process};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::{Arc, Mutex, Weak};
use tempfile::TempDir;

/// The only SASL login that the server accepts.
pub const SASL_LOGIN: &str = "alice:sëcret";

const ALL_PERMISSIONS: i32 = 31;
const NO_NODE: i32 = -101;
const ANY_VERSION: [u8; 4] = (-1_i32).to_be_bytes();

pub struct ZooKeeper {
    dir: TempDir,
    port: u16,
    child: Child,
}

impl ZooKeeper {
    /// Starts a server that grants sessions of up to ten minutes.
    pub fn start() -> Self {
        Self::start_with("maxSessionTimeout=600000")
    }

    /// A server for all tests that run at the same time and do not disturb it.
    pub fn shared() -> Arc<Self> {
        static SERVER: Mutex<Weak<ZooKeeper>> = Mutex::new(Weak::new());
        let mut shared = SERVER.lock().expect("an unpoisoned lock");
        let server = shared.upgrade().unwrap_or_else(|| Arc::new(Self::start()));
        *shared = Arc::downgrade(&server);
        server
    }

    /// `additional` is appended to the configuration file.
    pub fn start_with(additional: &str) -> Self {
        let port = lasting_port();
        let dir =
            TempDir::with_prefix("pgherd-zookeeper-").expect("create a directory for ZooKeeper");
        let configuration = format!(
            "tickTime=2000\ndataDir={}\nclientPortAddress=127.0.0.1\nclientPort={port}\n\
             admin.enableServer=false\nmaxClientCnxns=0\nforceSync=no\npreAllocSize=1024\n\
             authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider\n\
             {additional}\n",
            dir.path().display()
        );
        let (user, password) = SASL_LOGIN.split_once(':').expect("user:password");
        let logins = format!(
            "Server {{ org.apache.zookeeper.server.auth.DigestLoginModule required \
             user_{user}=\"{password}\"; }};"
        );
        for (name, content) in [("zoo.cfg", configuration), ("jaas.conf", logins)] {
            std::fs::write(dir.path().join(name), content).expect("configure ZooKeeper");
        }
        let child = spawn(dir.path());
        let server = Self { dir, port, child };
        eventually_blocking(PATIENCE, "ZooKeeper grants a session", || {
            Session::open(port).map(drop)
        });
        server
    }

    pub const fn port(&self) -> u16 {
        self.port
    }

    pub fn get(&self, path: &str) -> Option<String> {
        let (code, body) = self.request(4, &[&buffer(path), &[0]]);
        (code != NO_NODE).then(|| {
            let length = u32::from_be_bytes(*body.first_chunk().expect("data")) as usize;
            String::from_utf8(body[4..4 + length].to_vec()).expect("UTF-8")
        })
    }

    /// Changes a node, or creates it and its parents with permissions for everyone.
    pub fn put(&self, path: &str, value: &str) {
        if self
            .request(5, &[&buffer(path), &buffer(value), &ANY_VERSION])
            .0
            != NO_NODE
        {
            return;
        }
        let (parent, _) = path.rsplit_once('/').expect("an absolute path");
        if !parent.is_empty() && self.get(parent).is_none() {
            self.put(parent, "");
        }
        let (acl, persistent) = (world_acl(ALL_PERMISSIONS), [0; 4]);
        self.request(1, &[&buffer(path), &buffer(value), &acl, &persistent]);
    }

    /// Removes every permission on a node.
    pub fn deny(&self, path: &str) {
        self.request(7, &[&buffer(path), &world_acl(0), &ANY_VERSION]);
    }

    pub fn delete(&self, path: &str) {
        self.request(2, &[&buffer(path), &ANY_VERSION]);
    }

    /// Returns the error code, which must be 0 or `NO_NODE`, and the body of the response.
    fn request(&self, operation: i32, fields: &[&[u8]]) -> (i32, Vec<u8>) {
        let mut session = Session::open(self.port).expect("ZooKeeper grants a session");
        let header = [1, operation].map(i32::to_be_bytes).concat();
        let response = session.exchange(&[header, fields.concat()].concat());
        let response = response.expect("ZooKeeper responds");
        let code = i32::from_be_bytes(*response[12..].first_chunk().expect("a header"));
        assert!(matches!(code, 0 | NO_NODE), "ZooKeeper error {code}");
        (code, response[16..].to_vec())
    }

    /// Sends SIGSTOP.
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

    /// Appends to the configuration file, which the next start reads.
    pub fn configure(&self, additional: &str) {
        let path = self.dir.path().join("zoo.cfg");
        let text = std::fs::read_to_string(&path).expect("read the configuration");
        std::fs::write(path, format!("{text}{additional}\n")).expect("configure ZooKeeper");
    }

    /// Restarts the server with the same data and ports, without waiting until it is ready.
    pub fn spawn_again(&mut self) {
        self.kill();
        self.child = spawn(self.dir.path());
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("signal ZooKeeper");
    }
}

impl Drop for ZooKeeper {
    fn drop(&mut self) {
        self.kill();
    }
}

fn buffer(bytes: impl AsRef<[u8]>) -> Vec<u8> {
    let length = u32::try_from(bytes.as_ref().len()).expect("a short buffer");
    [&length.to_be_bytes(), bytes.as_ref()].concat()
}

fn world_acl(permissions: i32) -> Vec<u8> {
    let [entries, permissions] = [1, permissions].map(i32::to_be_bytes);
    [
        &entries[..],
        &permissions,
        &buffer("world"),
        &buffer("anyone"),
    ]
    .concat()
}

/// A session with the shortest timeout, which is left to expire.
struct Session(TcpStream);

impl Session {
    fn open(port: u16) -> Option<Self> {
        let mut session = Self(TcpStream::connect(("127.0.0.1", port)).ok()?);
        // A server that is starting may accept a connection and never respond.
        session.0.set_read_timeout(Some(PATIENCE / 8)).ok()?;
        session.exchange(&[&[0; 24], &buffer([0; 16])[..], &[0]].concat())?;
        Some(session)
    }

    fn exchange(&mut self, request: &[u8]) -> Option<Vec<u8>> {
        self.0.write_all(&buffer(request)).ok()?;
        let mut length = [0; 4];
        self.0.read_exact(&mut length).ok()?;
        let mut response = vec![0; u32::from_be_bytes(length) as usize];
        self.0.read_exact(&mut response).ok()?;
        Some(response)
    }
}

/// Runs the archive in `PGHERD_TEST_ZOOKEEPER`, or that of Debian's package.
fn spawn(dir: &Path) -> Child {
    let jar = std::env::var_os("PGHERD_TEST_ZOOKEEPER");
    let jar = jar.unwrap_or_else(|| "/usr/share/java/zookeeper.jar".into());
    let mut options = std::fs::OpenOptions::new();
    let log = options.create(true).append(true).open(dir.join("log"));
    let mut command = service::command(Path::new("java"));
    command.args(["-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]);
    command.arg("-Djava.security.auth.login.config=jaas.conf");
    command.arg("-cp").arg(jar).current_dir(dir);
    command.args(["org.apache.zookeeper.server.ZooKeeperServerMain", "zoo.cfg"]);
    command.stdin(Stdio::null()).stdout(Stdio::null());
    command.stderr(log.expect("open ZooKeeper's log"));
    service::spawn(command).expect("start ZooKeeper")
}
