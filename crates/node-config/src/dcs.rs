//! The choice of the DCS: an external etcd, the managed store, Consul, Kubernetes or ZooKeeper.

use super::consul::Consul;
use super::error::SettingsError;
use super::etcd3::{self, Etcd3};
use super::kubernetes::Kubernetes;
use super::section::Section;
use super::store::Store;
use super::zookeeper::ZooKeeper;
use pgherd_dcs::etcd::{EtcdApi, EtcdServer};
use pgherd_dcs::{Backend, Capabilities, Endpoint, consul, is_loopback, kubernetes, zookeeper};
use pgherd_tls::ClientFiles;
use pgherd_types::{Result, err};
use serde_json::{Map, Value, json};
use std::path::PathBuf;

/// Sections of DCS types that pgherd does not support, and what to use instead.
const UNSUPPORTED: [(&str, &str); 2] = [
    (
        "exhibitor",
        "replace it by a zookeeper section whose hosts are the servers that Exhibitor manages",
    ),
    (
        "raft",
        "use a store section, with which pgherd runs etcd itself, or etcd3, consul, kubernetes or zookeeper",
    ),
];

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Dcs {
    /// The section `etcd3` or `etcd`.
    Etcd(Etcd3),
    /// The section `store`.
    Managed(Store),
    Consul(Consul),
    Kubernetes(Box<Kubernetes>),
    ZooKeeper(ZooKeeper),
}

impl Dcs {
    /// `None` unless the DCS is an external etcd.
    pub const fn etcd(&self) -> Option<&Etcd3> {
        match self {
            Self::Etcd(etcd) => Some(etcd),
            _ => None,
        }
    }

    pub const fn managed(&self) -> Option<&Store> {
        match self {
            Self::Managed(store) => Some(store),
            _ => None,
        }
    }

    pub const fn section(&self) -> &'static str {
        let kind = match self {
            Self::Etcd(etcd) => Kind::Etcd(etcd.api),
            Self::Managed(_) => Kind::Managed,
            Self::Consul(_) => Kind::Consul,
            Self::Kubernetes(_) => Kind::Kubernetes,
            Self::ZooKeeper(_) => Kind::ZooKeeper,
        };
        kind.section()
    }

    /// The name of the product, for messages.
    pub const fn product(&self) -> &'static str {
        match self {
            Self::Etcd(_) | Self::Managed(_) => "etcd",
            Self::Consul(_) => "Consul",
            Self::Kubernetes(_) => "Kubernetes",
            Self::ZooKeeper(_) => "ZooKeeper",
        }
    }

    pub const fn capabilities(&self) -> Capabilities {
        match self {
            Self::Etcd(etcd) => etcd.api.capabilities(),
            Self::Managed(_) => EtcdApi::V3.capabilities(),
            Self::Consul(_) => consul::CAPABILITIES,
            Self::Kubernetes(_) => kubernetes::CAPABILITIES,
            Self::ZooKeeper(_) => zookeeper::CAPABILITIES,
        }
    }

    /// The endpoints as text, for messages.
    pub fn names(&self) -> String {
        match self {
            Self::Etcd(etcd) => etcd.names(),
            Self::Managed(_) => "the managed store".to_owned(),
            Self::Consul(consul) => consul.endpoint.to_string(),
            Self::Kubernetes(kubernetes) => kubernetes.names(),
            Self::ZooKeeper(zookeeper) => zookeeper.names(),
        }
    }

    /// The configured endpoints of an external DCS with an HTTP API, and the TLS files for them.
    pub fn connection(&self) -> Option<(&[Endpoint], &ClientFiles)> {
        let single = std::slice::from_ref;
        match self {
            Self::Etcd(etcd) => Some((&etcd.endpoints, &etcd.tls)),
            Self::Managed(_) | Self::ZooKeeper(_) => None,
            Self::Consul(consul) => Some((single(&consul.endpoint), &consul.tls)),
            Self::Kubernetes(kubernetes) => {
                let access = kubernetes.access.as_ref().ok()?;
                Some((single(&access.endpoint), &access.tls))
            }
        }
    }

    /// The TLS files for an external DCS.
    pub fn tls(&self) -> Option<&ClientFiles> {
        match self {
            Self::ZooKeeper(zookeeper) => zookeeper.tls.as_ref(),
            _ => Some(self.connection()?.1),
        }
    }

    /// True if the DCS is external, and one of its addresses is not a loopback address.
    pub fn is_remote(&self) -> bool {
        match (self, self.connection()) {
            (Self::ZooKeeper(it), _) => it.addresses.iter().any(|it| !is_loopback(&it.host)),
            (_, Some((endpoints, _))) => endpoints.iter().any(|it| !it.is_loopback()),
            (_, None) => false,
        }
    }

    /// The files that [`Self::backend`] reads, and that a platform may renew at any time.
    pub fn credential_files(&self) -> Vec<PathBuf> {
        let Some(tls) = self.tls() else {
            return Vec::new();
        };
        let identity = tls
            .identity
            .iter()
            .flat_map(|it| [Some(&it.certificate), it.key.as_ref()]);
        let token = match self {
            Self::Consul(consul) => consul.token_file.as_ref(),
            _ => None,
        };
        let files = identity.chain([tls.authorities.as_ref(), token]);
        files.flatten().cloned().collect()
    }

    /// True if a reload may pass the endpoints and credentials of `new` to the running clients.
    pub fn can_reload(&self, new: &Self) -> bool {
        match (self, new) {
            (Self::Managed(_), _) => false,
            (Self::Kubernetes(old), Self::Kubernetes(new)) => old.context() == new.context(),
            (Self::ZooKeeper(old), Self::ZooKeeper(new)) => old.chroot == new.chroot,
            _ => self.section() == new.section(),
        }
    }

    /// For an agent. The managed store has no endpoints until its supervisor sets them. Blocks
    /// briefly to read the TLS files; an error names the file.
    pub fn backend(&self) -> Result<Backend> {
        match self {
            Self::Etcd(etcd) => etcd.backend(),
            Self::Managed(_) => Ok(v3(EtcdServer::default())),
            Self::Consul(consul) => consul.backend(),
            Self::Kubernetes(kubernetes) => kubernetes.backend(),
            Self::ZooKeeper(zookeeper) => zookeeper.backend(),
        }
    }

    /// For a command, which has to query the agents of a managed store.
    pub async fn locate(&self, scope: &str) -> Result<Backend> {
        match self {
            Self::Managed(store) => pgherd_managed_store::locate(&store.access, scope)
                .await
                .map(v3),
            _ => self.backend(),
        }
    }
}

