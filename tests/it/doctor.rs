//! `pgherd doctor` passes on a healthy node and detects one injected error of each kind, on the node
//! and in the cluster.

use crate::support::*;
use pgherd_testkit::etcd::Etcd;
use pgherd_testkit::keys::Keys;
use pgherd_testkit::node::Node;
use pgherd_testkit::ports::lasting_port;
use pgherd_testkit::postgres::{PASSWORD, run_as};
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::net::UnixListener;
use std::path::Path;

/// Runs `doctor` with this configuration in a file of this mode. Returns the exit code and output.
pub fn doctor(node: &Node, settings: &str, mode: u32) -> (Option<i32>, String) {
    let file = node.write_file("examined.yml", settings);
    set_mode(&file, mode);
    let output = node
        .command()
        .arg("doctor")
        .arg(&file)
        .output()
        .expect("run pgherd");
    let text = [output.stdout, output.stderr].concat();
    (
        output.status.code(),
        String::from_utf8_lossy(&text).into_owned(),
    )
}

/// The checks that give advice.
pub fn advice(node: &Node) -> Vec<Value> {
    let mut command = node.command();
    command.args(["doctor", "--format", "json"]);
    let output = command.arg(node.config()).output().expect("run pgherd");
    let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let advice = report["advice"].as_array().expect("a list");
    advice.iter().map(|it| it["check"].clone()).collect()
}

/// Also makes the agent's user the owner.
fn set_mode(file: &Path, mode: u32) {
    if let Some((uid, gid)) = run_as() {
        chown(file, Some(uid), Some(gid)).expect("chown");
    }
    fs::set_permissions(file, fs::Permissions::from_mode(mode)).expect("permissions");
}

/// Replaces the value of the first occurrence of `key`.
fn with(settings: &str, key: &str, value: &str) -> String {
    let line = settings
        .lines()
        .find(|line| line.trim_start().starts_with(key))
        .expect("a line with the key");
    let indent = line.len() - line.trim_start().len();
    settings.replacen(line, &format!("{}{key}{value}", " ".repeat(indent)), 1)
}

