//! A namespace of a real Kubernetes API server. Keys are accessed in Patroni's annotations.

use super::{Server, Store};
use crate::common::Client;
use crate::kubernetes::{objects, open, server};
use pgherd_dcs::kubernetes::{ApiServer, Credentials};
use pgherd_dcs::{ClientTls, Token};
use pgherd_testkit::kubernetes::KubeApiServer;
use pgherd_tls::ClientFiles;
use serde_json::{Map, Value, json};
use std::sync::Arc;

pub const CONFIG_MAPS: &str = "configmaps";
pub const ENDPOINTS: &str = "endpoints";

pub struct KubernetesStore {
    pub api: Arc<KubeApiServer>,
    pub namespace: String,
    pub resource: &'static str,
}

impl KubernetesStore {
    pub fn shared(resource: &'static str) -> Self {
        Self::on(KubeApiServer::shared(), resource)
    }
    /// Starts a separate server, which the test may stop.
    pub fn exclusive(resource: &'static str) -> Self {
        Self::on(KubeApiServer::start(), resource)
    }
    fn on(api: Arc<KubeApiServer>, resource: &'static str) -> Self {
        Self {
            namespace: api.new_namespace(resource),
            api,
            resource,
        }
    }

    pub fn server(&self, url: &str) -> ApiServer {
        let files = ClientFiles {
            authorities: Some(self.api.ca_file()),
            ..ClientFiles::default()
        };
        ApiServer {
            tls: Some(ClientTls::read(&files).unwrap()),
            credentials: Credentials::Bearer(Token::new(&self.api.token(&self.namespace)).unwrap()),
            ..server(&url.replace("http:", "https:"))
        }
    }
    /// Does not create the member's Pod.
    pub fn client_of(&self, member: &str, server: ApiServer) -> Client {
        open(member, server, objects(&self.namespace, self.resource))
    }

    /// `object` has the form `pods/a`.
    pub fn path(&self, object: &str) -> String {
        format!("/api/v1/namespaces/{}/{object}", self.namespace)
    }
    pub fn read(&self, object: &str) -> Value {
        self.api
            .request("GET", &self.path(object), &Value::Null)
            .json()
    }
    /// Creates the object if necessary.
    pub fn annotate(&self, object: &str, annotations: Value) {
        let (resource, name) = object.split_once('/').unwrap();
        if resource == "pods" {
            self.api.create_pod(&self.namespace, name, &labels());
        } else {
            let new = json!({"metadata": {"name": name, "labels": labels()}});
            self.api.request("POST", &self.path(resource), &new);
        }
        let patch = json!({"metadata": {"annotations": annotations}});
        self.api.call("PATCH", &self.path(object), &patch);
    }

    pub fn object_of(&self, key: &str) -> String {
        let name = match (key, key.strip_prefix("members/")) {
            (_, Some(member)) => return format!("pods/{member}"),
            ("initialize" | "config" | "history", _) => "main-config",
            ("sync", _) => "main-sync",
            _ if self.resource == ENDPOINTS => "main",
            _ => "main-leader",
        };
        format!("{}/{name}", self.resource)
    }
}

fn labels() -> Value {
    json!({"app": "pg", "cluster-name": "main"})
}

/// The annotations of a key that the contract uses. Several annotations are the fields of an object.
fn annotations_of(key: &str) -> Vec<&str> {
    match key {
        "status" => vec!["optime", "current_site", "other"],
        "sync" => vec!["leader", "quorum", "sync_standby", "cross_site_mode"],
        "timeline" => vec!["pgherdTimeline"],
        _ if key.starts_with("members/") => vec!["status"],
        _ => vec![key],
    }
}

impl Store for KubernetesStore {
    fn client(&self, member: &str) -> Client {
        self.client_at(member, &[self.url()])
    }
    fn get(&self, key: &str) -> Option<String> {
        let object = self.read(&self.object_of(key));
        let text = |name: &str| object["metadata"]["annotations"][name].as_str();
        let names = annotations_of(key);
        if let [name] = names[..] {
            return text(name).map(str::to_owned);
        }
        let parse = |text: &str| serde_json::from_str(text).unwrap_or_else(|_| json!(text));
        let field = |name: &str| Some((name.to_owned(), parse(text(name)?)));
        let fields: Map<_, _> = names.into_iter().filter_map(field).collect();
        (!fields.is_empty()).then(|| json!(fields).to_string())
    }
    fn put(&self, key: &str, value: &str) {
        let names = annotations_of(key);
        let annotations = match serde_json::from_str::<Value>(value) {
            Ok(fields) if names.len() > 1 => {
                let text = |name: &str| match &fields[name] {
                    text @ (Value::Null | Value::String(_)) => text.clone(),
                    other => other.to_string().into(),
                };
                names.into_iter().map(|name| (name, text(name))).collect()
            }
            _ => json!({names[0]: value}),
        };
        self.annotate(&self.object_of(key), annotations);
    }
    fn delete(&self, key: &str) {
        let nulls = annotations_of(key).into_iter().map(|it| (it, Value::Null));
        self.annotate(&self.object_of(key), nulls.collect());
    }
}

impl Server for KubernetesStore {
    fn client_at(&self, member: &str, urls: &[String]) -> Client {
        if !member.is_empty() {
            self.api.create_pod(&self.namespace, member, &labels());
        }
        self.client_of(member, self.server(&urls[0]))
    }
    fn url(&self) -> String {
        self.api.url()
    }
    fn port(&self) -> u16 {
        self.api.port()
    }
    fn freeze(&self) {
        self.api.freeze();
    }
    fn thaw(&self) {
        self.api.thaw();
    }
    fn kill(&mut self) {
        self.api.kill();
    }
    fn restart(&mut self) {
        self.api.spawn_again();
    }
}
