//! Checks that the running server accepts connections from the agent and from replicas, and runs
//! the WAL checks on this server and on the leader.

use super::{Diagnosis, Node, Report, checklist, recovery, wal};
use pgherd_assessment::operation_progress::pauses_writes;
use pgherd_conditions::Finding;
use pgherd_node_config::DatabaseCredentials;
use pgherd_postgres::conditions::PASSWORD_INVALID;
use pgherd_postgres::{Extent, cached_config, check_host, check_server, state_dir_for};
use pgherd_sql_client::client::{ClientConnection, ClientLogin};
use pgherd_sql_client::error::SqlError;
use pgherd_types::{Cluster, err};
use std::io::{IsTerminal, Write};
use tokio_postgres::error::SqlState;

pub async fn check(node: &Node<'_>, cluster: Option<&Cluster>, report: &mut Report) {
    if cluster.is_some_and(pauses_writes) {
        for check in ["postgresql", "archiving", "slots"] {
            report.skip(check, "a major upgrade or a restore has stopped PostgreSQL");
        }
        return;
    }
    if node.postgres_running {
        check_own_server(node, cluster, report).await;
    }
    let leader = cluster.and_then(Cluster::leader_member);
    let Some(leader) = leader.filter(|leader| leader.name != node.settings.name) else {
        return;
    };
    let Some((host, port)) = leader.doc.endpoint() else {
        return;
    };
    let superuser = member_login(node, &node.settings.postgresql.superuser);
    match ClientConnection::open(&host, port, &superuser).await {
        Ok(connection) => wal::check(&connection, cluster, &leader.name, report).await,
        // pg_hba.conf does not have to admit the superuser from other hosts.
        Err(error) => {
            let cause = err!(
                "could not connect to the leader {}",
                leader.name,
                source = error,
                hint = "run `pgherd doctor` there"
            );
            report.skip("archiving", &cause);
            report.skip("slots", &cause);
        }
    }
}

fn login(node: &Node, role: &DatabaseCredentials) -> ClientLogin {
    let postgresql = &node.settings.postgresql;
    ClientLogin {
        user: role.username.clone(),
        password: role
            .password
            .as_ref()
            .map(|password| password.expose().to_owned()),
        database: postgresql.database.clone(),
        application_name: "pgherd doctor",
        keywords: role
            .extra
            .iter()
            .map(|(keyword, value)| ((*keyword).to_owned(), value.clone()))
            .collect(),
    }
}

/// Verifies the server's certificate as the other members do.
fn member_login(node: &Node, role: &DatabaseCredentials) -> ClientLogin {
    let (mut login, config) = (login(node, role), cached_config(&node.options));
    let mut options = node.options.clone();
    options.state_dir = Some(state_dir_for(
        &options.data_dir,
        options.state_dir.as_deref(),
    ));
    options.add_verification(&config, &mut login.keywords);
    login
}

/// The source may belong to another CA, which the connection of a running standby does not show.
fn note_source_verification(node: &Node, report: &mut Report) {
    let role = &node.settings.postgresql.replication;
    let is_implied = member_login(node, role).keywords != login(node, role).keywords;
    if is_implied && cached_config(&node.options).standby_cluster.is_some() {
        let text = "the source of this standby cluster must have a certificate from the CA of \
                    postgresql.tls; for another source, set sslmode and sslrootcert in \
                    postgresql.authentication";
        report.note("security", text.to_owned());
    }
}

async fn check_own_server(node: &Node<'_>, cluster: Option<&Cluster>, report: &mut Report) {
    note_source_verification(node, report);
    let postgresql = &node.settings.postgresql;
    let login = |role| login(node, role);
    let local_host = if postgresql.use_unix_socket {
        String::new()
    } else {
        node.options.local_tcp_host()
    };
    let socket_directories = postgresql
        .parameters
        .iter()
        .find(|(name, _)| name == "unix_socket_directories");
    let local_host = match socket_directories {
        Some((_, directories)) if local_host.is_empty() => directories
            .split(',')
            .next()
            .unwrap_or_default()
            .trim()
            .to_owned(),
        _ => local_host,
    };
    let agent_connection =
        ClientConnection::open(&local_host, postgresql.port, &login(&postgresql.superuser)).await;
    // A connection to `connect_address` originates from this host's network address, as a replica's
    // connection does from its own, so the same kind of pg_hba.conf entry applies.
    let address = &postgresql.connect_address;
    let replica_connection = ClientConnection::try_replication(
        &address.host,
        address.port,
        &member_login(node, &postgresql.replication),
    )
    .await;
    if let Err(error) = &agent_connection {
        let from = "the local address, as the agent does";
        let problem = connection_problem(&postgresql.superuser, from, error, "superuser");
        report.add("postgresql", [problem]);
    }
    if let Err(error) = replica_connection {
        let from = format!("{address}, as replicas do");
        let problem = connection_problem(&postgresql.replication, &from, &error, "replication");
        report.add("postgresql", [problem.same_as(PASSWORD_INVALID.id)]);
    }
    if let Ok(connection) = agent_connection {
        wal::check(&connection, cluster, &node.settings.name, report).await;
        checklist::check_server(node, &connection, cluster, report).await;
        if cluster.is_some_and(|cluster| cluster.members.len() > 1) {
            recovery::check_rewind(node, report).await;
        }
        let mut findings = match check_server(node.options.clone()).await {
            Ok(findings) => findings,
            Err(cause) => return report.skip("conditions", cause),
        };
        // The check of a Patroni cluster includes the hosts, without loading their libraries.
        if !node.runs_patroni {
            findings.extend(check_databases(node, report).await);
        }
        findings.retain(|it| !it.kind.is_harmless_for(&node.settings.tags));
        findings.retain(|it| !(it.subject == "replication" && report.covers(it.kind.id)));
        for Finding { kind, error, .. } in findings {
            let error = error.context(format!("member {}", node.settings.name));
            report.add(
                "conditions",
                [Diagnosis::from_hinted(error, kind.remedy).same_as(kind.id)],
            );
        }
    }
}

