//! Adoption: an agent starts next to a running server, or on an existing data directory under new
//! conditions.

use crate::log_messages;
use crate::support::*;
use pgherd_testkit::node::{Node, command};
use pgherd_testkit::postgres::{PASSWORD, end_server, server_programs};
use serde_json::json;
use std::fs;
use std::path::{Path, PathBuf};

/// Runs a PostgreSQL binary from another directory, as an operator would.
fn run(node: &Node, program: &str, arguments: &[&str]) {
    let mut command = command(&server_programs().join(program), Path::new("/"));
    let output = command
        .args(arguments)
        .output()
        .expect("run a PostgreSQL binary");
    let logged = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success(),
        "{}: {program} {arguments:?}: {logged}",
        node.name
    );
}

/// Runs `initdb` manually and configures this node's port and socket directory.
fn initdb(node: &Node) {
    let (data, password) = (node.data_dir(), node.write_file("password", PASSWORD));
    let (data_dir, pwfile) = (
        data.display().to_string(),
        format!("--pwfile={}", password.display()),
    );
    let options = [
        "-U",
        "postgres",
        "-A",
        "scram-sha-256",
        "-E",
        "UTF8",
        "--wal-segsize=1",
        "--no-sync",
    ];
    run(
        node,
        "initdb",
        &[&["-D", &data_dir, &pwfile], &options[..]].concat(),
    );
    let own = format!(
        "port = {}\nunix_socket_directories = '{}'\nfsync = off\nshared_buffers = 16MB\nmax_connections = 60\nwork_mem = 5MB\n",
        node.pg_port,
        node.directory().display()
    );
    append(&data.join("postgresql.conf"), own.as_bytes());
}

fn append(path: &Path, more: &[u8]) {
    let text = fs::read(path).unwrap_or_default();
    fs::write(path, [&text[..], more].concat()).expect("write a configuration file");
}

/// Starts the server of the node's data as an administrator does.
fn serve(node: &Node, options: &str) {
    let (data, log) = (
        node.data_dir().display().to_string(),
        node.directory().join("server.log"),
    );
    run(
        node,
        "pg_ctl",
        &[
            "-D",
            &data,
            "-l",
            &log.display().to_string(),
            "-o",
            options,
            "-w",
            "start",
        ],
    );
}

#[test]
fn a_running_server_is_adopted_without_a_restart() {
    let mut cluster = Cluster::prepare(2, options());
    let node = &cluster.nodes[0];
    initdb(node);
    serve(node, "");
    node.sql("CREATE TABLE ledger (id bigint PRIMARY KEY)");
    node.sql("CREATE UNLOGGED TABLE cache AS SELECT generate_series(1, 100) AS id");
    let postmaster = node.postmaster();
    let files =
        || fs::read(node.data_dir().join("postgresql.conf")).expect("the configuration file");
    let configured = files();
    let writer = cluster.write_on(1);
    cluster.await_acks(&writer, 20);

    // While etcd is unreachable, the server keeps running and is not modified.
    node.cut_etcd();
    cluster.nodes[0].start();
    cluster.nodes[0].await_reason(0, "ServingUnmanaged");
    cluster.nodes[0].await_rest_api();
    assert_eq!(cluster.nodes[0].check("/primary"), Some(503));
    cluster.nodes[0].kill_agent();
    let mark = cluster.nodes[0].log_mark();
    cluster.nodes[0].start();
    let node = &cluster.nodes[0];
    node.await_reason(mark, "ServingUnmanaged");
    assert_eq!(node.postmaster(), postmaster);
    assert_eq!(
        fs::read(node.data_dir().join("postgresql.conf")).expect("the configuration file"),
        configured
    );
    cluster.await_acks(&writer, 20);
    node.heal_etcd();
    assert_eq!(cluster.await_primary(), 0);

    // Changes are logged before they are made.
    let (logged, _) = await_logged(
        node,
        0,
        "INFO",
        &["max_connections 60 -> 100", "pgherd restart"],
    );
    let (made, _) = await_logged(
        node,
        0,
        "INFO",
        &["replicator", "postgresql.authentication"],
    );
    let (written, _) = node.await_log(0, log_messages::CONFIG_FILES_WRITTEN);
    assert!(logged < made && logged < written);
    eventually(PATIENCE, "max_connections waits for a restart", || {
        node.status()["pending_restart_reason"]["max_connections"]
            .is_object()
            .then_some(())
    });
    assert_eq!(
        node.sql("SHOW work_mem"),
        ["5MB"],
        "the user's parameters still apply"
    );

    // A replica can authenticate.
    cluster.nodes[1].start();
    assert_eq!(cluster.await_complete(), 0);
    cluster.await_acks(&writer, 20);
    assert_undisturbed(&writer.stop());
    let node = &cluster.nodes[0];
    assert_eq!(
        (node.postmaster(), node.sql("SELECT count(*) FROM cache")),
        (postmaster, vec!["100".to_owned()])
    );
}

