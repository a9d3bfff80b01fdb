//! Loading of complete configurations, valid and invalid.

use super::*;
use pgherd_api::headers::{ExtraHeaders, ServerTokens};
use pgherd_dcs::etcd::EtcdApi;
use pgherd_types::Error;
use pgherd_watchdog::{WatchdogDriver, WatchdogMode};
use std::path::PathBuf;

const GOOD: &str = r#"
scope: demo
name: pg1
restapi: {listen: "0.0.0.0:8008", connect_address: "10.0.0.1:8008"}
etcd3: {hosts: "10.0.0.1, http://10.0.0.2:2380"}
bootstrap:
  dcs: {ttl: 3, loop_wait: 1, retry_timeout: 1, postgresql: {use_slots: yes}}
  initdb: [data-checksums, encoding: UTF8, pwfile: /x]
  users: {app: {password: secret1, options: [createdb]}}
postgresql:
  listen: "127.0.0.1,10.0.0.1:5433"
  data_dir: /data
  authentication:
    superuser: {username: postgres, password: secret2}
    replication: {username: repl, password: 0123}
  parameters: {wal_log_hints: on, max_connections: 50, pg_stat_statements.track: all}
  pg_hba: [host all all all md5]
  use_pg_rewind: on
  remove_data_directory_on_rewind_failure: no
  rewind: [debug, dry-run, sync-method: syncfs]
tags: {nofailover: false, clonefrom: true, zone: b, weight: 1.5}
watchdog: {mode: off}
"#;

/// A temporary directory per test, removed on drop.
struct Directory(tempfile::TempDir);

impl Directory {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }
    fn write(&self, name: &str, text: impl AsRef<[u8]>) -> PathBuf {
        let path = self.0.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    }
}

fn load_text(text: &str) -> Result<Loaded, SettingsError> {
    let directory = Directory::new();
    load(&directory.write("pg.yml", text), [])
}

/// Whether `text` contains the parts of `pattern` in order; `*` separates the parts. A pattern
/// names the file, the key and at most one technical term, so that the wording may change.
fn mentions(mut text: &str, pattern: &str) -> bool {
    pattern
        .split('*')
        .all(|part| text.split_once(part).map(|(_, rest)| text = rest).is_some())
}

/// The error's line without the directory.
fn error_of(text: &str) -> String {
    let line = load_text(text).unwrap_err().to_string();
    assert!(!line.contains('\n'), "{line}");
    line[line.find("pg.yml").unwrap_or(0)..].to_owned()
}

fn lines(warnings: &[Error]) -> String {
    Vec::from_iter(warnings.iter().map(Error::to_string)).join("\n")
}

#[test]
fn each_warning_about_the_rest_api_credentials_appears_once() {
    let with_login = "restapi: {authentication: {username: 7, password: 8, role: x}, ";
    let loaded = load_text(&GOOD.replace("restapi: {", with_login)).unwrap();
    for key in ["username", "password", "role"] {
        let path = format!("restapi.authentication.{key}:");
        let warnings = loaded
            .warnings
            .iter()
            .filter(|line| line.to_string().contains(&path));
        assert_eq!(warnings.count(), 1, "{path} {:#?}", loaded.warnings);
    }
    let settings = loaded.settings;
    assert_eq!(
        settings.ctl.login.unwrap(),
        settings.restapi.authentication.unwrap()
    );
}

#[test]
fn valid_file_yields_typed_configuration() {
    let loaded = load_text(GOOD).unwrap();
    let s = &loaded.settings;
    assert_eq!(
        (s.scope.as_str(), s.name.as_str(), s.namespace.as_str()),
        ("demo", "pg1", "/service")
    );
    assert_eq!(s.restapi.api_url(), "http://10.0.0.1:8008/patroni");
    assert_eq!(s.dcs.names(), "http://10.0.0.1:2379, http://10.0.0.2:2380");
    assert_eq!(
        s.bootstrap.dcs,
        r#"{"ttl":3,"loop_wait":1,"retry_timeout":1,"postgresql":{"use_slots":true}}"#
    );
    assert_eq!(
        s.bootstrap.initdb,
        ["--data-checksums", "--encoding=UTF8", "--pwfile=/x"]
    );
    assert_eq!(s.bootstrap.users[0].options, ["createdb"]);
    let p = &s.postgresql;
    assert_eq!(
        (p.listen_addresses.as_str(), p.port),
        ("127.0.0.1,10.0.0.1", 5433)
    );
    assert_eq!(p.connect_address.to_string(), "127.0.0.1:5433");
    assert_eq!(p.superuser, p.rewind);
    assert_eq!(p.replication.password.as_ref().unwrap().expose(), "83");
    let parameters: Vec<_> = p
        .parameters
        .iter()
        .map(|(k, v)| format!("{k}={v}"))
        .collect();
    assert_eq!(
        parameters,
        [
            "wal_log_hints=on",
            "max_connections=50",
            "pg_stat_statements.track=all"
        ]
    );
    assert_eq!(p.rewind_options, ["--debug", "--sync-method=syncfs"]);
    let policy = (
        p.policy.use_pg_rewind,
        p.policy.replace_on_failure,
        p.policy.replace_on_divergence,
    );
    assert_eq!(policy, (Some(true), Some(false), None));
    let tags: Vec<_> = s
        .tags
        .shown
        .iter()
        .map(|(k, v)| format!("{k}={v}"))
        .collect();
    assert_eq!(tags, ["clonefrom=true", "zone=\"b\"", "weight=1.5"]);
    assert_eq!(s.watchdog.mode, WatchdogMode::Off);
    assert_eq!(loaded.warnings.len(), 3, "{:?}", loaded.warnings);
    assert!(
        loaded
            .warnings
            .iter()
            .any(|w| w.to_string().contains("replication.password: ")),
        "{:?}",
        loaded.warnings
    );
    assert!(
        !format!("{s:?}").contains("secret"),
        "passwords must not be shown"
    );
}

