//! Leads clients to the primary: through labels, and through the address in the leader's Endpoints.
//!
//! An agent corrects the labels of its Pod after every read, renewal and change of the lock. After
//! each proof of the lock, the leader removes the leader's label from other Pods, conditional on
//! their version. With Endpoints, every write of the lock sets or clears `subsets`, and agents
//! create headless Services for `-config`, `-sync` and `-failover`, because the endpoints
//! controller deletes Endpoints that have no Service. The last two are owned by their Endpoints.

use super::api::Collection;
use super::error::{CONFLICT, FORBIDDEN, Failure, INVALID};
use super::object::Id;
use super::{Kubernetes, report};
use crate::conditions::{DCS_FEATURE_UNAVAILABLE, KUBERNETES_ADDRESS_UNKNOWN};
use pgherd_types::{DcsResult, Instant, err};
use serde_json::{Value, json};
use std::rc::Rc;

impl Kubernetes {
    /// Called after every request for the lock and every renewal.
    pub(super) fn route_clients_soon(self: &Rc<Self>, lock_is_proven: bool) {
        self.update_labels_soon();
        self.remove_stale_leader_labels_soon(lock_is_proven);
        if self.objects.endpoints.is_some() {
            self.api.findings.set(&KUBERNETES_ADDRESS_UNKNOWN, "", self.subsets().is_none().then(|| {
                err!(
                    "the IP address of Pod {} is unknown, so the Service cannot lead clients to it \
                     as the primary",
                    self.me()
                )
            }));
            for id in [Id::Config, Id::Sync, Id::Failover] {
                self.protect_soon(id);
            }
        }
    }

    /// When the endpoints controller starts, it deletes all Endpoints that have no Service. The
    /// operators remove only the Service of `config`, so the others are owned by their Endpoints.
    fn protect_soon(self: &Rc<Self>, id: Id) {
        let task = format!("create the Service {}", self.names.name(&id));
        let owner = match (&id, self.cache.borrow().object(&id)) {
            (Id::Config, _) => None,
            (_, Some(object)) => Some(object.uid.clone()),
            (_, None) => return report(&self.api, &task, Ok(())),
        };
        if self.services.borrow_mut().insert(id.clone(), owner.clone()) == Some(owner.clone()) {
            return;
        }
        self.in_background(async move |this, deadline| {
            let result = this.create_service(&id, owner, deadline).await;
            if result.is_err() {
                this.services.borrow_mut().remove(&id);
            }
            report(&this.api, &task, result);
        });
    }

    /// The `subsets` of the leader's Endpoints. `None` with ConfigMaps or without an address.
    pub(super) fn subsets(&self) -> Option<Value> {
        let published = self.objects.endpoints.as_ref()?;
        let pod = self.object(&self.own_pod());
        let ip = published.pod_ip.map(|ip| ip.to_string());
        let ip = ip.or_else(|| pod.as_ref()?.pod_ip.clone());
        let mut address = json!({"ip": ip?});
        if let Some(pod) = pod {
            // A Pod's name may contain dots, but a host name must be one DNS label.
            if pod.name.len() <= 63 && !pod.name.contains('.') {
                address["hostname"] = json!(pod.name);
            }
            address["nodeName"] = json!(pod.node_name);
            address["targetRef"] = json!({
                "kind": "Pod",
                "namespace": self.names.namespace,
                "name": pod.name,
                "uid": pod.uid,
            });
        }
        let ports = published.ports.iter();
        let ports =
            ports.map(|it| json!({"port": it.port, "name": it.name, "protocol": it.protocol}));
        let ports: Vec<_> = ports.map(without_nulls).collect();
        Some(json!([{"addresses": [without_nulls(address)], "ports": ports}]))
    }

    async fn create_service(
        &self,
        id: &Id,
        owner: Option<String>,
        deadline: Instant,
    ) -> DcsResult<()> {
        let services = Collection {
            namespace: &self.names.namespace,
            resource: "services",
        };
        let name = self.names.name(id);
        let owner = owner
            .map(|uid| json!({"apiVersion": "v1", "kind": "Endpoints", "name": name, "uid": uid}));
        let service = json!({
            "metadata": {"name": name, "labels": self.names.labels, "ownerReferences": owner.as_slice()},
            "spec": {"clusterIP": "None"},
        });
        let denial = match self.api.send(&services.create(&service), deadline).await {
            Ok(_) => None,
            Err(Failure::Refused(error)) if error.code == CONFLICT => None,
            Err(Failure::Refused(error)) if matches!(error.code, FORBIDDEN | INVALID) => {
                Some(err!(
                    "Kubernetes may delete the Endpoints {name} unless a Service of that name \
                     exists",
                    source = &error.message
                ))
            }
            Err(failure) => return Err(failure.into()),
        };
        self.api
            .findings
            .set(&DCS_FEATURE_UNAVAILABLE, &name, denial);
        Ok(())
    }
}

fn without_nulls(mut object: Value) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    object
}
