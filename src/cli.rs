//! The command line. This file parses the arguments, and `client` dispatches the commands that
//! operate on a cluster. `patroni` is the entry point under that name.
//!
//! A command is in the module of its name:
//!
//! - On this host: `run`, `witness`, `init` (also `join-token`), `check`, `doctor`, `directories`,
//!   `demo` and `packaging` (`completions` and `man`).
//! - Inspection: `list` (also `topology`), `status`, `explain`, `events`, `history`, `dsn`, `query`,
//!   `password`, `tls` and `version`.
//! - Members and roles: `switchover` (also `failover`), `restart`, `reload`, `reinit`, `flush`,
//!   `pause` (also `resume`), `standby_cluster` (`demote-cluster` and `promote-cluster`), `remove`
//!   and `continue_without_standby`.
//! - Dynamic configuration: `show_config`, `edit_config` and `config_history`.
//! - Cluster operations, which share `cluster_operation`: `rolling_restart`, `upgrade`, `restore`,
//!   `member` and `rotate`.
//! - Backups and the managed store: `backup`, `release_copy` and `store`.
//!
//! The other modules are shared:
//!
//! - Reaching the cluster: `session`, `config_file`, `host_files`, `host_clusters` (files by name),
//!   `dcs_url`, `remote` (`--url`), `long_request`, `requester` and `sql_login`.
//! - Choosing members: `selection`, `diagnosed_members` and `leader_change` (warnings).
//! - Values: `dynamic_config`, `config_change`, `schedule` (timestamps), `application` and `drivers`
//!   (connection strings), and `installed_postgres`.
//! - The terminal: `console`, `colour`, `progress`, `pager`, `editor`, `hints` and `help`.
//! - Output formats: `members` (the member list) and `table`.
//! - Automation: `repeatable` (`--if-needed`).

pub mod application;
pub mod backup;
pub mod check;
pub mod client;
pub mod cluster_operation;
pub mod colour;
pub mod config_change;
pub mod config_file;
pub mod config_history;
pub mod console;
pub mod continue_without_standby;
pub mod dcs_url;
pub mod demo;
pub mod diagnosed_members;
pub mod directories;
pub mod doctor;
mod drivers;
pub mod dsn;
mod dynamic_config;
pub mod edit_config;
pub mod editor;
pub mod events;
pub mod explain;
pub mod flush;
pub mod help;
mod hints;
pub mod history;
pub mod host_clusters;
mod host_files;
pub mod init;
pub mod installed_postgres;
mod leader_change;
pub mod list;
pub mod long_request;
pub mod member;
mod members;
pub mod packaging;
pub mod pager;
pub mod password;
pub mod patroni;
pub mod pause;
mod progress;
pub mod query;
pub mod reinit;
pub mod release_copy;
pub mod reload;
pub mod remote;
pub mod remove;
mod repeatable;
pub mod requester;
pub mod restart;
pub mod restore;
pub mod rolling_restart;
pub mod rotate;
pub mod run;
pub mod schedule;
pub mod selection;
pub mod session;
pub mod show_config;
mod sql_login;
pub mod standby_cluster;
pub mod status;
pub mod store;
pub mod switchover;
pub mod table;
#[cfg(test)]
mod tests;
pub mod tls;
pub mod upgrade;
pub mod version;
pub mod witness;

use clap::error::ErrorKind;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use client::{Call, ClientCommand};
use colour::{Colour, Palette};
use config_file::NodeArguments;
use console::Console;
use host_files::Found;
use pgherd_agent::logging::journal;
use pgherd_api::python_json;
use pgherd_node_config::log::levels::Level;
use pgherd_types::Result;
use session::{CalledAs, Connection};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::OnceLock;