#[test]
fn commands_are_split_like_a_shell_line() {
    let scripts = "  pre_promote: /x/check 'two words' \"a b\"\n  before_stop: ''\n  callback_timeout: 5\n  \
                   callbacks: {on_start: /x/cb start, on_role_change: /x/cb role, on_wrong: x}\ntags:";
    let text = GOOD.replacen("tags:", scripts, 1);
    let Loaded { settings, warnings } = load_text(&text).unwrap();
    let p = &settings.postgresql.scripts;
    assert_eq!(
        p.pre_promote.as_deref().unwrap(),
        ["/x/check", "two words", "a b"]
    );
    assert_eq!(
        p.before_stop.as_deref(),
        Some(&[][..]),
        "an empty string disables the command"
    );
    assert_eq!(p.callback_timeout.unwrap().as_secs(), 5);
    let commands = p.callbacks.as_ref().unwrap();
    let commands: Vec<_> = commands
        .iter()
        .map(|(action, words)| format!("{} {words:?}", action.as_str()))
        .collect();
    assert_eq!(
        commands,
        [
            r#"on_start ["/x/cb", "start"]"#,
            r#"on_role_change ["/x/cb", "role"]"#
        ]
    );
    assert!(
        warnings
            .iter()
            .any(|w| w.to_string().contains("postgresql.callbacks.on_wrong: ")),
        "{warnings:?}"
    );
    let error = error_of(&text.replace("'two words'", "'two words"));
    assert!(
        mentions(&error, "postgresql.pre_promote: *quote"),
        "{error}"
    );
}

#[test]
fn watchdog_modes_accept_patroni_spellings() {
    let read = |line: &str| {
        load_text(&GOOD.replacen("watchdog: {mode: off}", line, 1))
            .map(|l| (l.settings.watchdog, l.warnings))
    };
    let others = load_text(GOOD).unwrap().warnings.len();
    for (line, mode) in [
        ("", WatchdogMode::Automatic),
        ("watchdog: {mode: auto}", WatchdogMode::Automatic),
        ("watchdog: {mode: Required}", WatchdogMode::Required),
        ("watchdog: {mode: require}", WatchdogMode::Required),
        ("watchdog: {mode: 'off'}", WatchdogMode::Off),
        ("watchdog: {mode: disabled}", WatchdogMode::Off),
        ("watchdog: {mode: no}", WatchdogMode::Off),
    ] {
        let (watchdog, warnings) = read(line).unwrap();
        assert_eq!(
            (watchdog.mode, warnings.len()),
            (mode, others),
            "{line}: {warnings:?}"
        );
    }
    assert!(read("watchdog: {mode: requird}").is_err());
    let (watchdog, _) =
        read("watchdog: {mode: 'off', driver: testing, device: /x, safety_margin: -1}").unwrap();
    assert_eq!(
        (watchdog.mode, watchdog.driver),
        (WatchdogMode::Off, WatchdogDriver::Testing)
    );
    assert_eq!(
        (watchdog.device.to_str(), watchdog.safety_margin_s),
        (Some("/x"), None)
    );
    for (line, message) in [
        (
            "watchdog: {safety_margin: -2}",
            "watchdog.safety_margin: must be",
        ),
        ("watchdog: {driver: other}", "watchdog.driver: must be"),
    ] {
        assert!(
            read(line).unwrap_err().to_string().contains(message),
            "{line}"
        );
    }
}

#[test]
fn missing_required_keys_are_named() {
    for (key, text) in [
        ("scope", "scope: demo\n"),
        ("name", "name: pg1\n"),
        ("restapi.listen", "listen: \"0.0.0.0:8008\", "),
        (
            "restapi.connect_address",
            ", connect_address: \"10.0.0.1:8008\"",
        ),
        ("etcd3.hosts", "hosts: \"10.0.0.1, http://10.0.0.2:2380\""),
        (
            "postgresql.listen",
            "  listen: \"127.0.0.1,10.0.0.1:5433\"\n",
        ),
        ("postgresql.data_dir", "  data_dir: /data\n"),
        (
            "postgresql.authentication.replication",
            "    replication: {username: repl, password: 0123}\n",
        ),
        (
            "postgresql.authentication.replication.username",
            "username: repl, ",
        ),
    ] {
        let without = GOOD.replacen(text, "", 1);
        assert_ne!(without, GOOD, "{key}");
        let error = error_of(&without);
        assert!(
            error.contains(&format!(": {key}: missing")),
            "{key}: {error}"
        );
    }
}

#[test]
fn wrong_types_name_file_line_and_key() {
    for (good, bad, error) in [
        ("name: pg1", "name: [pg1]", "pg.yml:3: name: *list"),
        ("name: pg1", "name: a/b", "pg.yml:3: name: *`/`"),
        (
            "data_dir: /data",
            "data_dir: {a: 1}",
            "pg.yml:12: postgresql.data_dir: *map",
        ),
        (
            "listen: \"0.0.0.0:8008\"",
            "listen: 8008",
            "pg.yml:4: restapi.listen: *host:port",
        ),
        (
            "  pg_hba: [host all all all md5]",
            "  pg_hba: x",
            "pg.yml:17: postgresql.pg_hba: *list",
        ),
        (
            "name: pg1",
            "name: 'pg1,pg2'",
            "pg.yml:3: name: *synchronous",
        ),
        (
            "{nofailover: false",
            "{nofailover: maybe",
            "pg.yml:21: tags.nofailover: *true",
        ),
        ("tags: {", "tags: [{", "pg.yml:"),
        ("mode: off", "mode: on", "pg.yml:22: watchdog.mode: "),
        (
            "max_connections: 50",
            "max_connections: [5]",
            "postgresql.parameters.max_connections: ",
        ),
        ("etcd3: {", "raft: {", "pg.yml:5: raft: *support"),
        (
            "etcd3: {",
            "etcd: {host: a}\netcd3: {",
            "pg.yml:5: etcd: *etcd3",
        ),
        ("dcs: {ttl: 3", "dcs: [3], x: {ttl: 3", "pg.yml:"),
    ] {
        let text = GOOD.replacen(good, bad, 1);
        assert_ne!(text, GOOD, "{bad}");
        assert!(mentions(&error_of(&text), error), "{}", error_of(&text));
    }
}

#[test]
fn too_many_parameters_are_an_error() {
    let many: String = (0..1001).map(|n| format!("app.p{n}: x, ")).collect();
    let local = GOOD.replacen(
        "max_connections: 50",
        &format!("{many}max_connections: 50"),
        1,
    );
    assert!(error_of(&local).contains("pg.yml:16: postgresql.parameters: 1004"));
    let shared = GOOD.replacen("use_slots: yes", &format!("parameters: {{{many}}}"), 1);
    assert!(error_of(&shared).contains("bootstrap.dcs: postgresql.parameters: 1001"));
}

