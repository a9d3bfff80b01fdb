//! `init`: generates a node's configuration for a new cluster, from a running server, or from the
//! sample.
//!
//! - A new cluster: `cluster`, `plan`, `replication`, `access`, `backups`, `passwords`,
//!   `standby_plan`.
//! - One of its machines: `machine`, `host`, `ports`, `listener`, `exclusive`, `resources`,
//!   `memory`, `tuning`, `service_user`, `template`, `repetition`.
//! - Joining: `join_token`, `token`, `invitation`, `source_cluster`.
//! - An existing server: `running_server`, `adoption`.

mod access;
mod adoption;
mod backups;
mod cluster;
mod exclusive;
mod host;
mod invitation;
pub mod join_token;
mod listener;
mod machine;
mod memory;
mod passwords;
mod plan;
mod ports;
mod repetition;
mod replication;
mod resources;
mod running_server;
pub mod service_user;
mod source_cluster;
mod standby_plan;
mod template;
mod token;
mod tuning;

use super::fail;
use clap::Args;
use pgherd_dcs::is_loopback;
use pgherd_node_config::yaml_text;
use pgherd_postgres::os_user;
use pgherd_types::{Error, Result, err};
use running_server::settings_of_server;
use rustix::fs::{FileType, Mode};
use serde_json::Value;
use std::fs::{DirBuilder, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

#[derive(Args)]
pub struct InitArguments {
    /// Configuration file to create; it is never overwritten [default: with --members or --join,
    /// /etc/pgherd/pgherd.yml, or /etc/pgherd/CLUSTER.yml if another cluster has that file; otherwise
    /// standard output].
    #[arg(value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Connection string or URL for a superuser connection to the running server [default: the same
    /// defaults as psql].
    #[arg(long, value_name = "DSN")]
    dsn: Option<String>,
    /// Write a commented sample configuration without connecting to a server.
    #[arg(long, conflicts_with = "dsn")]
    sample: bool,
    #[command(flatten)]
    cluster: cluster::ClusterArguments,
}

/// The commented sample configuration, written for pg1, the first of three servers.
const SAMPLE: &str = include_str!("../../config/pgherd.yml");
/// Markers of the sample lines that differ between servers.
const SERVER_MARKS: [&str; 3] = ["# (1)", "# (2)", "# (3)"];

const HEADER: &str = "\
# Generated from the running PostgreSQL server. Review scope, the DCS section and the addresses.
# For the other nodes, copy this file, keep the passwords, and change name, connect_address and
# data_dir.
";

fn new_passwords_note() -> Error {
    err!(
        "the configuration contains new random passwords, which must be the same on all members",
        hint = "do not run init on the other servers: copy this file to them, and change only name \
                and the two connect_address keys"
    )
}

const NEW_CLUSTER_NOTE: &str = "\
without options, init adopts a running server; to create a new cluster, use pgherd init --members";

fn existing_cluster_warning() -> Error {
    err!(
        "this server is a standby, or has been managed by Patroni or pgherd, so no passwords were \
         generated: the other members would reject them",
        hint = "start from a member's configuration file, or copy restapi.authentication and \
                postgresql.authentication from it; the generated configuration is invalid until \
                restapi.authentication is completed or removed"
    )
}

fn loopback_warning() -> Error {
    err!(
        "postgresql.connect_address is a loopback address, so replicas on other hosts cannot \
         connect",
        hint = "set it and postgresql.listen to an address that they can reach, which requires a PostgreSQL restart"
    )
}

pub fn init(arguments: &InitArguments) -> ExitCode {
    if let Err(cause) = arguments.cluster.backups.validate() {
        return fail(cause);
    }
    if arguments.cluster.is_requested() {
        let written = cluster::init(arguments.file.as_deref(), &arguments.cluster);
        return written.map_or_else(fail, |()| ExitCode::SUCCESS);
    }
    match arguments.sample {
        true => sample(arguments.file.as_deref()),
        false => from_server(arguments.file.as_deref(), arguments.dsn.as_deref()),
    }
}

/// Writes the sample with this host's name and random passwords.
pub fn sample(file: Option<&Path>) -> ExitCode {
    let written = sample_text().and_then(|text| write(file, &text));
    let written = written.inspect(|()| eprintln!("note: {}", new_passwords_note()));
    written.map_or_else(fail, |()| ExitCode::SUCCESS)
}

fn sample_text() -> Result<String> {
    let host = host_name();
    let line = |line: &str| match SERVER_MARKS.iter().any(|mark| line.contains(mark)) {
        true => Ok(line.replacen("pg1", &host, 1)),
        false => passwords::replace_sample(line),
    };
    SAMPLE.lines().map(|text| Ok(line(text)? + "\n")).collect()
}

/// Writes a configuration with which the agent can adopt the running server.
pub fn from_server(file: Option<&Path>, dsn: Option<&str>) -> ExitCode {
    let generate = || -> Result<()> {
        let found = actix_rt::System::new().block_on(settings_of_server(dsn));
        let (settings, has_cluster) = found.inspect_err(|_| {
            if dsn.is_none() {
                eprintln!("note: {NEW_CLUSTER_NOTE}");
            }
        })?;
        write(file, &format!("{HEADER}{}", yaml_text::block(&settings)))?;
        if advertises_loopback(&settings) {
            eprintln!("warning: {}", loopback_warning());
        }
        match has_cluster {
            true => eprintln!("warning: {}", existing_cluster_warning()),
            false => eprintln!("note: {}", new_passwords_note()),
        }
        Ok(())
    };
    generate().map_or_else(fail, |()| ExitCode::SUCCESS)
}

fn advertises_loopback(settings: &Value) -> bool {
    let address = settings["postgresql"]["connect_address"].as_str();
    let parts = address.and_then(|address| address.rsplit_once(':'));
    parts.is_some_and(|(host, _)| is_loopback(host))
}

fn write(file: Option<&Path>, text: &str) -> Result<()> {
    let Some(path) = file else {
        protect_redirected_output();
        print!("{text}");
        return Ok(());
    };
    create(path, text).map_err(|e| write_error(path, &e))
}

/// The shell creates the target of `pgherd init > FILE` world-readable.
fn protect_redirected_output() {
    if let Err(error) = restrict_standard_output() {
        let message = err!(
            "warning: the output file contains passwords, but could not be protected: {error}",
            hint = "run chmod o-rwx on it"
        );
        eprintln!("{message}");
    }
}

fn restrict_standard_output() -> rustix::io::Result<()> {
    let output = std::io::stdout();
    let raw_mode = rustix::fs::fstat(&output)?.st_mode;
    let mode = Mode::from_raw_mode(raw_mode);
    match FileType::from_raw_mode(raw_mode) == FileType::RegularFile && mode.intersects(Mode::RWXO)
    {
        true => rustix::fs::fchmod(&output, mode - Mode::RWXO),
        false => Ok(()),
    }
}

/// The user that runs PostgreSQL cannot create a directory in `/etc`.
fn write_error(path: &Path, error: &std::io::Error) -> Error {
    let failed = err!("could not write {}: {error}", path.display());
    let is_missing = |directory: &&Path| !directory.as_os_str().is_empty() && !directory.exists();
    match path.parent().filter(is_missing) {
        Some(directory) if error.kind() == ErrorKind::PermissionDenied => {
            failed.with_hint(format!(
                "create the directory first: sudo install -d -o {} -m 700 {}",
                os_user(),
                directory.display()
            ))
        }
        _ => failed,
    }
}

/// Creates the file and any missing parent directories, accessible only to the owner.
fn create(path: &Path, text: &str) -> std::io::Result<()> {
    if let Some(directory) = path.parent()
        && !directory.as_os_str().is_empty()
        && !directory.exists()
    {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)?;
    }
    if service_user::is_sample(path) {
        std::fs::remove_file(path)?;
    }
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    file.write_all(text.as_bytes())
}

