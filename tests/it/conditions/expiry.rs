//! Certificates and passwords that expire soon.

use super::server::await_text;
use super::{await_cleared, await_condition};
use crate::support::*;
use pgherd_testkit::cluster::ClusterOptions;
use rustix::process::Signal;
use std::fs::{Permissions, set_permissions};
use std::os::unix::fs::PermissionsExt;

#[test]
fn what_expires_is_reported_as_the_running_process_uses_it() {
    let options = ClusterOptions {
        https: true,
        ..options()
    };
    let mut cluster = Cluster::prepare(1, options);
    cluster.nodes[0].write_file("rest.pem", &cluster.authority.expiring());
    cluster.nodes[0].start();
    cluster.await_complete();
    let (node, authority) = (&cluster.nodes[0], &cluster.authority);
    node.write_file("rest.pem", &authority.signed());
    await_text(node, "certificate_expiring", &["REST API", "expires at"]);
    await_text(node, "certificate_expiring", &["ctl", "expires at"]);

    let file = node.write_file("server.pem", &authority.expiring());
    set_permissions(&file, Permissions::from_mode(0o600)).expect("restrict the key");
    let path = file.display().to_string();
    for (name, value) in [
        ("ssl_cert_file", path.as_str()),
        ("ssl_key_file", &path),
        ("ssl", "on"),
    ] {
        node.sql(&format!("ALTER SYSTEM SET {name} = '{value}'"));
    }
    node.sql("SELECT pg_reload_conf()");
    eventually(PATIENCE, "PostgreSQL has loaded the certificate", || {
        (node.try_sql("SHOW ssl").ok()? == ["on"]).then_some(())
    });
    // PostgreSQL rejects a renewed certificate without its key, and keeps the old one.
    node.write_file("server.pem", &authority.pem());
    let next_week = &node.sql("SELECT now() + interval '7 days'")[0];
    node.sql(&format!("ALTER ROLE replicator VALID UNTIL '{next_week}'"));
    node.signal_agent(Signal::HUP);
    await_cleared(node, "certificate_expiring");
    await_text(
        node,
        "postgres_certificate_expiring",
        &["serves", "expires at"],
    );
    let password = await_condition(node, "postgres_password_expiring");
    assert!(password.to_string().contains("replicator"), "{password}");

    node.write_file("server.pem", &authority.signed());
    node.sql("ALTER ROLE replicator VALID UNTIL 'infinity'");
    node.signal_agent(Signal::HUP);
    await_cleared(node, "postgres_certificate_expiring");
    await_cleared(node, "postgres_password_expiring");
    let log = node.lines_of("data.pgherd/postgres.log").join("\n");
    for noise in ["could not accept SSL", "SSL error", "startup packet"] {
        assert!(!log.contains(noise), "{log}");
    }
}

#[test]
fn a_renewed_certificate_is_loaded_without_a_reload() {
    let options = ClusterOptions {
        https: true,
        ..options()
    };
    let mut cluster = Cluster::prepare(1, options);
    cluster.nodes[0].write_file("rest.pem", &cluster.authority.expiring());
    cluster.nodes[0].start();
    cluster.await_complete();
    let (node, authority) = (&cluster.nodes[0], &cluster.authority);
    let file = node.write_file("server.pem", &authority.expiring());
    set_permissions(&file, Permissions::from_mode(0o600)).expect("restrict the key");
    for name in ["ssl_cert_file", "ssl_key_file"] {
        node.sql(&format!("ALTER SYSTEM SET {name} = '{}'", file.display()));
    }
    node.sql("ALTER SYSTEM SET ssl = on");
    node.sql("SELECT pg_reload_conf()");
    node.signal_agent(Signal::HUP);
    let ids = ["certificate_expiring", "postgres_certificate_expiring"];
    for id in ids {
        await_condition(node, id);
    }

    for name in ["rest.pem", "server.pem"] {
        node.write_file(name, &authority.signed());
    }
    // The files are checked once a minute.
    eventually(
        std::time::Duration::from_secs(150),
        "both have been loaded",
        || {
            let log = node.log().join("\n");
            (log.contains("has been renewed on disk") && log.contains("loading the renewed"))
                .then_some(())
        },
    );
    await_cleared(node, ids[0]);
}
