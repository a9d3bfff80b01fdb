//! How applications reach a new cluster: its address and names, its database, and `pg_hba`.

use super::machine::Machine;
use clap::Args;
use ipnet::IpNet;
use pgherd_dynamic_config::network;
use pgherd_types::{Result, bail, err};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

/// PostgreSQL truncates a longer identifier.
const NAME_BYTES_MAX: usize = 63;
const LOOPBACK: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::LOCALHOST),
    IpAddr::V6(Ipv6Addr::LOCALHOST),
];
const RESERVED_NAMES: [&str; 6] = [
    "none",
    "postgres",
    "public",
    "replicator",
    "template0",
    "template1",
];

#[derive(Args, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[group(requires = "cluster", conflicts_with = "join")]
pub struct Access {
    /// An unused address in the members' subnet, which always leads to the primary.
    #[arg(long, value_name = "ADDRESS", value_parser = network)]
    pub virtual_ip: Option<IpNet>,
    /// Accept database connections only from these networks and from the members [default: from
    /// all addresses].
    #[arg(long, value_name = "NETWORK,...", value_delimiter = ',', value_parser = network)]
    pub allow: Vec<IpNet>,
    /// Names under which clients reach the cluster, for the certificates.
    #[arg(long = "host-name", value_name = "NAME,...", value_delimiter = ',')]
    pub host_names: Vec<String>,
    /// Create a role and a database with this name for the application.
    #[arg(long, conflicts_with = "from_backup", value_name = "NAME", value_parser = database_name)]
    pub database: Option<String>,
}

fn database_name(text: &str) -> Result<String> {
    if RESERVED_NAMES.contains(&text) || text.starts_with("pg_") {
        bail!(
            "this name is reserved",
            hint = "use the name of the application"
        );
    }
    if !(1..=NAME_BYTES_MAX).contains(&text.len())
        || text.contains(char::is_control)
        || text.trim() != text
    {
        bail!(
            "must have 1 to {NAME_BYTES_MAX} bytes, without control characters or surrounding spaces"
        );
    }
    Ok(text.to_owned())
}

impl Access {
    /// The section `virtual_ip` for this machine.
    pub fn virtual_ip<'a>(
        &self,
        mut machines: impl Iterator<Item = &'a Machine>,
    ) -> Result<Option<Value>> {
        let Some(given) = self.virtual_ip else {
            return Ok(None);
        };
        let address = given.addr();
        if let Some(owner) = machines.find(|it| it.host.parse() == Ok(address)) {
            bail!(
                "the virtual IP address {address} belongs to {}",
                owner.name,
                hint = "choose an unused address"
            );
        }
        let (interface, own_prefix_len) =
            pgherd_virtual_ip::find_subnet(address).ok_or_else(|| {
                err!(
                    "the virtual IP address {address} is in no subnet of this machine",
                    hint = "choose an unused address in the members' subnet, or use a load \
                            balancer"
                )
            })?;
        let prefix_len = match given.prefix_len() == given.max_prefix_len() {
            true => own_prefix_len,
            false => given.prefix_len(),
        };
        Ok(Some(
            json!({"address": format!("{address}/{prefix_len}"), "interface": interface}),
        ))
    }

    /// The allowed networks may also replicate, so that a member can be added there. `requires_tls`
    /// does not apply to loopback addresses.
    pub fn pg_hba(&self, members: &[Machine], requires_tls: bool) -> Result<Vec<String>> {
        let remote = if requires_tls { "hostssl" } else { "host" };
        let rule = |it: IpNet| match it.addr().is_loopback() {
            true => ("host", it.to_string()),
            false => (remote, it.to_string()),
        };
        let sources: Vec<_> = if self.allow.is_empty() {
            let loopback = LOOPBACK.into_iter().filter(|_| requires_tls);
            let loopback = loopback.map(|it| rule(it.into()));
            loopback.chain([(remote, "all".to_owned())]).collect()
        } else {
            self.networks(members)?.into_iter().map(rule).collect()
        };
        let mut lines = vec!["local all all peer".to_owned()];
        for database_and_role in ["all all", "replication replicator"] {
            let line =
                |(kind, it): &(_, _)| format!("{kind} {database_and_role} {it} scram-sha-256");
            lines.extend(sources.iter().map(line));
        }
        Ok(lines)
    }

    /// Members are listed by address, because a name in `pg_hba.conf` depends on reverse DNS.
    pub fn networks(&self, members: &[Machine]) -> Result<Vec<IpNet>> {
        let mut addresses = BTreeSet::from(LOOPBACK);
        // A client on the primary connects to the virtual IP address from that same address.
        addresses.extend(self.virtual_ip.map(|it| it.addr()));
        for member in members {
            for address in member.addresses()? {
                // This machine's own name may resolve to a loopback address.
                addresses.extend(source_address(address));
                addresses.insert(address);
            }
        }
        addresses.retain(|address: &IpAddr| !self.allow.iter().any(|it| it.contains(address)));
        let allowed = self.allow.iter().map(IpNet::trunc);
        Ok(allowed
            .chain(addresses.into_iter().map(IpNet::from))
            .collect())
    }
}

/// The address from which this machine would connect. No packet is sent.
fn source_address(destination: IpAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind(if destination.is_ipv4() {
        "0.0.0.0:0"
    } else {
        "[::]:0"
    })
    .ok()?;
    socket.connect((destination, 1)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_outside_the_allowed_networks_can_replicate() {
        let is_excluded = |access: &Access, address: &str| {
            let lines = access
                .pg_hba(&[Machine::parse("a=127.0.2.1").unwrap()], true)
                .unwrap();
            let mut options = pgherd_postgres::PostgresOptions::new("a".into(), "", "".as_ref());
            (options.pg_hba, options.replication.username) = (lines, Some("replicator".to_owned()));
            !pgherd_postgres::admits_member(&options, "{}", address)
        };
        let mut access = Access::default();
        assert!(!is_excluded(&access, "127.0.2.2"));
        access.allow.push(network("127.0.1.7/24").unwrap());
        assert!(is_excluded(&access, "127.0.2.2"));
        access.virtual_ip = network("127.0.3.1/24").ok();
        for admitted in ["127.0.2.1", "127.0.3.1", "127.0.1.200", "::1"] {
            assert!(!is_excluded(&access, admitted), "{admitted}");
        }
    }
}
