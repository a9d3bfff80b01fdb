//! `pgherd check`, and Patroni's daemon options when the binary is invoked as `patroni`.

use crate::support::*;
use pgherd_testkit::cluster::Program;
use pgherd_testkit::node::command;
use pgherd_testkit::patroni_strings;
use pgherd_testkit::ports::lasting_port;
use pgherd_testkit::postgres::{TestDir, server_programs};
use pgherd_testkit::program::write_script;
use serde_json::{Value, json};
use std::net::TcpListener;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::Arc;

const SETTINGS: &str = "\
scope: demo
name: pg1
restapi: {listen: '127.0.0.1:@REST@', connect_address: 'pg1:@REST@'}
etcd3: {hosts: 'pg1:2379'}
postgresql:
  listen: 127.0.0.1
  connect_address: pg1:5432
  data_dir: @DIR@/data
  authentication:
    superuser: {username: postgres, password: wax-seal}
    replication: {username: replicator}
";

const SECRET: &str = "0123456789abcdef0123456789abcdef";

/// A directory with a node's configuration and the binary under both names.
struct Fixture {
    directory: TestDir,
    _program: Arc<Program>,
    rest: u16,
}

impl Fixture {
    fn new() -> Self {
        let directory = TestDir::new();
        let program = Program::reachable(Path::new(tested_binary()));
        for name in ["pgherd", "patroni"] {
            symlink(&program.path, directory.path().join(name)).expect("a link");
        }
        Self {
            directory,
            _program: program,
            rest: lasting_port(),
        }
    }

    /// Runs the binary with this configuration in `pg.yml`. Returns the exit code, standard output
    /// and standard error.
    fn run(
        &self,
        program: &str,
        arguments: &[&str],
        settings: &str,
    ) -> (Option<i32>, String, String) {
        std::fs::write(self.directory.path().join("pg.yml"), self.render(settings))
            .expect("write the configuration");
        self.run_with(program, arguments, &[])
    }

    /// Substitutes a free port and the test directory into the configuration.
    fn render(&self, settings: &str) -> String {
        settings
            .replace("@REST@", &self.rest.to_string())
            .replace("@DIR@", &self.directory.path().display().to_string())
    }

    /// Like `run`, with these environment variables and without rewriting the configuration.
    fn run_with(
        &self,
        program: &str,
        arguments: &[&str],
        variables: &[(&str, &str)],
    ) -> (Option<i32>, String, String) {
        let directory = self.directory.path();
        let mut command = command(&directory.join(program), directory);
        let output = command
            .current_dir(directory)
            .args(arguments)
            .env(
                "PATH",
                format!(
                    "{}:/usr/local/bin:/usr/bin:/bin",
                    server_programs().display()
                ),
            )
            .envs(variables.iter().copied())
            .output()
            .expect("run the binary");
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("UTF-8");
        (
            output.status.code(),
            text(output.stdout),
            text(output.stderr),
        )
    }
}

#[test]
fn consul_and_kubernetes_are_checked_without_printing_tokens() {
    let fixture = Fixture::new();
    let with_dcs = |section| SETTINGS.replace("etcd3: {hosts: 'pg1:2379'}", section);
    let consul = with_dcs("consul: {token: signet-ring}");
    let (code, out, err) = fixture.run("pgherd", &["check", "--print", "pg.yml"], &consul);
    assert_eq!(code, Some(0), "{err}");
    assert!(
        out.contains("token") && !out.contains("signet-ring"),
        "{out}"
    );
    let kubernetes = with_dcs("kubernetes: {labels: {}}");
    let (code, _, err) = fixture.run("pgherd", &["check", "pg.yml"], &kubernetes);
    assert!(code == Some(1) && err.contains("KUBECONFIG"), "{err}");
}