#[test]
fn a_healthy_node_passes_and_each_injected_error_is_reported() {
    let cluster = cluster(2);
    let node = &cluster.nodes[cluster.await_primary()];
    let settings = fs::read_to_string(node.config()).expect("read the configuration");
    await_problems(node, &[]);
    let (code, text) = doctor(node, &settings, 0o600);
    assert!(code == Some(0) && text.contains("Advice: "), "{text}");
    assert!(!text.ends_with("no problems found\n"), "{text}");
    assert_eq!(
        advice(node),
        ["backups", "memory", "slot_budget", "replication_mode"]
    );
    node.sql("ALTER SYSTEM SET effective_cache_size = '1GB'");
    let hba = node.data_dir().join("pg_hba.conf");
    let rules = fs::read_to_string(&hba).expect("read pg_hba.conf");
    fs::write(hba, rules + "host other other 0.0.0.0/0 md5\n").expect("write pg_hba.conf");
    node.sql("SELECT pg_reload_conf()");
    eventually(PATIENCE, "the advice follows the configuration", || {
        (advice(node) == ["backups", "pg_hba", "slot_budget", "replication_mode"]).then_some(())
    });

    let directory = node.directory();
    let old_data = directory.join("old");
    fs::create_dir(&old_data).expect("a directory");
    fs::write(old_data.join("PG_VERSION"), "12\n").expect("write a file");
    let mut strict = Etcd::start();
    strict.enable_auth("root", &[("pgherd", "pgherd", "/elsewhere/")]);
    let of_strict = format!(
        "127.0.0.1:{}\n  username: pgherd\n  password: pgherd",
        strict.port()
    );
    // This member is not the leader and has no REST API, so its address is never contacted.
    let far = Keys::new(cluster.etcd[0].port(), "/service/far/");
    far.put(
        "members/x",
        br#"{"conn_url": "postgres://10.9.9.9:5432/x"}"#,
        0,
    );

    let elsewhere = |path: &Path| with(&settings, "data_dir: ", &path.display().to_string());
    let listen = format!("127.0.0.1:{}", node.pg_port);
    // Each case has what the problem names, and what the remedy in the next line names.
    let cases = [
        (
            elsewhere(&directory.join("new")),
            (listen.as_str(), "postgresql.listen"),
        ),
        (elsewhere(&old_data), ("12", "pg_upgrade")),
        (
            settings.replace(
                "\npostgresql:\n",
                "\npostgresql:\n  before_stop: /no/script\n",
            ),
            ("/no/script", "install"),
        ),
        (
            with(&settings, "bin_dir: ", &old_data.display().to_string()),
            ("pg_basebackup", "postgresql.bin_dir"),
        ),
        (
            with(&settings, "hosts: ", "127.0.0.1:1"),
            ("127.0.0.1:1", "etcd3.hosts"),
        ),
        (
            with(&settings, "hosts: ", &of_strict),
            ("etcd", "etcd3.username"),
        ),
        (
            with(&settings, "connect_address: ", "127.0.0.1:1"),
            ("http://127.0.0.1:1/", "name"),
        ),
        (
            with(&settings, "scope: ", "far"),
            ("127.0.0.1", "postgresql.connect_address"),
        ),
        (
            with(
                &settings,
                "superuser: ",
                "{username: postgres, password: wrong}",
            ),
            ("postgres", "postgresql.authentication.superuser"),
        ),
        (
            with(
                &settings,
                "replication: ",
                "{username: replicator, password: wrong}",
            ),
            ("replicator", "postgresql.authentication.replication"),
        ),
        (
            settings.replace(
                &format!(":{}\n", node.pg_link.port()),
                &format!(":{}\n", lasting_port()),
            ),
            ("Connection refused", "postgresql.listen"),
        ),
        (
            settings.replace("\nrestapi:\n", "\nrestapi:\n  auth: admin:change-me\n"),
            ("sample password", "replace"),
        ),
        (
            format!("{settings}\nwatchdog: {{mode: required, device: /dev/none}}\n"),
            ("/dev/none", "watchdog.mode"),
        ),
        (
            format!("{settings}\nvirtual_ip: {{address: 192.0.2.9/32, interface: none0}}\n"),
            ("none0", "virtual_ip.interface"),
        ),
        (
            format!("{settings}\nvirtual_ip: {{address: 192.0.2.9/32, interface: lo}}\n"),
            ("CAP_NET_ADMIN", "AmbientCapabilities"),
        ),
        (
            format!("{settings}\nwatchdgo: {{}}\n"),
            ("watchdog", "pgherd check"),
        ),
        (
            elsewhere(Path::new("/proc/none/data")),
            ("postgresql.data_dir: ", "pgherd check"),
        ),
    ];
    for (settings, names) in cases {
        assert_reported(&doctor(node, &settings, 0o600), names);
    }
    assert_reported(
        &doctor(node, &settings, 0o644),
        ("examined.yml", "chmod o-rwx"),
    );

    let exposed = with(&settings, "listen: ", &format!("'*:{}'", node.rest_port));
    let (code, text) = doctor(node, &exposed, 0o600);
    assert_eq!(code, Some(0), "{text}");
    for expected in ["plain HTTP", "restapi.managed_tls", "restapi.allowlist"] {
        assert!(text.contains(expected), "{expected}: {text}");
    }
}

#[test]
fn an_archive_command_that_does_nothing_is_no_backup() {
    let mut cluster = Cluster::prepare(1, options());
    let node = &mut cluster.nodes[0];
    let settings = fs::read_to_string(node.config()).expect("read the configuration");
    let archiving = "    fsync: off\n    archive_mode: on\n    archive_command: cd .\n";
    let settings = settings.replace("    fsync: off\n", archiving);
    fs::write(node.config(), settings).expect("write the configuration");
    node.start();
    let node = &cluster.nodes[cluster.await_primary()];
    assert_eq!(node.sql("SHOW archive_mode"), ["on"]);
    // `cd` is not reported as a missing program.
    await_problems(node, &["failover"]);
    assert!(advice(node).contains(&json!("backups")));

    node.sql("ALTER SYSTEM SET archive_command = 'cd . && test -e %p'");
    node.sql("SELECT pg_reload_conf()");
    eventually(PATIENCE, "the advice is withdrawn", || {
        (advice(node).first()? == "memory").then_some(())
    });
}

