//! Reads and writes a cluster's keys through etcd's v2 API, without the adapter.

use super::key;
use pgherd_testkit::etcd::Etcd;

pub fn value(etcd: &Etcd, name: &str) -> Option<String> {
    let (status, body) = etcd.v2("GET", &key(name), "quorum=true").unwrap();
    let body: serde_json::Value = serde_json::from_str(&body).unwrap();
    (status == 200).then(|| body["node"]["value"].as_str().unwrap().to_owned())
}

pub fn put(etcd: &Etcd, name: &str, form: &str) {
    let (status, body) = etcd.v2("PUT", &key(name), form).unwrap();
    assert!(status < 300, "{body}");
}

pub fn delete(etcd: &Etcd, name: &str) {
    assert_eq!(etcd.v2("DELETE", &key(name), "").unwrap().0, 200);
}