fn v3(server: EtcdServer) -> Backend {
    Backend::Etcd {
        api: EtcdApi::V3,
        server: server.shared(),
    }
}

/// A DCS given on the command line, which overrides the configured one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OtherDcs {
    pub kind: Kind,
    /// `host:port`. Empty for Kubernetes, whose address comes with the credentials.
    pub host: String,
    /// `None` keeps the configured namespace.
    pub namespace: Option<String>,
}

impl OtherDcs {
    /// Replaces the DCS sections, so that their credentials are not sent to another server.
    pub(super) fn apply(self, tree: &mut Map<String, Value>) {
        let section = self.kind.section();
        let keys = match self.kind {
            Kind::Etcd(_) | Kind::Managed | Kind::ZooKeeper => json!({"hosts": [self.host]}),
            Kind::Consul => json!({"host": self.host}),
            // The section tells which objects hold the cluster's state, so it is kept.
            Kind::Kubernetes => {
                let configured = tree.get(section).and_then(Value::as_object).cloned();
                if configured.is_none() {
                    // This is the key prefix of another DCS.
                    tree.remove("namespace");
                }
                let mut keys = configured.unwrap_or_default();
                keys.entry("labels").or_insert(json!({}));
                Value::Object(keys)
            }
        };
        tree.retain(|key, _| !Kind::is_section(key));
        tree.insert(section.to_owned(), keys);
        tree.extend(self.namespace.map(|it| ("namespace".to_owned(), it.into())));
    }
}

/// The section that a file has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Etcd(EtcdApi),
    Managed,
    Consul,
    Kubernetes,
    ZooKeeper,
}

impl Kind {
    const ALL: [Self; 6] = [
        Self::Etcd(EtcdApi::V3),
        Self::Etcd(EtcdApi::V2),
        Self::Managed,
        Self::Kubernetes,
        Self::Consul,
        Self::ZooKeeper,
    ];

    pub const fn section(self) -> &'static str {
        match self {
            Self::Etcd(api) => etcd3::name(api),
            Self::Managed => "store",
            Self::Consul => "consul",
            Self::Kubernetes => "kubernetes",
            Self::ZooKeeper => "zookeeper",
        }
    }

    pub fn is_section(key: &str) -> bool {
        Self::ALL.iter().any(|kind| kind.section() == key)
            || UNSUPPORTED.iter().any(|(name, _)| *name == key)
    }

    /// Never selects another DCS than Patroni would. Patroni uses the section whose name sorts
    /// first among those whose client library is installed, and does not know `store`.
    pub(super) fn of(root: &Section) -> Result<Option<Self>, SettingsError> {
        let is_present = |kind: &Self| root.raw(kind.section()).is_some();
        let mut present = Self::ALL.into_iter().filter(is_present);
        let kind = present.next();
        if let Some(used) = kind {
            present.try_for_each(|other| check_second(root, used, other))?;
        }
        for (other, hint) in UNSUPPORTED.iter().filter(|(it, _)| root.raw(it).is_some()) {
            check_unsupported(root, other, hint, kind)?;
        }
        Ok(kind)
    }
}

fn check_second(root: &Section, used: Kind, other: Kind) -> Result<(), SettingsError> {
    let name = used.section();
    let hint = match (used, other) {
        (Kind::Etcd(_), Kind::Kubernetes)
        | (Kind::Etcd(_) | Kind::Consul | Kind::Kubernetes, Kind::ZooKeeper) => {
            let warning = format!("ignored because {name} is also configured");
            root.warn(other.section(), &warning);
            return Ok(());
        }
        (_, Kind::Managed) => "keep store only if pgherd should run etcd itself",
        (_, Kind::Etcd(_)) => "keep only etcd3, or only etcd for the legacy v2 API",
        (_, Kind::Consul | Kind::Kubernetes | Kind::ZooKeeper) => {
            "keep only the section of the DCS that the other members use, because a different \
             leader lock causes split-brain"
        }
    };
    let message = err!("conflicts with the {name} section", hint = "{hint}");
    Err(root.error(other.section(), message))
}

/// A file that configures only an unsupported DCS is rejected, because the node would otherwise
/// start without knowing its cluster.
fn check_unsupported(
    root: &Section,
    other: &str,
    hint: &str,
    kind: Option<Kind>,
) -> Result<(), SettingsError> {
    let message = err!("this DCS is not supported", hint = "{hint}");
    let Some(used) = kind.map(Kind::section) else {
        return Err(root.error(other, message));
    };
    if other < used || kind == Some(Kind::Managed) {
        let message = err!(
            "this DCS is not supported, and Patroni prefers it to {used}, so this member might use \
             a different leader lock than its peers",
            hint = "remove this section if the cluster uses {used}"
        );
        return Err(root.error(other, message));
    }
    let warning = format!("ignored because {used} is also configured: this DCS is not supported");
    root.warn(other, &warning);
    Ok(())
}