#[test]
fn a_node_passes_before_its_first_start() {
    let cluster = Cluster::prepare(1, options());
    let node = &cluster.nodes[0];
    let settings = fs::read_to_string(node.config()).expect("read the configuration");
    let (code, text) = doctor(node, &settings, 0o600);
    assert_eq!(code, Some(0), "{text}");
}

#[track_caller]
fn assert_reported((code, text): &(Option<i32>, String), (problem, remedy): (&str, &str)) {
    let lines: Vec<_> = text.lines().collect();
    let is_reported = lines.windows(2).any(|pair| {
        pair[0].contains(problem) && pair[1].starts_with("  ") && pair[1].contains(remedy)
    });
    assert!(
        *code == Some(1) && is_reported,
        "{problem}, {remedy}: {text}"
    );
}

/// Waits until `doctor --format json` reports problems of exactly these checks, and returns their
/// messages and remedies.
pub fn await_problems(node: &Node, checks: &[&str]) -> String {
    set_mode(&node.config(), 0o600);
    eventually(PATIENCE, &format!("doctor reports {checks:?}"), || {
        let mut command = node.command();
        command.args(["doctor", "--format", "json"]);
        let output = command.arg(node.config()).output().expect("run pgherd");
        let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
        let problems = report["problems"].as_array().expect("a list");
        assert_eq!(output.status.success(), problems.is_empty(), "{report}");
        let found: Vec<_> = problems.iter().map(|it| it["check"].clone()).collect();
        println!("{}: {report}", node.name);
        (found == checks && report["skipped"] == json!([])).then(|| report["problems"].to_string())
    })
}

#[test]
fn problems_of_the_cluster_are_reported_on_a_replica() {
    let mut cluster = Cluster::prepare(2, options());
    for node in &cluster.nodes {
        let settings = fs::read_to_string(node.config()).expect("read the configuration");
        let archiving =
            "    fsync: off\n    archive_mode: on\n    archive_command: test ! -e ../broken\n";
        let settings = settings.replace("    fsync: off\n", archiving);
        fs::write(node.config(), settings).expect("write the configuration");
    }
    cluster.nodes.iter_mut().for_each(Node::start);
    let leader = cluster.await_complete();
    let (primary, replica) = (&cluster.nodes[leader], &cluster.nodes[1 - leader]);
    await_problems(replica, &[]);

    configure(
        &cluster,
        json!({"slots": {"forgotten": {"type": "physical"}}}),
    );
    let slot = "SELECT 1 FROM pg_replication_slots WHERE slot_name = 'forgotten'";
    eventually(PATIENCE, "the slot exists", || primary.sql(slot).pop());
    let broken = primary.write_file("broken", "");
    for _ in 0..6 {
        primary.sql("SELECT pg_logical_emit_message(true, 'x', 'x')");
        primary.sql("SELECT pg_switch_wal()");
    }
    let problems = await_problems(replica, &["archiving", "slots"]);
    assert!(problems.contains("is failing") && problems.contains("forgotten"));

    fs::remove_file(broken).expect("repair the archive");
    configure(&cluster, json!({"slots": null}));
    // The archiver retries when the next segment is complete.
    primary.sql("SELECT pg_logical_emit_message(true, 'x', 'x')");
    primary.sql("SELECT pg_switch_wal()");
    await_problems(replica, &[]);

    configure(&cluster, json!({"pause": true}));
    await_problems(replica, &["failover"]);
    configure(&cluster, json!({"pause": false}));

    // The credentials of only one member are changed. A sample password is refused.
    let settings = fs::read_to_string(primary.config()).expect("read the configuration");
    let reload_with = |password: &str| {
        let section = format!("\nrestapi:\n  auth: admin:{password}\n");
        let changed = settings.replace("\nrestapi:\n", &section);
        fs::write(primary.config(), changed).expect("write the configuration");
        assert_eq!(send(primary, "POST", "/reload", &json!(null)).0, 202);
    };
    let mark = primary.log_mark();
    reload_with("change-me");
    await_logged(primary, mark, "ERROR", &["restapi.authentication"]);
    reload_with("k3Fq9xTw");
    assert!(await_problems(replica, &["members"]).contains("restapi.authentication"));

    assert!(cluster.nodes[1 - leader].terminate().success());
    await_problems(
        &cluster.nodes[1 - leader],
        &["agent", "members", "failover"],
    );
}

