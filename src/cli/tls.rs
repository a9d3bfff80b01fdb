//! `tls`: the CA that issues PostgreSQL's certificates.

use super::console::{Console, Outcome, Stop, Verdict};
use super::session::{Connection, Session};
use clap::Subcommand;
use pgherd_agent::wire::postgres_options;
use pgherd_node_config::NodeSettings;
use pgherd_postgres::cached_config;
use pgherd_tls::PostgresCa;
use pgherd_types::AddressRole;

#[derive(Subcommand)]
pub enum TlsCommand {
    /// Print the CA certificate for clients, and a verify-full connection string on standard error.
    Ca(Connection),
    /// Generate a value for postgresql.tls.ca_keys.
    NewKey,
}

pub fn print_new_key(console: &Console) -> Outcome {
    console.print(PostgresCa::generate().map_err(|e| Stop::error(e.to_string()))?)?;
    Ok(Verdict::Done)
}

/// Only the certificates go to standard output, so that it can be redirected to a file.
pub async fn print_ca(session: &Session<'_>) -> Outcome {
    let settings = session.local_member(&session.scope(None)?).ok_or_else(|| {
        Stop::error(
            "the configuration file is not a valid file of a database server; hint: run this \
             command on a member, where pgherd check validates the file",
        )
    })?;
    let tls = settings.postgresql.tls.as_ref().ok_or_else(|| {
        Stop::error(
            "pgherd does not issue this server's certificate, because postgresql.tls is not set; \
             hint: generate a value for postgresql.tls.ca_keys with pgherd tls new-key",
        )
    })?;
    let console = session.console;
    console.write(&tls.ca_certificates())?;
    if cached_config(&postgres_options(&settings)).overrides_managed_tls() {
        console.warn("PostgreSQL does not use this CA, because the parameter ssl or ssl_cert_file overrides postgresql.tls");
    }
    let endpoints = endpoints(session, &settings).await.into_iter();
    let (hosts, ports): (Vec<_>, Vec<_>) = endpoints
        .map(|(host, port)| (host, port.to_string()))
        .unzip();
    console.print_error(format!(
        "Save the certificate as pgherd-ca.crt on the client, and connect with:\n\
         host={} port={} target_session_attrs=read-write sslmode=verify-full sslrootcert=pgherd-ca.crt",
        hosts.join(","),
        ports.join(",")
    ));
    Ok(Verdict::Done)
}

/// The primary's virtual IP address, or else the registered members.
async fn endpoints(session: &Session<'_>, settings: &NodeSettings) -> Vec<(String, u16)> {
    if let Some(ip) = settings
        .virtual_ips
        .iter()
        .find(|ip| ip.role == AddressRole::Primary)
    {
        return vec![(ip.address.to_string(), settings.postgresql.port)];
    }
    let cluster = session.cluster(&settings.scope).await;
    let members = cluster.iter().flat_map(|cluster| cluster.members.values());
    let mut endpoints: Vec<_> = members.filter_map(|member| member.doc.endpoint()).collect();
    if endpoints.is_empty() {
        session.console.warn("could not read the members from the DCS; hint: add the other hosts to the connection string");
        let own = &settings.postgresql.connect_address;
        endpoints.push((own.host.clone(), own.port));
    }
    endpoints
}
