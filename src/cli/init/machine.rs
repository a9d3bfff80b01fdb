//! The name and address of one machine of a cluster.

use super::listener::Listener;
use pgherd_node_config::address::{host_port, is_wildcard};
use pgherd_types::{HostPort, Result, err};
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, ToSocketAddrs};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    pub name: String,
    pub host: String,
    pub rest_port: u16,
    /// Known only for the machine that is being configured.
    #[serde(skip)]
    pub site: Option<String>,
}

impl Machine {
    /// Parses `NAME` or `NAME=HOST[:PORT]`, like an entry of `store.members`.
    pub fn parse(entry: &str) -> Result<Self> {
        Self::parse_with_port(entry, Listener::RestApi.default_port())
    }

    /// `rest_port` applies if the entry has no port.
    pub fn parse_with_port(entry: &str, rest_port: u16) -> Result<Self> {
        let (name, address) = entry.split_once('=').unwrap_or((entry, entry));
        let HostPort { host, port } = host_port(address, Some(rest_port))?;
        if host.contains(':') {
            return Err("the managed store needs a host name in place of an IPv6 address".into());
        }
        let is_plain = |text: &str| {
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || ".-_".contains(c);
            !text.is_empty() && text.chars().all(is_allowed)
        };
        let name = name.trim().to_owned();
        if !is_plain(&name) || !is_plain(&host) || is_wildcard(&host) {
            return Err("must be NAME or NAME=HOST, such as pg1=10.0.0.1".into());
        }
        Ok(Self {
            name,
            host,
            rest_port: port,
            site: None,
        })
    }

    /// The entry for `store.members`.
    pub fn entry(&self) -> String {
        format!("{}={}:{}", self.name, self.host, self.rest_port)
    }

    pub fn addresses(&self) -> Result<Vec<IpAddr>> {
        let Self { name, host, .. } = self;
        let resolved = (host.as_str(), 0).to_socket_addrs().map_err(|e| {
            err!(
                "could not resolve {host}, the host of {name}",
                source = e,
                hint = "correct the name, or use an address"
            )
        })?;
        Ok(resolved.map(|it| it.ip()).collect())
    }
}
