//! The ports of one machine.

use super::host::Host;
use super::listener::Listener;
use super::machine::Machine;
use clap::Args;
use pgherd_types::{Result, bail, err};
use serde_json::Value;
use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;
use tokio::net::TcpSocket;

#[derive(Args)]
#[group(requires = "cluster")]
pub struct Ports {
    /// Port of PostgreSQL [default: the port in the join token, or 5432, or the next free one if
    /// another cluster of this machine has it].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// Port of the REST API, on each machine whose entry has no :PORT [default: 8008, or the next one
    /// that is free on this machine].
    #[arg(long, value_name = "PORT", conflicts_with = "join", value_parser = clap::value_parser!(u16).range(1..))]
    rest_port: Option<u16>,
    /// Port of the managed store, which also uses the next one [default: the port in the join token
    /// or 2479, or the next free pair].
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..65535))]
    store_port: Option<u16>,
}

/// A repeated command keeps the ports that the first one has chosen.
impl Ports {
    /// Only another cluster moves the default. The distribution's instance should be disabled instead.
    pub fn default_of_postgres(host: &Host, is_adopted: bool) -> u16 {
        let usual = Listener::Postgres.default_port();
        match Listener::Postgres.port_in(&host.existing) {
            Some(port) => port,
            None if is_adopted || host.user_of(usual).is_none() => usual,
            None => first_free(Listener::Postgres, usual, host, &[]),
        }
    }

    /// Parses an entry of `--members` or `--witness`.
    pub fn machine(&self, entry: &str, host: &Host) -> Result<Machine> {
        let usual = Machine::parse(entry)?;
        let listed = host.existing["store"]["members"].as_array().into_iter();
        let mut listed = listed
            .flatten()
            .filter_map(|it| Machine::parse(it.as_str()?).ok());
        let chosen = || Some(listed.find(|it| it.name == usual.name)?.rest_port);
        let port = self.rest_port.or_else(chosen).unwrap_or_else(|| {
            let taken = Vec::from_iter(self.port);
            first_free(
                Listener::RestApi,
                Listener::RestApi.default_port(),
                host,
                &taken,
            )
        });
        Machine::parse_with_port(entry, port)
    }

    /// The machines of a cluster learn each other's port of the store, so each can have its own.
    pub fn of_store(&self, in_token: Option<u16>, host: &Host, taken: &[u16]) -> u16 {
        let preferred = in_token.unwrap_or(Listener::Store.default_port());
        (self.store_port.or(Listener::Store.port_in(&host.existing)))
            .unwrap_or_else(|| first_free(Listener::Store, preferred, host, taken))
    }
}

/// The first usable port from `preferred` on, other than those in `taken`.
fn first_free(listener: Listener, preferred: u16, host: &Host, taken: &[u16]) -> u16 {
    let is_free =
        |port| !taken.contains(&port) && host.user_of(port).is_none() && bind(port).is_ok();
    let mut candidates = preferred..u16::MAX;
    (candidates.find(|it| listener.ports(*it).all(is_free))).unwrap_or(preferred)
}

fn require_port(listener: Listener, port: u16, host: &Host) -> Result<()> {
    let hint = match listener {
        Listener::Postgres => "choose another port with --port",
        Listener::Store => "choose another port with --store-port",
        Listener::RestApi => {
            "the other machines must know this port, so choose another one where the join token \
             is created, as NAME=HOST:PORT or with --rest-port"
        }
    };
    if let Some(other) = host.user_of(port) {
        bail!("port {port} belongs to {other}", hint = "{hint}");
    }
    bind(port).map_err(|e| match (e.kind(), listener) {
        (ErrorKind::AddrInUse, Listener::Postgres) => err!(
            "port {port} is in use, probably by the distribution's own PostgreSQL instance",
            hint = "if that instance is not needed, run sudo systemctl disable --now postgresql; \
                    otherwise {hint}"
        ),
        (ErrorKind::AddrInUse, _) => err!("port {port} is in use", hint = "{hint}"),
        _ => err!("could not listen on port {port}", source = e),
    })
}

/// Checks the ports of a new configuration. An adopted server already listens on its port.
pub fn require_free(tree: &Value, host: &Host, is_adopted: bool) -> Result<()> {
    let mut own = Vec::new();
    for listener in Listener::ALL {
        for port in (listener.port_in(tree).into_iter()).flat_map(|it| listener.ports(it)) {
            if own.contains(&port) {
                bail!(
                    "port {port} would be used twice",
                    hint =
                        "PostgreSQL and the REST API need one port each, and the store needs two"
                );
            }
            own.push(port);
            if !(is_adopted && listener == Listener::Postgres) {
                require_port(listener, port, host)?;
            }
        }
    }
    Ok(())
}

/// Names the ports of a configuration, for the firewall.
pub fn describe(tree: &Value) -> String {
    let describe = |listener: Listener| {
        let port = listener.port_in(tree)?;
        Some(match listener {
            Listener::Postgres => format!("{port} for PostgreSQL"),
            Listener::RestApi => format!("{port} for the REST API"),
            Listener::Store => format!("{port} and {} for the store", port.saturating_add(1)),
        })
    };
    Vec::from_iter(Listener::ALL.into_iter().filter_map(describe)).join(", ")
}

/// The socket does not listen, so it disturbs neither a server that starts nor another check.
fn bind(port: u16) -> io::Result<()> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv4Addr::UNSPECIFIED, port).into())
}
