//! Synchronous replication: no failure loses an acknowledged commit, and the cluster recovers
//! automatically.

use crate::log_messages;
use crate::scenario::*;
use crate::support::*;
use pgherd_testkit::node::Node;
use pgherd_types::StandbyNames;
use rustix::process::Signal;
use serde_json::{Value, json};

fn sync_key(cluster: &Cluster) -> Value {
    cluster
        .keys()
        .get("sync")
        .map(|key| key.json())
        .unwrap_or_default()
}

/// Waits until the leader, standbys and quorum of the `sync` key satisfy `wanted`.
fn await_key(cluster: &Cluster, what: &str, wanted: impl Fn(&str, Vec<&str>, u64) -> bool) {
    eventually(PATIENCE, what, || {
        let key = sync_key(cluster);
        let standbys = key["sync_standby"].as_str().unwrap_or_default();
        let names = standbys
            .split(',')
            .filter(|name| !name.is_empty())
            .collect();
        wanted(key["leader"].as_str()?, names, key["quorum"].as_u64()?).then_some(())
    });
}

fn await_standbys(cluster: &Cluster, leader: &str, standbys: &[&str], quorum: u64) {
    let what = format!("the sync key has {leader}, {quorum} of {standbys:?}");
    await_key(cluster, &what, |l, names, q| {
        (l, names.as_slice(), q) == (leader, standbys, quorum)
    });
}

fn await_names(node: &Node, wanted: &str) {
    let what = format!("{} waits for {wanted}", node.name);
    eventually(PATIENCE, &what, || {
        let names = node.try_sql("SHOW synchronous_standby_names").ok()?;
        (names == [wanted]).then_some(())
    });
}

fn switch(cluster: &Cluster, change: Value) {
    configure(cluster, change);
}

fn name(cluster: &Cluster, node: usize) -> String {
    cluster.nodes[node].name.clone()
}

/// The node that the key names as the only synchronous standby.
fn only_standby(cluster: &Cluster) -> usize {
    eventually(PATIENCE, "the key names one standby", || {
        let key = sync_key(cluster);
        cluster
            .nodes
            .iter()
            .position(|node| Some(node.name.as_str()) == key["sync_standby"].as_str())
    })
}

/// Waits until the `sync` key, PostgreSQL and the members agree on the only synchronous standby. A
/// standby that delays commits can be replaced meanwhile.
fn agreed_standby(cluster: &Cluster, primary: usize) -> usize {
    eventually(
        PATIENCE,
        "all members agree on the synchronous standby",
        || {
            let standby = only_standby(cluster);
            let names = cluster.nodes[primary].try_sql("SHOW synchronous_standby_names");
            let agrees = |node: &usize| {
                let expected = if *node == standby { 200 } else { 503 };
                cluster.nodes[*node].check("/sync") == Some(expected)
            };
            let agreed = names.ok()? == [name(cluster, standby)]
                && cluster.others(primary).iter().all(agrees);
            agreed.then_some(standby)
        },
    )
}