#[test]
fn tags_are_published_as_written() {
    let read = |tags: &str| {
        let loaded = load_text(&GOOD.replacen("nofailover: false", tags, 1)).unwrap();
        let shown: Vec<_> = loaded
            .settings
            .tags
            .shown
            .iter()
            .map(|(k, v)| format!("{k}={v}"))
            .collect();
        (
            loaded.settings.tags.priority(),
            shown[..shown.len() - 3].join(" "),
            loaded.warnings.len(),
        )
    };
    let others = load_text(GOOD).unwrap().warnings.len();
    assert_eq!(
        read("failover_priority: \"0\""),
        (0, r#"failover_priority="0""#.to_owned(), others)
    );
    let wins = (
        1,
        "nofailover=false failover_priority=0".to_owned(),
        others + 1,
    );
    assert_eq!(read("nofailover: false, failover_priority: 0"), wins);
    assert_eq!(read("nofailover: true, failover_priority: 3").0, 0);
    assert_eq!(
        read("nostream: 'yes', nosync: 'false', sync_priority: '2'").1,
        r#"nostream="yes" nosync=false sync_priority="2""#
    );
}

#[test]
fn all_forms_of_etcd_endpoints_are_accepted() {
    let with =
        |section: &str| GOOD.replacen("{hosts: \"10.0.0.1, http://10.0.0.2:2380\"}", section, 1);
    for (section, names, proxies, user) in [
        (
            "{hosts: [a, 'b:1']}",
            "http://a:2379, http://b:1",
            false,
            None,
        ),
        ("{host: a, url: 'http://b'}", "http://a:2379", false, None),
        (
            "{proxy: 'http://p:80', hosts: a}",
            "http://p:80",
            true,
            None,
        ),
        (
            "{hosts: a, use_proxies: true, protocol: http}",
            "http://a:2379",
            true,
            None,
        ),
        (
            "{url: 'http://u:p%40ss@a:1/'}",
            "http://a:1",
            false,
            Some("u"),
        ),
        (
            "{srv: db.test, srv_suffix: pg, hosts: a}",
            "the SRV records of db.test",
            false,
            None,
        ),
        (
            "{discovery_srv: db.test}",
            "the SRV records of db.test",
            false,
            None,
        ),
        (
            "{hosts: 'a,b', username: me, password: x}",
            "http://a:2379, http://b:2379",
            false,
            Some("me"),
        ),
    ] {
        let loaded = load_text(&with(section)).unwrap_or_else(|e| panic!("{section}: {e}"));
        let etcd3 = loaded.settings.dcs.etcd().unwrap();
        assert_eq!(
            (etcd3.names().as_str(), etcd3.use_proxies),
            (names, proxies),
            "{section}"
        );
        assert_eq!(
            etcd3.login.as_ref().map(|login| login.0.as_str()),
            user,
            "{section}"
        );
        let pgherd_dcs::Backend::Etcd { server, .. } = etcd3.backend().unwrap() else {
            unreachable!()
        };
        assert_eq!(server.load().discover, !proxies);
    }
    let password = load_text(&with("{url: 'http://u:p%40ss@a:1/'}"))
        .unwrap()
        .settings
        .dcs
        .etcd()
        .unwrap()
        .login
        .clone()
        .unwrap()
        .1;
    assert_eq!(password.expose(), "p@ss");
    for (section, error) in [
        ("{hosts: a, username: me}", "etcd3.password: missing"),
        ("{hosts: a, password: hunter2}", "etcd3.username: missing"),
        ("{hosts: 'ftp://a'}", "etcd3.hosts: *https://"),
        ("{hosts: 'a b'}", "etcd3.hosts: *host:port"),
        ("{hosts: 'a:x'}", "etcd3.hosts: *host:port"),
        ("{hosts: []}", "etcd3.hosts: missing"),
        ("{hosts: a, move_leader: maybe}", "etcd3.move_leader: *true"),
        ("{hosts: a, key: /k}", "etcd3.cert: missing"),
        ("{srv: 'db test'}", "etcd3.srv: *domain"),
        (
            "{srv: db.test, srv_suffix: 'a b'}",
            "etcd3.srv: *srv_suffix",
        ),
        ("{hosts: a, protocol: gopher}", "etcd3.protocol: *https"),
    ] {
        let found = error_of(&with(section));
        assert!(
            mentions(&found, error) && !found.contains("hunter2"),
            "{section}: {found}"
        );
    }
    let srv = load_text(&with("{srv: db.test, srv_suffix: pg}"))
        .unwrap()
        .settings
        .dcs
        .etcd()
        .unwrap()
        .srv
        .clone()
        .unwrap();
    assert_eq!(
        (srv.domain.as_str(), srv.suffix.as_deref()),
        ("db.test", Some("pg"))
    );
    let by_tls = |section: &str| {
        load_text(&with(section))
            .unwrap()
            .settings
            .dcs
            .etcd()
            .unwrap()
            .srv
            .clone()
            .unwrap()
            .always_tls
    };
    assert!(by_tls("{srv: db.test, protocol: https}") && !by_tls("{srv: db.test}"));
    let loaded = load_text(&with("{host: a, url: 'http://b'}")).unwrap();
    assert!(
        loaded
            .warnings
            .iter()
            .any(|w| w.to_string().contains("etcd3.url: ")),
        "{:?}",
        loaded.warnings
    );
}

#[test]
fn v2_api_section_has_the_same_keys() {
    let with = |section: &str| {
        GOOD.replacen(
            "etcd3: {hosts: \"10.0.0.1, http://10.0.0.2:2380\"}",
            section,
            1,
        )
    };
    let loaded = load_text(&with(
        "etcd: {hosts: 'a, b:1', username: me, password: x, move_leader: true}",
    ))
    .unwrap();
    let etcd = loaded.settings.dcs.etcd().unwrap();
    assert_eq!(
        (etcd.names().as_str(), etcd.api),
        ("http://a:2379, http://b:1", EtcdApi::V2)
    );
    assert!(
        loaded
            .warnings
            .iter()
            .any(|w| w.to_string().contains("etcd.move_leader: ")),
        "{:?}",
        loaded.warnings
    );
    assert_eq!(
        load_text(GOOD).unwrap().settings.dcs.etcd().unwrap().api,
        EtcdApi::V3
    );
    for (section, error) in [
        ("etcd: {hosts: []}", "etcd.hosts: missing"),
        ("etcd: {hosts: a, password: x}", "etcd.username: missing"),
        ("etcd: {hosts: 'ftp://a'}", "etcd.hosts: *http"),
    ] {
        let found = error_of(&with(section));
        assert!(mentions(&found, error), "{section}: {found}");
    }
    let hidden = with("etcd: {hosts: a}").replacen("name: pg1", "name: _pg1", 1);
    assert!(
        mentions(&error_of(&hidden), "name: *`_`"),
        "{}",
        error_of(&hidden)
    );
    assert!(
        load_text(&GOOD.replacen("name: pg1", "name: _pg1", 1)).is_ok(),
        "the name is valid with the v3 API"
    );
}

#[test]
fn invalid_files_are_rejected_with_a_one_line_error() {
    let directory = Directory::new();
    let error = |path: PathBuf| load(&path, []).unwrap_err().to_string();
    assert!(mentions(
        &error(directory.0.path().join("nope.yml")),
        "nope.yml: *no such file"
    ));
    assert!(error(directory.0.path().to_owned()).contains("*.yml"));
    assert!(mentions(
        &error(directory.write("a.yml", "")),
        "a.yml: *empty"
    ));
    assert!(mentions(
        &error(directory.write("b.yml", "- x")),
        "b.yml: *map"
    ));
    assert!(error(directory.write("c.yml", "a: 1\nb: {\nc: ]")).contains("c.yml:3: "));
    assert!(mentions(
        &error(directory.write("d.yml", b"a: 1\nb: \xff")),
        "d.yml:2: *UTF-8"
    ));
    assert!(mentions(
        &error(directory.write("e.yml", vec![b' '; 2 << 20])),
        "e.yml: *large"
    ));
    assert!(mentions(
        &error(PathBuf::from("/dev/null")),
        "/dev/null: *file"
    ));
}

#[test]
fn unknown_keys_are_named_with_their_path() {
    let text = GOOD.replacen("data_dir: /data", "data_dir: /data\n  datadir: /x", 1)
        + "lgo: {a: 1}\npostgresql.port: 5\nlog: {level: debug, lewel: INFO}\n";
    let warnings = lines(&load_text(&text).unwrap().warnings);
    for part in [
        "pg.yml:13: postgresql.datadir: *data_dir",
        "pg.yml:24: lgo: *log",
        "pg.yml: postgresql.port: *nested",
        "log.lewel: *unknown",
    ] {
        assert!(mentions(&warnings, part), "{part} is not in\n{warnings}");
    }
    let text = GOOD.replacen("dcs: {ttl: 3", "dcs: {tttl: 3", 1);
    let warnings = lines(&load_text(&text).unwrap().warnings);
    assert!(
        mentions(&warnings, "bootstrap.dcs.tttl: *ttl"),
        "{warnings}"
    );
}

#[test]
fn replica_and_bootstrap_methods_are_read() {
    let more = "data_dir: /data\n  create_replica_method: [tape, basebackup]\n  tape: {command: t 'x y', no_leader: yes, n: 3}\n  spare: {command: s}";
    let text = GOOD.replacen("data_dir: /data", more, 1);
    let text = text.replacen(
        "  initdb:",
        "  method: own\n  own: {command: o, recovery_conf: {recovery_target_time: x}}\n  post_init: p --x\n  initdb:",
        1,
    );
    let loaded = load_text(&text).unwrap();
    let p = &loaded.settings.postgresql;
    assert_eq!(p.create_replica_methods, ["tape", "basebackup"]);
    let known: Vec<_> = p
        .replica_methods
        .iter()
        .map(|m| (m.name.as_str(), m.no_leader))
        .collect();
    assert_eq!(known, [("tape", true), ("spare", false)]);
    assert_eq!(
        p.replica_methods[0].arguments[1],
        ("n".to_owned(), "3".to_owned())
    );
    let b = &loaded.settings.bootstrap;
    assert_eq!(
        b.method.as_ref().unwrap().recovery_conf.as_ref().unwrap()["recovery_target_time"],
        "x"
    );
    assert_eq!(b.post_bootstrap.as_deref(), Some("p --x"));
    assert!(
        loaded
            .warnings
            .iter()
            .all(|w| !w.to_string().contains("unknown key")),
        "{:?}",
        loaded.warnings
    );
    for (good, bad, error) in [
        ("t 'x y'", "t 'x y", "postgresql.tape: *quote"),
        (
            "tape: {command: t 'x y', no_leader: yes, n: 3}",
            "tape: [x]",
            "postgresql.tape: *map",
        ),
        ("n: 3}", "n: [3]}", "postgresql.tape: n "),
        (
            "{command: o, recovery_conf: {recovery_target_time: x}}",
            "{command: o, recovery_conf: x}",
            "bootstrap.own: recovery_conf",
        ),
        ("p --x", "\"'\"", "bootstrap.post_bootstrap: *empty"),
    ] {
        assert!(text.contains(good), "{good}");
        let error_found = error_of(&text.replacen(good, bad, 1));
        assert!(mentions(&error_found, error), "{error_found}");
    }
}

#[test]
fn virtual_ip_is_a_map_or_a_list() {
    let with = |text: &str| {
        let listen = GOOD.replace("127.0.0.1,10.0.0.1:5433", "*:5433");
        let listen = listen.replace("  data_dir", "  connect_address: 10.0.0.1:5433\n  data_dir");
        format!("{listen}virtual_ip: {text}\n")
    };
    let read = |text: &str| {
        let loaded = load_text(&with(text)).unwrap();
        let warnings = lines(&loaded.warnings);
        assert!(!warnings.contains("virtual_ip"), "{warnings}");
        let shown = loaded.settings.virtual_ips.iter();
        let shown = shown.map(|ip| format!("{ip} {} {}", ip.interface, ip.role.as_str()));
        shown.collect::<Vec<_>>()
    };
    assert_eq!(read(""), [""; 0]);
    assert_eq!(
        read("{address: 10.0.0.10/24, interface: eth0}"),
        ["10.0.0.10/24 eth0 primary"]
    );
    assert_eq!(
        read(
            "[{address: 'fd00::10/64', interface: eth0}, {address: 10.0.0.11/24, interface: eth0, role: replica}]"
        ),
        ["fd00::10/64 eth0 primary", "10.0.0.11/24 eth0 replica"]
    );
    for (text, error) in [
        ("10.0.0.10/24", "virtual_ip: *map"),
        ("{address: 10.0.0.10/24}", "virtual_ip.interface: missing"),
        (
            "{address: 10.0.0.10, interface: eth0}",
            "virtual_ip.address: *prefix",
        ),
        (
            "{address: 10.0.0.10/33, interface: eth0}",
            "virtual_ip.address: *32",
        ),
        (
            "{address: db/24, interface: eth0}",
            "virtual_ip.address: *address",
        ),
        (
            "{address: 127.0.0.1/8, interface: lo}",
            "virtual_ip.address: *clients",
        ),
        (
            "{address: 10.0.0.10/24, interface: eth0/1}",
            "virtual_ip.interface: *name",
        ),
        (
            "{address: 10.0.0.10/24, interface: eth0, role: spare}",
            "virtual_ip.role: *replica",
        ),
        (
            "{address: 10.0.0.1/24, interface: eth0}",
            "10.0.0.1*restapi.connect_address",
        ),
        (
            "[{address: 10.0.0.10/24, interface: eth0}, {address: 10.0.0.10/24, interface: eth1}]",
            "virtual_ip[1].address: *10.0.0.10",
        ),
    ] {
        let found = error_of(&with(text));
        assert!(mentions(&found, error), "{found}");
    }
    let elsewhere = format!("{GOOD}virtual_ip: {{address: 10.0.0.10/24, interface: eth0}}\n");
    let warnings = lines(&load_text(&elsewhere).unwrap().warnings);
    assert!(
        mentions(&warnings, "virtual_ip: *listen*10.0.0.10"),
        "{warnings}"
    );
}

#[test]
fn environment_overrides_the_file() {
    let directory = Directory::new();
    let file = directory.write("pg.yml", GOOD);
    let set = |name: &str, text: &str| [(name.to_owned(), text.to_owned())];
    let loaded = load(&file, set("PATRONI_SUPERUSER_PASSWORD", "0123")).unwrap();
    assert_eq!(loaded.settings.postgresql.superuser.username, "postgres");
    assert_eq!(
        loaded
            .settings
            .postgresql
            .superuser
            .password
            .unwrap()
            .expose(),
        "0123"
    );
    let error = load(&file, set("PATRONI_RESTAPI_LISTEN", "nowhere"))
        .unwrap_err()
        .to_string();
    assert!(
        error.starts_with("PATRONI_RESTAPI_LISTEN: restapi.listen: "),
        "{error}"
    );
}

#[test]
fn a_directory_is_merged_in_the_order_of_names() {
    let directory = Directory::new();
    directory.write("10.yml", GOOD);
    directory.write(
        "20.yaml",
        "name: pg2\nbootstrap: {users: null}\npostgresql: {parameters: {max_connections: 70}}\n",
    );
    directory.write("30.txt", "not: [read");
    let s = load(directory.0.path(), []).unwrap().settings;
    assert_eq!(s.name.as_str(), "pg2");
    assert!(s.bootstrap.users.is_empty());
    assert_eq!(
        s.postgresql.parameters[1],
        ("max_connections".to_owned(), "70".to_owned())
    );
    directory.write("40.yml", "");
    assert!(
        load(directory.0.path(), [])
            .unwrap_err()
            .to_string()
            .contains("40.yml: ")
    );
}

#[test]
fn sample_configuration_is_valid() {
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../config/pgherd.yml");
    let loaded = load(&sample, []).unwrap();
    assert!(loaded.warnings.is_empty(), "{:?}", loaded.warnings);
    assert_eq!(
        loaded.settings.bootstrap.initdb,
        ["--encoding=UTF8", "--data-checksums"]
    );
    // Every commented-out key must be a known key.
    let text = std::fs::read_to_string(sample).unwrap();
    let is_key = |line: &&str| {
        line.trim_start()
            .strip_prefix("# ")
            .is_some_and(|rest| rest.trim_start().contains(": ") || rest.starts_with("tags:"))
    };
    let (head, body) = text.split_at(text.find("scope:").unwrap());
    let uncommented: Vec<_> = body
        .lines()
        .map(|line| {
            if is_key(&line) {
                line.replacen("# ", "", 1)
            } else {
                line.to_owned()
            }
        })
        .collect();
    assert_ne!(uncommented.join("\n"), body.trim_end(), "{head}");
    // The sections store and etcd3 exclude each other.
    let secret = pgherd_managed_store::Secret::generate();
    let uncommented = uncommented
        .join("\n")
        .replace("change-me-6", secret.expose());
    let [loaded, _] = ["store:", "etcd3:"].map(|omitted| {
        let sections = uncommented.split("\n\n");
        let kept: Vec<_> = sections.filter(|it| !it.starts_with(omitted)).collect();
        let loaded = load_text(&kept.join("\n")).unwrap();
        assert!(loaded.warnings.is_empty(), "{:?}", loaded.warnings);
        loaded
    });
    assert_eq!(
        loaded.settings.tags.shown.len(),
        5,
        "{:?}",
        loaded.settings.tags
    );
}

#[test]
fn rest_api_access_rules_are_read() {
    let restapi = |more: &str| {
        let text = GOOD.replacen(
            "connect_address: \"10.0.0.1:8008\"",
            &format!("connect_address: \"10.0.0.1:8008\", {more}"),
            1,
        );
        assert_ne!(text, GOOD);
        load_text(&text).map(|loaded| loaded.settings.restapi)
    };
    let settings = restapi(
        "allowlist: [10.0.0.0/8, db1], allowlist_include_members: on, auth: 'admin:s:cret'",
    )
    .unwrap();
    assert_eq!(
        (settings.allowlist, settings.allowlist_include_members),
        (vec!["10.0.0.0/8".into(), "db1".into()], true)
    );
    let login = settings.authentication.unwrap();
    assert_eq!(
        (login.username.as_str(), login.password.expose()),
        ("admin", "s:cret")
    );
    let settings = restapi("server_tokens: minimal").unwrap();
    assert!(
        settings.allowlist.is_empty()
            && !settings.allowlist_include_members
            && settings.authentication.is_none()
    );
    assert!(restapi("allowlist: 10.0.0.0/8").is_err() && restapi("allowlist: [1]").is_err());
}

#[test]
fn webhooks_and_headers_are_read() {
    let load = |more: &str| {
        load_text(&format!("{GOOD}\n{more}\n"))
            .map(|loaded| (loaded.settings.webhooks, loaded.warnings))
    };
    let (webhooks, warnings) = load(
        "events:\n  webhooks:\n    - {url: 'http://hooks:9/x', types: [leader, role.changed], secret: hunter2}\n    - {url: 'http://other/'}",
    )
    .unwrap();
    assert_eq!(
        warnings.len(),
        load_text(GOOD).unwrap().warnings.len(),
        "{warnings:?}"
    );
    assert_eq!(
        (webhooks[0].url.as_str(), webhooks[0].secret.as_deref()),
        ("http://hooks:9/x", Some("hunter2"))
    );
    assert!(
        webhooks[0].kinds.include("pgherd.leader.lost")
            && !webhooks[0].kinds.include("pgherd.sync.changed")
    );
    assert!(webhooks[1].kinds.include("pgherd.sync.changed") && webhooks[1].secret.is_none());
    for (bad, key) in [
        ("{url: 'ftp://x/'}", "events.webhooks[0].url"),
        ("{url: 'https:///x'}", "events.webhooks[0].url"),
        (
            "{url: 'https://x/', cacert: [a]}",
            "events.webhooks[0].cacert",
        ),
        (
            "{url: 'http://user:webhook-password@x/'}",
            "events.webhooks[0].url",
        ),
        ("{types: [leader]}", "events.webhooks[0].url"),
        (
            "{url: 'http://x/', types: [Leader]}",
            "events.webhooks[0].types",
        ),
        (
            "{url: 'http://x/', types: leader}",
            "events.webhooks[0].types",
        ),
        ("7", "events.webhooks"),
    ] {
        let error = load(&format!("events:\n  webhooks: [{bad}]"))
            .unwrap_err()
            .to_string();
        assert!(
            error.contains(key) && !error.contains("webhook-password"),
            "{bad}: {error}"
        );
    }
    let restapi = |more: &str| {
        load_text(&GOOD.replacen(
            "connect_address: \"10.0.0.1:8008\"",
            &format!("connect_address: \"10.0.0.1:8008\", {more}"),
            1,
        ))
    };
    let headers = restapi("server_tokens: minimal, http_extra_headers: {X-Frame-Options: DENY}")
        .unwrap()
        .settings
        .restapi
        .headers;
    let pair = ("X-Frame-Options".to_owned(), "DENY".to_owned());
    assert_eq!(
        Ok(headers.every),
        ExtraHeaders::new(&[pair], ServerTokens::Minimal)
    );
    let error = restapi("http_extra_headers: {Content-Length: 7}")
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("restapi.http_extra_headers") && error.contains("Content-Length"),
        "{error}"
    );
}