/// Asserts that a line starts with `place` (severity, file, line and key) and then names `named`.
#[track_caller]
fn assert_reported(errors: &str, place: &str, named: &str) {
    let mut messages = errors.lines().filter_map(|line| line.strip_prefix(place));
    assert!(
        messages.any(|message| message.contains(named)),
        "{place}{named}: {errors}"
    );
}

#[test]
fn a_diagnostic_names_the_line_the_key_and_the_fix() {
    let fixture = Fixture::new();
    let (code, accepted, err) = fixture.run("pgherd", &["check", "pg.yml"], SETTINGS);
    assert_eq!((code, err.as_str()), (Some(0), ""));
    assert!(accepted.starts_with("pg.yml: "), "{accepted}");
    let cases = [
        (
            "data_dir:",
            "datadir:",
            "error: pg.yml:8: postgresql.data_dir: ",
            "datadir",
        ),
        (
            "data_dir:",
            "config_dir: /proc/none\n  data_dir:",
            "error: pg.yml: postgresql.config_dir: ",
            "/proc/none",
        ),
        ("name: pg1", "name: [pg1]", "error: pg.yml:2: name: ", ""),
        (
            "name: pg1",
            "name:\u{a0}pg1",
            "error: pg.yml:2: column 6 ",
            "non-breaking space",
        ),
        (
            "  data_dir:",
            "  \u{a0}data_dir:",
            "error: pg.yml:8: column 3 ",
            "non-breaking space",
        ),
        (
            "'}\n",
            "', certfile: /none.crt}\n",
            "error: pg.yml: restapi: ",
            "/none.crt",
        ),
    ];
    for (right, wrong, place, named) in cases {
        let (code, out, err) = fixture.run(
            "pgherd",
            &["check", "pg.yml"],
            &SETTINGS.replacen(right, wrong, 1),
        );
        assert_eq!(code, Some(1), "{err}");
        assert!(out.starts_with("pg.yml: ") && out != accepted, "{out}");
        assert_reported(&err, place, named);
    }
    let warnings = [
        (
            "'}\n",
            "', alowlist: []}\n",
            "warning: pg.yml:3: restapi.alowlist: ",
            "allowlist",
        ),
        (
            "etcd3:",
            "zookeeper: {hosts: ['pg1:2181']}\netcd3:",
            "warning: pg.yml:4: zookeeper: ",
            "etcd3",
        ),
        (
            "'pg1:@REST@'",
            "'localhost:@REST@'",
            "warning: pg.yml: restapi.connect_address: ",
            "localhost",
        ),
        (
            "etcd3:",
            "bootstrap: {dcs: {loop_wiat: 5}}\netcd3:",
            "warning: pg.yml:4: bootstrap.dcs.loop_wiat: ",
            "loop_wait",
        ),
        (
            "etcd3:",
            "bootstrap: {dcs: {postgresql: {use_pg_rewnd: true}}}\netcd3:",
            "warning: pg.yml:4: bootstrap.dcs.postgresql.use_pg_rewnd: ",
            "use_pg_rewind",
        ),
        (
            "etcd3:",
            "tags: {nofailovr: true}\netcd3:",
            "warning: pg.yml:4: tags.nofailovr: ",
            "nofailover",
        ),
        (
            "etcd3:",
            "tags:\n\u{a0}\u{a0}nofailover: true\netcd3:",
            "warning: pg.yml:5: ",
            "non-breaking space",
        ),
    ];
    for (usual, strange, place, named) in warnings {
        let (code, _, err) = fixture.run(
            "pgherd",
            &["check", "pg.yml"],
            &SETTINGS.replacen(usual, strange, 1),
        );
        assert_eq!(code, Some(0), "{err}");
        assert_reported(&err, place, named);
    }
}