/// `pgherd init` generates the configuration file.
#[test]
fn a_server_is_adopted_with_the_configuration_generated_from_it() {
    let mut cluster = Cluster::prepare(1, options());
    let node = &cluster.nodes[0];
    initdb(node);
    serve(
        node,
        "-c cluster_name=test -c wal_level=logical -c wal_log_hints=on",
    );
    let postmaster = node.postmaster();
    let prepared = fs::read_to_string(node.config()).expect("read the configuration");
    fs::remove_file(node.config()).expect("remove the configuration");
    let hosts = prepared
        .split_once("hosts: ")
        .and_then(|(_, rest)| rest.lines().next())
        .expect("addresses of etcd");
    let mut init = node.command();
    init.env("PGPASSWORD", PASSWORD)
        .env("PATRONI_ETCD3_HOSTS", hosts.trim_matches(['\'', '"', '}']));
    init.env("PATRONI_ETCD3_USE_PROXIES", "true")
        .env("PATRONI_NAME", &node.name)
        .env(
            "PATRONI_RESTAPI_LISTEN",
            format!("127.0.0.1:{}", node.rest_port),
        );
    init.env(
        "PATRONI_RESTAPI_CONNECT_ADDRESS",
        format!("127.0.0.1:{}", node.rest_link.port()),
    );
    init.env(
        "PATRONI_POSTGRESQL_CONNECT_ADDRESS",
        format!("127.0.0.1:{}", node.pg_link.port()),
    );
    init.arg("init")
        .arg("--dsn")
        .arg(format!(
            "host=127.0.0.1 port={} user=postgres",
            node.pg_port
        ))
        .arg(node.config());
    let output = init.output().expect("run pgherd");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    assert!(
        !init.output().expect("run pgherd").status.success(),
        "an existing file is not overwritten"
    );

    cluster.nodes[0].start();
    assert_eq!(cluster.await_primary(), 0);
    let node = &cluster.nodes[0];
    node.await_log(0, log_messages::CONFIG_FILES_WRITTEN);
    node.sql("CREATE TABLE written_afterwards ()");
    assert_eq!(node.postmaster(), postmaster);
    assert_eq!(
        node.sql("SELECT count(*) FROM pg_roles WHERE rolname = 'replicator' AND rolreplication"),
        ["1"]
    );
    assert_eq!(
        node.status()["pending_restart_reason"],
        json!(null),
        "no restart is pending"
    );
}

