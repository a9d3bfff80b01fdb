//! The agent as a process: service manager notifications, the environment of its children, and
//! signals.

use crate::log_messages;
use crate::scenario::{assert_no_reason, await_message};
use crate::support::*;
use pgherd_testkit::node::Node;
use pgherd_testkit::postgres::run_as;
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

fn environment_of(pid: i32) -> BTreeMap<String, String> {
    let bytes =
        std::fs::read(format!("/proc/{pid}/environ")).expect("the environment of a process");
    let text = String::from_utf8_lossy(&bytes).into_owned();
    text.split('\0')
        .filter_map(|pair| pair.split_once('='))
        .map(|(k, v)| (k.to_owned(), v.to_owned()))
        .collect()
}

/// A mock service manager that records the agent's notifications.
struct ServiceManager {
    path: PathBuf,
    messages: Arc<Mutex<Vec<String>>>,
}

impl ServiceManager {
    fn of(cluster: &Cluster) -> Self {
        let path = cluster.nodes[0].config().with_file_name("notify");
        let socket = UnixDatagram::bind(&path).expect("a socket");
        if let Some((uid, gid)) = run_as() {
            std::os::unix::fs::chown(&path, Some(uid), Some(gid)).expect("chown");
        }
        let messages = Arc::new(Mutex::new(Vec::new()));
        let received = Arc::downgrade(&messages);
        socket
            .set_read_timeout(Some(Duration::from_millis(100)))
            .expect("a timeout");
        std::thread::spawn(move || {
            let mut bytes = [0; 1000];
            while let Some(messages) = received.upgrade() {
                if let Ok(len) = socket.recv(&mut bytes) {
                    let message = String::from_utf8_lossy(&bytes[..len]).trim_end().to_owned();
                    messages.lock().expect("the notifications").push(message);
                }
            }
        });
        Self { path, messages }
    }

    fn messages(&self) -> Vec<String> {
        self.messages.lock().expect("the notifications").clone()
    }

    /// The number of notifications after all those in flight have arrived.
    fn received(&self) -> usize {
        const LAST: &str = "and that is all";
        let socket = UnixDatagram::unbound().expect("a socket");
        let sent = socket.send_to(LAST.as_bytes(), &self.path);
        sent.expect("notify the service manager");
        eventually(PATIENCE, "all notifications have arrived", || {
            self.messages().iter().position(|line| line == LAST)
        }) + 1
    }

    fn await_more(&self, message: &str) {
        let before = self.messages().len();
        let came = || self.messages()[before..].iter().any(|line| line == message);
        eventually(PATIENCE, &format!("the agent sends {message}"), || {
            came().then_some(())
        });
    }
}

#[test]
fn the_service_manager_is_notified_and_postgresql_does_not_inherit_its_variables() {
    let mut cluster = Cluster::prepare(1, options());
    let manager = ServiceManager::of(&cluster);
    cluster.nodes[0].start_with(|command| {
        command
            .env("NOTIFY_SOCKET", &manager.path)
            // Slow enough that the queue does not overflow if the reader stalls for some seconds.
            .env("WATCHDOG_USEC", "3000000");
        command
            .env("PATRONI_LOG_LEVEL", "INFO")
            .env("PGOPTIONS", "-c work_mem=1MB");
        command.env("PG_MALLOC_ARENA_MAX", "2").env("KEPT", "yes");
        command.env("PGBACKREST_STANZA", "demo");
    });
    eventually(PATIENCE, "the agent sends a notification", || {
        (!manager.messages().is_empty()).then_some(())
    });
    assert!(
        cluster.nodes[0].check("/liveness").is_some(),
        "the REST API responds once the agent is ready"
    );
    manager.await_more("WATCHDOG=1");
    manager.await_more("WATCHDOG=1");
    let messages = manager.messages();
    assert_eq!(
        (messages[0].as_str(), messages[1].as_str()),
        ("READY=1", "WATCHDOG=1")
    );
    cluster.await_complete();

    let environment = environment_of(cluster.nodes[0].postmaster().expect("a postmaster"));
    let has = |name: &str| environment.get(name).map(String::as_str);
    assert_eq!(
        (has("KEPT"), has("MALLOC_ARENA_MAX")),
        (Some("yes"), Some("2"))
    );
    let ours: Vec<_> = environment
        .keys()
        .filter(|k| k.starts_with("PATRONI_") || k.contains("NOTIFY"))
        .collect();
    assert!(ours.is_empty(), "{ours:?}");
    assert_eq!(
        (has("PGBACKREST_STANZA"), has("PGOPTIONS")),
        (Some("demo"), Some("-c work_mem=1MB"))
    );
    for name in ["WATCHDOG_USEC", "PG_MALLOC_ARENA_MAX"] {
        assert_eq!(has(name), None, "{name}");
    }

    // SIGINT has the same effect as SIGTERM.
    cluster.nodes[0].signal_agent(Signal::INT);
    assert_eq!(cluster.nodes[0].wait_for_agent().code(), Some(0));
    eventually(PATIENCE, "the agent sends STOPPING=1", || {
        manager
            .messages()
            .contains(&"STOPPING=1".to_owned())
            .then_some(())
    });
    assert_eq!(
        cluster.nodes[0].postmaster(),
        None,
        "PostgreSQL was stopped"
    );
    cluster.nodes[0].await_log(0, log_messages::SHUTDOWN_COMPLETE);
}

