//! Switchover and failover requests. Each function waits until the cluster is ready for the
//! request, sends it once, and returns the real response.

use super::{Cluster, PATIENCE, eventually, send};
use pgherd_testkit::node::Node;
use serde_json::Value;

/// Half of the default `maximum_lag_on_failover`, so that a writer cannot push a candidate over the
/// limit before the request arrives.
const LAG_BYTES_MAX: u64 = 512 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    Switchover,
    /// The operator accepts a candidate that is asynchronous or lacks logical slots.
    Failover,
}

/// Sends `POST /switchover` to the node `via`.
pub fn switch_over(cluster: &Cluster, via: usize, body: &Value) -> (u16, String) {
    await_ready(cluster, Change::Switchover, body["candidate"].as_str());
    send(&cluster.nodes[via], "POST", "/switchover", body)
}

/// Sends `POST /failover` to the node `via` while the cluster has a leader.
pub fn fail_over(cluster: &Cluster, via: usize, body: &Value) -> (u16, String) {
    await_ready(cluster, Change::Failover, body["candidate"].as_str());
    send(&cluster.nodes[via], "POST", "/failover", body)
}

/// Runs `pgherd switchover --force` with these arguments, which must succeed. Returns its output.
pub fn switch_over_by_command(cluster: &Cluster, node: usize, arguments: &[&str]) -> String {
    let candidate = arguments.windows(2).find(|pair| pair[0] == "--candidate");
    await_candidate(cluster, candidate.map(|pair| pair[1]));
    let node = &cluster.nodes[node];
    let mut command = node.command();
    command.arg("switchover").args(arguments);
    command.args(["--force", "-c"]).arg(node.config());
    let output = command.output().expect("run pgherd");
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{printed}{errors}");
    printed
}

/// Waits until the leader would accept a switchover to this member, or to any member.
pub fn await_candidate(cluster: &Cluster, candidate: Option<&str>) {
    await_ready(cluster, Change::Switchover, candidate);
}

/// Like `await_candidate`, but returns the obstacle instead of waiting.
pub fn check_candidate(cluster: &Cluster, candidate: Option<&str>) -> Result<(), String> {
    check_cluster(cluster, Change::Switchover, candidate)
}

fn await_ready(cluster: &Cluster, change: Change, candidate: Option<&str>) {
    let mut last_obstacle = String::new();
    eventually(PATIENCE, "a candidate is eligible", || {
        let obstacle = check_cluster(cluster, change, candidate).err();
        if let Some(obstacle) = obstacle.as_ref().filter(|new| **new != last_obstacle) {
            eprintln!("waiting for an eligible candidate: {obstacle}");
            last_obstacle.clone_from(obstacle);
        }
        obstacle.is_none().then_some(())
    });
}

/// What the leader reports about itself and the cluster.
struct Leader {
    status: Value,
    members: Value,
    config: Value,
}

fn check_cluster(cluster: &Cluster, change: Change, candidate: Option<&str>) -> Result<(), String> {
    let running = || {
        let nodes = cluster.nodes.iter();
        nodes.filter(|node| node.agent_pid().is_some())
    };
    let node = running()
        .find(|node| node.check("/leader") == Some(200))
        .ok_or("the cluster has no leader")?;
    let document = |path| node.get(path).map(|r| r.json()).unwrap_or_default();
    let leader = Leader {
        status: node.status(),
        members: document("/cluster")["members"].take(),
        config: document("/config"),
    };
    if leader.status["state"] != "running" || !leader.status["pgherd"]["operation"].is_null() {
        return Err("the leader is busy".to_owned());
    }
    // Without a named candidate, a quorum election needs the other voters as well.
    let needs_voters = candidate.is_none() && leader.config["synchronous_mode"] == "quorum";
    let standbys = running()
        .filter(|standby| standby.name != node.name)
        .filter(|standby| candidate.is_none_or(|name| name == standby.name));
    let (mut has_candidate, mut obstacles) = (false, Vec::new());
    for standby in standbys {
        let result = check_standby(standby, &leader, change);
        match result.map_err(|cause| format!("{} {cause}", standby.name)) {
            Ok(()) => has_candidate = true,
            Err(obstacle) if needs_voters && !is_excluded_by_tag(&standby.status()["tags"]) => {
                return Err(obstacle);
            }
            Err(obstacle) => obstacles.push(obstacle),
        }
    }
    has_candidate.then_some(()).ok_or(obstacles.join("; "))
}

/// Whether these tags can keep a standby from becoming a candidate in a synchronous mode.
pub fn is_excluded_by_tag(tags: &Value) -> bool {
    tags["nosync"] == true || tags["nofailover"] == true || tags["replicatefrom"].is_string()
}

fn check_standby(standby: &Node, leader: &Leader, change: Change) -> Result<(), &'static str> {
    let require = |condition: bool, obstacle| condition.then_some(()).ok_or(obstacle);
    let mut members = leader.members.as_array().into_iter().flatten();
    let member = members
        .find(|member| member["name"] == standby.name)
        .ok_or("has no member key")?;
    let status = standby.status();
    let details = &status["pgherd"];
    require(details["operation"].is_null(), "is busy")?;
    require(
        status["replication_state"] == "streaming",
        "is not streaming",
    )?;
    require(
        status["timeline"] == leader.status["timeline"],
        "is on another timeline",
    )?;
    let received = position(&status);
    require(
        received > 0 && position(&leader.status) <= received + LAG_BYTES_MAX,
        "is lagging",
    )?;
    require(
        status["tags"]["nofailover"] != true && member["tags"]["nofailover"] != true,
        "has the tag nofailover",
    )?;
    require(status["watchdog_failed"] != true, "has no usable watchdog")?;
    if change == Change::Failover {
        return Ok(());
    }
    require(details["candidacy"] != "barred", "reports it is ineligible")?;
    require(
        details["promised_ms"].as_u64().unwrap_or(0) == 0,
        "is bound by a failsafe acknowledgement",
    )?;
    let mode = &leader.config["synchronous_mode"];
    let is_synchronous_mode = !mode.is_null() && *mode != false && *mode != "off";
    require(
        !is_synchronous_mode || member["role"] != "replica" || !is_primary(&leader.status),
        "is not a synchronous standby",
    )?;
    let safe_slots = details["safe_slots"].as_array();
    let is_safe = |slot: &String| safe_slots.is_some_and(|safe| safe.iter().any(|s| s == slot));
    require(
        !is_primary(&leader.status) || logical_slots(&leader.config).all(is_safe),
        "lacks a safe copy of a logical slot",
    )
}

/// False for the leader of a standby cluster.
fn is_primary(status: &Value) -> bool {
    status["role"] == "primary"
}

fn position(status: &Value) -> u64 {
    ["location", "received_location", "replayed_location"]
        .iter()
        .filter_map(|field| status["xlog"][field].as_u64())
        .max()
        .unwrap_or(0)
}

fn logical_slots(config: &Value) -> impl Iterator<Item = &String> {
    let slots = config["slots"].as_object().into_iter().flatten();
    slots
        .filter(|(_, slot)| slot["plugin"].is_string())
        .map(|(name, _)| name)
}