#[test]
fn a_lost_synchronous_standby_is_replaced_and_the_present_one_takes_over() {
    let mut cluster = cluster(3);
    enable_rewind(&cluster);
    // Standbys reply only to new WAL and nothing else writes any, so a commit that waits for a
    // failed standby is not released by chance.
    let silent = json!({"parameters": {"wal_receiver_status_interval": 0, "autovacuum": "off"}});
    // The test asserts the order of steps in an election after lease expiry.
    switch(
        &cluster,
        json!({"synchronous_mode": true, "early_failover": false, "postgresql": silent}),
    );
    let primary = cluster.await_complete();
    let writer = cluster.write();
    let background_writer = Frozen::process(
        &cluster.nodes[primary],
        "SELECT pid FROM pg_stat_activity WHERE backend_type = 'background writer' AND wait_event_type = 'Activity'",
    );
    let first = agreed_standby(&cluster, primary);
    let second = 3 - primary - first;
    let begun = cluster.nodes[primary].log_mark();
    cluster.nodes[first].kill_node();
    await_standbys(
        &cluster,
        &name(&cluster, primary),
        &[&name(&cluster, second)],
        0,
    );
    let log = &cluster.nodes[primary];
    let (replaced, _) = log.await_log(
        begun,
        &format!(
            "{}{}",
            log_messages::SYNC_NAMES_ASSIGNED,
            name(&cluster, second)
        ),
    );
    log.await_log(replaced, log_messages::WAL_WRITTEN_FOR_WAITERS);
    cluster.await_acks(&writer, 20);
    drop(background_writer);

    await_standbys(
        &cluster,
        &name(&cluster, primary),
        &[&name(&cluster, second)],
        0,
    );
    cluster.nodes[primary].kill_node();
    eventually(PATIENCE, "the synchronous standby is the primary", || {
        (cluster.primary()? == second && cluster.nodes[second].try_sql("SELECT 1").is_ok())
            .then_some(())
    });
    cluster.await_acks(&writer, 20);
    let acks = writer.stop();
    assert!(
        acks.iter().any(|ack| ack.node == second),
        "the new primary accepts writes"
    );
    assert_nothing_lost(&cluster, second, &acks);
    let key = await_event(&cluster.nodes[second], "sync.changed", |data| {
        data["to"]["leader"] == json!(name(&cluster, second))
    });
    let promotion = await_event(&cluster.nodes[second], "operation.started", |data| {
        data["operation"] == "promote"
    });
    assert!(
        number_of(&key) < number_of(&promotion),
        "the key comes before the promotion"
    );
    for node in [first, primary] {
        cluster.nodes[node].start();
        cluster.await_streaming(node);
    }
    await_key(
        &cluster,
        "a standby is synchronous again",
        |leader, names, _| leader == cluster.nodes[second].name && names.len() == 1,
    );
}

/// The event's sequence number on its node.
fn number_of(event: &Value) -> u64 {
    let id = event["id"].as_str().expect("an id");
    let (_, number) = id.split_once('.').expect("a term and a number");
    number.parse().expect("a number")
}

/// PostgreSQL would truncate the names to the same 63 bytes, and replace a non-ASCII character with
/// `?`.
#[test]
fn standbys_with_a_long_common_name_prefix_stream_and_are_synchronous() {
    let mut cluster = Cluster::prepare(3, options());
    for (place, node) in cluster.nodes.iter_mut().enumerate() {
        let name = format!("{}ü-{place}", "long-host-name-".repeat(5));
        let settings = std::fs::read_to_string(node.config()).expect("read the configuration");
        node.write_file(
            "node.yml",
            &settings.replace(
                &format!("name: {}\n", node.name),
                &format!("name: {name}\n"),
            ),
        );
        node.name = name;
        node.start();
    }
    cluster.await_complete();
    let all = json!({"synchronous_mode": true, "synchronous_mode_strict": true, "synchronous_node_count": 2});
    switch(&cluster, all);
    let primary = cluster.await_complete();
    let others: Vec<String> = cluster
        .others(primary)
        .into_iter()
        .map(|node| name(&cluster, node))
        .collect();
    await_standbys(
        &cluster,
        &name(&cluster, primary),
        &[&others[0], &others[1]],
        0,
    );
    let writer = cluster.write();
    cluster.await_acks(&writer, 5);
    writer.stop();
    eventually(PATIENCE, "each standby uses its own slot", || {
        let text = "SELECT slot_name FROM pg_replication_slots WHERE active";
        (cluster.nodes[primary].try_sql(text).ok()?.len() == 2).then_some(())
    });
}

#[test]
fn a_quorum_of_two_elects_a_member_with_all_commits() {
    let mut cluster = cluster(3);
    enable_rewind(&cluster);
    switch(&cluster, json!({"synchronous_mode": "quorum"}));
    let primary = cluster.await_complete();
    let others: Vec<String> = cluster
        .others(primary)
        .into_iter()
        .map(|node| name(&cluster, node))
        .collect();
    let both: Vec<&str> = others.iter().map(String::as_str).collect();
    await_standbys(&cluster, &name(&cluster, primary), &both, 1);
    await_names(
        &cluster.nodes[primary],
        &format!("ANY 1 ({})", both.join(",")),
    );
    // The voters have all commits from before the mode was enabled. From here on, either of them is
    // enough.
    let writer = cluster.write();
    // A slow standby temporarily loses its vote.
    await_standbys(&cluster, &name(&cluster, primary), &both, 1);
    cluster.nodes[primary].kill_node();
    let new = eventually(PATIENCE, "one of the two is the primary", || {
        cluster.primary().filter(|new| *new != primary)
    });
    cluster.await_acks(&writer, 20);
    let acks = writer.stop();
    assert_nothing_lost(&cluster, new, &acks);
    await_key(&cluster, "the key names the new leader", |leader, _, _| {
        leader == cluster.nodes[new].name
    });
    cluster.nodes[primary].start();
    cluster.await_streaming(primary);
    let mut all: Vec<String> = cluster
        .others(new)
        .into_iter()
        .map(|node| name(&cluster, node))
        .collect();
    all.sort();
    let all: Vec<&str> = all.iter().map(String::as_str).collect();
    await_standbys(&cluster, &name(&cluster, new), &all, 1);
}

