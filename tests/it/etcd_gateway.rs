//! A faulty gateway corrupts etcd's responses. That causes transient errors, but never a panic, and
//! never stops a primary whose lease can still be renewed in time.

use crate::support::*;
use pgherd_testkit::node::Node;
use pgherd_testkit::proxy::Spoil;
use pgherd_testkit::writer::Writer;
use std::time::{Duration, Instant};

const TOKEN: &str = r#"{"error":"etcdserver: invalid auth token","message":"etcdserver: invalid auth token","code":16}"#;
const GONE: &str = r#"{"error":"etcdserver: requested lease not found","code":5}"#;
const NO_LEADER: &str =
    r#"{"error":"etcdserver: no leader","message":"etcdserver: no leader","code":14}"#;
const DENIED: &str = r#"{"error":"etcdserver: permission denied","code":7}"#;

/// Longer than `retry_timeout`, and far shorter than the lease.
const FAULT_DURATION: Duration = Duration::from_secs(3);

#[derive(Copy, Clone, Debug)]
enum Fault {
    /// Connections are closed and refused.
    Reset,
    Spoiled(Spoil),
}

/// A single node with a continuous writer.
struct Fixture {
    cluster: Cluster,
    writer: Writer,
}

impl Fixture {
    fn start() -> Self {
        let cluster = Cluster::start(1, options_with(30, 1, 1));
        let writer = cluster.write();
        Self { cluster, writer }
    }
    fn node(&self) -> &Node {
        &self.cluster.nodes[0]
    }
    /// Asserts that writes continue during and after the fault, that the node remains the primary,
    /// and that it renews its lease afterwards.
    fn survives(&self, fault: Fault) {
        let (node, mark) = (self.node(), self.node().log_mark());
        match fault {
            Fault::Reset => node.etcd_links[0].cut(),
            Fault::Spoiled(how) => node.etcd_links[0].spoil(how),
        }
        let begun = Instant::now();
        while begun.elapsed() < FAULT_DURATION {
            self.cluster.await_acks(&self.writer, 1);
            assert_eq!(node.check("/primary"), Some(200), "{fault:?}");
        }
        node.etcd_links[0].heal();
        await_renewal(node);
        self.cluster.await_acks(&self.writer, 10);
        assert_eq!(node.logged_since(mark, "panicked"), None, "{fault:?}");
    }
}

#[test]
fn no_corrupted_response_stops_a_primary() {
    let faults = [
        Fault::Reset,
        Fault::Spoiled(Spoil::Half),
        Fault::Spoiled(Spoil::Late(700)),
        Fault::Spoiled(Spoil::OneByte),
        Fault::Spoiled(Spoil::Status(500)),
        Fault::Spoiled(Spoil::Status(404)),
        Fault::Spoiled(Spoil::Instead(200, "{}")),
        Fault::Spoiled(Spoil::Instead(200, "<html>sign in</html>")),
        Fault::Spoiled(Spoil::Instead(401, TOKEN)),
        Fault::Spoiled(Spoil::Instead(503, NO_LEADER)),
        Fault::Spoiled(Spoil::Instead(502, "bad gateway")),
        Fault::Spoiled(Spoil::Instead(403, DENIED)),
        // The agent ignores "lease not found" while the leader key is still attached to the lease.
        Fault::Spoiled(Spoil::Instead(404, GONE)),
    ];
    let fixture = Fixture::start();
    let agent = fixture.node().agent_pid();
    faults.into_iter().for_each(|fault| fixture.survives(fault));
    assert_eq!(
        fixture.node().agent_pid(),
        agent,
        "the same agent all the time"
    );
    assert_undisturbed(&fixture.writer.stop());
}