async fn check_databases(node: &Node<'_>, report: &mut Report) -> Vec<Finding> {
    let host = check_host(&node.options, Extent::Complete(&show_progress)).await;
    show_status_line("");
    match host {
        Ok(host) => {
            for cause in &host.failures {
                report.skip("databases", cause);
            }
            host.findings
        }
        Err(cause) => {
            report.skip("databases", cause);
            Vec::new()
        }
    }
}

pub fn show_progress(checked: usize, total: usize) {
    show_status_line(&format!("Checking databases: {checked} of {total}"));
}

/// Replaces the current line of a terminal. Scripts see nothing.
pub fn show_status_line(text: &str) {
    const WIDTH: usize = 40;
    let mut stderr = std::io::stderr();
    if stderr.is_terminal() {
        let _ = stderr.write_all(format!("\r{text:WIDTH$}\r").as_bytes());
    }
}

/// `key` is the key of the role in `postgresql.authentication`.
fn connection_problem(
    role: &DatabaseCredentials,
    from: &str,
    error: &SqlError,
    key: &str,
) -> Diagnosis {
    Diagnosis::new(
        format!(
            "user {} could not connect to PostgreSQL at {from}: {error}",
            role.username
        ),
        remedy(error, &format!("postgresql.authentication.{key}")),
    )
}

fn remedy(error: &SqlError, key: &str) -> String {
    let password = format!("correct the user name and password in {key}");
    let code = match error {
        SqlError::Server { code, .. } => SqlState::from_code(code),
        SqlError::Unreachable(cause) if cause.cause().contains("password missing") => {
            return password;
        }
        // The driver reports a failed handshake. An unusable file has the section as its context.
        SqlError::Unreachable(cause)
            if cause.cause().contains("TLS") || cause.split_context().is_some() =>
        {
            return format!(
                "correct sslmode and the certificates in {key}, or the server's TLS parameters"
            );
        }
        SqlError::Unreachable(_) | SqlError::Timeout(_) => {
            return "check that PostgreSQL listens on this address (postgresql.listen, postgresql.connect_address), and that no firewall blocks it".to_owned();
        }
    };
    match code {
        SqlState::INVALID_PASSWORD => password,
        SqlState::INVALID_AUTHORIZATION_SPECIFICATION => {
            format!("correct postgresql.pg_hba, or the user name in {key}")
        }
        SqlState::INSUFFICIENT_PRIVILEGE => {
            format!("grant the missing privilege to the role, or correct {key}")
        }
        SqlState::CANNOT_CONNECT_NOW => "wait until PostgreSQL has started or stopped".to_owned(),
        SqlState::TOO_MANY_CONNECTIONS => {
            "close connections, or increase max_connections or max_wal_senders".to_owned()
        }
        SqlState::INVALID_CATALOG_NAME => "correct postgresql.database".to_owned(),
        _ => "see PostgreSQL's log".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pg_hba_is_blamed_only_if_the_server_rejects_the_authorization() {
        let server = |code: &str| SqlError::Server {
            code: code.to_owned(),
            message: String::new(),
        };
        let client = |cause: &str| SqlError::Unreachable(cause.into());
        for (error, expected) in [
            (server("28000"), "pg_hba"),
            (server("28P01"), "password"),
            (server("53300"), "max_connections"),
            (server("57P03"), "wait"),
            (client("Connection refused"), "postgresql.listen"),
            (client("password missing"), "password"),
            (client("error performing TLS handshake"), "sslmode"),
            (SqlError::Timeout(String::new()), "firewall"),
        ] {
            let remedy = remedy(&error, "key");
            assert!(remedy.contains(expected), "{error}: {remedy}");
            assert_eq!(remedy.contains("pg_hba"), expected == "pg_hba");
        }
    }
}
