//! Checks the programs and files that the configuration needs, PostgreSQL's port, and the watchdog.

use super::{Diagnosis, Node, Report};
use crate::requirements;
use pgherd_conditions::Finding;
use pgherd_dynamic_config::DynamicConfig;
use pgherd_postgres::server::control_data::major_version;
use pgherd_types::{Cluster, FenceOrder, Severity, err};
use pgherd_watchdog::{Watchdog, Wish};
use std::io::ErrorKind;
use std::net::TcpListener;

pub fn check(node: &Node) -> Vec<Diagnosis> {
    [
        version(node),
        registration(node),
        port(node),
        watchdog(node),
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// Reports what the configuration needs and this host lacks. It works for any user, and on a host
/// where Patroni runs.
pub fn check_requirements(node: &Node, cluster: Option<&Cluster>, report: &mut Report) {
    let missing = requirements::missing(&node.agents, node.file, node.settings, cluster);
    for Finding { kind, error, .. } in missing {
        let diagnosis = [Diagnosis::from_hinted(error, kind.remedy).same_as(kind.id)];
        match kind.severity == Severity::Advice || kind.is_harmless_for(&node.settings.tags) {
            true => report.advise("host", diagnosis),
            false => report.add("host", diagnosis),
        }
    }
}

/// An earlier release, or a manual upgrade, may have left the old registration.
fn registration(node: &Node) -> Option<Diagnosis> {
    let version = major_version(&node.options.data_dir)?;
    let problem = pgherd_postgres::misregistration(&node.options, version)?;
    Some(Diagnosis::from_hinted(&problem, "remove the registration"))
}

fn version(node: &Node) -> Option<Diagnosis> {
    let data_version = std::fs::read_to_string(node.options.data_dir.join("PG_VERSION")).ok()?;
    let binary_version = node.options.binary_major_version()?;
    if data_version.trim().parse() == Ok(binary_version) {
        return None;
    }
    let message = format!(
        "the data directory was initialized by PostgreSQL {}, but the binaries are version {binary_version}",
        data_version.trim()
    );
    Some(Diagnosis::new(
        message,
        "correct postgresql.bin_dir or bin_dir_template; changing the major version requires `pgherd upgrade` or pg_upgrade",
    ))
}

/// If another server already listens on PostgreSQL's port, clients would reach that one.
fn port(node: &Node) -> Option<Diagnosis> {
    let postgresql = &node.settings.postgresql;
    let host = if postgresql.listen_addresses.contains('*') {
        "0.0.0.0"
    } else {
        postgresql.listen_addresses.split(',').next()?
    };
    let error = TcpListener::bind((host, postgresql.port)).err()?;
    if node.postgres_running {
        return None;
    }
    let address = format!("{host}:{}", postgresql.port);
    match error.kind() {
        ErrorKind::AddrInUse => Some(Diagnosis::new(
            format!("PostgreSQL's listen address {address} is in use by another process"),
            "stop that process and disable its service, or change postgresql.listen",
        )),
        _ => Some(Diagnosis::new(
            format!("could not bind PostgreSQL's listen address {address}: {error}"),
            "set postgresql.listen to an address of this host",
        )),
    }
}

fn watchdog(node: &Node) -> Option<Diagnosis> {
    let options = &node.settings.watchdog;
    let mut watchdog = Watchdog::new(options.clone());
    let settings = DynamicConfig::first(&node.settings.bootstrap.dcs)
        .unwrap_or_default()
        .settings;
    watchdog.check(&Wish {
        order: FenceOrder::Disarmed,
        ttl: settings.ttl,
        loop_wait: settings.loop_wait,
        paused: false,
    });
    let cause = watchdog.problem()?;
    if !watchdog.is_required() {
        return None;
    }
    let remedy = "make the watchdog device usable, or set watchdog.mode: automatic; until then this node cannot be promoted";
    Some(Diagnosis::new(
        err!(
            "the watchdog is required but cannot be used",
            source = cause
        ),
        remedy,
    ))
}
