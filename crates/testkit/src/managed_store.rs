//! Nodes that run the managed store.

use crate::eventually::{PATIENCE, eventually_blocking};
use crate::node::Node;
use pgherd_postgres::state_dir;
use pgherd_process::PidFd;
use rustix::process::Signal;
use serde_json::Value;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

pub const SECRET: &str = "s0123456789abcdef0123456789abcdef";
const SECTION: &str = "store:\n";

/// The keys `members` and `secret` for these nodes.
pub fn listing<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> String {
    let entry = |node: &Node| format!("{}=127.0.0.1:{}", node.name, node.rest_link.port());
    let members: Vec<_> = nodes.into_iter().map(entry).collect();
    format!("  members: [{}]\n  secret: {SECRET}\n", members.join(", "))
}

impl Node {
    /// Replaces the last section of the configuration file by a `store` section with these lines.
    pub fn configure_store(&self, lines: &str) {
        let text = fs::read_to_string(self.config()).expect("read the configuration");
        let before = text.split(SECTION).next().unwrap_or_default();
        let mut section = format!("{SECTION}  port: {}\n{lines}", self.store_port());
        if self.is_witness {
            section += &format!("  data_dir: {}\n", self.store_directory().display());
        }
        fs::write(self.config(), format!("{before}{section}")).expect("write the configuration");
    }

    pub fn store_directory(&self) -> PathBuf {
        state_dir(&self.data_dir()).join("store")
    }

    /// The PID of the node's own etcd.
    pub fn etcd_pid(&self) -> Option<i32> {
        pgherd_managed_store::find_etcd(&self.store_directory().join("pgherd-etcd"))
    }

    /// Sends SIGKILL to the node's own etcd, and waits until it has exited.
    pub fn kill_etcd(&self) {
        if let Some(etcd) = self.etcd_pid().and_then(|pid| PidFd::open(pid).ok()) {
            let _ = etcd.signal(Signal::KILL);
            assert!(etcd.wait(PATIENCE), "kill etcd");
        }
    }

    /// Waits until `GET /store` meets the condition, and returns the document.
    pub fn await_store(&self, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
        eventually_blocking(PATIENCE, &format!("{}: {what}", self.name), || {
            let response = self.get("/store").filter(|it| it.status == 200);
            response.map(|it| it.json()).filter(&condition)
        })
    }

    /// Waits until the store has this many members, and no problem.
    pub fn await_voters(&self, voters: usize) -> Value {
        self.await_store(&format!("{voters} healthy voters"), |store| {
            let length = |key: &str| store[key].as_array().map(Vec::len);
            store["quorum"] == true
                && length("members") == Some(voters)
                && length("problems") == Some(0)
        })
    }

    /// Runs `etcdctl` with the variables that the agent has written, and returns its output.
    pub fn etcdctl(&self, arguments: &[&str]) -> Result<String, String> {
        let script = r#". "$0" && exec etcdctl --dial-timeout=60s --command-timeout=60s "$@""#;
        let mut command = Command::new("sh");
        command
            .args(["-c", script])
            .arg(self.store_directory().join("etcdctl.env"));
        let output = command.args(arguments).output().expect("run etcdctl");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        match output.status.success() {
            true => Ok(text(&output.stdout)),
            false => Err(text(&output.stderr)),
        }
    }
}
