//! The objects of a cluster: their names, their URLs, and the fields that the adapter uses.

use super::options::Objects;
use crate::codec::parse_timestamp;
use pgherd_types::WallTime;
use serde_json::Value;
use std::collections::BTreeMap;

/// Resource versions are ordered only within one kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// ConfigMaps or Endpoints.
    State,
    Pods,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Id {
    Leader,
    Config,
    Sync,
    Failover,
    Pod(String),
}

impl Id {
    pub const STATE: [Self; 4] = [Self::Leader, Self::Config, Self::Sync, Self::Failover];

    pub fn kind(&self) -> Kind {
        match self {
            Self::Pod(_) => Kind::Pods,
            _ => Kind::State,
        }
    }
}

pub(super) struct Names {
    pub namespace: String,
    scope: String,
    uses_endpoints: bool,
    /// The selector, and the labels of new objects.
    pub labels: BTreeMap<String, String>,
}

impl Names {
    pub fn new(objects: &Objects, scope: &str) -> Self {
        let mut labels = objects.labels.clone();
        labels.insert(objects.scope_label.clone(), scope.to_owned());
        Self {
            namespace: objects.namespace.clone(),
            scope: scope.to_owned(),
            uses_endpoints: objects.endpoints.is_some(),
            labels,
        }
    }

    pub fn resource(&self, kind: Kind) -> &'static str {
        match kind {
            Kind::Pods => "pods",
            Kind::State if self.uses_endpoints => "endpoints",
            Kind::State => "configmaps",
        }
    }

    pub fn name(&self, id: &Id) -> String {
        let scope = &self.scope;
        match id {
            Id::Leader if self.uses_endpoints => scope.clone(),
            Id::Leader => format!("{scope}-leader"),
            Id::Config => format!("{scope}-config"),
            Id::Sync => format!("{scope}-sync"),
            Id::Failover => format!("{scope}-failover"),
            Id::Pod(name) => name.clone(),
        }
    }

    /// `None` for an unrelated object that has the cluster's labels.
    pub fn id(&self, kind: Kind, name: &str) -> Option<Id> {
        match kind {
            Kind::Pods => Some(Id::Pod(name.to_owned())),
            Kind::State => Id::STATE.into_iter().find(|id| self.name(id) == name),
        }
    }

    pub fn selects(&self, object: &Object) -> bool {
        let mut labels = self.labels.iter();
        labels.all(|(name, value)| object.labels.get(name) == Some(value))
    }

    pub fn selector(&self) -> String {
        let pairs = self.labels.iter();
        let pairs: Vec<_> = pairs.map(|(name, it)| format!("{name}={it}")).collect();
        pairs.join(",")
    }

    pub fn for_kubectl(&self, id: &Id) -> String {
        let resource = self.resource(id.kind());
        format!("-n {} {resource} {}", self.namespace, self.name(id))
    }
}

#[derive(Clone, Default, Debug)]
pub(super) struct Object {
    pub name: String,
    pub uid: String,
    /// Always positive. In a patch, version 0 would disable the condition.
    pub version: i64,
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
    /// By annotation, when its writer last changed the object, on the API server's clock.
    pub written_at: BTreeMap<String, WallTime>,
    pub pod_ip: Option<String>,
    pub node_name: Option<String>,
    pub is_terminating: bool,
}

impl Object {
    pub fn parse(document: &Value) -> Option<Self> {
        let metadata = &document["metadata"];
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let map = |value: &Value| {
            let pairs = value.as_object().into_iter().flatten();
            let pairs = pairs.filter_map(|(name, value)| Some((name.clone(), text(value)?)));
            pairs.collect()
        };
        Some(Self {
            name: text(&metadata["name"])?,
            uid: text(&metadata["uid"]).unwrap_or_default(),
            version: version_of(document)?,
            labels: map(&metadata["labels"]),
            annotations: map(&metadata["annotations"]),
            written_at: write_times(&metadata["managedFields"]),
            pod_ip: text(&document["status"]["podIP"]),
            node_name: text(&document["spec"]["nodeName"]),
            is_terminating: metadata["deletionTimestamp"].is_string(),
        })
    }

    pub fn annotation(&self, name: &str) -> Option<&str> {
        self.annotations.get(name).map(String::as_str)
    }

    /// Null if the annotation is missing or invalid.
    pub fn json(&self, name: &str) -> Value {
        let parsed = self.annotation(name).map(serde_json::from_str);
        parsed.and_then(Result::ok).unwrap_or_default()
    }
}

/// The resource version of an object or a list.
pub(super) fn version_of(document: &Value) -> Option<i64> {
    let version = document["metadata"]["resourceVersion"].as_str()?;
    version.parse().ok().filter(|version| *version > 0)
}

fn write_times(managed_fields: &Value) -> BTreeMap<String, WallTime> {
    let mut times = BTreeMap::new();
    for manager in managed_fields.as_array().into_iter().flatten() {
        let Some(time) = manager["time"].as_str().and_then(parse_timestamp) else {
            continue;
        };
        let fields = manager["fieldsV1"]["f:metadata"]["f:annotations"].as_object();
        let fields = fields.into_iter().flat_map(|fields| fields.keys());
        for name in fields.filter_map(|field| field.strip_prefix("f:")) {
            let latest = times.entry(name.to_owned()).or_insert(time);
            *latest = time.max(*latest);
        }
    }
    times
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_object_needs_a_positive_version() {
        let parse = |version: Value| {
            let document = json!({"metadata": {"name": "a", "resourceVersion": version}});
            Object::parse(&document).map(|object| object.version)
        };
        assert_eq!(parse(json!("17")), Some(17));
        for version in [json!("0"), json!(""), json!("x"), json!(null)] {
            assert_eq!(parse(version), None);
        }
    }
}
