//! Restarting, reinitializing and reloading members through pgherd.

use super::lead::{AHEAD_S, at};
use super::operation::Who;
use super::world::{Ending, Response, World};
use pgherd_testkit::patroni_strings;
use serde_json::Value;
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

/// The postmaster PID of each member.
type Servers = BTreeMap<usize, Option<i32>>;

fn running(world: &World) -> Servers {
    world
        .members()
        .into_iter()
        .map(|node| (node, world.cluster.nodes[node].postmaster()))
        .collect()
}

/// Asserts that each member reported as restarted has a new postmaster. Without overlapping
/// operations, the others must keep theirs.
fn judge_restarts(world: &World, before: &Servers, response: &Response) {
    for (node, server) in before {
        let message = format!(
            "{} {}",
            patroni_strings::MEMBER_RESTARTED,
            world.name(*node)
        );
        let restarted = response.text.lines().any(|line| line == message);
        let now = world.cluster.nodes[*node].postmaster();
        if restarted {
            assert_ne!(now, *server, "{message}, and the same server runs");
        } else if world.settled {
            assert_eq!(
                now, *server,
                "a server was restarted without being reported: {}",
                response.text
            );
        }
    }
}

fn restarts(world: &mut World, arguments: &[&str]) -> Ending {
    let before = running(world);
    let pending = world.pgherd(arguments);
    Box::new(move |world| {
        let response = pending.end(world);
        judge_restarts(world, &before, &response);
    })
}

/// `pgherd restart` of one member.
pub fn restart(world: &mut World, who: Who) -> Ending {
    let node = who.node(world);
    let name = world.name(node);
    restarts(world, &["restart", "test", &name, "--force"])
}

/// `pgherd restart` of all members.
pub fn restart_all(world: &mut World) -> Ending {
    restarts(world, &["restart", "test", "--force"])
}

/// `pgherd restart --pending`. It restarts the primary last, so the standbys cannot apply a limit
/// that the primary has yet to lower. No other change is pending afterwards.
pub fn restart_pending(world: &mut World) -> Ending {
    let leader = world.leader();
    let lowered = lowered_limits(&world.cluster.nodes[leader].status());
    let ending = restarts(world, &["restart", "test", "--pending", "--force"]);
    Box::new(move |world| {
        ending(world);
        if world.settled {
            let limit = world.judge.limits.rest;
            world.within(limit, "no restart is pending", |world| {
                for node in world.members() {
                    let status = world.cluster.nodes[node].status();
                    let changes = &status["pending_restart_reason"];
                    let is_expected = node != leader
                        && !lowered.is_empty()
                        && changes.as_object().is_some_and(|it| it.keys().eq(&lowered));
                    if status["pending_restart"] == true && !is_expected {
                        return Err(format!("{} has yet to apply {changes}", world.name(node)));
                    }
                }
                Ok(())
            });
        }
    })
}

/// The parameters such as `max_connections` that a restart of this member would lower.
fn lowered_limits(status: &Value) -> Vec<String> {
    let number = |value: &Value| value.as_str()?.parse::<u64>().ok();
    let changes = status["pending_restart_reason"]
        .as_object()
        .into_iter()
        .flatten();
    changes
        .filter(|(name, it)| {
            name.starts_with("max_") && number(&it["new_value"]) < number(&it["old_value"])
        })
        .map(|(name, _)| name.clone())
        .collect()
}

/// `POST /restart`.
pub fn restart_by_api(world: &mut World, who: Who) -> Ending {
    let node = who.node(world);
    let before = world.cluster.nodes[node].postmaster();
    let pending = world.request(node, "POST", "/restart", &Value::Null);
    Box::new(move |world| {
        let response = pending.end(world);
        let now = world.cluster.nodes[node].postmaster();
        assert!(
            !response.done || now != before,
            "restarted, and the same server runs"
        );
    })
}

/// `pgherd restart --scheduled`, and its execution.
pub fn scheduled(world: &mut World, who: Who) -> Ending {
    let node = who.node(world);
    let (name, before) = (world.name(node), world.cluster.nodes[node].postmaster());
    let time = at(AHEAD_S);
    let pending = world.pgherd(&["restart", "test", &name, "--force", "--scheduled", &time]);
    Box::new(move |world| {
        if !pending.end(world).done || !world.settled {
            // The operation must not begin in a later step that assumes an idle cluster.
            return world.await_time(&time);
        }
        let limit = world.judge.limits.leader + Duration::from_secs(AHEAD_S.unsigned_abs());
        world.within(
            limit,
            &format!("{name} is restarted on schedule"),
            |world| {
                let now = world.cluster.nodes[node].postmaster();
                if now.is_some() && now != before {
                    Ok(())
                } else {
                    Err("the same server runs".to_owned())
                }
            },
        );
    })
}

/// A scheduled restart that is immediately cancelled.
pub fn cancelled(world: &mut World, who: Who) -> Ending {
    let node = who.node(world);
    let (name, before, time) = (
        world.name(node),
        world.cluster.nodes[node].postmaster(),
        at(AHEAD_S),
    );
    let pending = world.pgherd(&["restart", "test", &name, "--force", "--scheduled", &time]);
    Box::new(move |world| {
        let scheduled = pending.end(world).done;
        let settled = world.settled;
        let response = world
            .pgherd(&["flush", "test", &name, "restart", "--force"])
            .end(world);
        if settled && scheduled {
            assert!(
                response.text.contains(patroni_strings::RESTART_FLUSHED),
                "it was scheduled: {}",
                response.text
            );
            world.await_time(&time);
            assert_eq!(
                world.cluster.nodes[node].postmaster(),
                before,
                "a cancelled restart was executed"
            );
        }
    })
}

/// `pgherd reinit`, which replaces the data directory.
pub fn reinit(world: &mut World, replica: usize) -> Ending {
    let node = world.replica(replica);
    let directory = move |world: &World| {
        std::fs::metadata(world.cluster.nodes[node].data_dir())
            .map(|data| data.ino())
            .ok()
    };
    let (name, before) = (world.name(node), directory(world));
    let pending = world.pgherd(&["reinit", "test", &name, "--force"]);
    Box::new(move |world| {
        if !pending.end(world).done || !world.settled {
            return;
        }
        world.within(
            world.judge.limits.rest,
            &format!("{name} is reinitialized"),
            |world| match directory(world) {
                Some(now) if Some(now) != before => Ok(()),
                _ => Err("the old data directory still exists".to_owned()),
            },
        );
    })
}

/// `pgherd reload`.
pub fn reload(world: &mut World) -> Ending {
    let pending = world.pgherd(&["reload", "test", "--force"]);
    Box::new(move |world| drop(pending.end(world)))
}