#[test]
fn a_member_outside_the_sync_key_is_not_promoted_and_the_former_leader_resumes() {
    let mut cluster = cluster(2);
    switch(&cluster, json!({"synchronous_mode": true}));
    let primary = cluster.await_complete();
    let other = 1 - primary;
    await_standbys(
        &cluster,
        &name(&cluster, primary),
        &[&name(&cluster, other)],
        0,
    );
    let writer = cluster.write();
    cluster.nodes[other].kill_node();
    await_standbys(&cluster, &name(&cluster, primary), &[], 0);
    cluster.await_acks(&writer, 20);
    cluster.nodes[primary].kill_node();
    let acks = writer.stop();
    cluster.nodes[other].start();
    let node = &cluster.nodes[other];
    let text = eventually(PATIENCE, "the standby reports why it is ineligible", || {
        let reason = node.status()["pgherd"]["reason"].clone();
        (reason["id"] == "NotSynchronous").then(|| reason["text"].as_str().map(str::to_owned))?
    });
    assert!(mentions(&text, &name(&cluster, primary)), "{text}");
    cluster.nodes[primary].start();
    assert_eq!(cluster.await_complete(), primary);
    assert_nothing_lost(&cluster, primary, &acks);
}

#[test]
fn strict_mode_blocks_commits_without_a_standby_and_resumes_with_one() {
    let mut cluster = cluster(2);
    switch(
        &cluster,
        json!({"synchronous_mode": true, "synchronous_mode_strict": true}),
    );
    let primary = cluster.await_complete();
    let other = 1 - primary;
    await_standbys(
        &cluster,
        &name(&cluster, primary),
        &[&name(&cluster, other)],
        0,
    );
    let writer = cluster.write();
    cluster.nodes[other].kill_node();
    eventually(PATIENCE, "a commit waits", || {
        let text = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        (cluster.nodes[primary].try_sql(text).ok()? != ["0"]).then_some(())
    });
    cluster.nodes[primary].await_log(0, log_messages::COMMITS_DELAYED);
    let (key, waiting) = (sync_key(&cluster), writer.acks().len());
    assert_eq!(
        key["sync_standby"],
        json!(name(&cluster, other)),
        "the standby with the latest commits stays in the sync key"
    );
    cluster.nodes[other].start();
    cluster.await_acks(&writer, 20);
    let acks = writer.stop();
    assert!(acks.len() > waiting);
    assert_nothing_lost(&cluster, primary, &acks);
}

#[test]
fn a_synchronous_standby_is_released_before_it_stops() {
    let mut cluster = cluster(3);
    switch(&cluster, json!({"synchronous_mode": true}));
    let primary = cluster.await_complete();
    let writer = cluster.write();
    let first = agreed_standby(&cluster, primary);
    let second = 3 - primary - first;
    let mark = cluster.nodes[first].log_mark();
    assert!(cluster.nodes[first].terminate().success());
    let standby = &cluster.nodes[first];
    let (waited, _) = standby.await_reason(mark, "AwaitingSyncRelease");
    let (stopped, _) = standby.await_event_since(mark, "operation.started", |data| {
        data["operation"] == "stop"
    });
    assert!(waited < stopped);
    await_standbys(
        &cluster,
        &name(&cluster, primary),
        &[&name(&cluster, second)],
        0,
    );
    cluster.await_acks(&writer, 20);
    assert_undisturbed(&writer.stop());
}

