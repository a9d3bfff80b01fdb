//! Commands that operate on a cluster, as opposed to local commands such as `run` and `check`.
//!
//! Exit codes depend on the name under which the binary is invoked. `patronictl` exits with 0 when
//! a member rejects a request, and existing tools treat any other status as a broken invocation.
//! Scripts that trust the status, however, would treat a rejected switchover as a successful one. A
//! flag or an environment variable was rejected, because the users who need it would not know that
//! it exists.

use super::console::{Console, Outcome, Stop};
use super::session::{CalledAs, ClusterArguments, Connection, Session};
use super::store::{self, StoreCommand};
use super::tls::{self, TlsCommand};
use super::{
    dsn, edit_config, events, explain, flush, history, list, pause, query, reinit, reload, remove,
    restart, show_config, standby_cluster, status, switchover, version,
};
use clap::Subcommand;
use pgherd_api_client::printable;
use pgherd_types::err;
use std::future::Future;

#[derive(Subcommand)]
pub enum ClientCommand {
    /// List the members of a cluster with their role, state and replication lag.
    List(ClusterArguments<list::ListArguments>),
    /// Summarize the health of a cluster. Exits with 0 (OK), 1 (warning) or 2 (critical).
    Status(ClusterArguments<status::StatusArguments>),
    /// Show the replication topology of a cluster as a tree.
    Topology(ClusterArguments<list::TopologyArguments>),
    /// Perform a planned switchover from the current leader to a replica.
    Switchover(ClusterArguments<switchover::SwitchoverArguments>),
    /// Perform a manual failover to a replica, even if the cluster has no leader. This can lose
    /// data.
    Failover(ClusterArguments<switchover::FailoverArguments>),
    /// Let commits that wait in strict mode continue until a standby is back. This can lose data.
    ContinueWithoutStandby(ClusterArguments<super::continue_without_standby::ContinueArguments>),
    /// Restart PostgreSQL on cluster members, one at a time and the leader last.
    Restart(ClusterArguments<restart::RestartArguments>),
    /// Upgrade the cluster to another major version of PostgreSQL.
    Upgrade(ClusterArguments<super::upgrade::UpgradeArguments>),
    /// Take a backup now, list the backups, or verify the latest one.
    Backup(super::backup::BackupArguments),
    /// Recover the cluster, or a separate server, to a point in time.
    Restore(ClusterArguments<super::restore::RestoreArguments>),
    /// Enable the subscriptions and job schedulers of a cluster that was created from a backup.
    ReleaseCopy(ClusterArguments<super::release_copy::ReleaseArguments>),
    /// Reload the configuration of cluster members.
    Reload(ClusterArguments<reload::ReloadArguments>),
    /// Reinitialize replicas: discard the data directory and clone it again.
    Reinit(ClusterArguments<reinit::ReinitArguments>),
    /// Enter maintenance mode, which disables automatic failover, promotion and restarts.
    Pause(ClusterArguments<pause::PauseArguments>),
    /// Leave maintenance mode and resume automatic failover.
    Resume(ClusterArguments<pause::PauseArguments>),
    /// Demote a cluster to a standby cluster that replicates from a remote primary.
    DemoteCluster(ClusterArguments<standby_cluster::DemoteArguments>),
    /// Promote a standby cluster to an independent primary cluster.
    PromoteCluster(ClusterArguments<standby_cluster::PromoteArguments>),
    /// Edit the dynamic configuration of a cluster.
    EditConfig(ClusterArguments<edit_config::EditConfigArguments>),
    /// Show the dynamic configuration of a cluster.
    ShowConfig(ClusterArguments<show_config::ShowConfigArguments>),
    /// Show the last 50 changes of the dynamic configuration.
    ConfigHistory(ClusterArguments<super::config_history::ConfigHistoryArguments>),
    /// Show the history of failovers and switchovers.
    History(ClusterArguments<history::HistoryArguments>),
    /// Cancel a scheduled restart or switchover.
    Flush(ClusterArguments<flush::FlushArguments>),
    /// Remove all keys of a cluster from the DCS.
    Remove(ClusterArguments<remove::RemoveArguments>),
    /// Show the version of pgherd and, optionally, of cluster members.
    Version(ClusterArguments<version::VersionArguments>),
    /// Run an SQL query on a member and print the result.
    Query(query::QueryArguments),
    /// Print the connection string of a member, or of the application.
    Dsn(ClusterArguments<dsn::DsnArguments>),
    /// Print a password from the configuration of this member.
    Password(ClusterArguments<super::password::PasswordArguments>),
    /// Show or follow the event log of a member.
    Events(ClusterArguments<events::EventsArguments>),
    /// Explain a member's current decision and which members are eligible for promotion.
    Explain(ClusterArguments<explain::ExplainArguments>),
    /// Drain a member for maintenance, or remove it from the cluster.
    #[command(subcommand)]
    Member(super::member::MemberCommand),
    /// Replace the passwords, the store's secret and the CA, for example after a join token has leaked.
    Rotate(ClusterArguments<super::rotate::RotateArguments>),
    /// Operate the etcd cluster that pgherd manages itself.
    #[command(subcommand)]
    Store(StoreCommand),
    /// Manage the CA that issues PostgreSQL's certificates.
    #[command(subcommand)]
    Tls(TlsCommand),
}