#[test]
fn file_locations_and_role_overrides_are_read() {
    let more = "config_dir: /etc/pg\n  config_base_name: main\n  custom_conf: mine.conf\n  bin_name: {postgres: postgres-15}\n  \
        proxy_address: 10.0.0.9:6432\n  use_unix_socket_repl: true\n  krbsrvname: pg\n  parameters_replica: {work_mem: 8MB}\n  \
        pg_hba_primary: [a, b]\n  data_dir: /data";
    let loaded = load_text(&GOOD.replacen("data_dir: /data", more, 1)).unwrap();
    let usual = load_text(GOOD).unwrap().warnings.len();
    assert_eq!(loaded.warnings.len(), usual, "{:?}", loaded.warnings);
    let p = loaded.settings.postgresql;
    assert_eq!(p.files.config_dir, Some(PathBuf::from("/etc/pg")));
    assert_eq!(
        (
            p.files.config_base_name.as_str(),
            p.files.custom_conf.as_deref()
        ),
        ("main", Some("mine.conf"))
    );
    assert_eq!(p.files.bin_name["postgres"], "postgres-15");
    assert_eq!(p.proxy_address.unwrap().to_string(), "10.0.0.9:6432");
    assert_eq!(
        (p.use_unix_socket_repl, p.krbsrvname.as_deref()),
        (true, Some("pg"))
    );
    let overlays: Vec<_> = p
        .overlays
        .values()
        .map(|overlay| (overlay.parameters.is_some(), &overlay.pg_hba))
        .collect();
    assert_eq!(
        overlays,
        [
            (false, &Some(vec!["a".to_owned(), "b".to_owned()])),
            (true, &None)
        ]
    );
    for (bad, error) in [
        (
            "bin_name: {postgres: server}",
            "postgresql.bin_name.postgres: *version",
        ),
        (
            "bin_name: {initdb: /x/initdb}",
            "postgresql.bin_name.initdb: *path",
        ),
        (
            "config_base_name: a/b",
            "postgresql.config_base_name: *path",
        ),
        ("proxy_address: 'a:b'", "postgresql.proxy_address: "),
        ("pg_ident_replica: x", "postgresql.pg_ident_replica: *list"),
    ] {
        let text = GOOD.replacen("data_dir: /data", &format!("{bad}\n  data_dir: /data"), 1);
        assert!(mentions(&error_of(&text), error), "{}", error_of(&text));
    }
}

