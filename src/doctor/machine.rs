//! Checks the PostgreSQL binaries and port, and the watchdog.

use super::{Diagnosis, Node};
use pgherd_postgres::server::control_data::major_version;
use pgherd_types::{FenceOrder, err};
use pgherd_watchdog::{Watchdog, Wish};
use std::io::ErrorKind;
use std::net::TcpListener;

/// The binaries that the agent runs.
const PROGRAMS: [&str; 6] = [
    "postgres",
    "initdb",
    "pg_basebackup",
    "pg_controldata",
    "pg_rewind",
    "pg_waldump",
];

pub fn check(node: &Node) -> Vec<Diagnosis> {
    [
        programs(node),
        version(node),
        registration(node),
        port(node),
        watchdog(node),
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn programs(node: &Node) -> Option<Diagnosis> {
    let missing: Vec<_> = PROGRAMS
        .into_iter()
        .filter(|name| {
            !pgherd_postgres::is_executable(&node.options.program(name).to_string_lossy())
        })
        .collect();
    let directory = node
        .options
        .current_bin_dir()
        .map_or("PATH".to_owned(), |directory| {
            directory.display().to_string()
        });
    let message = format!(
        "PostgreSQL binaries are missing or not executable in {directory}: {}",
        missing.join(", ")
    );
    let remedy = "install the PostgreSQL server package, and set postgresql.bin_dir to the directory of its binaries";
    (!missing.is_empty()).then(|| Diagnosis::new(message, remedy))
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
    let settings = pgherd_dynamic_config::DynamicConfig::first(&node.settings.bootstrap.dcs)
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
