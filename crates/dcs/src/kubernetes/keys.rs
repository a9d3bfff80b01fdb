//! Converts between annotations and the keys that `crate::codec` understands. A value that is
//! written reads back byte for byte, which is how a writer recognizes it after a lost response.

use super::object::{Id, Object};
use super::record::{self, ACQUIRE_TIME, Lock, Record};
use crate::codec::parse_timestamp;
use pgherd_types::{LeaseId, WallTime};
use serde_json::{Map, Value, json};

/// Annotations to set. Null removes one.
pub(super) type Patch = Map<String, Value>;

/// The keys that are stored verbatim: the key, its object and its annotation.
const VERBATIM: [(&str, Id, &str); 12] = [
    ("leader", Id::Leader, record::LEADER),
    ("failsafe", Id::Leader, "failsafe"),
    ("timeline", Id::Leader, "pgherdTimeline"),
    ("failover_history", Id::Leader, "pgherdFailoverHistory"),
    ("initialize", Id::Config, "initialize"),
    ("config", Id::Config, "config"),
    ("history", Id::Config, "history"),
    ("operation", Id::Config, "pgherdOperation"),
    ("config_history", Id::Config, "pgherdConfigHistory"),
    ("cluster_id", Id::Config, "pgherdClusterId"),
    ("site_role", Id::Config, "pgherdSiteRole"),
    ("member_records", Id::Config, "pgherdRecords"),
];
/// The other keys are JSON objects with one annotation for each field.
const STATUS_FIELDS: [&str; 4] = ["optime", "slots", "retain_slots", "current_site"];
const SYNC_FIELDS: [&str; 3] = ["leader", "quorum", "sync_standby"];
const FAILOVER_FIELDS: [&str; 5] = [
    "leader",
    "member",
    "scheduled_at",
    "pgherd_primary_is_down",
    "pgherd_allow_unfit",
];
/// The fields of `status` that Patroni does not know.
const OWN_STATUS: &str = "pgherdStatus";
/// By key, the revision of pgherd's last write and the digest of the value.
const REVISIONS: &str = "pgherdRevisions";

#[derive(Clone, Debug)]
pub(super) struct Key {
    /// Relative to the cluster's prefix.
    pub name: String,
    pub value: String,
    pub lease: Option<LeaseId>,
    /// `None` if the key never expires.
    pub record: Option<Record>,
    pub renewed_at: Option<WallTime>,
    /// The revision that the writer recorded, if pgherd wrote this value.
    pub written_as: Option<i64>,
}

impl Key {
    /// Orders the copies of a member key by the time of their last renewal.
    pub fn renewal(&self) -> Option<&str> {
        self.record.as_ref().map(|record| record.text.as_str())
    }
}

/// The object that stores a key other than a member key.
pub(super) fn home(key: &str) -> Option<Id> {
    match key {
        "status" => Some(Id::Leader),
        "sync" => Some(Id::Sync),
        "failover" => Some(Id::Failover),
        _ => VERBATIM.into_iter().find(|it| it.0 == key).map(|it| it.1),
    }
}

pub(super) fn decode(id: &Id, object: &Object) -> Vec<Key> {
    let verbatim = VERBATIM.into_iter().filter(|it| it.1 == *id);
    let verbatim = verbatim.map(|(key, _, name)| (key.to_owned(), owned(object, name)));
    let composed = match id {
        Id::Leader => Some(("status".to_owned(), status(object))),
        Id::Config => None,
        Id::Sync => Some(("sync".to_owned(), sync(object))),
        Id::Failover => Some(("failover".to_owned(), Some(failover(object)))),
        Id::Pod(name) => Some((format!("members/{name}"), owned(object, record::MEMBER))),
    };
    let revisions = object.json(REVISIONS);
    let key = |(name, value): (String, Option<String>)| {
        let value = value?;
        let (record, annotation) = match (id, name.as_str()) {
            (Id::Pod(_), _) => (record::heartbeat_of(object), record::HEARTBEAT),
            (_, "leader") => (Some(Lock::of(object)?.record), record::RENEW_TIME),
            (_, "initialize") => (record::claim_of(object), record::CLAIM),
            _ => (None, ""),
        };
        let lease = match (&record, id) {
            (Some(record), _) => Some(record.lease),
            (None, Id::Pod(member)) => Some(record::patroni_lease(member)),
            (None, _) => None,
        };
        // An object that was copied from another Kubernetes cluster may have a larger revision.
        let written_as = revisions[&name][0].as_i64().filter(|revision| {
            (1..=object.version).contains(revision) && revisions[&name][1] == digest(&value)
        });
        Some(Key {
            renewed_at: record::written_at(object, annotation),
            name,
            value,
            lease,
            record,
            written_as,
        })
    };
    let spares = record::spare_members(object).filter(|_| *id == Id::Config);
    let keys = verbatim.chain(composed).filter_map(key);
    keys.chain(spares.filter_map(spare_member_key)).collect()
}