#[test]
fn tls_keys_are_read_and_conflicts_are_rejected() {
    let load = |restapi: &str, ctl: &str| {
        let address = "connect_address: \"10.0.0.1:8008\"";
        load_text(&format!(
            "{}\nctl: {{{ctl}}}\n",
            GOOD.replacen(address, &format!("{address}, {restapi}"), 1)
        ))
    };
    let settings = load(
        "certfile: /c.crt, keyfile: /c.key, cafile: /ca.crt, verify_client: Optional",
        "",
    )
    .unwrap();
    assert_eq!(
        settings.warnings.len(),
        load_text(GOOD).unwrap().warnings.len(),
        "{:?}",
        settings.warnings
    );
    let settings = settings.settings;
    assert_eq!(settings.restapi.api_url(), "https://10.0.0.1:8008/patroni");
    let tls = settings.restapi.tls.unwrap();
    let pgherd_tls::ServerIdentity::Files(identity) = tls.identity else {
        panic!("a certificate file");
    };
    assert_eq!(
        (identity.key, tls.authorities),
        (Some("/c.key".into()), Some("/ca.crt".into()))
    );
    assert_eq!(tls.verify_client, pgherd_tls::VerifyClient::Optional);
    assert_eq!(
        settings.ctl.tls.map(|tls| (tls.authorities, tls.insecure)),
        Some((Some("/ca.crt".into()), false))
    );
    let of = |restapi: &str, ctl: &str| load(restapi, ctl).unwrap().settings;
    let ctl = of(
        "cafile: /ca.crt, auth: 'a:b'",
        "cacert: /other.crt, certfile: /mine.pem, insecure: true",
    )
    .ctl;
    let (tls, login) = (ctl.tls.unwrap(), ctl.login.unwrap());
    assert_eq!(
        (tls.authorities, tls.insecure),
        (Some("/other.crt".into()), true)
    );
    assert_eq!(
        (
            tls.identity.map(|identity| identity.certificate),
            login.username
        ),
        (Some("/mine.pem".into()), "a".into())
    );
    assert!(
        of("request_queue_size: 5, thread_pool_size: 9", "")
            .ctl
            .tls
            .is_none()
    );
    assert_eq!(
        of("request_queue_size: 5", "").restapi.request_queue_size,
        Some(5)
    );
    for (bad, error) in [
        (
            "certfile: /c, verify_client: optional",
            "restapi.verify_client: *cafile",
        ),
        (
            "verify_client: required",
            "restapi.verify_client: *certfile",
        ),
        (
            "certfile: /c, verify_client: sometimes",
            "restapi.verify_client: *optional",
        ),
        ("certfile: [/c]", "restapi.certfile: "),
        (
            "request_queue_size: 4097",
            "restapi.request_queue_size: *4096",
        ),
        (
            "https_extra_headers: {Content-Length: 7}",
            "restapi.https_extra_headers: Content-Length",
        ),
    ] {
        assert!(
            mentions(&load(bad, "").unwrap_err().to_string(), error),
            "{bad}"
        );
    }
}