/// High availability and automatic failover for PostgreSQL.
#[derive(Parser)]
#[command(name = "pgherd", version, about, max_term_width = 100)]
struct Arguments {
    #[command(flatten)]
    connection: Connection,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run the high-availability agent for the local PostgreSQL server, until SIGTERM or SIGINT.
    Run(NodeArguments<run::RunArguments>),
    /// Run a member of the managed store on a machine without PostgreSQL, until SIGTERM or SIGINT.
    Witness(NodeArguments<run::RunArguments>),
    /// Validate configuration files.
    Check(NodeArguments<check::CheckArguments>),
    /// Diagnose problems with this node and its cluster, and suggest remedies.
    Doctor(NodeArguments<doctor::DoctorArguments>),
    /// Generate a configuration file for a new cluster, or for a running PostgreSQL server.
    Init(NodeArguments<init::InitArguments>),
    /// Print the join token for a further member, a replacement, or a standby cluster.
    JoinToken(NodeArguments<init::join_token::JoinTokenArguments>),
    /// Print the directories that a configuration file uses.
    #[command(hide = true)]
    Directories { file: PathBuf },
    /// Start a three-node demo cluster on this host.
    Demo(demo::DemoArguments),
    /// Print a shell completion script.
    #[command(hide = true)]
    Completions(packaging::CompletionsArguments),
    /// Write the man pages into a directory.
    #[command(hide = true)]
    Man(packaging::ManArguments),
    #[command(flatten)]
    Client(ClientCommand),
}

/// Parses the arguments and runs the command.
pub fn main() -> ExitCode {
    if let Some(post) = pgherd_guard::Post::wanted(std::env::args_os()) {
        return pgherd_guard::run(&post).map_or_else(fail, |()| ExitCode::SUCCESS);
    }
    if let Some(stand_in) = pgherd_guard::StandIn::wanted(std::env::args_os()) {
        pgherd_agent::stand_in::run(&stand_in);
        return ExitCode::SUCCESS;
    }
    if pgherd_pgbouncer::is_wanted(std::env::args_os()) {
        return pgherd_pgbouncer::run().map_or_else(fail, |()| ExitCode::SUCCESS);
    }
    if let Some(code) = pgherd_postgres::check_restored_segment(std::env::args_os()) {
        return code;
    }
    if called_as("patroni") {
        return patroni::main();
    }
    let matches = help::grouped(Arguments::command()).get_matches();
    let Arguments {
        mut connection,
        command,
    } = Arguments::from_arg_matches(&matches).unwrap_or_else(|e| e.exit());
    let takes_file = matches!(
        command,
        Command::Run(_)
            | Command::Witness(_)
            | Command::Check(_)
            | Command::Doctor(_)
            | Command::Init(_)
            | Command::JoinToken(_)
    );
    let mut unused = connection.clone();
    let file = unused.config.take_if(|_| takes_file);
    if !matches!(command, Command::Client(_)) && unused != Connection::default() {
        conflict("an option before the command name does not apply to this command");
    }
    match command {
        Command::Run(NodeArguments { config_file, own }) => {
            run::find_and_run(one_file(own.config, config_file.or(file)))
        }
        Command::Witness(NodeArguments { config_file, own }) => {
            witness::witness(one_file(own.config, config_file.or(file)))
        }
        Command::Check(NodeArguments {
            config_file,
            mut own,
        }) => {
            own.files.extend(config_file.or(file));
            if let [file] = &mut own.files[..] {
                match node_file(Some(file.clone())) {
                    Ok(found) => *file = found,
                    Err(cause) => return fail(cause),
                }
            }
            check::check(&own)
        }
        Command::Doctor(NodeArguments {
            config_file,
            mut own,
        }) => match node_file(one_file(own.file.take(), config_file.or(file))) {
            Ok(file) => doctor::doctor(&file, &own),
            Err(cause) => fail(cause),
        },
        Command::Init(NodeArguments {
            config_file,
            mut own,
        }) => {
            own.file = one_file(own.file, config_file.or(file));
            init::init(&own)
        }
        Command::JoinToken(NodeArguments { config_file, own }) => node_file(config_file.or(file))
            .and_then(|file| init::join_token::print(&file, &own))
            .map_or_else(fail, |()| ExitCode::SUCCESS),
        Command::Directories { file } => directories::directories(&file),
        Command::Demo(arguments) => demo::demo(&arguments),
        Command::Completions(arguments) => packaging::completions(&arguments, Arguments::command()),
        Command::Man(arguments) => packaging::man(&arguments, Arguments::command()),
        Command::Client(command) => {
            connection.named_cluster = named_cluster(&matches);
            let (called_as, console) = (
                CalledAs::of(std::env::args_os().next().as_deref()),
                Console::process(),
            );
            let call = Call {
                called_as,
                connection: &connection,
                variables: variables(),
                console: &console,
            };
            ExitCode::from(client::run(&command, call, client::ctrl_c()))
        }
    }
}