/// Walsenders do not reload the parameter simultaneously. While the `sync` key lists any standby,
/// the count and the names must therefore change in separate steps, starting from `names`.
fn assert_one_after_the_other(log: &[String], names: &str) {
    let (mut before, mut lists_standbys) = (StandbyNames::read(names), true);
    for line in log {
        if let Some((_, listed)) = line.split_once(log_messages::SYNC_KEY_WRITTEN) {
            lists_standbys = listed != "[]";
        }
        if let Some((_, names)) = line.split_once(log_messages::SYNC_NAMES_ASSIGNED) {
            let next = StandbyNames::read(names);
            assert!(
                !lists_standbys || next.number == before.number || next.names == before.names,
                "{before} and then {next}"
            );
            before = next;
        }
    }
}

#[test]
fn modes_are_switched_while_the_cluster_serves() {
    let cluster = cluster(3);
    let primary = eventually(PATIENCE, "a primary", || cluster.primary());
    let node = &cluster.nodes[primary];
    let writer = cluster.write();
    switch(
        &cluster,
        json!({"synchronous_mode": true, "synchronous_node_count": 2}),
    );
    let mut others: Vec<String> = cluster
        .others(primary)
        .into_iter()
        .map(|node| name(&cluster, node))
        .collect();
    others.sort();
    let both: Vec<&str> = others.iter().map(String::as_str).collect();
    await_standbys(&cluster, &node.name, &both, 0);
    let two_of_two = format!("2 ({})", both.join(","));
    await_names(node, &two_of_two);
    let begun = node.log_mark();
    switch(&cluster, json!({"synchronous_node_count": 1}));
    agreed_standby(&cluster, primary);
    switch(&cluster, json!({"synchronous_node_count": 2}));
    await_standbys(&cluster, &node.name, &both, 0);
    await_names(node, &two_of_two);
    assert_one_after_the_other(&node.log()[begun..], &two_of_two);
    switch(
        &cluster,
        json!({"synchronous_mode": "quorum", "synchronous_node_count": 1}),
    );
    await_standbys(&cluster, &node.name, &both, 1);
    await_names(node, &format!("ANY 1 ({})", both.join(",")));
    switch(&cluster, json!({"synchronous_mode": "off"}));
    await_names(node, "");
    eventually(PATIENCE, "the key is deleted", || {
        cluster.keys().get("sync").is_none().then_some(())
    });
    cluster.await_acks(&writer, 20);
    assert_undisturbed(&writer.stop());
}

