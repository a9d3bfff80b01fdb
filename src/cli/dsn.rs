//! `dsn`: prints the host and port of a member's PostgreSQL, or the application's connection string.

use super::console::{Outcome, Verdict};
use super::selection::RoleFilter;
use super::session::Session;
use clap::Args;
use pgherd_types::{Member, bail, err};

#[derive(Args)]
pub struct DsnArguments {
    /// Name of the cluster [default: the cluster of the configuration file].
    #[arg(value_name = "CLUSTER")]
    cluster: Option<String>,
    /// Select any member with this role [default: leader].
    #[arg(short, long, value_enum)]
    role: Option<RoleFilter>,
    /// Select the member with this name.
    #[arg(short, long, value_name = "NAME")]
    member: Option<String>,
    /// Print the connection string for the database of `init --database`, with its password and the
    /// recommended timeouts. It remains valid after a failover.
    #[arg(long, conflicts_with_all = ["role", "member"])]
    application: bool,
    /// Print the password that `pgherd rotate --confirm` will set.
    #[arg(long, requires = "application")]
    next: bool,
    /// The driver for which `--application` prints the connection [default: libpq].
    #[arg(long, value_enum, requires = "application")]
    format: Option<super::drivers::Driver>,
}

pub async fn dsn(session: &Session<'_>, arguments: &DsnArguments) -> Outcome {
    if arguments.role.is_some() && arguments.member.is_some() {
        bail!("--role and --member are mutually exclusive options");
    }
    let scope = session.scope(arguments.cluster.as_ref())?;
    if arguments.application {
        return super::application::print_dsn(
            session,
            &scope,
            arguments.format.unwrap_or_default(),
            arguments.next,
        )
        .await;
    }
    let cluster = session.cluster(&scope).await?;
    let role = arguments.role.unwrap_or(RoleFilter::Leader);
    let is_wanted = |member: &&Member| match &arguments.member {
        Some(name) => member.name.as_str() == name,
        None => role.includes(&cluster, member),
    };
    let mut wanted = cluster.members.values().filter(is_wanted);
    let endpoint = wanted.find_map(|member| member.doc.endpoint());
    let (host, port) = endpoint.ok_or_else(|| err!("Can not find a suitable member"))?;
    session.console.print(format!("host={host} port={port}"))?;
    Ok(Verdict::Done)
}
