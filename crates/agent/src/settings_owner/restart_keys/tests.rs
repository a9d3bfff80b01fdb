//! Changes every documented key in turn, and checks that a reload applies or reports the change.

use super::changed;
use crate::options;
use pgherd_actors::wiring::Me;
use pgherd_node_config::{NodeSettings, Source, environment};
use pgherd_postgres::{Postgres, PostgresOptions};
use pgherd_testkit::managed_store::SECRET;
use pgherd_testkit::postgres::{self as testkit, TestDir};
use pgherd_tls::PostgresCa;
use serde_json::{Value, json};
use std::path::Path;

/// Keys that require a restart, each with a value that differs from `base`.
fn restart_cases() -> Value {
    json!({
        "scope": "other", "name": "other", "site": "other", "namespace": "/other",
        "restapi.listen": "127.0.0.1:1", "restapi.connect_address": "other:1",
        "restapi.request_queue_size": 7, "restapi.managed_tls": true,
        "restapi.handshake_timeout": 7, "restapi.request_timeout": 7,
        "log.type": "plain", "log.dir": "/other", "log.file_size": 7, "log.file_num": 7,
        "log.mode": "0600", "log.format": ["message"], "log.dateformat": "%Y",
        "log.static_fields": {"a": "b"}, "log.deduplicate_heartbeat_logs": true,
        "log.max_queue_size": 7,
        "events.webhooks.url": "https://other/", "events.webhooks.types": ["leader"],
        "events.webhooks.secret": "other", "events.webhooks.cacert": "/other",
        "watchdog.mode": "off", "watchdog.device": "/other", "watchdog.safety_margin": 7,
        "watchdog.driver": "testing",
        "virtual_ip.address": "192.0.2.2/24", "virtual_ip.interface": "other",
        "virtual_ip.role": "replica",
        "backup.repository": "/other", "backup.config": "/other", "backup.stanza": "other",
        "bootstrap.dcs": {"ttl": 70}, "bootstrap.from_backup": {"repository": "/other"},
        "store.port": 7, "store.data_dir": "/other", "store.secure_restapi": true,
    })
}

fn kubernetes_restart_cases() -> Value {
    json!({
        "namespace": "other", "labels": {"a": "b"}, "scope_label": "other", "role_label": "other",
        "leader_label_value": "other", "standby_leader_label_value": "other",
        "follower_label_value": "other", "tmp_role_label": "other", "bootstrap_labels": {"a": "b"},
        "use_endpoints": false, "pod_ip": "192.0.2.1", "ports": [{"port": 7}], "context": "other",
    })
}

fn postgresql_restart_cases() -> Value {
    json!({
        "listen": "*:1", "connect_address": "other:1", "proxy_address": "other:1",
        "data_dir": "/other", "state_dir": "/other", "bin_dir": "/other",
        "bin_dir_template": "/other/{major_version}",
        "bin_name": {"initdb": "other"}, "config_dir": "/other", "config_base_name": "other",
        "database": "other", "pgpass": "/other", "tool.no_leader": true, "use_pg_rewind": true,
        "remove_data_directory_on_rewind_failure": true,
        "remove_data_directory_on_diverged_timelines": true,
    })
}