#[test]
fn a_foreign_server_is_untouched_and_a_patroni_server_is_fenced() {
    let mut cluster = Cluster::prepare(1, options());
    initdb(&cluster.nodes[0]);
    serve(&cluster.nodes[0], "");
    let postmaster = cluster.nodes[0].postmaster();
    let configured = fs::read(cluster.nodes[0].data_dir().join("postgresql.conf"))
        .expect("the configuration file");
    cluster.keys().put("initialize", b"7000000000000000001", 0);
    cluster.nodes[0].start();
    assert_eq!(cluster.nodes[0].wait_for_agent().code(), Some(1));
    let node = &cluster.nodes[0];
    node.await_reason(0, "ForeignData");
    assert_eq!(node.postmaster(), postmaster);
    assert_eq!(
        fs::read(node.data_dir().join("postgresql.conf")).expect("the configuration file"),
        configured
    );

    // Patroni left the server in maintenance mode, so it keeps running regardless of etcd.
    let forget = |node: &Node| {
        eventually(PATIENCE, "the guard exits", || {
            node.guard().is_none().then_some(())
        });
        fs::remove_dir_all(node.directory().join("data.pgherd")).expect("remove the records")
    };
    forget(node);
    fs::write(
        node.data_dir().join("patroni.dynamic.json"),
        r#"{"pause": true}"#,
    )
    .expect("write a file");
    node.cut_etcd();
    cluster.nodes[0].start();
    cluster.nodes[0].await_rest_api();
    assert!(cluster.nodes[0].terminate().success());
    assert_eq!(cluster.nodes[0].postmaster(), postmaster);

    // Outside maintenance mode, other members may rely on this server being fenced.
    forget(&cluster.nodes[0]);
    fs::write(
        cluster.nodes[0].data_dir().join("patroni.dynamic.json"),
        "{}",
    )
    .expect("write a file");
    cluster.nodes[0].start();
    eventually(PATIENCE, "PostgreSQL is terminated", || {
        (cluster.nodes[0].postmaster() != postmaster).then_some(())
    });
}

/// Moves the configuration to Debian's layout, and adds a Latin-1 character.
fn debian_layout(node: &Node, data_directory: &Path) -> PathBuf {
    let etc = node.directory().join("etc");
    fs::create_dir_all(etc.join("conf.d")).expect("a directory");
    for name in ["postgresql.conf", "pg_hba.conf", "pg_ident.conf"] {
        fs::rename(node.data_dir().join(name), etc.join(name)).expect("move a configuration file");
    }
    let (etc_dir, data_dir) = (etc.display(), data_directory.display());
    let more = format!(
        "\n# gr\u{fc}n\nhba_file = '{etc_dir}/pg_hba.conf'\nident_file = '{etc_dir}/pg_ident.conf'\n\
         data_directory = '{data_dir}'\ninclude_dir 'conf.d'\n"
    );
    let latin: Vec<u8> = more
        .chars()
        .map(|c| u8::try_from(u32::from(c)).expect("Latin-1"))
        .collect();
    append(&etc.join("postgresql.conf"), &latin);
    append(&etc.join("conf.d/own.conf"), b"work_mem = '7MB'\n");
    chown_all(&[&etc, &etc.join("conf.d")]);
    etc
}

/// Changes the owner to the server user.
fn chown_all(paths: &[&Path]) {
    if let Some((uid, gid)) = pgherd_testkit::postgres::run_as() {
        let chown =
            |path: &Path| std::os::unix::fs::chown(path, Some(uid), Some(gid)).expect("chown");
        paths.iter().for_each(|path| chown(path));
    }
}

#[test]
fn the_debian_layout_works_unmodified() {
    let mut cluster = Cluster::prepare(1, options());
    let node = &cluster.nodes[0];
    initdb(node);
    let etc = debian_layout(node, &node.data_dir());
    let main = etc.join("postgresql.conf");
    let original = fs::read(&main).expect("the user's file");
    serve(node, &format!("-c config_file={}", main.display()));
    let postmaster = node.postmaster();
    node.add_settings(&format!("  config_dir: {}", etc.display()));
    cluster.nodes[0].start();
    assert_eq!(cluster.await_primary(), 0);
    let node = &cluster.nodes[0];
    node.await_log(0, log_messages::CONFIG_FILES_WRITTEN);
    assert_eq!(
        node.postmaster(),
        postmaster,
        "the package's server is adopted"
    );
    let base = etc.join("postgresql.base.conf");
    assert_eq!(
        fs::read(&base).expect("the user's file"),
        original,
        "the file is preserved exactly"
    );

    // A `data_directory` of another cluster is ignored, and a file that overwrites the agent's is
    // preserved.
    let elsewhere = node.directory().join("elsewhere");
    run(
        node,
        "initdb",
        &[
            "-D",
            &elsewhere.display().to_string(),
            "-U",
            "postgres",
            "--no-sync",
        ],
    );
    let text = String::from_utf8_lossy(&original).into_owned();
    let changed = format!("{text}data_directory = '{}'\n", elsewhere.display());
    fs::write(&main, &changed).expect("write the user's file");
    let mark = node.log_mark();
    let (code, logged) = send_when_free(node, "POST", "/restart", &json!({}));
    assert_eq!(code, 200, "{logged}");
    await_logged(
        node,
        mark,
        "WARNING",
        &["data_directory", &elsewhere.display().to_string()],
    );
    assert_eq!(
        node.sql("SHOW data_directory"),
        [node.data_dir().display().to_string()]
    );
    assert_eq!(node.sql("SHOW work_mem"), ["7MB"]);
    assert_eq!(fs::read_to_string(&base).expect("the user's file"), changed);
    assert_eq!(
        fs::read(etc.join("postgresql.base.conf.1")).expect("the file before"),
        original
    );
    end_server(&elsewhere);
}

