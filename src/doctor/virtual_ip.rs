//! Checks that this node can configure its virtual IP addresses, and holds none of another leader.

use super::{Diagnosis, Node};
use pgherd_types::{AddressRole, Cluster, VirtualIp};

pub fn check(node: &Node) -> Vec<Diagnosis> {
    let addresses = &node.settings.virtual_ips;
    let missing = addresses
        .iter()
        .filter(|ip| !pgherd_virtual_ip::exists(&ip.interface))
        .map(|ip| {
            Diagnosis::new(
                format!(
                    "interface {} for virtual IP address {ip} does not exist",
                    ip.interface
                ),
                "correct virtual_ip.interface; `ip link` lists the interfaces",
            )
        });
    let rights = rights(node).filter(|_| !addresses.is_empty());
    missing.chain(rights).collect()
}

/// Finds addresses of the leader that are still on this server although another member is the
/// leader.
pub fn check_leftovers(node: &Node, cluster: Option<&Cluster>) -> Vec<Diagnosis> {
    let leader = cluster.and_then(|cluster| cluster.leader.as_ref());
    let Some(leader) = leader.filter(|leader| leader.name != node.settings.name) else {
        return Vec::new();
    };
    let problem = |ip: &VirtualIp| {
        Diagnosis::new(
            format!(
                "this server has the leader's virtual IP address {}, but the leader is {}: clients may reach the wrong server",
                ip.address, leader.name
            ),
            "start pgherd on this server, which removes the address",
        )
    };
    let addresses = node.settings.virtual_ips.iter();
    addresses
        .filter(|ip| ip.role == AddressRole::Primary && pgherd_virtual_ip::is_present(ip))
        .map(problem)
        .collect()
}

/// Inspects the guard process, which has the agent's capabilities. Without a running agent they are
/// unknown, because this command runs with different ones.
fn rights(node: &Node) -> Option<Diagnosis> {
    let guard = pgherd_guard::holder(&node.options.state_dir())?;
    let rights = pgherd_virtual_ip::rights_of(guard)?;
    let lacks = match (rights.changes_addresses, rights.announces) {
        (false, _) => "CAP_NET_ADMIN: it cannot add virtual IP addresses",
        (true, false) => "CAP_NET_RAW: it cannot announce virtual IP addresses",
        (true, true) => return None,
    };
    Some(Diagnosis::new(
        format!("pgherd is running without {lacks}"),
        "restart pgherd with the supplied systemd unit, or add AmbientCapabilities=CAP_NET_ADMIN CAP_NET_RAW to yours; a container must also be granted both",
    ))
}