/// Reloadable keys by section, each with a value that differs from `base`.
fn reload_cases() -> Vec<(&'static str, Value)> {
    let lines = json!(["local all all peer"]);
    let (maps, parameters) = (json!(["map a b"]), json!({"work_mem": "7MB"}));
    vec![
        (
            "restapi.",
            json!({
                "authentication.username": "other", "authentication.password": "other",
                "allowlist": ["127.0.0.1"], "allowlist_include_members": true, "certfile": "/other",
                "keyfile": "/other", "keyfile_password": "other", "cafile": "/other",
                "verify_client": "required", "ciphers": "HIGH", "http_extra_headers": {"a": "b"},
                "https_extra_headers": {"a": "b"}, "server_tokens": "minimal",
                "other_passwords": ["other"],
                "ca_certificate": pgherd_testkit::authority::Authority::new().pem(),
            }),
        ),
        (
            "store.",
            json!({
                "members": ["pg1"], "secret": format!("{SECRET}0"), "binary": "other",
                "other_secrets": [format!("{SECRET}0")],
            }),
        ),
        ("backup.", json!({"options": {"process-max": 7}})),
        (
            "ctl.",
            json!({
                "authentication.username": "other", "authentication.password": "other",
                "cacert": "/other", "certfile": "/other", "keyfile": "/other",
                "keyfile_password": "other", "insecure": true,
            }),
        ),
        (
            "etcd3.",
            json!({
                "proxy": "https://other:1", "srv": "other.invalid", "hosts": "other:1",
                "host": "other:1", "url": "https://other:1", "srv_suffix": "other",
                "use_proxies": true, "protocol": "http", "username": "other", "password": "other",
                "cacert": "/other", "cert": "/other", "key": "/other", "move_leader": true,
                "verify": false, "verify_hostname": false,
            }),
        ),
        (
            "consul.",
            json!({
                "host": "other", "port": 7, "scheme": "http", "url": "https://other",
                "token": "other", "verify": false, "cacert": "/other", "cert": "/other",
                "key": "/other", "dc": "other", "consistency": "stale", "checks": ["other"],
                "register_service": false, "service_tags": ["other"],
                "service_check_interval": "7s", "service_check_tls_server_name": "other",
            }),
        ),
        (
            "kubernetes.",
            json!({"bypass_api_service": true, "cacert": "/other", "retriable_http_codes": [502]}),
        ),
        (
            "zookeeper.",
            json!({
                "hosts": "other", "use_ssl": false, "cacert": "/other", "cert": "/other",
                "key": "/other", "key_password": "other", "verify": false,
                "set_acls": {"CN=other": ["ALL"]}, "auth_data": {"digest": "other:other"},
            }),
        ),
        (
            "log.",
            json!({"level": "DEBUG", "loggers": {"patroni": "ERROR"}}),
        ),
        (
            "pgbouncer.",
            json!({
                "poolers": ["host=other user=a"], "databases": {"other": "b"},
                "databases_file": "/other", "pause_timeout": 7, "on_pause_timeout": "cancel",
            }),
        ),
        (
            "tags.",
            json!({
                "nofailover": true, "failover_priority": 7, "nosync": true, "sync_priority": 7,
                "noloadbalance": true, "clonefrom": true, "replicatefrom": "other", "nostream": true,
            }),
        ),
        (
            "bootstrap.",
            json!({
                "initdb": ["data-checksums"], "pg_hba": lines, "post_bootstrap": "other",
                "method": "other_tool", "tool.command": "other", "tool.no_params": true,
                "tool.recovery_conf": {"restore_command": "other"},
                "tool.keep_existing_recovery_conf": true,
            }),
        ),
        (
            "postgresql.",
            json!({
                "custom_conf": "/other", "authentication.superuser": {"username": "other"},
                "authentication.replication": {"username": "b", "password": "other"},
                "authentication.rewind": {"username": "other"}, "use_unix_socket": true,
                "use_unix_socket_repl": true, "krbsrvname": "other", "pg_ctl_timeout": 7,
                "recovery_conf": {"restore_command": "other"}, "rewind": ["debug"],
                "create_replica_methods": ["basebackup"], "basebackup": ["verbose"],
                "tool.command": "other", "tool.keep_data": true, "tool.no_params": true,
            }),
        ),
        (
            "postgresql.",
            json!({
                "parameters": parameters, "parameters_primary": parameters,
                "parameters_replica": parameters, "parameters_standby_leader": parameters,
                "pg_hba": lines, "pg_hba_primary": lines, "pg_hba_replica": lines,
                "pg_hba_standby_leader": lines, "pg_ident": maps, "pg_ident_primary": maps,
                "pg_ident_replica": maps, "pg_ident_standby_leader": maps,
                "pg_hosts": maps, "pg_hosts_primary": maps, "pg_hosts_replica": maps,
                "pg_hosts_standby_leader": maps,
                "default_parameters": parameters, "authentication.application": {"username": "other"},
            }),
        ),
        (
            "postgresql.",
            json!({
                "callbacks.on_start": "other", "callbacks.on_stop": "other",
                "callbacks.on_restart": "other", "callbacks.on_reload": "other",
                "callbacks.on_role_change": "other", "callback_timeout": 7, "pre_promote": "other",
                "before_stop": "other", "after_upgrade": "other",
                "tls.ca_keys": [PostgresCa::generate().unwrap()], "tls.extra_hosts": ["other"],
            }),
        ),
    ]
}