#[test]
fn a_frozen_agent_sends_no_keepalive() {
    let mut cluster = Cluster::prepare(1, options_with(10, 1, 3));
    let manager = ServiceManager::of(&cluster);
    cluster.nodes[0].start_with(|command| {
        command
            .env("NOTIFY_SOCKET", &manager.path)
            .env("WATCHDOG_USEC", "300000");
    });
    cluster.await_complete();
    manager.await_more("WATCHDOG=1");
    cluster.nodes[0].freeze();
    let before = manager.received();
    // The guard takes many watchdog intervals to fence PostgreSQL.
    eventually(PATIENCE, "PostgreSQL is terminated", || {
        (!cluster.nodes[0].postgres_is_alive()).then_some(())
    });
    assert_eq!(manager.messages()[before..], [""; 0]);
    cluster.nodes[0].thaw();
    manager.await_more("WATCHDOG=1");
    assert_eq!(cluster.await_primary(), 0);
}

#[test]
fn a_second_agent_with_a_name_in_use_exits_and_a_restarted_one_is_accepted() {
    let mut cluster = cluster(1);
    let second = cluster.add_node();
    let settings =
        std::fs::read_to_string(cluster.nodes[second].config()).expect("read the configuration");
    let same_name = settings.replace("name: pg2", "name: pg1");
    assert_ne!(same_name, settings);
    cluster.nodes[second].write_file("node.yml", &same_name);
    let api_address = |node: &Node| format!("127.0.0.1:{}", node.rest_link.port());
    let refused = |cluster: &mut Cluster| {
        let mark = cluster.nodes[second].log_mark();
        cluster.nodes[second].start();
        assert_eq!(cluster.nodes[second].wait_for_agent().code(), Some(1));
        let holder = api_address(&cluster.nodes[0]);
        await_message(&cluster.nodes[second], mark, &["pg1", &holder]);
        assert!(
            !cluster.nodes[second].data_dir().exists(),
            "no data directory is created"
        );
    };
    refused(&mut cluster);

    // The member key outlives the agent.
    cluster.nodes[0].kill_agent();
    cluster.nodes[0].start();
    assert_eq!(cluster.await_primary(), 0);
    assert!(!cluster.nodes[0].agent_has_exited());
    assert_no_reason(&cluster.nodes[0], 0, &["NameTaken"]);
    refused(&mut cluster);

    // The agent is frozen until its member key expires, then finds its name taken.
    cluster.nodes[0].freeze();
    cluster.nodes[0].revoke_lease();
    assert_eq!(cluster.keys().get("members/pg1"), None);
    cluster.nodes[second].start();
    eventually(PATIENCE, "the second agent has the name", || {
        cluster.keys().get("members/pg1").map(drop)
    });
    cluster.nodes[0].thaw();
    assert_eq!(cluster.nodes[0].wait_for_agent().code(), Some(1));
    let holder = api_address(&cluster.nodes[second]);
    await_message(&cluster.nodes[0], 0, &["pg1", &holder]);
    assert!(
        !cluster.nodes[0].postgres_is_alive(),
        "PostgreSQL is stopped"
    );
}

#[test]
fn one_of_two_agents_started_concurrently_with_the_same_name_exits() {
    let mut cluster = Cluster::prepare(2, options());
    let settings =
        std::fs::read_to_string(cluster.nodes[1].config()).expect("read the configuration");
    cluster.nodes[1].write_file("node.yml", &settings.replace("name: pg2", "name: pg1"));
    cluster.nodes.iter_mut().for_each(Node::start);
    let one_has_ended = |cluster: &mut Cluster| {
        cluster
            .nodes
            .iter_mut()
            .any(Node::agent_has_exited)
            .then_some(())
    };
    eventually(PATIENCE, "one of the agents exits", || {
        one_has_ended(&mut cluster)
    });
}