#[test]
fn the_first_commits_after_a_switchover_wait_for_the_running_standby() {
    let mut cluster = Cluster::prepare(3, long_lease());
    for node in &cluster.nodes[1..] {
        let script = node.add_script("gate", r#"until [ -e "$0.open" ]; do sleep 0.1; done"#);
        node.add_settings(&format!("  pre_promote: {}", script.display()));
    }
    start_for_early_failover(&mut cluster, "on");
    let (next, other) = if sync_standbys(&cluster) == ["pg2"] {
        (1, 2)
    } else {
        (2, 1)
    };
    cluster.await_caught_up(0, other);
    let (successor, standby) = (&cluster.nodes[next], &cluster.nodes[other]);
    let request = json!({"leader": "pg1", "member": successor.name});
    cluster
        .keys()
        .put("failover", request.to_string().as_bytes(), 0);
    // Under load, the promotion could precede the standby's report of its position.
    await_query(successor, "SELECT count(*) = 1 FROM pg_stat_replication");
    let end = successor.sql("SELECT pg_last_wal_receive_lsn()").remove(0);
    eventually(PATIENCE, "the successor has read that position", || {
        let seen = successor.get("/cluster")?.json();
        (seen["members"][other]["lsn"] == end.as_str()).then_some(())
    });
    successor.write_file("gate.open", "");
    let first_key = eventually(PATIENCE, "the successor writes the sync key", || {
        event_data(successor, "sync.changed")
            .into_iter()
            .find(|it| it["to"]["leader"] == successor.name.as_str())
    });
    assert_eq!(first_key["to"]["standbys"], json!([standby.name]));
    assert_eq!(cluster.await_complete(), next);
    insert_rows(&cluster.nodes[next], 101..=110);
}

#[test]
fn a_frozen_replica_does_not_keep_the_former_primary_from_becoming_synchronous() {
    let mut cluster = Cluster::prepare(3, long_lease());
    cluster.nodes[0].add_settings("  pg_ctl_timeout: 3600");
    bootstrap_with(
        &cluster,
        &json!({"postgresql": {"parameters": {"wal_sender_timeout": 0}}}),
    );
    start_for_early_failover(&mut cluster, "on");
    let (next, other) = if sync_standbys(&cluster) == ["pg2"] {
        (1, 2)
    } else {
        (2, 1)
    };
    cluster.nodes[other].freeze_node();
    let request = json!({"leader": "pg1", "member": cluster.nodes[next].name});
    cluster
        .keys()
        .put("failover", request.to_string().as_bytes(), 0);
    await_query(
        &cluster.nodes[next],
        "SELECT sync_state = 'sync' FROM pg_stat_replication WHERE application_name = 'pg1'",
    );
    cluster.nodes[other].thaw_node();
    assert_eq!(cluster.await_complete(), next);
}

/// The source's member key outlives the test, so only the leader can notice the failure.
#[test]
fn a_cascading_standby_replaces_its_source_during_a_freeze_a_restart_and_a_drain() {
    let mut cluster = Cluster::prepare(3, options_with(600, 1, 5));
    cluster.nodes[2].add_section("tags:\n  replicatefrom: pg2");
    cluster.nodes[0].start();
    assert_eq!(cluster.await_primary(), 0);
    cluster.nodes[1..].iter_mut().for_each(Node::start);
    let await_cascade = || {
        eventually(PATIENCE, "pg3 streams from pg2", || {
            (cluster.streaming_from(1)? == ["pg3"]).then_some(())
        });
        await_standbys(&cluster, "pg1", &["pg2"], 0);
    };
    // The timeout extends the wait for the last synchronous standby, for slow machines.
    let settings = json!({"synchronous_mode": true, "early_failover_timeout": 60});
    switch(&cluster, settings);
    await_cascade();
    let (writer, mark) = (cluster.write(), cluster.nodes[0].log_mark());

    cluster.nodes[1].freeze_node();
    await_standbys(&cluster, "pg1", &["pg3"], 0);
    cluster.await_acks(&writer, 20);

    cluster.nodes[1].thaw_node();
    await_cascade();
    let (code, text) = send_when_free(&cluster.nodes[1], "POST", "/restart", &json!({}));
    assert_eq!(code, 200, "{text}");
    await_cascade();
    cluster.await_acks(&writer, 20);

    // The drain is judged by the member keys. A position that pg3 can only have received from pg2
    // shows that its key is newer than the reconnection.
    let position = cluster.nodes[0].sql("SELECT pg_current_wal_lsn() - '0/0'");
    let position: u64 = position[0].parse().unwrap();
    eventually(PATIENCE, "pg3 has published that it streams", || {
        let key = member_key(&cluster, 2);
        (key["xlog_location"].as_u64()? >= position && key["replication_state"] == "streaming")
            .then_some(())
    });
    cluster.run(0, &["member", "drain", "pg2"]);
    await_standbys(&cluster, "pg1", &["pg3"], 0);
    // The leader bypasses a source only for a limited time, so the drain itself must be the cause.
    eventually(PATIENCE, "the leader no longer bypasses pg2", || {
        member_key(&cluster, 0)["pgherd_bypassed_sources"]
            .is_null()
            .then_some(())
    });
    cluster.await_acks(&writer, 20);
    assert_eq!(cluster.streaming_from(0).unwrap(), ["pg2", "pg3"]);
    cluster.run(0, &["member", "undrain", "pg2"]);
    await_cascade();
    assert_nothing_lost(&cluster, 0, &writer.stop());
    let changes = cluster.nodes[0].events_since(mark, "sync.changed");
    let is_asynchronous = |(_, data): &(usize, Value)| data["to"]["standbys"] == json!([]);
    assert!(!changes.iter().any(is_asynchronous), "{changes:?}");
}

#[test]
fn a_primary_that_boots_before_its_synchronous_standby_waits_for_it() {
    let mut cluster = cluster(2);
    // The timeout extends the wait for the standby, for slow machines.
    let settings = json!({"synchronous_mode": true, "early_failover_timeout": 60});
    switch(&cluster, settings);
    let primary = cluster.await_complete();
    let standby = agreed_standby(&cluster, primary);
    let writer = cluster.write();
    cluster.nodes[primary].signal_agent(Signal::STOP);
    cluster.nodes[standby].kill_node();
    cluster.nodes[primary].kill_node();
    let (acks, mark) = (writer.stop(), cluster.nodes[primary].log_mark());
    cluster.nodes[primary].start();

    cluster.nodes[primary].await_event_since(mark, "role.changed", |it| it["to"] == "primary");
    let names = cluster.nodes[primary].sql("SHOW synchronous_standby_names");
    let listed = StandbyNames::read(&names[0]).names;
    assert_eq!(listed, [name(&cluster, standby).as_str().into()].into());
    let deadline = eventually(PATIENCE, "the leader explains the wait", || {
        let document = cluster.nodes[primary].get("/explain")?.json();
        let mut facts = document["facts"].as_array()?.iter();
        let fact = facts.find(|fact| fact["name"] == "last_sync_standby")?;
        Some(fact["value"].clone())
    });
    assert_eq!(deadline["name"], name(&cluster, standby).as_str());
    assert_eq!(deadline["cause"], "no_progress");
    assert!(deadline["dropped_in_ms"].as_u64() > Some(0), "{deadline}");
    cluster.nodes[standby].start();
    assert_eq!(agreed_standby(&cluster, primary), standby);
    assert_nothing_lost(&cluster, primary, &acks);
}

/// The title of its WAL receiver shows `streaming` only after new WAL has arrived.
#[test]
fn a_warm_standby_that_reconnects_to_an_idle_primary_stays_synchronous() {
    let mut cluster = Cluster::prepare(2, long_lease());
    let parameters = "use_slots: true\n      parameters: {max_prepared_transactions: 1}";
    for node in &cluster.nodes {
        edit_config_file(node, "use_slots: true", parameters);
    }
    // The timeout extends the wait for the standby, for slow machines.
    let settings = json!({"synchronous_mode": true, "early_failover_timeout": 60});
    bootstrap_with(&cluster, &settings);
    start_with_ledger(&mut cluster);
    await_standbys(&cluster, "pg1", &["pg2"], 0);
    let (primary, standby) = (&cluster.nodes[0], &cluster.nodes[1]);
    // More than 64 subtransactions keep a restarted standby from accepting sessions.
    primary.sql(
        "BEGIN; DO $$ BEGIN FOR n IN 1001..1100 LOOP
           BEGIN INSERT INTO ledger VALUES (n); EXCEPTION WHEN unique_violation THEN NULL; END;
         END LOOP; END $$; PREPARE TRANSACTION 'batch'",
    );
    primary.sql("CHECKPOINT");
    cluster.await_caught_up(0, 1);
    standby.sql("CHECKPOINT");
    let walsender = || primary.sql("SELECT pid FROM pg_stat_replication").remove(0);
    let before_crash = walsender();
    standby.kill_postgres();
    insert_rows(primary, 1..=10);
    // The leader judges a connection within three seconds.
    let await_verdict = |former: &str| {
        let was_judged = format!(
            "SELECT count(*) = 1 FROM pg_stat_replication
             WHERE pid <> {former} AND backend_start < now() - interval '4 s'"
        );
        await_query(primary, &was_judged);
    };
    // A standby that is still starting cannot confirm its connection, and may be removed for that.
    await_verdict(&before_crash);
    eventually(PATIENCE, "the warm standby streams", || {
        primary.sql("SELECT pg_logical_emit_message(true, '', '')");
        let streams = standby.status()["replication_state"] == "streaming";
        (streams && sync_standbys(&cluster) == ["pg2"]).then_some(())
    });
    assert!(standby.try_sql("SELECT 1").is_err(), "pg2 is a hot standby");
    eventually(PATIENCE, "the log has the return of the standby", || {
        let (_, change) = primary.events_since(0, "sync.changed").pop()?;
        (change["to"]["standbys"] == json!(["pg2"])).then_some(())
    });

    let mark = primary.log_mark();
    let former = walsender();
    primary.sql(&format!("SELECT pg_terminate_backend({former})"));
    await_verdict(&former);
    assert_eq!(primary.events_since(mark, "sync.changed"), []);
    insert_rows(primary, 11..=20);
}