struct Case {
    key: String,
    value: Value,
    needs_restart: bool,
}

fn cases() -> Vec<Case> {
    let restart = [
        ("", restart_cases()),
        ("kubernetes.", kubernetes_restart_cases()),
        ("postgresql.", postgresql_restart_cases()),
    ];
    let mut cases = Vec::new();
    for (sections, needs_restart) in [(restart.to_vec(), true), (reload_cases(), false)] {
        for (section, values) in sections {
            cases.extend(values.as_object().unwrap().iter().map(|(key, value)| Case {
                key: format!("{section}{key}"),
                value: value.clone(),
                needs_restart,
            }));
        }
    }
    cases
}

/// A configuration in which every key has an effect. Its addresses and certificates are never used.
fn base(directory: &Path) -> Value {
    let login = json!({"username": "a", "password": "b"});
    let postgresql = json!({
        "listen": "127.0.0.1:5432", "connect_address": "pg1:5432",
        "data_dir": directory.join("data"), "state_dir": directory.join("state"),
        "pgpass": directory.join("pgpass"), "bin_dir": testkit::server_programs(),
        "authentication": {"superuser": {"username": "a"}, "replication": {"username": "b"}},
        "create_replica_methods": ["tool"], "tool": {"command": "a"},
        "tls": {"ca_keys": [PostgresCa::generate().unwrap()]},
    });
    json!({
        "scope": "demo", "name": "pg1", "postgresql": postgresql,
        "restapi": {
            "listen": "127.0.0.1:8008", "connect_address": "pg1:8008", "authentication": login,
            "certfile": "/a", "cafile": "/a",
        },
        "ctl": {"authentication": login, "certfile": "/a"},
        "etcd3": {
            "url": "https://pg1:2379", "protocol": "https", "username": "a", "password": "b",
            "cert": "/a", "key": "/a",
        },
        "log": {"type": "json", "dir": "/a"},
        "events": {"webhooks": [{"url": "https://pg1/"}]},
        "pgbouncer": {"poolers": ["host=pg1 user=a"], "databases": {"a": "b"}},
        "virtual_ip": {"address": "192.0.2.1/24", "interface": "eth0"},
        "bootstrap": {"method": "tool", "tool": {"command": "a"}, "other_tool": {"command": "b"}},
    })
}

/// Replaces the external etcd and the certificate files by the managed store.
fn with_store(tree: Value) -> Value {
    let removed = [
        "etcd3",
        "restapi.certfile",
        "restapi.cafile",
        "ctl.certfile",
    ];
    let tree = removed
        .iter()
        .fold(tree, |tree, key| with(tree, key, Value::Null));
    with(tree, "store.secret", json!(SECRET))
}

fn with_dcs(tree: Value, section: &str, keys: Value) -> Value {
    with(with(tree, "etcd3", Value::Null), section, keys)
}