#[test]
fn log_section_accepts_patroni_keys() {
    let log = |section: &str| {
        load_text(&format!("{GOOD}log: {section}\n"))
            .map(|loaded| (loaded.settings.log, loaded.warnings))
    };
    let (plain, _) = log("{}").unwrap();
    let (json, warnings) = log(
        "{type: json, format: [asctime, {message: text}, sender], static_fields: {app: pg}, traceback_level: DEBUG, \
         loggers: {patroni.postmaster: WARNING, urllib3: DEBUG}, max_queue_size: 5, deduplicate_heartbeat_logs: true}",
    )
    .unwrap();
    assert!(
        warnings
            .iter()
            .any(|warning| mentions(&warning.to_string(), "log.format: *sender"))
    );
    assert_eq!(
        (
            json.queue_length,
            json.deduplicate_heartbeats,
            json.levels.packages.len()
        ),
        (5, true, 2)
    );
    let record = ::log::Record::builder().args(format_args!("x")).build();
    let line = json
        .format
        .line(&"2026-11-21T22:00:00[UTC]".parse().unwrap(), &record);
    assert_eq!(
        line,
        "{\"asctime\":\"2026-11-21 22:00:00,000\",\"text\":\"x\",\"app\":\"pg\"}\n"
    );
    assert_ne!(plain.format, json.format);
    assert!(
        log("{loggers: {patroni: LOUD}}")
            .unwrap_err()
            .to_string()
            .contains("log.loggers.patroni")
    );
}