/// The first CLUSTER argument of any command.
fn named_cluster(matches: &ArgMatches) -> Option<String> {
    let (_, own) = matches.subcommand()?;
    let mut values = ["cluster", "clusters"].into_iter();
    values.find_map(|id| own.try_get_one::<String>(id).ok()?.cloned())
}

/// Exits with a usage error.
fn conflict(text: &str) -> ! {
    Arguments::command()
        .error(ErrorKind::ArgumentConflict, text)
        .exit()
}

fn one_file(positional: Option<PathBuf>, option: Option<PathBuf>) -> Option<PathBuf> {
    if positional.is_some() && option.is_some() {
        conflict("the configuration file was given both as an argument and with -c");
    }
    positional.or(option)
}

/// The file from [`node_file`] or [`set_agent_file`].
static NODE_FILE: OnceLock<Found> = OnceLock::new();

/// The configuration file of a command for the local node. `given` is a path or a cluster's name.
fn node_file(given: Option<PathBuf>) -> Result<PathBuf> {
    let found = match given {
        Some(given) => host_clusters::resolve(given)?,
        None => config_file::for_node(&variables().collect())?,
    };
    let file = found.file.clone();
    NODE_FILE.get_or_init(|| found);
    Ok(file)
}

/// Records the file of the agent that this process runs, for the hints in its errors and its log.
fn set_agent_file(file: Option<&Path>) {
    if let Some(file) = file {
        NODE_FILE.get_or_init(|| host_clusters::of_own_agent(file));
    }
}

/// A message of the agent or of a command for the local node, with the cluster's name in its
/// hints.
fn with_cluster_name(text: impl std::fmt::Display) -> String {
    let name = NODE_FILE.get().and_then(Found::name_for_hints);
    hints::for_cluster(&text.to_string(), name.as_deref())
}

/// True if the binary was invoked under this name, for example through a symbolic link.
fn called_as(name: &str) -> bool {
    let program = std::env::args_os().next();
    program.is_some_and(|program| {
        Path::new(&program)
            .file_name()
            .is_some_and(|file| file == name)
    })
}

/// The environment variables that are valid UTF-8, and those of the agent that they do not override.
pub fn variables() -> impl Iterator<Item = (String, String)> {
    let of_agent = NODE_FILE
        .get()
        .into_iter()
        .flat_map(|it| it.variables.clone());
    std::env::vars_os()
        .filter_map(|(name, text)| Some((name.into_string().ok()?, text.into_string().ok()?)))
        .chain(of_agent.filter(|(name, _)| std::env::var_os(name).is_none()))
}

/// Prints an error to standard error. Returns exit code 1.
pub fn fail(error: impl std::fmt::Display) -> ExitCode {
    if journal::is_stderr() {
        eprint!("{}", journal::prefix(Level::Error));
    }
    eprintln!(
        "{} {}",
        Palette::stderr().paint(Colour::Red, "pgherd:"),
        with_cluster_name(error)
    );
    ExitCode::FAILURE
}
