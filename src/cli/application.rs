//! The libpq connection string with which an application reaches the primary.

use super::console::{Outcome, Stop, Verdict};
use super::session::Session;
use pgherd_agent::wire::postgres_options;
use pgherd_node_config::NodeSettings;
use pgherd_postgres::cached_config;
use pgherd_sql_client::conninfo::pair;
use pgherd_types::{AddressRole, VirtualIp, err};

pub const VERIFICATION: &str = "sslmode=verify-full sslrootcert=pgherd-ca.crt";
/// `docs/operate/clients.md` explains both sets of timeouts.
const TIMEOUTS: &str = "connect_timeout=3 tcp_user_timeout=5000 keepalives_idle=5 keepalives_interval=2 keepalives_count=2";
const VIRTUAL_IP_TIMEOUTS: &str = "connect_timeout=2 tcp_user_timeout=5000 keepalives_idle=1 keepalives_interval=1 keepalives_count=3";

pub async fn print_dsn(session: &Session<'_>, scope: &str) -> Outcome {
    let settings = local_member(session, scope)?;
    let role = settings.postgresql.application.as_ref().ok_or_else(|| {
        err!(
            "the cluster was created without init --database",
            hint = "create a role and a database of the same name, and set \
                    postgresql.authentication.application"
        )
    })?;
    let mut parts = vec![
        route(session, &settings).await,
        pair("dbname", &role.username),
        pair("user", &role.username),
    ];
    parts.extend(role.password.iter().map(|it| pair("password", it.expose())));
    if settings.postgresql.tls.is_some()
        && !cached_config(&postgres_options(&settings)).overrides_managed_tls()
    {
        session
            .console
            .print_error("Save the output of `pgherd tls ca` as pgherd-ca.crt on the client.");
        parts.push(VERIFICATION.to_owned());
    }
    parts.push(
        primary_address(&settings)
            .map_or(TIMEOUTS, |_| VIRTUAL_IP_TIMEOUTS)
            .to_owned(),
    );
    parts.extend(
        role.extra
            .iter()
            .map(|(keyword, value)| pair(keyword, value)),
    );
    session.console.print(parts.join(" "))?;
    Ok(Verdict::Done)
}

pub fn local_member(session: &Session<'_>, scope: &str) -> Result<NodeSettings, Stop> {
    session.local_member(scope).ok_or_else(|| {
        Stop::Error(err!(
            "the configuration file is not a valid file of a database server",
            hint = "run this command on a member, where pgherd check validates the file"
        ))
    })
}

/// The keywords that select the primary: its virtual IP address, or else the registered members.
pub async fn route(session: &Session<'_>, settings: &NodeSettings) -> String {
    let endpoints = match primary_address(settings) {
        Some(ip) => vec![(ip.address.to_string(), settings.postgresql.port)],
        None => members(session, settings).await,
    };
    let (hosts, ports): (Vec<_>, Vec<_>) = endpoints
        .into_iter()
        .map(|(host, port)| (host, port.to_string()))
        .unzip();
    format!(
        "host={} port={} target_session_attrs=read-write",
        hosts.join(","),
        ports.join(",")
    )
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