pub fn host_name() -> String {
    rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned()
}

#[cfg(test)]
mod tests {
    use super::running_server::{Server, settings_tree};
    use super::*;
    use pgherd_node_config::{NodeSettings, Source, environment};
    use pgherd_types::HostPort;

    /// The configuration generated from a server with Debian's defaults, as the agent reads it.
    fn generated(listen_addresses: &str) -> NodeSettings {
        let server = Server::from_dsn(Some("host=/nonexistent port=5433 user=postgres")).unwrap();
        let found = [
            ("cluster_name", "15/main"),
            ("listen_addresses", listen_addresses),
            ("data_directory", "/var/lib/postgresql/15/main"),
            ("config_file", "/etc/postgresql/15/main/postgresql.conf"),
        ];
        let found = found.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let tree = Value::Object(settings_tree(&server, &found.into()).unwrap());
        let source = Source {
            path: None,
            variables: vec![(
                environment::CONFIGURATION.to_owned(),
                yaml_text::block(&tree),
            )],
        };
        source.load().unwrap().settings
    }

    #[test]
    fn the_rest_api_gets_a_random_password() {
        let password = || generated("*").restapi.authentication.unwrap().password;
        assert_ne!(password(), password());
        assert_eq!(pgherd_node_config::exposure::warnings(&generated("*")), []);
    }

    #[test]
    fn the_sample_gets_random_passwords() {
        let source = Source {
            path: None,
            variables: vec![(
                environment::CONFIGURATION.to_owned(),
                sample_text().unwrap(),
            )],
        };
        let settings = source.load().unwrap().settings;
        assert_eq!(pgherd_node_config::exposure::warnings(&settings), []);
        let postgresql = settings.postgresql;
        assert_ne!(
            postgresql.superuser.password,
            postgresql.replication.password
        );
    }

    #[test]
    fn debians_cluster_name_becomes_a_valid_scope() {
        assert_eq!(generated("localhost").scope, "15-main");
    }

    #[test]
    fn the_server_listens_on_the_advertised_address() {
        for (listen, advertised) in [
            ("localhost", "localhost"),
            ("127.0.0.1,::1", "127.0.0.1"),
            ("localhost, 192.0.2.1", "192.0.2.1"),
            ("2001:db8::1", "2001:db8::1"),
            ("*", &host_name()),
            ("localhost,0.0.0.0", &host_name()),
        ] {
            let postgresql = generated(listen).postgresql;
            assert_eq!(postgresql.listen_addresses, listen.replace(' ', ""));
            let HostPort { host, port } = postgresql.connect_address;
            assert_eq!((host.as_str(), port), (advertised, 5433), "{listen}");
        }
    }

    #[test]
    fn a_missing_directory_is_created_or_the_error_has_the_command() {
        let directory = pgherd_testkit::postgres::TestDir::new();
        let path = directory.path().join("etc/pgherd/pgherd.yml");
        let denied = write_error(&path, &ErrorKind::PermissionDenied.into());
        assert!(
            denied.to_string().contains("sudo install -d")
                && denied.to_string().ends_with("etc/pgherd"),
            "{denied}"
        );
        write(Some(&path), "a: 1").unwrap();
        assert_eq!(std::fs::read_to_string(path).unwrap(), "a: 1");
    }
}
