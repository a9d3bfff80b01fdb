//! Checks that the advertised addresses are reachable by other members.

use super::{Diagnosis, other_members};
use pgherd_dcs::is_loopback;
use pgherd_node_config::address::host_port;
use pgherd_node_config::store::Store;
use pgherd_node_config::{NodeSettings, WitnessSettings};
use pgherd_types::{Cluster, HostPort};
use std::time::Duration;
use tokio::net::lookup_host;
use tokio::time::timeout;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

pub async fn check(settings: &NodeSettings, cluster: Option<&Cluster>) -> Vec<Diagnosis> {
    let addresses = [
        ("restapi.connect_address", &settings.restapi.connect_address),
        (
            "postgresql.connect_address",
            &settings.postgresql.connect_address,
        ),
    ];
    let has_member_elsewhere = other_members(settings, cluster)
        .filter_map(|member| member.doc.endpoint())
        .any(|(host, _)| !is_loopback(&host));
    let has_dcs_elsewhere = settings.dcs.is_remote();
    let has_store_elsewhere = settings.dcs.managed().is_some_and(has_other_machines);
    problems(
        &addresses,
        has_member_elsewhere || has_dcs_elsewhere || has_store_elsewhere,
    )
    .await
}

pub async fn check_witness(settings: &WitnessSettings) -> Vec<Diagnosis> {
    let address = ("restapi.connect_address", &settings.restapi.connect_address);
    problems(&[address], has_other_machines(&settings.store)).await
}

pub async fn resolves_to_loopback(host: &str) -> bool {
    match timeout(LOOKUP_TIMEOUT, lookup_host((host, 0))).await {
        Ok(Ok(mut addresses)) => addresses.all(|address| address.ip().is_loopback()),
        _ => false,
    }
}

fn has_other_machines(store: &Store) -> bool {
    let mut members = store.access.members.iter();
    members.any(|it| host_port(&it.address, None).is_ok_and(|it| !is_loopback(&it.host)))
}

/// If the whole cluster runs on one machine, loopback addresses are correct.
async fn problems(addresses: &[(&str, &HostPort)], uses_other_machines: bool) -> Vec<Diagnosis> {
    let mut problems = Vec::new();
    for (key, address) in addresses {
        let lookup = lookup_host((address.host.as_str(), address.port));
        let has_address = matches!(timeout(LOOKUP_TIMEOUT, lookup).await, Ok(Ok(_)));
        if uses_other_machines && is_loopback(&address.host) {
            let message =
                format!("{key} is {address}, a loopback address that other hosts cannot reach");
            problems.push(Diagnosis::new(
                message,
                format!("set {key} to an address that the other members can reach"),
            ));
        } else if !has_address {
            let message = format!("could not resolve host name {} in {key}", address.host);
            problems.push(Diagnosis::new(
                message,
                "add the name to DNS or to /etc/hosts on all servers, or use an IP address",
            ));
        }
    }
    problems
}
