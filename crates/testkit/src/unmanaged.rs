//! PostgreSQL servers that an administrator sets up without pgherd, in the directory and on the
//! port of a node.

use crate::node::{Node, command};
use crate::postgres::{PASSWORD, server_programs};
use std::process::Command;

/// Creates and starts a primary with the replication role of the test configuration.
pub fn start_primary(node: &Node) {
    let password = node.write_file("password", PASSWORD);
    run(client(node, "initdb")
        .args(["-U", "postgres", "-A", "scram-sha-256", "-E", "UTF8"])
        .args(["--wal-segsize=1", "--no-sync", "--pwfile"])
        .arg(password)
        .arg(node.data_dir()));
    start(node);
    node.sql(&format!(
        "CREATE ROLE replicator REPLICATION LOGIN PASSWORD $${PASSWORD}$$"
    ));
}

/// Clones the primary with `pg_basebackup -R` and starts the standby, which streams without a
/// replication slot.
pub fn start_standby(node: &Node, primary: &Node, application_name: &str) {
    base_backup(node, primary, application_name, "-R");
    start(node);
}

/// Runs `pg_basebackup` with this option into the node's data directory.
pub fn base_backup(node: &Node, primary: &Node, application_name: &str, option: &str) {
    run(client(node, "pg_basebackup")
        .args([option, "--checkpoint=fast", "--no-sync", "-d"])
        .arg(replication_conninfo(primary, application_name))
        .arg("-D")
        .arg(node.data_dir()));
}

/// Connects to the primary's `connect_address`, as the members do.
pub(crate) fn replication_conninfo(primary: &Node, application_name: &str) -> String {
    let port = primary.pg_link.port();
    format!("host=127.0.0.1 port={port} user=replicator application_name={application_name}")
}

/// A PostgreSQL binary that runs in the node's directory, with the password of the test roles.
pub(crate) fn client(node: &Node, binary: &str) -> Command {
    let mut client = command(&server_programs().join(binary), node.directory());
    client.env("PGPASSWORD", PASSWORD);
    client
}

fn start(node: &Node) {
    let path = node.data_dir().join("postgresql.conf");
    let mut parameters = std::fs::read_to_string(&path).expect("read postgresql.conf");
    parameters.push_str(&format!(
        "port = {}\nunix_socket_directories = '{}'\nfsync = off\nautovacuum = off\nshared_buffers = 16MB\n",
        node.pg_port,
        node.directory().display()
    ));
    std::fs::write(&path, parameters).expect("write postgresql.conf");
    let timeout = crate::eventually::PATIENCE.as_secs().to_string();
    run(client(node, "pg_ctl")
        .args(["start", "-w", "-t", &timeout, "-l", "server.log", "-D"])
        .arg(node.data_dir()));
}

fn run(command: &mut Command) {
    let output = command.output().expect("run a PostgreSQL binary");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {errors}");
}
