//! Tests of the Kubernetes client beyond the contract.

mod errors;
mod real_kubernetes;

use crate::common::Client;
use pgherd_dcs::kubernetes::{
    ApiServer, Credentials, LeaderAddress, Objects, Port, RoleLabels, endpoint,
};
use pgherd_dcs::{Backend, DcsOptions};

pub fn server(url: &str) -> ApiServer {
    ApiServer {
        endpoint: endpoint(url).unwrap(),
        tls: None,
        credentials: Credentials::None,
        bypass_api_service: false,
        retriable_http_codes: Vec::new(),
    }
}

pub fn objects(namespace: &str, resource: &str) -> Objects {
    let port = Port {
        port: 5432,
        name: Some("postgresql".into()),
        protocol: None,
    };
    Objects {
        namespace: namespace.into(),
        labels: [("app".into(), "pg".into())].into(),
        scope_label: "cluster-name".into(),
        roles: RoleLabels::default(),
        bootstrap_labels: [("bootstrapping".into(), "yes".into())].into(),
        endpoints: (resource == "endpoints").then(|| LeaderAddress {
            pod_ip: None,
            ports: vec![port],
        }),
    }
}

pub fn open(member: &str, server: ApiServer, objects: Objects) -> Client {
    let options = DcsOptions {
        namespace: objects.namespace.clone(),
        backend: Backend::Kubernetes {
            server: server.shared(),
            objects: Box::new(objects),
        },
        scope: "main".into(),
        member: member.into(),
        state_dir: None,
    };
    options.open()
}
