//! `postgresql.allowed_networks` and `postgresql.denied_networks`, which extend `pg_hba`.

use crate::findings::Section;
use ipnet::IpNet;
use pgherd_types::{Result, bail};
use serde_json::{Value, json};
use std::net::IpAddr;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Networks {
    pub allowed: Vec<IpNet>,
    pub denied: Vec<IpNet>,
}

/// An address without a prefix length is a single host.
pub fn network(text: &str) -> Result<IpNet, &'static str> {
    let text = text.trim();
    let parsed = text
        .parse()
        .or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    parsed.map_err(|_| "must be an IP address with an optional prefix length, such as 10.0.0.0/24")
}

impl Networks {
    pub(crate) fn read(section: &Section<'_>, before: &Self) -> Self {
        let list = |key, before: &Vec<IpNet>| {
            section.read(
                &[key],
                Vec::new(),
                before.clone(),
                "a list of networks",
                |value| {
                    value
                        .as_array()?
                        .iter()
                        .map(|it| Some(network(it.as_str()?).ok()?.trunc()))
                        .collect()
                },
            )
        };
        Self {
            allowed: list("allowed_networks", &before.allowed),
            denied: list("denied_networks", &before.denied),
        }
    }

    /// The lines of `pg_hba.conf`. An allowed network needs TLS if all other remote clients do.
    pub fn around(&self, pg_hba: &[String], replication_role: &str) -> Vec<String> {
        let remote = || {
            pg_hba.iter().filter(|line| {
                !["127.0.0.1", "::1/", "localhost", "reject"]
                    .iter()
                    .any(|it| line.contains(it))
            })
        };
        let has = |word| remote().any(|line| line.split_whitespace().any(|it| it == word));
        let kind = if has("hostssl") && !has("host") {
            "hostssl"
        } else {
            "host"
        };
        // `md5` also accepts SCRAM.
        let method = if has("md5") { "md5" } else { "scram-sha-256" };
        let denied = self
            .denied
            .iter()
            .map(|it| format!("host all,replication all {it} reject"));
        let role = replication_role.replace('"', "\"\"");
        let allowed = self.allowed.iter().flat_map(|it| {
            [
                format!("{kind} all all {it} {method}"),
                format!("{kind} replication \"{role}\" {it} {method}"),
            ]
        });
        denied
            .chain(pg_hba.iter().cloned())
            .chain(allowed)
            .collect()
    }

    /// The change of the dynamic configuration that stores both lists.
    pub fn patch(&self) -> Value {
        let list = |it: &[IpNet]| {
            (!it.is_empty()).then(|| Vec::from_iter(it.iter().map(IpNet::to_string)))
        };
        json!({"postgresql": {"allowed_networks": list(&self.allowed), "denied_networks": list(&self.denied)}})
    }

    pub fn allow(&mut self, network: IpNet) -> Result<()> {
        let network = network.trunc();
        self.denied.retain(|it| *it != network);
        if let Some(larger) = self.denied.iter().find(|it| it.contains(&network)) {
            bail!(
                "{network} is part of the denied network {larger}",
                hint = "change postgresql.denied_networks with pgherd edit-config"
            );
        }
        if !self.allowed.contains(&network) {
            self.allowed.push(network);
        }
        Ok(())
    }

    pub fn deny(&mut self, network: IpNet) {
        self.allowed.retain(|it| !network.contains(it));
        if !self.denied.contains(&network.trunc()) {
            self.denied.push(network.trunc());
        }
    }
}
