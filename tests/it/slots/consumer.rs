//! The consumer of a logical slot continues across leader changes.

use super::*;
use pgherd_testkit::slot_consumer::Consumer;
use pgherd_testkit::writer::Writer;
use std::collections::BTreeSet;

/// A cluster whose slot `cdc` is read while its leader changes.
struct Scenario {
    cluster: Cluster,
    writer: Writer,
    consumer: Consumer,
}

impl Scenario {
    fn begin(cluster: Cluster) -> Self {
        let writer = cluster.write();
        let consumer = Consumer::start(
            cluster.nodes.iter().map(|node| node.pg_port).collect(),
            "cdc",
        );
        consumer.await_rows(20);
        Self {
            cluster,
            writer,
            consumer,
        }
    }

    fn await_progress(&self) {
        self.cluster.await_acks(&self.writer, 30);
        self.consumer.await_rows(30);
    }

    fn await_safe_on_standbys(&self, leader: usize) {
        self.cluster
            .others(leader)
            .into_iter()
            .for_each(|node| await_safe(&self.cluster.nodes[node]));
    }

    /// Switches over to the next node in rotation.
    fn switch_over(&mut self) {
        let from = self.cluster.await_primary();
        let (to, third) = ((from + 1) % 3, (from + 2) % 3);
        let run = run_of(&self.cluster.nodes[third]);
        switch_to(&mut self.cluster, from, to);
        self.await_progress();
        self.await_safe_on_standbys(to);
        assert_eq!(
            run_of(&self.cluster.nodes[third]),
            run,
            "a change of leader restarts no other replica"
        );
    }

    /// Runs switchovers back to back without naming a candidate. The previous leader defers to the
    /// others, as does a node without a safe copy of the slots, so the winner must not have
    /// deferred.
    fn switch_over_in_a_row(&mut self) {
        for _ in 0..3 {
            let from = self.cluster.await_primary();
            let marks: Vec<usize> = self.cluster.nodes.iter().map(Node::log_mark).collect();
            let body = json!({"leader": self.cluster.nodes[from].name});
            let (code, text) = switch_over(&self.cluster, from, &body);
            assert_eq!(code, 200, "{text}");
            let next = self.cluster.await_primary();
            assert_ne!(next, from);
            let deferrals = [
                "CandidateGoesFirst",
                "GivesWay",
                "PeerAhead",
                "PeerHasSlots",
                "PeerPreferred",
            ];
            assert_no_reason(&self.cluster.nodes[next], marks[next], &deferrals);
        }
        self.await_progress();
    }

    fn lose_the_leader(&mut self) {
        let lost = self.cluster.await_primary();
        self.cluster.nodes[lost].kill_node();
        let next = self.cluster.await_primary();
        assert_ne!(next, lost);
        self.await_progress();
        self.await_kept(lost, next);
        let mark = self.cluster.nodes[lost].log_mark();
        self.cluster.nodes[lost].start();
        assert_eq!(self.cluster.await_complete(), next);
        await_slot(&self.cluster, "cdc", true);
        self.await_safe_on_standbys(next);
        self.await_known(lost, next);
        assert_eq!(
            standby_starts(&self.cluster.nodes[lost], mark),
            1,
            "the returning member starts once"
        );
    }

    /// The slot of a member is retained for a while after its key expires.
    fn await_kept(&self, gone: usize, leader: usize) {
        let slot = self.cluster.nodes[gone].name.as_str();
        let what =
            format!("{slot} has left, and its slot is retained and listed in the status key");
        eventually(PATIENCE, &what, || {
            let keys = self.cluster.keys();
            let gone = keys.get(&format!("members/{slot}")).is_none();
            let retained = || {
                Some(
                    keys.get("status")?.json()["retain_slots"]
                        .as_array()?
                        .contains(&json!(slot)),
                )
            };
            (gone && retained()? && has_slot(&self.cluster.nodes[leader], slot)?).then_some(())
        });
    }

    /// A member whose key expired is not a candidate until the leader has read the new key.
    fn await_known(&self, member: usize, leader: usize) {
        let name = json!(self.cluster.nodes[member].name);
        eventually(PATIENCE, "the leader knows the member again", || {
            let known = self.cluster.nodes[leader].get("/cluster")?.json();
            known["members"]
                .as_array()?
                .iter()
                .any(|member| member["name"] == name)
                .then_some(())
        });
    }

    /// Asserts that the consumer has seen every row of the table, in order.
    fn end(self) -> Cluster {
        let Self {
            cluster,
            writer,
            consumer,
        } = self;
        writer.stop();
        let rows = cluster.nodes[cluster.await_primary()].rows().expect("rows");
        consumer.await_row(*rows.last().expect("rows"));
        let seen: BTreeSet<i64> = consumer.stop().into_iter().collect();
        let missed: Vec<_> = rows.iter().filter(|id| !seen.contains(id)).collect();
        assert_eq!(missed, Vec::<&i64>::new(), "every row was seen");
        cluster
    }
}

#[test]
fn a_logical_consumer_misses_nothing_through_switchovers_and_deaths_and_replicas_are_restarted_once()
 {
    let (switchovers, deaths) = (
        repetitions("PGHERD_TEST_SWITCHOVERS", 2),
        repetitions("PGHERD_TEST_DEATHS", 1),
    );
    let cluster = started(prepared(3));
    enable_rewind(&cluster);
    let leader = cluster.await_primary();
    let marks: Vec<usize> = cluster.nodes.iter().map(Node::log_mark).collect();
    // Add two logical slots at once, and a parameter that the slot-related parameter changes must
    // preserve.
    let slots = json!({"cdc": logical(), "more": logical(), "backup": {"type": "physical"}});
    configure(
        &cluster,
        json!({"slots": slots, "postgresql": {"parameters": {"work_mem": "5MB"}}}),
    );
    for slot in ["cdc", "more", "backup"] {
        await_slot(&cluster, slot, true);
    }
    let restarts = usize::from(!has_native_slot_sync(&cluster));
    for node in cluster.others(leader) {
        await_safe(&cluster.nodes[node]);
        let (node, mark) = (&cluster.nodes[node], marks[node]);
        // A copy that is still waiting for WAL does not cause a restart.
        assert_eq!(
            operation_count(node, mark, "copying logical slots") > 0,
            restarts > 0,
            "{}",
            node.name
        );
        let starts = standby_starts(node, mark);
        assert_eq!(
            starts, restarts,
            "{} is restarted once for both slots",
            node.name
        );
        assert_eq!(node.sql("SHOW hot_standby_feedback"), ["on"]);
        assert_eq!(node.sql("SHOW work_mem"), ["5MB"]);
    }

    // PostgreSQL completes the synchronization of a slot only when its consumer advances.
    let ports = cluster.nodes.iter().map(|node| node.pg_port).collect();
    let second_consumer = has_native_slot_sync(&cluster).then(|| Consumer::start(ports, "more"));
    let mut scenario = Scenario::begin(cluster);
    let rounds = deaths.max(1);
    for round in 0..rounds {
        for _ in switchovers * round / rounds..switchovers * (round + 1) / rounds {
            scenario.switch_over();
        }
        if round < deaths {
            scenario.lose_the_leader();
        }
    }
    scenario.switch_over_in_a_row();
    let cluster = scenario.end();
    drop(second_consumer);
    cluster.nodes.iter().for_each(assert_never_unsafe);

    configure(&cluster, json!({"slots": {"more": null, "cdc": null}}));
    for slot in ["cdc", "more"] {
        await_slot(&cluster, slot, false);
    }
    await_slot(&cluster, "backup", true);
}
