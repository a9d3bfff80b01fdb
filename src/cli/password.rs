//! `password`: prints one of the passwords in the local configuration.

use super::application::local_member;
use super::console::{Outcome, Verdict};
use super::session::Session;
use clap::{Args, ValueEnum};
use pgherd_node_config::rotation::SharedSecret;
use pgherd_types::err;

#[derive(Args)]
pub struct PasswordArguments {
    /// Whose password to print. Without a rewind role, `rewind` means the superuser.
    #[arg(value_enum)]
    role: Role,
}

#[derive(Copy, Clone, ValueEnum)]
enum Role {
    Superuser,
    Replication,
    Rewind,
    Restapi,
}

/// Needs neither the DCS nor a running agent.
pub fn print(session: &Session<'_>, arguments: &PasswordArguments) -> Outcome {
    let settings = local_member(session, &session.scope(None)?)?;
    let (postgresql, restapi) = (settings.postgresql, settings.restapi);
    let (secret, password) = match arguments.role {
        Role::Superuser => (SharedSecret::Superuser, postgresql.superuser.password),
        Role::Replication => (SharedSecret::Replication, postgresql.replication.password),
        Role::Rewind => (SharedSecret::Rewind, postgresql.rewind.password),
        Role::Restapi => (
            SharedSecret::Restapi,
            restapi.authentication.map(|it| it.password),
        ),
    };
    let password = password.ok_or_else(|| {
        err!(
            "the configuration has no such password, because {} is not set",
            secret.key(),
            hint = "connect without a password, or select another cluster's file with -c"
        )
    })?;
    session.console.print(password.expose())?;
    Ok(Verdict::Done)
}