#[test]
fn called_as_patroni_it_has_the_options_of_patroni() {
    let fixture = Fixture::new();
    assert_eq!(
        fixture.run("patroni", &["--version"], SETTINGS).1,
        "patroni 4.1.4\n"
    );
    let silent = (Some(0), String::new(), String::new());
    assert_eq!(
        fixture.run("patroni", &["--validate-config", "pg.yml"], SETTINGS),
        silent
    );
    let (code, merged, _) = fixture.run(
        "patroni",
        &["--validate-config", "--print", "pg.yml"],
        SETTINGS,
    );
    assert!(
        code == Some(0) && merged.contains("\nname: pg1\npostgresql:\n  authentication:\n"),
        "{merged}"
    );
    let (code, _, err) = fixture.run("patroni", &["--validate-config", "pg.yml"], "scope: demo\n");
    assert!(
        code == Some(1) && err.contains("error: pg.yml: name: "),
        "{err}"
    );

    let _listener = TcpListener::bind(("127.0.0.1", fixture.rest)).expect("listen");
    let (code, _, err) = fixture.run("patroni", &["--validate-config", "pg.yml"], SETTINGS);
    assert!(code == Some(1) && err.contains("restapi.listen"), "{err}");
    assert_eq!(
        fixture.run(
            "patroni",
            &["--validate-config", "--ignore-listen-port", "pg.yml"],
            SETTINGS
        ),
        silent
    );
}

#[test]
fn called_as_patroni_without_a_file_it_reads_the_variables() {
    let fixture = Fixture::new();
    let no_variables = [
        (vec![], patroni_strings::CONFIG_IS_EMPTY),
        (vec!["none.yml"], "none.yml"),
        (vec!["--validate-config"], "error: environment: scope: "),
    ];
    for (arguments, cause) in no_variables {
        let (code, out, err) = fixture.run_with("patroni", &arguments, &[]);
        assert!(
            code == Some(1) && out.is_empty() && err.contains(cause),
            "{arguments:?}: {err}"
        );
    }
    let settings = fixture.render(SETTINGS);
    let whole = [("PATRONI_CONFIGURATION", settings.as_str())];
    let (code, merged, err) =
        fixture.run_with("patroni", &["--validate-config", "--print"], &whole);
    assert!(
        code == Some(0) && merged.contains("\nname: pg1\n") && err.is_empty(),
        "{err}"
    );
    let misspelt = settings.replacen("data_dir:", "datadir:", 1);
    let whole = [("PATRONI_CONFIGURATION", misspelt.as_str())];
    let (code, _, err) = fixture.run_with("patroni", &["--validate-config"], &whole);
    let place = "error: PATRONI_CONFIGURATION:8: postgresql.data_dir: ";
    assert!(code == Some(1) && err.contains(place), "{err}");
}

#[test]
fn the_sample_configuration_is_valid() {
    let fixture = Fixture::new();
    let (_, sample, _) = fixture.run_with("patroni", &["--generate-sample-config"], &[]);
    let elsewhere = fixture.directory.path().display().to_string();
    let sample = sample.replace("/var/lib/postgresql", &elsewhere);
    let binaries = server_programs().display().to_string();
    let sample = sample.replace("/usr/lib/postgresql/15/bin", &binaries);
    let (code, _, err) = fixture.run(
        "pgherd",
        &["check", "--ignore-listen-port", "pg.yml"],
        &sample,
    );
    assert_eq!((code, err.as_str()), (Some(0), ""));
}

#[test]
fn the_etcd_binary_and_the_directory_of_a_listed_node_are_checked() {
    let fixture = Fixture::new();
    let check = |keys: &str| {
        let settings =
            SETTINGS.replace("etcd3: {hosts: 'pg1:2379'}", &format!("store: {{{keys}}}"));
        let (code, _, err) = fixture.run("pgherd", &["check", "pg.yml"], &settings);
        assert_eq!(code == Some(0), err.is_empty(), "{err}");
        err
    };
    assert_eq!(check(""), "");
    let (binary, directory) = (
        "error: pg.yml: store.binary: ",
        "error: pg.yml: store.data_dir: ",
    );
    assert_reported(&check("binary: /nonexistent"), binary, "etcd-server");
    assert_reported(
        &check("data_dir: @DIR@/pg.yml/a"),
        directory,
        "not a directory",
    );
    assert_reported(
        &check("data_dir: /nonexistent"),
        directory,
        "cannot be created",
    );
    // A child process writes the script, because a descriptor that is open for writing in this
    // process would be inherited by the children of other tests, and make the script busy.
    let script = r"printf '#!/bin/sh\necho etcd Version: 3.3.25\n' >old && chmod 755 old";
    let mut shell = command(Path::new("sh"), fixture.directory.path());
    assert!(shell.args(["-c", script]).status().unwrap().success());
    assert_reported(&check("binary: @DIR@/old"), binary, "3.3.25");
    let client = format!("members: [a, b, c], secret: {SECRET}, binary: /nonexistent");
    assert_eq!(check(&client), "");
}