fn spare_member_key([member, value, time]: [String; 3]) -> Option<Key> {
    let record = record::heartbeat(&value, &time)?;
    Some(Key {
        name: format!("members/{member}"),
        value,
        lease: Some(record.lease),
        record: Some(record),
        renewed_at: parse_timestamp(&time),
        written_as: None,
    })
}

/// The patch that sets these keys of one object, or deletes them. `revision` must exceed every
/// earlier version of the object, and must not exceed the version that the patch creates.
pub(super) fn encode(changes: &[(&str, Option<&str>)], current: &Object, revision: i64) -> Patch {
    let mut patch = Patch::new();
    let mut revisions = fields_of(current.json(REVISIONS));
    for &(key, value) in changes {
        let parsed = || value.and_then(|text| serde_json::from_str(text).ok());
        let mut fields = fields_of(parsed().unwrap_or_default());
        match key {
            "sync" => spread(&mut fields, &SYNC_FIELDS, &mut patch),
            "failover" => spread(&mut fields, &FAILOVER_FIELDS, &mut patch),
            "status" => {
                spread(&mut fields, &STATUS_FIELDS, &mut patch);
                let own = json!({
                    ACQUIRE_TIME: current.annotation(ACQUIRE_TIME),
                    "optime": patch["optime"],
                    "fields": fields,
                });
                patch.insert(OWN_STATUS.into(), value.map(|_| own.to_string()).into());
            }
            _ => {
                let names = VERBATIM.into_iter().filter(|it| it.0 == key);
                patch.extend(names.map(|(_, _, name)| (name.to_owned(), value.into())));
            }
        }
        match value {
            Some(value) => revisions.insert(key.to_owned(), json!([revision, digest(value)])),
            None => revisions.shift_remove(key),
        };
    }
    patch.insert(REVISIONS.into(), json!(revisions).to_string().into());
    patch
}

/// Whether the current holder of the lock wrote `status`. Patroni writes it with every renewal, but
/// not when it acquires the lock.
pub(super) fn status_is_leaders(leader: &Object) -> bool {
    let (Some(lock), Some(_)) = (Lock::of(leader), status(leader)) else {
        return false;
    };
    match own_status(leader) {
        Some(own) => own[ACQUIRE_TIME] == lock.acquire_time,
        None => lock.lease.is_none() && lock.renew_time != lock.acquire_time,
    }
}

/// pgherd's fields describe one position. They are void once Patroni has written another.
fn own_status(leader: &Object) -> Option<Value> {
    let own = leader.json(OWN_STATUS);
    (own.is_object() && own["optime"].as_str() == leader.annotation("optime")).then_some(own)
}

fn status(leader: &Object) -> Option<String> {
    let field = |name: &str| Some((name.to_owned(), json_or_text(leader.annotation(name)?)));
    let mut fields: Patch = STATUS_FIELDS.into_iter().filter_map(field).collect();
    match own_status(leader) {
        Some(mut own) => fields.extend(fields_of(own["fields"].take())),
        None if fields.is_empty() => return None,
        None => {}
    }
    Some(json!(fields).to_string())
}

/// The object outlives the key, because a service account cannot delete single objects.
fn sync(object: &Object) -> Option<String> {
    let [leader, quorum, standbys] = SYNC_FIELDS.map(|name| object.annotation(name));
    leader.or(quorum).or(standbys)?;
    let quorum = quorum.map(json_or_text);
    Some(json!({"leader": leader, "quorum": quorum, "sync_standby": standbys}).to_string())
}

fn failover(object: &Object) -> String {
    let field = |name: &str| Some((name.to_owned(), object.annotation(name)?.into()));
    Value::Object(FAILOVER_FIELDS.into_iter().filter_map(field).collect()).to_string()
}

