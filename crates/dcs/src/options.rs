//! Which DCS to use, and which cluster's keys. This is the only file that lists all adapters.

use crate::etcd::{self, EtcdApi, SharedServer};
use crate::etcd2::Etcd2;
use crate::etcd3::Etcd3;
use crate::layout::Layout;
use crate::port::Dcs;
use crate::{consul, kubernetes, zookeeper};
use arc_swap::ArcSwap;
use pgherd_types::{MemberName, StoreDescription};
use std::path::PathBuf;

#[derive(Clone, Debug)]
pub struct DcsOptions {
    pub backend: Backend,
    /// The first part of every key.
    pub namespace: String,
    /// The cluster's name, the second part of every key.
    pub scope: String,
    pub member: MemberName,
    /// Where an adapter records what the next agent needs to adopt a lease.
    pub state_dir: Option<PathBuf>,
}

/// A DCS and how to reach it. Clones share the part that a configuration reload can replace.
#[derive(Clone, Debug)]
pub enum Backend {
    Etcd {
        api: EtcdApi,
        server: SharedServer,
    },
    Consul(consul::SharedServer),
    Kubernetes {
        server: kubernetes::SharedServer,
        objects: Box<kubernetes::Objects>,
    },
    ZooKeeper {
        server: zookeeper::SharedServer,
        /// The path that precedes the namespace.
        chroot: String,
    },
}

impl DcsOptions {
    /// Does not connect until the first request. Must be called on the thread that uses the result.
    pub fn open(&self) -> Box<dyn Dcs> {
        match &self.backend {
            Backend::Etcd { api, server } => match api {
                EtcdApi::V3 => Box::new(Etcd3::new(server.clone(), self.layout())),
                EtcdApi::V2 => Box::new(Etcd2::new(server.clone(), self.layout())),
            },
            Backend::Consul(server) => consul::open(server.clone(), &self.scope, self.layout()),
            Backend::Kubernetes { server, objects } => kubernetes::open(
                server.clone(),
                (**objects).clone(),
                &self.scope,
                self.member.clone(),
            ),
            Backend::ZooKeeper { server, .. } => {
                zookeeper::open(server.clone(), self.layout(), self.state_dir.as_deref())
            }
        }
    }

    /// The same value as [`Dcs::description`], without a client.
    pub fn description(&self) -> StoreDescription {
        match &self.backend {
            Backend::Etcd { .. } => etcd::description(&self.layout()),
            Backend::Consul(_) => consul::description(&self.layout()),
            Backend::Kubernetes { objects, .. } => kubernetes::description(objects, &self.scope),
            Backend::ZooKeeper { .. } => zookeeper::description(&self.layout()),
        }
    }

    /// The kind of DCS and the location of the cluster's keys in it. Members with different values
    /// do not share a leader lock. The endpoints are omitted, because they change while the DCS stays
    /// the same.
    pub fn location(&self) -> String {
        let kind = match &self.backend {
            Backend::Etcd { api, .. } if *api == EtcdApi::V2 => "etcd",
            Backend::Etcd { .. } => "etcd3",
            Backend::Consul(_) => "consul",
            Backend::ZooKeeper { .. } => "zookeeper",
            Backend::Kubernetes { objects, .. } => {
                return format!("kubernetes:{}/{}", objects.namespace, self.scope);
            }
        };
        format!("{kind}:{}", self.layout().prefix())
    }

    /// Applies new endpoints, certificates and credentials to every client that was opened with
    /// these options or a clone, from its next request on. Returns true if anything changed. A
    /// different DCS or API is ignored, because it requires a restart.
    pub fn reload(&self, new: &Backend) -> bool {
        match (&self.backend, new) {
            (
                Backend::Etcd { api, server },
                Backend::Etcd {
                    api: new_api,
                    server: new,
                },
            ) => api == new_api && replace(server, new),
            (Backend::Consul(server), Backend::Consul(new)) => replace(server, new),
            (Backend::Kubernetes { server, .. }, Backend::Kubernetes { server: new, .. }) => {
                replace(server, new)
            }
            (Backend::ZooKeeper { server, .. }, Backend::ZooKeeper { server: new, .. }) => {
                replace(server, new)
            }
            _ => false,
        }
    }

    fn layout(&self) -> Layout {
        let namespace = match &self.backend {
            Backend::ZooKeeper { chroot, .. } => &format!("{chroot}/{}", self.namespace),
            _ => &self.namespace,
        };
        Layout::new(namespace, &self.scope, self.member.clone())
    }
}

/// Returns true if the value has changed.
fn replace<T: PartialEq>(in_use: &ArcSwap<T>, new: &ArcSwap<T>) -> bool {
    let changed = **in_use.load() != **new.load();
    if changed {
        in_use.store(new.load_full());
    }
    changed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::EtcdServer;

    #[test]
    fn a_reload_changes_the_endpoints_of_all_clones_but_not_the_api() {
        let server = |host| EtcdServer {
            endpoints: vec![etcd::endpoint(host).unwrap()],
            ..EtcdServer::default()
        };
        let backend = |api, host| Backend::Etcd {
            api,
            server: server(host).shared(),
        };
        let options = DcsOptions {
            backend: backend(EtcdApi::V3, "a"),
            namespace: "/db".into(),
            scope: "main".into(),
            member: "pg1".into(),
            state_dir: None,
        };
        let Backend::Etcd { server: in_use, .. } = options.backend.clone() else {
            unreachable!()
        };
        assert!(!options.reload(&backend(EtcdApi::V3, "a")));
        assert!(!options.reload(&backend(EtcdApi::V2, "b")));
        assert_eq!(**in_use.load(), server("a"));
        assert!(options.reload(&backend(EtcdApi::V3, "b")));
        assert_eq!(**in_use.load(), server("b"));
        let command = options.description().delete_command("leader");
        assert_eq!(command, "etcdctl del /db/main/leader");
    }
}
