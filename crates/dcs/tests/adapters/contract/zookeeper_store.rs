//! A real ZooKeeper server. Each test has its own chroot.

use super::{Server, Store};
use crate::common::Client;
use pgherd_dcs::zookeeper::ZooKeeperServer;
use pgherd_dcs::{Backend, DcsOptions};
use pgherd_testkit::zookeeper::ZooKeeper;
use pgherd_types::HostPort;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

pub struct ZooKeeperStore {
    server: Arc<ZooKeeper>,
    chroot: String,
}

/// The configuration for servers on these ports of the loopback interface.
pub fn servers(ports: impl IntoIterator<Item = u16>) -> ZooKeeperServer {
    let address = |port| HostPort {
        host: "127.0.0.1".to_owned(),
        port,
    };
    ZooKeeperServer::new(ports.into_iter().map(address).collect())
}

impl ZooKeeperStore {
    pub fn shared() -> Self {
        Self::on(ZooKeeper::shared())
    }

    /// Starts a separate server, which the test may stop.
    pub fn exclusive() -> Self {
        Self::on(ZooKeeper::start())
    }

    pub fn on(server: impl Into<Arc<ZooKeeper>>) -> Self {
        static TESTS: AtomicU32 = AtomicU32::new(0);
        Self {
            server: server.into(),
            chroot: format!("/test{}", TESTS.fetch_add(1, Ordering::Relaxed)),
        }
    }

    pub fn options(&self, member: &str, server: ZooKeeperServer) -> DcsOptions {
        DcsOptions {
            backend: Backend::ZooKeeper {
                server: server.shared(),
                chroot: self.chroot.clone(),
            },
            namespace: "service".into(),
            scope: "main".into(),
            member: member.into(),
            state_dir: None,
        }
    }

    pub fn deny(&self, key: &str) {
        self.server.deny(&self.path(key));
    }

    fn path(&self, key: &str) -> String {
        format!("{}/service/main/{key}", self.chroot)
    }

    pub fn exclusive_server(&mut self) -> &mut ZooKeeper {
        Arc::get_mut(&mut self.server).expect("an exclusive server")
    }
}

impl Store for ZooKeeperStore {
    fn client(&self, member: &str) -> Client {
        self.options(member, servers([self.port()])).open()
    }
    fn get(&self, key: &str) -> Option<String> {
        self.server.get(&self.path(key))
    }
    fn put(&self, key: &str, value: &str) {
        self.server.put(&self.path(key), value);
    }
    fn delete(&self, key: &str) {
        self.server.delete(&self.path(key));
    }
    /// Closing a session requires its password.
    fn lets_others_revoke_leases(&self) -> bool {
        false
    }
    fn times_leases_locally(&self) -> bool {
        true
    }
}

impl Server for ZooKeeperStore {
    fn client_at(&self, member: &str, urls: &[String]) -> Client {
        let port = |url: &String| url.rsplit_once(':').unwrap().1.parse().unwrap();
        self.options(member, servers(urls.iter().map(port))).open()
    }
    fn url(&self) -> String {
        format!("127.0.0.1:{}", self.port())
    }
    fn port(&self) -> u16 {
        self.server.port()
    }
    fn freeze(&self) {
        self.server.freeze();
    }
    fn thaw(&self) {
        self.server.thaw();
    }
    fn kill(&mut self) {
        self.exclusive_server().kill();
    }
    fn restart(&mut self) {
        self.exclusive_server().spawn_again();
    }
}