fn from_variables(variables: &[(&str, &str)]) -> Result<Loaded, SettingsError> {
    let variables = variables
        .iter()
        .map(|(name, text)| ((*name).to_owned(), (*text).to_owned()))
        .collect();
    Source {
        path: None,
        variables,
    }
    .load()
}

#[test]
fn variables_alone_are_enough() {
    let all = [
        ("PATRONI_SCOPE", "demo"),
        ("PATRONI_NAME", "pg1"),
        ("PATRONI_ETCD3_HOSTS", "10.0.0.1:2379,10.0.0.2:2379"),
        ("PATRONI_RESTAPI_LISTEN", "0.0.0.0:8008"),
        ("PATRONI_RESTAPI_CONNECT_ADDRESS", "pg1:8008"),
        ("PATRONI_POSTGRESQL_LISTEN", "0.0.0.0:5432"),
        ("PATRONI_POSTGRESQL_CONNECT_ADDRESS", "pg1:5432"),
        ("PATRONI_POSTGRESQL_DATA_DIR", "/data"),
        ("PATRONI_SUPERUSER_USERNAME", "postgres"),
        ("PATRONI_SUPERUSER_PASSWORD", "secret1"),
        ("PATRONI_REPLICATION_USERNAME", "replicator"),
        ("PATRONI_REPLICATION_PASSWORD", "secret2"),
    ];
    let loaded = from_variables(&all).unwrap();
    assert_eq!(
        (
            loaded.settings.scope.as_str(),
            loaded.settings.name.as_str()
        ),
        ("demo", "pg1")
    );
    assert!(loaded.warnings.is_empty(), "{:?}", loaded.warnings);
    assert!(
        loaded.settings.bootstrap.present,
        "the node may bootstrap a new cluster"
    );
    for (left_out, _) in &all[..2] {
        let rest: Vec<_> = all
            .iter()
            .filter(|(name, _)| name != left_out)
            .copied()
            .collect();
        let key = left_out.trim_start_matches("PATRONI_").to_lowercase();
        assert!(
            from_variables(&rest)
                .unwrap_err()
                .to_string()
                .starts_with(&format!("environment: {key}: "))
        );
    }
}

#[test]
fn one_variable_may_hold_the_whole_file() {
    let loaded =
        from_variables(&[("PATRONI_CONFIGURATION", GOOD), ("PATRONI_NAME", "other")]).unwrap();
    assert_eq!(loaded.settings.name.as_str(), "pg1");
    let warning = "PATRONI_NAME*PATRONI_CONFIGURATION";
    assert!(
        loaded
            .warnings
            .iter()
            .any(|w| mentions(&w.to_string(), warning)),
        "{:?}",
        loaded.warnings
    );
    let error = from_variables(&[("PATRONI_CONFIGURATION", "scope: demo\nname: [pg1]")])
        .unwrap_err()
        .to_string();
    assert!(
        error.starts_with("PATRONI_CONFIGURATION:2: name: "),
        "{error}"
    );
    let error = from_variables(&[("PATRONI_CONFIGURATION", "scope: demo")])
        .unwrap_err()
        .to_string();
    assert!(
        error.starts_with("PATRONI_CONFIGURATION: name: "),
        "{error}"
    );
}