/// Moves these fields into annotations of the same name. An annotation must be a string.
fn spread(fields: &mut Patch, names: &[&str], patch: &mut Patch) {
    for name in names {
        let annotation = match fields.shift_remove(*name).unwrap_or_default() {
            value @ (Value::Null | Value::String(_)) => value,
            other => other.to_string().into(),
        };
        patch.insert((*name).to_owned(), annotation);
    }
}

fn json_or_text(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|_| text.into())
}

fn fields_of(value: Value) -> Patch {
    match value {
        Value::Object(fields) => fields,
        _ => Patch::new(),
    }
}

fn owned(object: &Object, annotation: &str) -> Option<String> {
    object.annotation(annotation).map(str::to_owned)
}

fn digest(value: &str) -> String {
    format!("{:x}", record::digest(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apply(object: &mut Object, patch: Value) {
        object.version += 1;
        for (name, value) in fields_of(patch) {
            match value {
                Value::Null => object.annotations.remove(&name),
                text => (object.annotations).insert(name, text.as_str().unwrap().to_owned()),
            };
        }
    }

    fn write(object: &mut Object, key: &str, value: Option<&str>) {
        let patch = encode(&[(key, value)], object, object.version + 1);
        apply(object, patch.into());
    }

    fn read(object: &Object, name: &str) -> Option<(String, Option<i64>)> {
        let keys = decode(&home(name).unwrap(), object);
        let key = keys.into_iter().find(|key| key.name == name)?;
        Some((key.value, key.written_as))
    }

    #[test]
    fn values_are_stored_in_patronis_annotations_and_read_back_unchanged() {
        for (key, value, annotations) in [
            (
                "status",
                r#"{"optime":7,"slots":{"s":5},"retain_slots":["a"],"pgherd_ended_on":2}"#,
                json!({"optime": "7", "slots": r#"{"s":5}"#, "retain_slots": r#"["a"]"#}),
            ),
            ("status", "{}", json!({})),
            (
                "sync",
                r#"{"leader":"1","quorum":0,"sync_standby":"b,c"}"#,
                json!({"leader": "1", "quorum": "0", "sync_standby": "b,c"}),
            ),
            (
                "sync",
                r#"{"leader":"a","quorum":0,"sync_standby":null}"#,
                json!({"leader": "a", "quorum": "0"}),
            ),
            (
                "failover",
                r#"{"leader":"a","member":"b"}"#,
                json!({"leader": "a", "member": "b"}),
            ),
            ("failover", "{}", json!({})),
            ("initialize", "", json!({"initialize": ""})),
            ("config", "{ }", json!({"config": "{ }"})),
            ("history", "[]", json!({"history": "[]"})),
            ("failsafe", "{}", json!({"failsafe": "{}"})),
            ("timeline", "3", json!({})),
        ] {
            let mut object = Object::default();
            write(&mut object, key, Some(value));
            assert_eq!(read(&object, key), Some((value.to_owned(), Some(1))));
            let mut shared = object.annotations.clone();
            shared.retain(|name, _| !name.starts_with("pgherd"));
            assert_eq!(json!(shared), annotations);
            write(&mut object, key, None);
            assert_eq!(read(&object, key).is_some(), key == "failover", "{key}");
        }
    }

    #[test]
    fn status_belongs_to_the_leader_that_wrote_it() {
        let mut leader = Object::default();
        let acquire = |leader: &mut Object, name: &str, time: &str| {
            let lock = json!({"leader": name, "acquireTime": time, "renewTime": time});
            apply(leader, lock);
        };
        acquire(&mut leader, "a", "t1");
        assert!(!status_is_leaders(&leader));
        let status = r#"{"optime":7,"pgherd_ended_on":2}"#;
        write(&mut leader, "status", Some(status));
        assert!(status_is_leaders(&leader));

        acquire(&mut leader, "patroni", "t2");
        assert!(!status_is_leaders(&leader));
        assert_eq!(read(&leader, "status").unwrap().0, status);
        apply(&mut leader, json!({"renewTime": "t3", "optime": "9"}));
        assert!(status_is_leaders(&leader));
        let patronis = r#"{"optime":9}"#.to_owned();
        assert_eq!(read(&leader, "status"), Some((patronis, None)));

        acquire(&mut leader, "a", "t4");
        for (name, value) in Lock::renewal("a", (LeaseId::new(1), 30), "t5", false) {
            apply(&mut leader, json!({ name: value }));
        }
        assert!(!status_is_leaders(&leader));
    }
}