impl ClientCommand {
    fn connection(&self) -> Connection {
        let connection = match self {
            Self::List(arguments) => &arguments.connection,
            Self::Status(arguments) => &arguments.connection,
            Self::Topology(arguments) => &arguments.connection,
            Self::Switchover(arguments) => &arguments.connection,
            Self::Failover(arguments) => &arguments.connection,
            Self::ContinueWithoutStandby(arguments) => &arguments.connection,
            Self::Restart(arguments) => &arguments.connection,
            Self::Upgrade(arguments) => &arguments.connection,
            Self::Backup(arguments) => return arguments.connection(),
            Self::Restore(arguments) => &arguments.connection,
            Self::ReleaseCopy(arguments) => &arguments.connection,
            Self::Reload(arguments) => &arguments.connection,
            Self::Reinit(arguments) => &arguments.connection,
            Self::Pause(arguments) | Self::Resume(arguments) => &arguments.connection,
            Self::DemoteCluster(arguments) => &arguments.connection,
            Self::PromoteCluster(arguments) => &arguments.connection,
            Self::EditConfig(arguments) => &arguments.connection,
            Self::ShowConfig(arguments) => &arguments.connection,
            Self::History(arguments) => &arguments.connection,
            Self::Flush(arguments) => &arguments.connection,
            Self::Remove(arguments) => &arguments.connection,
            Self::Version(arguments) => &arguments.connection,
            Self::Query(arguments) => return arguments.connection(),
            Self::Dsn(arguments) => &arguments.connection,
            Self::Password(arguments) => &arguments.connection,
            Self::Events(arguments) => &arguments.connection,
            Self::Explain(arguments) => &arguments.connection,
            Self::Member(command) => command.connection(),
            Self::Rotate(arguments) => &arguments.connection,
            Self::ConfigHistory(arguments) => &arguments.connection,
            Self::Store(command) => return command.connection(),
            Self::Tls(TlsCommand::Ca(connection)) => connection,
            Self::Tls(TlsCommand::NewKey) => return Connection::default(),
        };
        connection.clone()
    }

    /// True if the read requests of the REST API are all that the command needs.
    fn accepts_url(&self) -> bool {
        matches!(
            self,
            Self::Status(_)
                | Self::List(_)
                | Self::Topology(_)
                | Self::Explain(_)
                | Self::Events(_)
                | Self::History(_)
        )
    }

    /// True if standard output has the user's own values, in which a command is not a hint.
    fn prints_data(&self) -> bool {
        matches!(
            self,
            Self::Query(_)
                | Self::Dsn(_)
                | Self::Password(_)
                | Self::ShowConfig(_)
                | Self::EditConfig(_)
                | Self::ConfigHistory(_)
                | Self::Events(_)
        )
    }

