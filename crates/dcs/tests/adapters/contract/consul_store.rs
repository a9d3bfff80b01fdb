//! A real Consul server.

use super::{Server, Store};
use crate::common::Client;
use crate::consul::{open, server};
use pgherd_testkit::consul::Consul;

pub struct ConsulStore(pub Consul);

impl ConsulStore {
    pub fn start() -> Self {
        Self(Consul::start())
    }
}

fn path(key: &str) -> String {
    format!("kv/service/main/{key}")
}

impl Store for ConsulStore {
    fn client(&self, member: &str) -> Client {
        self.client_at(member, &[self.url()])
    }
    fn get(&self, key: &str) -> Option<String> {
        let response = self.0.request("GET", &format!("{}?raw", path(key)), "");
        (response.status == 200).then(|| String::from_utf8(response.body).unwrap())
    }
    fn put(&self, key: &str, value: &str) {
        self.0.request("PUT", &path(key), value);
    }
    /// The leader lock consists of two keys.
    fn delete(&self, key: &str) {
        self.0.request("DELETE", &path(key), "");
        if key == "leader" {
            self.delete("leader_heartbeat");
        }
    }
}

impl Server for ConsulStore {
    fn client_at(&self, member: &str, urls: &[String]) -> Client {
        open(member, server(&urls[0]).shared())
    }
    fn url(&self) -> String {
        self.0.url()
    }
    fn port(&self) -> u16 {
        self.0.port()
    }
    fn freeze(&self) {
        self.0.freeze();
    }
    fn thaw(&self) {
        self.0.thaw();
    }
    fn kill(&mut self) {
        self.0.kill();
    }
    fn restart(&mut self) {
        self.0.spawn_again();
    }
}
