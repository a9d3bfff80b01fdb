//! Checks that this machine can run its member of the managed store: the etcd binary, the ports and
//! the addresses.

use super::addresses::resolves_to_loopback;
use super::{Diagnosis, Report};
use futures_util::future::join_all;
use pgherd_dcs::{is_loopback, revokes_live_leases};
use pgherd_managed_store::{Agent, MemberOptions, binary_version, find_etcd};
use pgherd_node_config::address::host_port;
use std::io::ErrorKind;
use std::net::TcpListener;

/// `is_serving` means that the local etcd is known to be healthy.
pub async fn check(options: &MemberOptions, is_serving: bool, report: &mut Report) {
    let listed = options.access.listed();
    let is_listed = listed.iter().any(|agent| agent.name == options.name);
    report.add("store", loopback_addresses(options, is_listed).await);
    if !is_listed {
        return;
    }
    // An unusable binary is reported with the configuration.
    if let Ok(version) = binary_version(&options.binary)
        && let Some(note) = lease_bug(&version.to_string(), listed.len())
    {
        report.note("store", note);
    }
    if !is_serving {
        report.add("store", ports(options));
    }
}

/// The bug needs a second member that takes over as etcd's leader.
fn lease_bug(version: &str, members: usize) -> Option<String> {
    (members > 1 && revokes_live_leases(version)).then(|| {
        format!(
            "etcd {version} can revoke live leases after a disk stall; pgherd avoids that by \
             killing etcd when its disk hangs, and etcd 3.4.31 and 3.5.13 have a fix"
        )
    })
}

fn ports(options: &MemberOptions) -> Vec<Diagnosis> {
    let host = options.listen_host();
    let problem = |port: u16| {
        let error = TcpListener::bind((host, port)).err()?;
        Some(match error.kind() {
            ErrorKind::AddrInUse => Diagnosis::new(
                format!("etcd's address {host}:{port} is in use by another process"),
                "stop that process, or change store.port; etcd uses that port and the next one",
            ),
            _ => Diagnosis::new(
                format!("could not bind etcd's address {host}:{port}: {error}"),
                "set restapi.listen to an address of this host, and store.port to 1024 or higher",
            ),
        })
    };
    let problems: Vec<_> = [options.port, options.port + 1]
        .into_iter()
        .filter_map(problem)
        .collect();
    // The process may be this node's etcd, which another user cannot find.
    let is_hidden = options
        .directory
        .read_dir()
        .is_err_and(|e| e.kind() == ErrorKind::PermissionDenied);
    match is_hidden || find_etcd(&options.etcd_data_dir()).is_some() {
        true => Vec::new(),
        false => problems,
    }
}

/// Loopback addresses are correct only if all members run on one machine.
async fn loopback_addresses(options: &MemberOptions, is_listed: bool) -> Vec<Diagnosis> {
    let is_local = async |agent: &Agent| {
        let host = host_port(&agent.address, None)
            .map(|it| it.host)
            .unwrap_or_default();
        // Debian resolves a machine's own name to 127.0.1.1, which other machines do not see.
        let is_own = agent.name == options.name;
        is_loopback(&host) || (!is_own && resolves_to_loopback(&host).await)
    };
    let members = &options.access.members;
    let located = members
        .iter()
        .zip(join_all(members.iter().map(is_local)).await);
    let (local, remote): (Vec<_>, Vec<_>) = located.partition(|(_, is_local)| *is_local);
    if remote.iter().all(|(agent, _)| agent.name == options.name) {
        return Vec::new();
    }
    let problem = |subject: String, key: &str| {
        Diagnosis::new(
            format!(
                "{subject}, which is a loopback address, but the store has members on other machines"
            ),
            format!("set {key} to an address that all members can reach"),
        )
    };
    let of_entry = |(Agent { name, address }, _): (&Agent, bool)| {
        problem(
            format!("store.members lists {name} at {address}"),
            "that entry",
        )
    };
    let mut problems: Vec<_> = local.into_iter().map(of_entry).collect();
    let host = options.listen_host();
    if is_listed && resolves_to_loopback(host).await {
        problems.push(problem(format!("etcd listens on {host}"), "restapi.listen"));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::store::tests::options;

    #[test]
    fn the_lease_bug_is_noted_for_an_old_version_with_several_members() {
        assert!(lease_bug("3.4.23", 3).is_some());
        assert_eq!(lease_bug("3.4.23", 1), None);
        assert_eq!(lease_bug("3.5.16", 3), None);
    }

    /// No connection is made to these addresses.
    #[actix_rt::test]
    async fn loopback_addresses_are_reported_only_beside_other_machines() {
        let count = async |hosts: [&str; 3], listen: &str| {
            let mut options = options(&hosts);
            options.listen_host = Some(listen.to_owned());
            loopback_addresses(&options, true).await.len()
        };
        let (local, remote) = ("127.0.0.1", "192.0.2.1");
        assert_eq!(count([local; 3], local).await, 0);
        assert_eq!(count([remote; 3], remote).await, 0);
        assert_eq!(count([remote; 3], local).await, 1);
        assert_eq!(count([remote, local, remote], remote).await, 1);
    }
}