#[test]
fn obstacles_to_a_rewind_and_a_restore_are_reported_while_the_cluster_is_healthy() {
    let mut cluster = Cluster::prepare(2, options());
    cluster.nodes.iter_mut().for_each(Node::start);
    let leader = cluster.await_complete();
    let node = &cluster.nodes[leader];
    enable_rewind(&cluster);
    let (socket, secret) = (
        node.data_dir().join("socket"),
        node.data_dir().join("secret"),
    );
    UnixListener::bind(&socket).expect("create a socket");
    assert!(await_problems(node, &["rewind"]).contains("/socket"));
    fs::remove_file(socket).expect("remove the socket");
    fs::write(&secret, "").expect("create a file");
    set_mode(&secret, 0o200);
    assert!(await_problems(node, &["rewind"]).contains("/secret"));
    fs::remove_file(secret).expect("remove the file");
    await_problems(node, &[]);

    let settings = fs::read_to_string(node.config()).expect("read the configuration");
    let role = "  authentication:\n    rewind: {username: rewinder, password: unused}\n";
    let settings =
        settings.replace("  authentication:\n", role) + "\nbackup: {repository: /nonexistent}\n";
    node.sql("CREATE ROLE rewinder");
    let (_, text) = doctor(node, &settings, 0o600);
    assert!(text.contains("EXECUTE on pg_catalog.pg_ls_dir"), "{text}");
    assert!(!text.contains("cannot keep its data"), "{text}");
    let data_dir = node.data_dir();
    set_mode(data_dir.parent().expect("a parent"), 0o500);
    let (_, text) = doctor(node, &settings, 0o600);
    set_mode(data_dir.parent().expect("a parent"), 0o700);
    assert!(text.contains("cannot be renamed"), "{text}");
}

#[test]
fn init_generates_no_password_for_a_running_cluster() {
    let mut cluster = Cluster::prepare(1, options());
    let node = &cluster.nodes[0];
    let settings = fs::read_to_string(node.config()).expect("read the configuration");
    let settings = settings.replace("\nrestapi:\n", "\nrestapi:\n  auth: admin:k3Fq9xTw\n");
    fs::write(node.config(), settings).expect("write the configuration");
    cluster.nodes[0].start();
    cluster.await_primary();
    let node = &cluster.nodes[0];
    eventually(PATIENCE, "the dynamic configuration is cached", || {
        fs::metadata(node.data_dir().join("patroni.dynamic.json")).ok()
    });
    let path = node.write_file("generated.yml", "");
    set_mode(&path, 0o644);
    let mut init = node.command();
    let dsn = format!("host=127.0.0.1 port={} user=postgres", node.pg_port);
    init.args(["init", "--dsn", &dsn])
        .env("PGPASSWORD", PASSWORD);
    init.stdout(fs::File::create(&path).expect("open the file"));
    let output = init.output().expect("run pgherd");
    let warnings = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && warnings.contains("restapi.authentication"),
        "{warnings}"
    );
    let generated = fs::read_to_string(&path).expect("read the file");
    assert_eq!(
        generated.matches("password:").count(),
        1,
        "only the known one"
    );
    assert!(generated.contains("username: replicator\n"), "{generated}");
    let mode = fs::metadata(&path).expect("the file").permissions().mode();
    assert_eq!(mode & 0o777, 0o640);

    // The incomplete file cannot be used by accident, and the error is JSON too.
    let mut doctor = node.command();
    doctor.args(["doctor", "-f", "json"]).arg(&path);
    let output = doctor.output().expect("run pgherd");
    let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let message = report["problems"][0]["message"].to_string();
    assert!(message.contains("restapi.authentication"), "{report}");
    assert_eq!(output.status.code(), Some(1));
}
