//! `tls`: the CA that issues PostgreSQL's certificates.

use super::application;
use super::console::{Console, Outcome, Verdict};
use super::session::{Connection, Session};
use clap::Subcommand;
use pgherd_agent::wire::postgres_options;
use pgherd_postgres::cached_config;
use pgherd_tls::PostgresCa;
use pgherd_types::err;

#[derive(Subcommand)]
pub enum TlsCommand {
    /// Print the CA certificate for clients, and a verify-full connection string on standard error.
    Ca(Connection),
    /// Generate a value for postgresql.tls.ca_keys.
    NewKey,
}

pub fn print_new_key(console: &Console) -> Outcome {
    console.print(PostgresCa::generate()?)?;
    Ok(Verdict::Done)
}

/// Only the certificates go to standard output, so that it can be redirected to a file.
pub async fn print_ca(session: &Session<'_>) -> Outcome {
    let settings = application::local_member(session, &session.scope(None)?)?;
    let tls = settings.postgresql.tls.as_ref().ok_or_else(|| {
        err!(
            "pgherd does not issue this server's certificate, because postgresql.tls is not set",
            hint = "generate a value for postgresql.tls.ca_keys with pgherd tls new-key"
        )
    })?;
    let console = session.console;
    console.write(&tls.ca_certificates())?;
    if cached_config(&postgres_options(&settings)).overrides_managed_tls() {
        console.warn("PostgreSQL does not use this CA, because the parameter ssl or ssl_cert_file overrides postgresql.tls");
    }
    console.print_error(format!(
        "Save the certificate as pgherd-ca.crt on the client, and connect with:\n{} {}",
        application::route(session, &settings).await,
        application::VERIFICATION
    ));
    Ok(Verdict::Done)
}