#[test]
fn a_cluster_regains_its_leader_after_a_rename_or_a_major_upgrade() {
    let mut cluster = cluster(1);
    configure(
        &cluster,
        json!({"synchronous_mode": true, "check_timeline": true}),
    );
    let await_sync_leader = |cluster: &Cluster, name: &str| {
        eventually(PATIENCE, "the sync key names the leader", || {
            (cluster.keys().get("sync")?.json()["leader"] == name).then_some(())
        });
    };
    let rename = |node: &Node, from: &str, to: &str| {
        let settings = fs::read_to_string(node.config()).expect("read the configuration");
        let settings = settings.replace(&format!("\nname: {from}\n"), &format!("\nname: {to}\n"));
        fs::write(node.config(), settings).expect("write the configuration");
    };
    await_sync_leader(&cluster, "pg1");

    // The only member is renamed. Its state directory proves its identity.
    assert!(cluster.nodes[0].terminate().success());
    rename(&cluster.nodes[0], "pg1", "one");
    cluster.nodes[0].start();
    cluster.await_primary();
    await_sync_leader(&cluster, "one");

    // Without that record an operator must decide, and the hint names the command.
    cluster.nodes[0].sql("SELECT pg_logical_emit_message(false, 'x', repeat('x', 4000000))");
    assert!(cluster.nodes[0].terminate().success());
    cluster.keys().revoke_leases_of("one");
    rename(&cluster.nodes[0], "one", "two");
    fs::remove_file(cluster.nodes[0].directory().join("data.pgherd/agent"))
        .expect("remove the record");
    cluster.nodes[0].start();
    let command = "failover --candidate two";
    eventually(PATIENCE, "pgherd list suggests the failover", || {
        let listed = cluster.run(0, &["list"]);
        listed.contains(&format!("pgherd {command}")).then_some(())
    });
    eventually(PATIENCE, "the member runs as an ineligible standby", || {
        let member = cluster.keys().get("members/two")?.json();
        (member["state"] == "running" && cluster.nodes[0].reason() == "ForeignTimeline")
            .then_some(())
    });
    let arguments: Vec<_> = command.split(' ').chain(["--force"]).collect();
    cluster.run(0, &arguments);
    cluster.await_primary();
    await_sync_leader(&cluster, "two");

    // A major upgrade by Patroni's procedure: a new data directory, and only `initialize` is
    // deleted.
    let behind = cluster.nodes[0]
        .sql("SELECT pg_current_wal_lsn() - '0/0'")
        .remove(0);
    assert!(cluster.nodes[0].terminate().success());
    let node = &cluster.nodes[0];
    fs::rename(node.data_dir(), node.directory().join("data.old")).expect("move the old data");
    initdb(node);
    cluster.keys().delete("initialize");
    cluster.nodes[0].start();
    cluster.await_primary();
    await_sync_leader(&cluster, "two");
    let now = cluster.nodes[0]
        .sql("SELECT pg_current_wal_lsn() - '0/0'")
        .remove(0);
    let bytes = |text: &str| text.parse::<u64>().expect("a position");
    assert!(bytes(&now) < bytes(&behind), "the data directory is new");
    let replicator = "SELECT rolreplication FROM pg_roles WHERE rolname = 'replicator'";
    eventually(PATIENCE, "the replication role exists", || {
        (cluster.nodes[0].sql(replicator) == ["t"]).then_some(())
    });
}