/// Sets the key at a dotted path. In a list, the path continues in the first item.
fn with(mut tree: Value, path: &str, value: Value) -> Value {
    let target = path.split('.').fold(&mut tree, |node, key| match node {
        Value::Array(items) => &mut items[0][key],
        node => &mut node[key],
    });
    *target = value;
    tree
}

fn load(tree: &Value) -> NodeSettings {
    let directory = TestDir::new();
    let kubeconfig = directory.path().join("kubeconfig");
    let context = |name| json!({"name": name, "context": {"cluster": "a"}});
    let text = json!({
        "current-context": "a", "contexts": [context("a"), context("other")],
        "clusters": [{"name": "a", "cluster": {"server": "https://localhost"}}],
    });
    std::fs::write(&kubeconfig, text.to_string()).unwrap();
    let variables = vec![
        (environment::CONFIGURATION.to_owned(), tree.to_string()),
        ("KUBECONFIG".to_owned(), kubeconfig.display().to_string()),
    ];
    let source = Source {
        path: None,
        variables,
    };
    source.load().unwrap().settings
}

/// What a reload passes to the running components.
fn applied(settings: &NodeSettings, server: &Postgres) -> impl PartialEq + use<> {
    server.take_local(options::postgres(settings));
    let postgres = server.current();
    // `Debug` omits the passwords.
    let roles = [&postgres.superuser, &postgres.replication].map(Clone::clone);
    let postgres = (
        format!("{postgres:?}"),
        roles,
        postgres.rewind.clone(),
        postgres.backup.clone(),
    );
    let NodeSettings {
        restapi,
        ctl,
        dcs,
        pgbouncer,
        tags,
        log,
        ..
    } = settings.clone();
    let api = (
        options::access(&settings.restapi),
        restapi.headers,
        restapi.tls,
    );
    (postgres, api, ctl, dcs, pgbouncer, tags, log.levels)
}

/// What the coordinator receives only at startup.
fn fixed_at_start(settings: &NodeSettings) -> String {
    let me = Me {
        tags: Default::default(),
        ..options::me(settings, None, Default::default())
    };
    format!("{me:?}")
}

/// True if the reported name, which may list alternatives, is this key or its section.
fn names(reported: &str, key: &str) -> bool {
    let reported = reported.replace("<method>", "tool").replace(" or ", ", ");
    reported
        .split(", ")
        .any(|name| key == name || key.starts_with(&format!("{name}.")))
}

#[test]
fn every_change_is_applied_or_reported() {
    let directory = TestDir::new();
    let base = base(directory.path());
    let server = Postgres::open(PostgresOptions {
        run_as: testkit::options("pg1", directory.path()).run_as,
        ..options::postgres(&load(&with(base.clone(), "backup.repository", json!("/a"))))
    })
    .unwrap();
    for Case {
        key,
        value,
        needs_restart,
    } in cases()
    {
        let before = match key.as_str() {
            "etcd3.srv_suffix" => with(base.clone(), "etcd3.srv", json!("pg1.invalid")),
            "etcd3.protocol" => with(base.clone(), "etcd3.host", json!("pg1:2379")),
            "restapi.managed_tls" => with_store(base.clone()),
            "restapi.ca_certificate" => {
                with(with_store(base.clone()), "restapi.managed_tls", json!(true))
            }
            "backup.config" => with(base.clone(), "backup.config", json!("/a")),
            "bootstrap.from_backup" => with(
                base.clone(),
                "bootstrap",
                json!({"from_backup": {"repository": "/a"}}),
            ),
            key if key.starts_with("backup.") => {
                with(base.clone(), "backup.repository", json!("/a"))
            }
            key if key.starts_with("store.") => with_store(base.clone()),
            key if key.starts_with("consul.") => {
                let keys = json!({"scheme": "https", "cert": "/a", "register_service": true});
                with_dcs(base.clone(), "consul", keys)
            }
            key if key.starts_with("zookeeper.") => {
                let keys = json!({"hosts": "pg1", "use_ssl": true, "cert": "/a"});
                with_dcs(base.clone(), "zookeeper", keys)
            }
            key if key.starts_with("kubernetes.") => {
                let keys = json!({"labels": {}, "use_endpoints": true});
                with_dcs(base.clone(), "kubernetes", keys)
            }
            _ => base.clone(),
        };
        let (old, new) = (load(&before), load(&with(before, &key, value)));
        let reported = Vec::from_iter(changed(&old, &new));
        if key == "kubernetes.context" {
            assert!(!old.dcs.can_reload(&new.dcs));
        }
        if needs_restart {
            assert!(
                matches!(reported[..], [name] if names(name, &key)),
                "{key}: {reported:?}"
            );
        } else {
            assert_eq!(reported, [""; 0], "{key}");
            assert!(
                applied(&old, &server) != applied(&new, &server),
                "{key} is not applied"
            );
            assert_eq!(fixed_at_start(&old), fixed_at_start(&new), "{key}");
        }
    }
}

