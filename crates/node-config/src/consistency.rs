//! Checks that involve several sections.

use super::bootstrap::Bootstrap;
use super::error::SettingsError;
use super::postgresql::Postgresql;
use super::restapi::RestApi;
use super::section::Section;
use super::virtual_ip;
use pgherd_dynamic_config::DynamicConfig;
use pgherd_postgres::{Location, RepositoryOptions};
use pgherd_types::{Error, VirtualIp, err};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Checks the section `backup` against the others.
pub fn check_backup(
    root: &Section,
    backup: &RepositoryOptions,
    bootstrap: &Bootstrap,
    postgresql: &Postgresql,
) -> Result<(), SettingsError> {
    let error = |message: &Error| Err(root.error("backup", message));
    if bootstrap
        .from_backup
        .as_ref()
        .is_some_and(|it| it.repository.location.is_same(&backup.location))
    {
        return error(&err!(
            "has the repository of bootstrap.from_backup, but a copy must not write into that of its source",
            hint = "use another directory or path; if this cluster exists and replaces its source, remove bootstrap.from_backup"
        ));
    }
    if matches!(&backup.location, Location::Directory(dir) if dir.starts_with(&postgresql.data_dir))
    {
        return error(&err!(
            "the repository must not be inside the data directory"
        ));
    }
    let initial = DynamicConfig::first(&bootstrap.dcs)
        .unwrap_or_default()
        .postgresql
        .parameters;
    let local = postgresql
        .parameters
        .iter()
        .map(|(name, value)| (name, value));
    for (name, value) in local.chain(&initial) {
        if ["archive_command", "archive_library"].contains(&name.to_lowercase().as_str())
            && !value.is_empty()
        {
            return error(&err!(
                "cannot be combined with the parameter {name}, because pgherd configures archiving",
                hint = "remove one of them"
            ));
        }
    }
    Ok(())
}

/// Checks the virtual addresses against this node's own advertised and listen addresses.
pub fn check_virtual_ips(
    root: &Section,
    virtual_ips: &[VirtualIp],
    restapi: &RestApi,
    postgresql: &Postgresql,
) -> Result<(), SettingsError> {
    let own = [
        ("restapi.connect_address", &restapi.connect_address.host),
        (
            "postgresql.connect_address",
            &postgresql.connect_address.host,
        ),
    ];
    for ip in virtual_ips {
        let stays = own
            .iter()
            .find(|(_, host)| host.parse::<IpAddr>() == Ok(ip.address));
        if let Some((key, _)) = stays {
            let message = err!(
                "{} is also {key}, which must stay with this node",
                ip.address,
                hint = "choose a different virtual IP address"
            );
            return Err(root.error(virtual_ip::KEY, message));
        }
        if !listens(&postgresql.listen_addresses, ip.address) {
            let message = err!(
                "PostgreSQL does not listen on {}",
                ip.address,
                hint = "use `*` as the host in postgresql.listen"
            );
            root.warn(virtual_ip::KEY, &message);
        }
    }
    Ok(())
}

/// `hosts` has the form of `listen_addresses`.
fn listens(hosts: &str, address: IpAddr) -> bool {
    let every = match address {
        IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    let includes = |host: &str| {
        let host = host.trim();
        host == "*"
            || host
                .parse::<IpAddr>()
                .is_ok_and(|host| host == every || host == address)
    };
    hosts.split(',').any(includes)
}
