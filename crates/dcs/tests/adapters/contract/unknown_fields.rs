//! Fields that another agent has added to a shared key survive every write of that key.

use super::early_failover::takeover;
use super::{Server, leader_in};
use crate::common::*;
use pgherd_types::{DcsWrite, SyncWrite};
use serde_json::{Value, json};

fn value_of(store: &dyn Server, key: &str) -> Value {
    serde_json::from_str(&store.get(key).expect("the key exists")).unwrap()
}

pub async fn every_write_of_sync_keeps_unknown_fields(store: &mut dyn Server) {
    let (a, on_a) = leader_in(&*store, "a").await;
    let b = store.client("b");
    let write = async |reader: &Client| SyncWrite {
        leader: "a".into(),
        quorum: 0,
        standbys: ["b".into()].into(),
        seen: reading(reader).await.cluster.sync.revision(),
    };
    // The writer has read the revision that it replaces, or only an older one.
    for (reader, mode) in [(&a, "balanced"), (&b, "remote_only")] {
        let previous = json!({"leader": "c", "sync_standby": "a", "cross_site_mode": mode});
        store.put("sync", &previous.to_string());
        let sync = DcsWrite::Sync(write(reader).await);
        a.write(Some(on_a), sync, soon()).await.unwrap();
        assert_eq!(
            value_of(store, "sync"),
            json!({"leader": "a", "quorum": 0, "sync_standby": "b", "cross_site_mode": mode})
        );
    }
    if !b.capabilities().takeover {
        return;
    }
    let before = store.get("sync");
    for reader in [&b, &a] {
        b.repeat_sync(write(reader).await, soon()).await.unwrap();
        assert_eq!(store.get("sync"), before);
    }
    let (on_b, cluster) = (lease_of(&b).await, reading(&b).await.cluster);
    b.take_over(on_b, takeover(&cluster), soon()).await.unwrap();
    assert_eq!(
        value_of(store, "sync"),
        json!({"leader": "b", "quorum": 1, "sync_standby": "a,c", "cross_site_mode": "remote_only"})
    );
}

pub async fn every_write_of_status_keeps_unknown_fields(store: &mut dyn Server) {
    store.put("status", r#"{"optime":5,"current_site":"dc1","other":[1]}"#);
    let (a, on_a) = leader_in(&*store, "a").await;
    reading(&a).await;
    let fields = |store: &dyn Server| {
        let status = value_of(store, "status");
        json!([status["optime"], status["current_site"], status["other"]])
    };
    let write = DcsWrite::Status(status(7));
    a.write(Some(on_a), write, soon()).await.unwrap();
    assert_eq!(fields(store), json!([7, null, [1]]));
    a.release(on_a, Some(status(9)), soon()).await.unwrap();
    assert_eq!(fields(store), json!([9, null, [1]]));
}