#[test]
fn adding_or_removing_these_keys_is_reported() {
    let base = base(Path::new("/a"));
    let all = load(&base);
    for key in [
        "restapi.certfile",
        "bootstrap",
        "bootstrap.method",
        "postgresql.state_dir",
    ] {
        let without = load(&with(base.clone(), key, Value::Null));
        assert!(changed(&all, &without).contains(key), "{key} removed");
        assert!(changed(&without, &all).contains(key), "{key} added");
    }
    let v2 = with(base.clone(), "etcd", base["etcd3"].clone());
    let v2 = load(&with(v2, "etcd3", Value::Null));
    assert_eq!(Vec::from_iter(changed(&all, &v2)), ["etcd or etcd3"]);
    assert!(changed(&all, &load(&with_store(base))).contains("store"));
}

/// The keys in the tables of a reference page, each with whether it is marked as requiring a
/// restart. `section_of` maps a heading to the path of its keys.
fn documented(page: &str, section_of: impl Fn(&str) -> String) -> Vec<(String, bool)> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join(page);
    let (mut section, mut table, mut keys) = (String::new(), None, Vec::new());
    for line in std::fs::read_to_string(path).unwrap().lines() {
        if let Some(heading) = line.strip_prefix("## ") {
            section = section_of(heading);
        }
        match (
            line.strip_prefix("| ")
                .and_then(|row| row.split(" |").next()),
            &table,
        ) {
            (None, _) => table = None,
            (Some("key" | "tag"), _) => table = Some(section.clone()),
            (Some("key of a method"), _) => table = Some(format!("{section}tool.")),
            (Some(_), None) => {}
            (Some(cell), Some(prefix)) => {
                // The marker of the webhook keys is in the sentence above their table.
                let needs_restart = cell.contains('†') || prefix == "events.webhooks.";
                // In `a.b`, `.c` the second key is `a.c`.
                let mut parent = "";
                for name in cell.split('`').skip(1).step_by(2) {
                    let key = match name.split_once('.') {
                        Some(("", _)) => format!("{prefix}{parent}{name}"),
                        other => {
                            parent = other.map_or("", |(parent, _)| parent);
                            format!("{prefix}{name}")
                        }
                    };
                    keys.push((key, needs_restart));
                }
            }
        }
    }
    assert!(!keys.is_empty(), "{page} has no table of keys");
    keys
}

#[test]
fn every_documented_key_has_a_case_that_agrees_with_the_manual() {
    let keys = documented("docs/reference/configuration.md", |heading| match heading {
        "Top level" => String::new(),
        "events" => "events.webhooks.".to_owned(),
        section => format!("{section}."),
    });
    let cases = cases();
    for (key, needs_restart) in keys {
        let case = cases.iter().find(|case| case.key == key);
        assert_eq!(
            case.map(|case| case.needs_restart),
            Some(needs_restart),
            "{key}"
        );
    }
}
