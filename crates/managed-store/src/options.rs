//! The configuration of the managed store.

use crate::secret::Secret;
use pgherd_membership::Data;
use pgherd_tls::ClientFiles;
use pgherd_types::{MemberRecords, Result, bail};
use std::path::PathBuf;

/// Distributions start their own etcd on 2379 and 2380.
pub const DEFAULT_PORT: u16 = 2479;
/// The name is distinctive, because pgherd deletes this directory.
pub(crate) const ETCD_DATA_DIR: &str = "pgherd-etcd";
const LOOPBACK: &str = "127.0.0.1";

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Agent {
    pub name: String,
    /// `host:port` of its REST API.
    pub address: String,
}

/// What both agents and commands need in order to find the store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Access {
    /// Empty for a single node, whose etcd listens only on the loopback interface.
    pub members: Vec<Agent>,
    /// `None` for a single node that generates its own.
    pub secret: Option<Secret>,
    /// The agent that the configuration file belongs to, and the directory of its store files.
    pub own: Option<(Agent, PathBuf)>,
    /// The client certificate for the REST APIs, if they use HTTPS.
    pub https: Option<ClientFiles>,
}

impl Access {
    /// The agents that run etcd.
    pub fn listed(&self) -> Vec<Agent> {
        match (&self.own, self.members.is_empty()) {
            (Some((own, _)), true) => vec![own.clone()],
            _ => self.members.clone(),
        }
    }

    /// Applies the voters that operators have added or removed. A record takes precedence over
    /// `store.members`, which may be years old.
    pub fn apply(&mut self, records: &MemberRecords) {
        if self.members.is_empty() {
            return;
        }
        for (name, record) in records.by_name.iter().filter(|(_, it)| it.voter.is_some()) {
            self.members.retain(|it| it.name != name.as_str());
            let address = record
                .address
                .clone()
                .filter(|_| record.voter == Some(true));
            self.members.extend(address.map(|address| Agent {
                name: name.to_string(),
                address,
            }));
        }
    }

    pub fn rest_url(&self, agent: &Agent) -> String {
        let scheme = self.https.as_ref().map_or("http", |_| "https");
        format!("{scheme}://{}", agent.address)
    }
}

/// What an agent needs in order to run etcd.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberOptions {
    pub access: Access,
    pub namespace: String,
    pub scope: String,
    pub name: String,
    pub site: Option<String>,
    /// The directory of pgherd's own files.
    pub directory: PathBuf,
    /// The parent of etcd's data directory.
    pub data_dir: PathBuf,
    pub binary: PathBuf,
    /// The host that other nodes connect to.
    pub host: String,
    /// A name or an address; `None` for all addresses.
    pub listen_host: Option<String>,
    /// The client port. Peers use the next one.
    pub port: u16,
    /// The section `ctl` for patronictl, without its certificates.
    pub ctl: serde_json::Value,
}

impl MemberOptions {
    pub fn etcd_data_dir(&self) -> PathBuf {
        self.data_dir.join(ETCD_DATA_DIR)
    }

    pub(crate) fn host(&self) -> &str {
        match self.access.members.is_empty() {
            true => LOOPBACK,
            false => &self.host,
        }
    }

    pub fn listen_host(&self) -> &str {
        match self.access.members.is_empty() {
            true => LOOPBACK,
            false => self.listen_host.as_deref().unwrap_or("0.0.0.0"),
        }
    }

    pub(crate) fn certificate_hosts(&self) -> Vec<String> {
        let mut hosts = vec![self.host().to_owned(), LOOPBACK.to_owned()];
        hosts.dedup();
        hosts
    }

    pub(crate) fn client_url(&self) -> String {
        format!("https://{}:{}", self.host(), self.port)
    }

    pub(crate) fn peer_url(&self) -> String {
        format!("https://{}:{}", self.host(), self.port + 1)
    }

    /// Behind NAT a node may be unable to reach itself at its public address.
    pub(crate) fn local_url(&self) -> String {
        match self.listen_host {
            None => format!("https://{LOOPBACK}:{}", self.port),
            Some(_) => self.client_url(),
        }
    }

    /// These options with the reloadable keys of `new`. `members` is the size of the store. A typing
    /// error in the secret must not cut a running primary off from the store.
    pub fn reloaded(&self, new: &Self, members: usize) -> Result<Self> {
        new.check_size(members)?;
        let is_accepted = match (&self.access.secret, &new.access.secret) {
            (Some(old), Some(new)) => old.accepts(new),
            (old, new) => old == new,
        };
        if members > 1 && !is_accepted {
            bail!(
                "store.secret cannot be changed by a reload while the store has several members",
                hint = "use pgherd rotate, or restart pgherd on all nodes in maintenance mode"
            );
        }
        let https = match (&self.access.https, &new.access.https) {
            (Some(_), Some(_)) => &new.access.https,
            _ => &self.access.https,
        };
        Ok(Self {
            access: Access {
                members: new.access.members.clone(),
                secret: new.access.secret.clone(),
                own: self.access.own.clone(),
                https: https.clone(),
            },
            binary: new.binary.clone(),
            ctl: new.ctl.clone(),
            ..self.clone()
        })
    }

    /// A copy of a machine that was turned into a cluster of its own must not use the original store.
    pub(crate) fn check_owner(&self, data: &Data, members: usize) -> Result<()> {
        match data {
            Data::Claimed(owner)
                if owner.name != self.name && members > 1 && self.access.listed().len() == 1 =>
            {
                bail!(
                    "{} belongs to {}, a member of a store with {members} members",
                    self.etcd_data_dir().display(),
                    owner.name,
                    hint = "if this machine is a copy, delete that directory and {}, and generate \
                            a new store.secret",
                    self.directory.display()
                )
            }
            _ => Ok(()),
        }
    }

    /// Without a list, etcd would move to the loopback interface and lose its peers.
    pub(crate) fn check_size(&self, members: usize) -> Result<()> {
        if members > 1 && self.access.members.is_empty() {
            bail!(
                "store.members is not set, but the store has {members} members",
                hint = "list them, or list only this node and remove the others with pgherd store \
                        remove"
            );
        }
        Ok(())
    }
}