#[test]
fn a_witness_file_is_valid_for_the_witness_only() {
    let fixture = Fixture::new();
    let settings = format!(
        "scope: demo\nname: w\nrestapi: {{listen: '127.0.0.1:@REST@', connect_address: 'w:@REST@'}}\n\
         store: {{members: [a, b, w], secret: {SECRET}, data_dir: @DIR@}}\n"
    );
    let check = |settings: &str| fixture.run("pgherd", &["check", "pg.yml"], settings);
    let (code, out, err) = check(&settings);
    assert!(code == Some(0) && out.contains("for a witness"), "{err}");
    let (code, _, err) = fixture.run("pgherd", &["run", "pg.yml"], &settings);
    assert!(code == Some(1) && err.contains("pgherd witness"), "{err}");
    let (_, _, err) = check(&settings.replace("data_dir:", "binary: /nonexistent, data_dir:"));
    assert_reported(&err, "error: pg.yml: store.binary: ", "/nonexistent");

    let _occupied = TcpListener::bind(("127.0.0.1", fixture.rest)).unwrap();
    assert_reported(&check(&settings).2, "error: pg.yml: restapi.listen: ", "");
}

#[test]
fn the_check_passes_while_the_agent_is_running() {
    let cluster = cluster(1);
    cluster.await_primary();
    let config = cluster.nodes[0].config();
    let output = command(
        &Program::reachable(Path::new(tested_binary())).path,
        cluster.directory(),
    );
    let output = { output }
        .arg("check")
        .arg(config)
        .output()
        .expect("run the binary");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

#[test]
fn json_output_has_the_verdict_and_the_problems_of_parameters() {
    let fixture = Fixture::new();
    let settings = format!(
        "{SETTINGS}  bin_dir: {}\n  parameters: {{work_men: 1MB, app.mode: x}}\n  \
         default_parameters: {{shared_buffers: 1gb}}\n\
         bootstrap: {{dcs: {{postgresql: {{parameters: {{work_mem: 16mb}}}}}}}}\n\
         tags: {{upstream: pg2}}\n",
        server_programs().display()
    );
    let arguments = ["check", "--format", "json", "pg.yml", "none.yml"];
    let (code, out, err) = fixture.run("pgherd", &arguments, &settings);
    assert_eq!((code, err.as_str()), (Some(1), ""));
    let results: Value = serde_json::from_str(&out).expect("JSON");
    let (valid, missing) = (&results[0], &results[1]);
    assert_eq!(
        json!([
            valid["file"],
            valid["valid"],
            valid["errors"],
            missing["valid"]
        ]),
        json!(["pg.yml", true, [], false])
    );
    let text = |message: &Value| message.as_str().expect("a string").to_owned();
    assert_reported(&text(&missing["errors"][0]), "none.yml: ", "no such file");
    let warnings: Vec<_> = valid["warnings"]
        .as_array()
        .expect("a list")
        .iter()
        .map(text)
        .collect();
    assert_eq!(warnings.len(), 3, "{warnings:?}");
    let place = "pg.yml: bootstrap.dcs.postgresql.parameters.work_mem: ";
    assert_reported(&warnings[0], place, "Valid units");
    let place = "pg.yml: postgresql.default_parameters.shared_buffers: ";
    assert_reported(&warnings[1], place, "Valid units");
    let place = "pg.yml: postgresql.parameters.work_men: ";
    assert_reported(&warnings[2], place, "did you mean work_mem?");
}

#[test]
fn all_commands_find_the_configuration_file_in_the_same_way() {
    let fixture = Fixture::new();
    let home = fixture.directory.path();
    std::fs::create_dir_all(home.join(".config/patroni")).expect("a directory");
    // Every command rejects this file, which shows that it has found it.
    let in_home = home.join(".config/patroni/patronictl.yaml");
    for file in [&in_home, &home.join("named.yml")] {
        std::fs::write(file, "scope: [").expect("write the configuration");
    }
    let home = [("HOME", home.to_str().expect("UTF-8"))];
    let variable = [home[0], ("PATRONICTL_CONFIG_FILE", "named.yml")];
    for command in ["run", "check", "doctor", "list", "query"] {
        let option = if command == "query" {
            "--config-file"
        } else {
            "-c"
        };
        for (arguments, variables, file) in [
            (&[command][..], &home[..], "patronictl.yaml"),
            (&[command], &variable, "named.yml"),
            (&[command, option, "named.yml"], &home, "named.yml"),
            (&["-c", "named.yml", command], &home, "named.yml"),
        ] {
            let (code, out, err) = fixture.run_with("pgherd", arguments, variables);
            let printed = out + &err;
            assert!(
                code == Some(1) && printed.contains(file) && printed.contains("not valid YAML"),
                "{arguments:?} {variables:?}: {code:?} {printed}"
            );
        }
    }
    let twice = fixture.run_with("pgherd", &["doctor", "a.yml", "-c", "b.yml"], &[]);
    assert_eq!(twice.0, Some(2), "{twice:?}");
}

#[test]
fn everything_that_the_host_lacks_is_a_warning() {
    let fixture = Fixture::new();
    let script = fixture.directory.path().join("clone");
    write_script(&script, "true");
    let settings = format!(
        "{SETTINGS}  bin_name: {{pg_receivewal: no-receivewal, pg_rewind: no-rewind}}
  create_replica_methods: [own, basebackup]
  own: {{command: '@DIR@/clone --password=wax-seal'}}
  callbacks: {{on_start: 'sh -c true', on_stop: /no/callback}}
  pre_promote: TOKEN=wax-seal true
  recovery_conf: {{restore_command: 'cd /tmp && $TOOL %f | unknown'}}
  pg_hba: ['include /no/rules', 'include_if_exists /no/optional', 'local all @/no/users peer']
  parameters_primary: {{ssl: 'on', ssl_cert_file: /no/server.crt, ssl_key_file: cloned.key}}
bootstrap:
  initdb: [locale: xx_XX.UTF-8, lc-messages: C.UTF-8]
  post_bootstrap: no-setup
  dcs:
    postgresql:
      parameters:
        archive_mode: 'on'
        archive_command: test ! -f /a/%f && cat %p | no-archiver --key wax-seal
        shared_preload_libraries: plpgsql, $libdir/pgoutput, no_library
"
    );
    std::fs::write(script, "#!/usr/bin/env no-python\n").expect("write the script");
    let (code, _, err) = fixture.run("pgherd", &["check", "pg.yml"], &settings);
    let expected = [
        "no-receivewal, no-rewind",
        "/no/callback",
        "TOKEN=,",
        "interpreter no-python",
        "no-setup",
        "xx_XX.UTF-8",
        "/no/rules",
        "/no/users",
        "no-archiver",
        "/no/server.crt",
        "no_library",
    ];
    assert_eq!(
        (code, err.lines().count()),
        (Some(0), expected.len()),
        "{err}"
    );
    assert!(expected.iter().all(|it| err.contains(it)), "{err}");
    assert!(!err.contains("wax-seal"), "{err}");
}
