//! A real etcd, used through one of its two APIs.

use super::{Server, Store};
use crate::common::{self, Client, key, server};
use pgherd_dcs::etcd::EtcdApi;
use pgherd_testkit::etcd::{Etcd, EtcdSetup};

pub struct EtcdStore {
    pub etcd: Etcd,
    api: EtcdApi,
}

impl EtcdStore {
    pub fn start(api: EtcdApi) -> Self {
        let etcd = match api {
            EtcdApi::V3 => Etcd::start(),
            EtcdApi::V2 => Etcd::start_setup(&EtcdSetup::members(1).with_v2()).remove(0),
        };
        Self { etcd, api }
    }
}

impl Store for EtcdStore {
    fn client(&self, member: &str) -> Client {
        self.client_at(member, &[self.url()])
    }
    fn get(&self, name: &str) -> Option<String> {
        match self.api {
            EtcdApi::V3 => self.etcd.get(&key(name)),
            EtcdApi::V2 => common::v2::value(&self.etcd, name),
        }
    }
    fn put(&self, name: &str, value: &str) {
        match self.api {
            EtcdApi::V3 => self.etcd.put(&key(name), value),
            EtcdApi::V2 => {
                let encoded: Vec<_> = value.bytes().map(|byte| format!("%{byte:02x}")).collect();
                common::v2::put(&self.etcd, name, &format!("value={}", encoded.concat()));
            }
        }
    }
    fn delete(&self, name: &str) {
        match self.api {
            EtcdApi::V3 => self.etcd.delete(&key(name)),
            EtcdApi::V2 => common::v2::delete(&self.etcd, name),
        }
    }
}

impl Server for EtcdStore {
    fn client_at(&self, member: &str, urls: &[String]) -> Client {
        common::open(member, server(urls).shared(), self.api)
    }
    fn url(&self) -> String {
        self.etcd.url()
    }
    fn port(&self) -> u16 {
        self.etcd.port()
    }
    fn freeze(&self) {
        self.etcd.freeze();
    }
    fn thaw(&self) {
        self.etcd.thaw();
    }
    fn kill(&mut self) {
        self.etcd.kill();
    }
    fn restart(&mut self) {
        self.etcd.spawn_again();
    }
}