#[test]
fn name_and_scope_may_be_given_in_the_sections_of_older_configurations() {
    let others = load_text(GOOD).unwrap().warnings.len();
    let read = |top: &str, etcd: &str, postgresql: &str| {
        let text = GOOD
            .replace("scope: demo\nname: pg1\n", top)
            .replace("etcd3: {", &format!("etcd3: {{{etcd}"))
            .replace("\npostgresql:\n", &format!("\npostgresql:\n{postgresql}"));
        let Loaded { settings, warnings } = load_text(&text).unwrap();
        let directory = Directory::new();
        let client = load_client(Some(&directory.write("pg.yml", text)), [], None).unwrap();
        assert_eq!(client.scope.as_ref(), Some(&settings.scope));
        let added = warnings.len() - others;
        (format!("{}/{}", settings.scope, settings.name), added)
    };
    let both = "  name: n\n  scope: s\n";
    assert_eq!(read("scope: s\n", "", "  name: n\n"), ("s/n".into(), 0));
    assert_eq!(read("", "", both), ("s/n".into(), 0));
    assert_eq!(read("", "scope: s, ", both), ("s/n".into(), 0));
    assert_eq!(read("", "scope: e, ", both), ("e/n".into(), 1));
    assert_eq!(read("scope: t\nname: u\n", "", both), ("t/u".into(), 2));

    let invalid = GOOD
        .replace("name: pg1\n", "")
        .replace("\npostgresql:\n", "\npostgresql:\n  name: a/b\n");
    assert!(mentions(&error_of(&invalid), "pg.yml:*postgresql.name: "));
}

#[test]
fn unsupported_settings_that_move_the_keys_are_rejected() {
    let directory = Directory::new();
    let rejected_key = |text: &str, variable: Option<(&str, &str)>| {
        let file = directory.write("pg.yml", text);
        let variable = variable.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let error = load(&file, variable.clone()).err();
        assert_eq!(load_client(Some(&file), variable, None).err(), error);
        error.map(|error| error.key.unwrap())
    };
    let in_etcd =
        |namespace| GOOD.replace("etcd3: {", &format!("etcd3: {{namespace: {namespace}, "));
    for (text, key) in [
        (
            format!("{GOOD}citus: {{group: 0, database: d}}"),
            Some("citus.group"),
        ),
        (format!("{GOOD}consul: {{host: c}}"), Some("consul")),
        (in_etcd("/db"), Some("etcd3.namespace")),
        (in_etcd("service/"), None),
        (in_etcd("/db") + "namespace: /db", None),
        (format!("{GOOD}citus: {{}}"), None),
        (format!("{GOOD}zookeeper: {{hosts: z}}"), None),
    ] {
        assert_eq!(rejected_key(&text, None).as_deref(), key, "{text}");
    }
    for (name, key) in [
        ("PATRONI_CITUS_GROUP", "citus.group"),
        ("PATRONI_CONSUL_HOST", "consul"),
        ("PATRONI_ETCD3_NAMESPACE", "etcd3.namespace"),
    ] {
        assert_eq!(rejected_key(GOOD, Some((name, "1"))).as_deref(), Some(key));
    }
}

#[test]
fn every_path_is_normalized() {
    let text = GOOD
        .replace(
            "restapi: {",
            "restapi: {certfile: P, keyfile: P, cafile: P, ",
        )
        .replace("etcd3: {", "etcd3: {cacert: P, cert: P, key: P, ")
        .replace(
            "watchdog: {",
            "log: {dir: P}\nctl: {cacert: P}\nwatchdog: {device: P, ",
        )
        .replace(
            "data_dir: /data",
            "data_dir: P\n  state_dir: P\n  bin_dir: P\n  config_dir: P\n  pgpass: P",
        );
    // `Debug` shows the spelling, which the comparison of paths ignores.
    let read = |path: &str| {
        let loaded = load_text(&text.replace(": P", &format!(": {path}"))).unwrap();
        format!("{:?}", loaded.settings)
    };
    for path in ["/no/pg/", "//no//pg/.", "/no/./x/../pg", "/../no/pg/x/.."] {
        assert_eq!(read(path), read("/no/pg"), "{path}");
    }
}

#[test]
fn normalizing_changes_neither_the_data_directory_nor_the_state_directory() {
    let directory = Directory::new();
    let root = directory.0.path().canonicalize().unwrap();
    std::fs::create_dir_all(root.join("volume/pg/base")).unwrap();
    std::os::unix::fs::symlink("volume/pg", root.join("link")).unwrap();
    let reads_as = |written: &str, expected: &str| {
        let text = GOOD.replace("/data\n", &format!("{}/{written}\n", root.display()));
        let data_dir = load_text(&text).unwrap().settings.postgresql.data_dir;
        assert_eq!(data_dir.as_os_str(), root.join(expected).as_os_str());
    };
    reads_as("link/", "link");
    reads_as("link/../pg", "volume/pg");
    reads_as("volume/pg/base/..", "volume/pg");
    for state_dir in [
        "link.pgherd",
        "volume/pg.pgherd",
        "volume/pg/base/...pgherd",
    ] {
        std::fs::create_dir(root.join(state_dir)).unwrap();
    }
    reads_as("link/", "link");
    reads_as("link/../pg", "volume/pg");
    reads_as("volume/pg/base/../", "volume/pg/base/..");
}

#[test]
fn a_socket_in_the_data_directory_causes_a_warning() {
    for (old, new, key) in [
        (
            "wal_log_hints: on",
            "unix_socket_directories: .",
            "parameters",
        ),
        (
            "wal_log_hints: on",
            "unix_socket_directories: /data/",
            "parameters",
        ),
        (
            "use_pg_rewind: on",
            "parameters_replica: {unix_socket_directories: run}",
            "parameters_replica",
        ),
        (
            "use_slots: yes",
            "parameters: {unix_socket_directories: .}",
            "bootstrap.dcs.postgresql.parameters",
        ),
    ] {
        let warnings = load_text(&GOOD.replace(old, new)).unwrap().warnings;
        let pattern = format!("pg.yml:*{key}.unix_socket_directories: *pg_rewind");
        assert!(
            warnings
                .iter()
                .any(|line| mentions(&line.to_string(), &pattern)),
            "{warnings:#?}"
        );
    }
}

#[test]
fn conflicting_tags_cause_the_warnings_of_patroni() {
    for (tags, expected) in [
        (
            "nofailover: true, failover_priority: 1",
            "nofailover: True and failover_priority: 1. Defaulting to nofailover: True",
        ),
        (
            "nofailover: off, failover_priority: '0'",
            "nofailover: False and failover_priority: 0. Defaulting to nofailover: False",
        ),
        (
            "nosync: yes, sync_priority: 2",
            "nosync: True and sync_priority: 2. Defaulting to nosync: True",
        ),
    ] {
        let loaded = load_text(&GOOD.replace("nofailover: false", tags)).unwrap();
        let expected = format!("Conflicting configuration between {expected}");
        assert!(
            loaded.warnings.contains(&expected.into()),
            "{:#?}",
            loaded.warnings
        );
    }
}