    async fn run(&self, session: &Session<'_>) -> Outcome {
        match self {
            Self::List(arguments) => list::list(session, &arguments.own).await,
            Self::Status(arguments) => status::status(session, &arguments.own).await,
            Self::Topology(arguments) => list::topology(session, &arguments.own).await,
            Self::Switchover(arguments) => switchover::switchover(session, &arguments.own).await,
            Self::Failover(arguments) => switchover::failover(session, &arguments.own).await,
            Self::ContinueWithoutStandby(arguments) => {
                super::continue_without_standby::run(session, &arguments.own).await
            }
            Self::Restart(arguments) => restart::restart(session, &arguments.own).await,
            Self::Upgrade(arguments) => super::upgrade::upgrade(session, &arguments.own).await,
            Self::Backup(arguments) => super::backup::backup(session, arguments).await,
            Self::ReleaseCopy(arguments) => super::release_copy::run(session, &arguments.own).await,
            Self::Restore(arguments) => super::restore::restore(session, &arguments.own).await,
            Self::Reload(arguments) => reload::reload(session, &arguments.own).await,
            Self::Reinit(arguments) => reinit::reinit(session, &arguments.own).await,
            Self::Pause(arguments) => pause::pause(session, &arguments.own).await,
            Self::Resume(arguments) => pause::resume(session, &arguments.own).await,
            Self::DemoteCluster(arguments) => {
                standby_cluster::demote(session, &arguments.own).await
            }
            Self::PromoteCluster(arguments) => {
                standby_cluster::promote(session, &arguments.own).await
            }
            Self::EditConfig(arguments) => edit_config::edit_config(session, &arguments.own).await,
            Self::ShowConfig(arguments) => show_config::show_config(session, &arguments.own).await,
            Self::History(arguments) => history::history(session, &arguments.own).await,
            Self::Flush(arguments) => flush::flush(session, &arguments.own).await,
            Self::Remove(arguments) => remove::remove(session, &arguments.own).await,
            Self::Version(arguments) => version::version(session, &arguments.own).await,
            Self::Query(arguments) => query::query(session, arguments).await,
            Self::Dsn(arguments) => dsn::dsn(session, &arguments.own).await,
            Self::Password(arguments) => super::password::print(session, &arguments.own),
            Self::Events(arguments) => events::events(session, &arguments.own).await,
            Self::Explain(arguments) => explain::explain(session, &arguments.own).await,
            Self::Member(command) => command.run(session).await,
            Self::Rotate(arguments) => super::rotate::rotate(session, &arguments.own).await,
            Self::ConfigHistory(arguments) => {
                super::config_history::list(session, &arguments.own).await
            }
            Self::Store(command) => command.run(session).await,
            Self::Tls(TlsCommand::Ca(_)) => tls::print_ca(session).await,
            Self::Tls(TlsCommand::NewKey) => tls::print_new_key(session.console),
        }
    }
}

/// The environment of a command. Tests provide their own.
pub struct Call<'a, V> {
    /// The name under which the binary was invoked, which determines the exit code.
    pub called_as: CalledAs,
    /// Connection options given before the command name.
    pub connection: &'a Connection,
    /// Environment variables.
    pub variables: V,
    pub console: &'a Console,
}

/// Runs a command until it finishes or `interrupted` completes. Returns the exit code.
pub fn run<V>(
    command: &ClientCommand,
    call: Call<'_, V>,
    interrupted: impl Future<Output = ()>,
) -> u8
where
    V: IntoIterator<Item = (String, String)>,
{
    let Call {
        called_as,
        connection,
        variables,
        console,
    } = call;
    let outcome = actix_rt::System::new().block_on(async {
        let work = async {
            let connection = command.connection().or(connection);
            if connection.url.is_some() && !command.accepts_url() {
                return Err(Stop::Usage(err!(
                    "--url applies only to status, list, topology, explain, events and history",
                    hint = "run this command on a member, or with a configuration file (-c)"
                )));
            }
            if let ClientCommand::Status(arguments) = command
                && arguments.own.all
            {
                return Box::pin(status::all::status(console, &connection, &arguments.own)).await;
            }
            // The configuration file may be invalid until it has a secret.
            if let ClientCommand::Store(StoreCommand::Secret) = command {
                return store::print_secret(console);
            }
            if let ClientCommand::Tls(TlsCommand::NewKey) = command {
                return tls::print_new_key(console);
            }
            let session = match &connection.url {
                Some(url) => {
                    Session::begin_remote(called_as, (&connection, url), variables, console).await?
                }
                None => Session::begin(called_as, &connection, variables, console)?,
            };
            console.name_in_hints(session.name_for_hints.clone(), !command.prints_data());
            Box::pin(command.run(&session)).await
        };
        tokio::select! {
            biased;
            () = interrupted => Err(Stop::Aborted),
            outcome = work => outcome,
        }
    });
    if let (ClientCommand::Status(arguments), Err(stop)) = (command, &outcome) {
        return status::report_failure(console, &arguments.own, stop);
    }
    match &outcome {
        Err(Stop::Error(text) | Stop::Usage(text)) => console.error(text),
        Err(Stop::Aborted) => report_interruption(console, called_as),
        Err(Stop::OutputClosed) | Ok(_) => {}
    }
    called_as.exit_code(&outcome)
}

/// `patronictl` always prints Patroni's message.
fn report_interruption(console: &Console, called_as: CalledAs) {
    let unfinished = console.take_unfinished();
    if unfinished.is_none() || called_as == CalledAs::Patronictl {
        console.print_error("Aborted!");
    }
    if let Some(work) = unfinished {
        console.print_error(format!("Interrupted, but {}", printable(work)));
    }
}

/// Waits for Ctrl-C. If no signal handler can be installed, this never completes and Ctrl-C
/// terminates the process.
pub async fn ctrl_c() {
    if tokio::signal::ctrl_c().await.is_err() {
        std::future::pending::<()>().await;
    }
}
