//! The connection string with which an application reaches the primary.

use super::console::{Outcome, Stop, Verdict};
use super::drivers::{self, Connection, Driver};
use super::session::Session;
use pgherd_agent::wire::postgres_options;
use pgherd_node_config::rotation::SharedSecret;
use pgherd_node_config::{DatabaseCredentials, NodeSettings};
use pgherd_postgres::cached_config;
use pgherd_sql_client::client::{ClientConnection, ClientLogin};
use std::collections::BTreeMap;

use pgherd_types::{AddressRole, HostPort, Result, VirtualIp, bail, err};

pub const VERIFICATION: &str = "sslmode=verify-full sslrootcert=pgherd-ca.crt";
/// `docs/operate/clients.md` explains them.
const TIMEOUTS: &str = "connect_timeout=2 tcp_user_timeout=5000 keepalives_idle=1 keepalives_interval=1 keepalives_count=3";

pub async fn print_dsn(session: &Session<'_>, scope: &str, driver: Driver, next: bool) -> Outcome {
    let settings = local_member(session, scope)?;
    let role = settings.postgresql.application.as_ref().ok_or_else(|| {
        err!(
            "the cluster was created without init --database",
            hint = "create a role and a database of the same name, and set \
                    postgresql.authentication.application"
        )
    })?;
    let password = if next {
        let rotation = settings
            .rotation
            .as_ref()
            .filter(|it| it.next_command().is_some());
        let prepared = rotation.and_then(|it| it.values.get(&SharedSecret::Application));
        Some(
            prepared
                .ok_or_else(|| {
                    err!(
                        "no new password has been prepared",
                        hint = "run pgherd rotate first"
                    )
                })?
                .as_str(),
        )
    } else {
        verify_password(&settings, role).await?;
        role.password.as_ref().map(|it| it.expose())
    };
    let endpoints = endpoints(session, &settings).await;
    let mut parts = Vec::new();
    if settings.postgresql.tls.is_some()
        && !cached_config(&postgres_options(&settings)).overrides_managed_tls()
    {
        session
            .console
            .print_error("Save the output of `pgherd tls ca` as pgherd-ca.crt on the client.");
        parts.push(VERIFICATION);
    }
    parts.push(TIMEOUTS);
    let defaults = parts
        .iter()
        .flat_map(|it| it.split(' '))
        .filter_map(|it| it.split_once('='));
    let mut keywords = Vec::from_iter(defaults);
    for (keyword, value) in &role.extra {
        keywords.retain(|(default, _)| default != keyword);
        keywords.push((keyword, value));
    }
    let connection = Connection {
        endpoints,
        user: &role.username,
        password,
        keywords,
    };
    session.console.print(connection.format(driver))?;
    Ok(Verdict::Done)
}

/// Only a rejected password is an error, because the local server may be down.
async fn verify_password(settings: &NodeSettings, role: &DatabaseCredentials) -> Result<(), Stop> {
    let login = ClientLogin {
        user: role.username.clone(),
        password: role.password.as_ref().map(|it| it.expose().to_owned()),
        database: role.username.clone(),
        application_name: "pgherd dsn",
        keywords: BTreeMap::new(),
    };
    let HostPort { host, port } = &settings.postgresql.connect_address;
    match ClientConnection::open(host, *port, &login).await {
        Err(error) if error.is_wrong_password() => bail!(
            "PostgreSQL rejects the configured password of {}, which has probably been changed in SQL",
            role.username,
            hint = "update postgresql.authentication.application.password on every member, or generate a new password with pgherd rotate"
        ),
        _ => Ok(()),
    }
}

pub fn local_member(session: &Session<'_>, scope: &str) -> Result<NodeSettings, Stop> {
    session.local_member(scope).ok_or_else(|| {
        Stop::Error(err!(
            "the configuration file is not a valid file of a database server",
            hint = "run this command on a member, where pgherd check validates the file"
        ))
    })
}

/// The keywords that select the primary.
pub async fn route(session: &Session<'_>, settings: &NodeSettings) -> String {
    drivers::keyword_form(drivers::route(&endpoints(session, settings).await))
}

/// The primary's virtual IP address, or else the registered members.
async fn endpoints(session: &Session<'_>, settings: &NodeSettings) -> Vec<HostPort> {
    let all = match primary_address(settings) {
        Some(ip) => vec![(ip.address.to_string(), settings.postgresql.port)],
        None => members(session, settings).await,
    };
    all.into_iter()
        .map(|(host, port)| HostPort { host, port })
        .collect()
}

fn primary_address(settings: &NodeSettings) -> Option<&VirtualIp> {
    settings
        .virtual_ips
        .iter()
        .find(|ip| ip.role == AddressRole::Primary)
}

async fn members(session: &Session<'_>, settings: &NodeSettings) -> Vec<(String, u16)> {
    let cluster = session.cluster(&settings.scope).await;
    let members = cluster.iter().flat_map(|cluster| cluster.members.values());
    let mut endpoints: Vec<_> = members.filter_map(|member| member.doc.endpoint()).collect();
    if endpoints.is_empty() {
        session.console.warn(err!(
            "could not read the members from the DCS",
            hint = "add the other hosts to the connection string"
        ));
        let own = &settings.postgresql.connect_address;
        endpoints.push((own.host.clone(), own.port));
    } else {
        session
            .console
            .print_error("The connection string lists the members that are running now.");
    }
    endpoints
}
