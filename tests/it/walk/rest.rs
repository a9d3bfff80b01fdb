//! Invariants of an idle cluster: every member streams and has all rows, exactly the expected slots
//! exist, the CLI reports the true state, and etcd does not grow.

use super::world::World;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The cluster's keys in etcd, apart from the member keys.
const KEYS: [&str; 12] = [
    "initialize",
    "config",
    "config_history",
    "leader",
    "status",
    "history",
    "failover_history",
    "timeline",
    "failover",
    "sync",
    "failsafe",
    "operation",
];
/// The size limit of a value.
const VALUE_BYTES_MAX: usize = 10_000;
const CONFIG_HISTORY_BYTES_MAX: usize = 96 << 10;
/// A higher rate of writes per second and member indicates a write loop.
const WRITES_MAX: f64 = 3.0;

/// Waits until all invariants hold.
pub fn check(world: &mut World) {
    let limit = world.judge.limits.rest;
    world.within(limit, "every member streams", |world| {
        world
            .members()
            .into_iter()
            .try_for_each(|node| streams(world, node))
    });
    world.within(
        limit,
        "no slot is left over, and none is missing",
        |world| {
            consume(world)?;
            world
                .members()
                .into_iter()
                .try_for_each(|node| slots(world, node))
        },
    );
    world.within(limit, "pgherd list reports the true state", list);
    etcd(world);
    world.diary.note("converged");
}

/// Checks that the node streams and has replayed the leader's WAL up to about the start of this
/// check.
fn streams(world: &mut World, node: usize) -> Result<(), String> {
    assert!(
        !world.cluster.nodes[node].agent_has_exited(),
        "the agent of {} exited unexpectedly",
        world.name(node)
    );
    let leader = world.cluster.primary().ok_or("the cluster has no leader")?;
    if node == leader {
        return Ok(());
    }
    let name = world.name(node);
    let end = world.cluster.nodes[leader]
        .try_sql("SELECT pg_current_wal_lsn()")?
        .remove(0);
    let text = format!(
        "SELECT coalesce((SELECT status FROM pg_stat_wal_receiver), 'nothing') || CASE WHEN pg_last_wal_replay_lsn() >= \
         '{end}'::pg_lsn - 65536 THEN '' ELSE ' and is behind' END"
    );
    match world.cluster.nodes[node]
        .try_sql(&text)
        .map_err(|cause| format!("{name}: {cause}"))?
        .remove(0)
        .as_str()
    {
        "streaming" => Ok(()),
        _ if waits_for_resume(world, node) => Ok(()),
        other => Err(format!(
            "{name} reports {other}; {}",
            world.cluster.nodes[node].reason()
        )),
    }
}

/// PostgreSQL has paused replay because a parameter is too low. In maintenance mode the agent
/// reports this and does not restart it.
fn waits_for_resume(world: &World, node: usize) -> bool {
    let keys = world.cluster.keys();
    let json = |key: &str| keys.get(key).map(|key| key.json()).unwrap_or_default();
    json("config")["pause"] == true
        && json(&format!("members/{}", world.name(node)))["pgherd_replay_held_up"] == true
}

/// Advances the logical slots as a consumer would. A new member can copy a slot only after it has
/// advanced.
pub fn consume(world: &mut World) -> Result<(), String> {
    let leader = world.leader();
    let text = "SELECT pg_replication_slot_advance(slot_name, pg_current_wal_lsn()) FROM pg_replication_slots \
                WHERE slot_type = 'logical' AND database = current_database() AND NOT active";
    world.cluster.nodes[leader].try_sql(text).map(drop)
}

/// Expects a slot for each other member, plus the configured ones. A `nofailover` member needs
/// slots only for its own standbys. In maintenance mode no slot is dropped, and no standby is
/// restarted to copy a logical slot.
fn slots(world: &mut World, node: usize) -> Result<(), String> {
    let name = world.name(node);
    let members = world
        .members()
        .into_iter()
        .filter(|member| *member != node)
        .map(|member| world.name(member));
    let members: BTreeSet<String> = members.collect();
    let config = world
        .cluster
        .keys()
        .get("config")
        .expect("a config key")
        .json();
    let permanent = config["slots"]
        .as_object()
        .into_iter()
        .flatten()
        .map(|(slot, _)| slot.clone());
    let wanted: BTreeSet<String> = members.iter().cloned().chain(permanent).collect();
    let found = world.cluster.nodes[node].try_sql("SELECT slot_name FROM pg_replication_slots")?;
    let found: BTreeSet<String> = found.into_iter().collect();
    let tags = &world.cluster.nodes[node].status()["tags"];
    let never_leads = tags["nofailover"] == true;
    let complete = match config["pause"] == true {
        true => never_leads || members.is_subset(&found),
        false => found == wanted || (never_leads && found.is_subset(&wanted)),
    };
    if complete {
        Ok(())
    } else {
        Err(format!("{name} has {found:?}, expected {wanted:?}"))
    }
}

fn list(world: &mut World) -> Result<(), String> {
    let leader = world.cluster.primary().ok_or("the cluster has no leader")?;
    let listed: Value =
        serde_json::from_str(&world.cluster.run(leader, &["list", "-f", "json"])).expect("JSON");
    let rows = listed.as_array().expect("rows");
    if rows.len() != world.members().len() {
        return Err(format!(
            "{} members, and the list is {listed}",
            world.members().len()
        ));
    }
    let waiting: Vec<usize> = world
        .members()
        .into_iter()
        .filter(|node| waits_for_resume(world, *node))
        .collect();
    let waiting: Vec<String> = waiting.into_iter().map(|node| world.name(node)).collect();
    for row in rows
        .iter()
        .filter(|row| !waiting.iter().any(|name| row["Member"] == name.as_str()))
    {
        let leads = row["Member"] == world.name(leader).as_str();
        let as_it_is = (row["Role"] == "Leader") == leads
            && row["State"] == if leads { "running" } else { "streaming" }
            && row["TL"] == rows[0]["TL"];
        if !as_it_is {
            return Err(row.to_string());
        }
    }
    Ok(())
}

/// Asserts that etcd has only known keys of limited size, and few writes since the last check.
fn etcd(world: &mut World) {
    let (revision, keys) = world.cluster.keys().all();
    for (key, bytes) in &keys {
        let member = key
            .strip_prefix("members/")
            .is_some_and(|name| world.cluster.nodes.iter().any(|node| node.name == name));
        assert!(member || KEYS.contains(&key.as_str()), "unknown key: {key}");
        let limit = match key.as_str() {
            "config_history" => CONFIG_HISTORY_BYTES_MAX,
            _ => VALUE_BYTES_MAX,
        };
        assert!(*bytes < limit, "{key} has {bytes} bytes");
    }
    let writes = world.writes_since_last_rest(revision);
    assert!(
        writes < WRITES_MAX,
        "{writes} writes a second and member in etcd: {}",
        json!(keys)
    );
}
