//! A real Consul server on free ports. Dropping it kills it and removes its data directory.

use crate::eventually::{PATIENCE, eventually_blocking};
use crate::http::{self, Response};
use crate::ports::lasting_port;
use crate::process::await_stopped;
use crate::service;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::path::Path;
use std::process::{Child, Stdio};
use tempfile::TempDir;

/// Has all permissions if ACLs are enabled.
const MANAGEMENT_TOKEN: &str = "9f0c7a52-5d0e-4c39-8d67-0c4a3f1b2e01";

pub struct Consul {
    dir: TempDir,
    port: u16,
    child: Child,
}

impl Consul {
    /// Starts a single server and waits until it can create sessions.
    pub fn start() -> Self {
        Self::start_with(json!({}))
    }

    /// Like `start`, but a request without a token is denied.
    pub fn start_with_acls() -> Self {
        let tokens = json!({"master": MANAGEMENT_TOKEN, "agent": MANAGEMENT_TOKEN});
        Self::start_with(
            json!({"acl": {"enabled": true, "default_policy": "deny", "tokens": tokens}}),
        )
    }

    fn start_with(additional: Value) -> Self {
        let port = lasting_port();
        let dir = TempDir::with_prefix("pgherd-consul-").expect("create a directory for Consul");
        let configuration = json!({
            "server": true,
            "bootstrap": true,
            "node_name": "server",
            "data_dir": dir.path().join("data"),
            // Gossip needs UDP, which `lasting_port` occupies on 127.0.0.1.
            "bind_addr": "127.0.0.2",
            "client_addr": "127.0.0.1",
            "disable_update_check": true,
            "performance": {"raft_multiplier": 1},
            "ports": {"http": port, "server": lasting_port(), "serf_lan": lasting_port(), "dns": -1, "serf_wan": -1, "grpc": -1},
        });
        for (name, content) in [
            ("base.json", configuration),
            ("additional.json", additional),
        ] {
            std::fs::write(dir.path().join(name), content.to_string()).expect("configure Consul");
        }
        let consul = Self {
            child: spawn(dir.path()),
            dir,
            port,
        };
        eventually_blocking(PATIENCE, "Consul has registered its node", || {
            let node = consul.try_request("GET", "catalog/node/server", "")?;
            (node.status == 200 && node.json().is_object()).then_some(())
        });
        consul
    }

    pub const fn port(&self) -> u16 {
        self.port
    }

    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// Sends a request below `/v1/` with all permissions. The status must be 200 or 404.
    pub fn request(&self, method: &str, path: &str, body: &str) -> Response {
        let response = self
            .try_request(method, path, body)
            .expect("Consul responds");
        let text = String::from_utf8_lossy(&response.body);
        assert!(matches!(response.status, 200 | 404), "{path}: {text}");
        response
    }

    fn try_request(&self, method: &str, path: &str, body: &str) -> Option<Response> {
        let token = format!("X-Consul-Token: {MANAGEMENT_TOKEN}\r\n");
        http::request_with(
            self.port,
            method,
            &format!("/v1/{path}"),
            &token,
            body,
            PATIENCE,
        )
    }

    /// Creates an ACL token with these rules, and returns its secret.
    pub fn token(&self, policy: &str, rules: &str) -> String {
        self.request(
            "PUT",
            "acl/policy",
            &json!({"Name": policy, "Rules": rules}).to_string(),
        );
        let token = self.request(
            "PUT",
            "acl/token",
            &json!({"Policies": [{"Name": policy}]}).to_string(),
        );
        token.json()["SecretID"]
            .as_str()
            .expect("a token")
            .to_owned()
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

    /// Restarts the server with the same data and ports, without waiting until it is ready.
    pub fn spawn_again(&mut self) {
        self.kill();
        self.child = spawn(self.dir.path());
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("signal Consul");
    }
}

impl Drop for Consul {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Runs the binary in `PGHERD_TEST_CONSUL`, or the one on the `PATH`.
fn spawn(dir: &Path) -> Child {
    let binary = std::env::var_os("PGHERD_TEST_CONSUL").unwrap_or_else(|| "consul".into());
    let mut options = std::fs::OpenOptions::new();
    let log = options.create(true).append(true).open(dir.join("log"));
    let mut command = service::command(Path::new(&binary));
    command.args(["agent", "-config-dir"]).arg(dir);
    command
        .stdin(Stdio::null())
        .stdout(log.expect("open Consul's log"));
    command.stderr(Stdio::null());
    service::spawn(command).expect("start Consul")
}
