//! Switchovers and manual failovers.

use super::rest::consume;
use super::world::{Ending, Response, Running, World};
use crate::support::{PATIENCE, check_candidate, is_excluded_by_tag};
use pgherd_testkit::patroni_strings;
use serde_json::{Value, json};
use std::time::Duration;

/// How far ahead operations are scheduled, in seconds. The command must reach the agent before then.
pub const AHEAD_S: i64 = 8;

/// The UTC timestamp this many seconds from now.
pub fn at(seconds: i64) -> String {
    (jiff::Timestamp::now() + jiff::SignedDuration::from_secs(seconds))
        .strftime("%Y-%m-%dT%H:%M:%SZ")
        .to_string()
}

/// An eligible candidate: a replica without `nofailover` that, in a synchronous mode, is also
/// synchronous.
fn candidate(world: &mut World, number: usize) -> Option<usize> {
    let leader = world.leader();
    let leader_name = world.name(leader);
    let sync = world
        .cluster
        .keys()
        .get("sync")
        .map(|key| key.json())
        .unwrap_or_default();
    let listed = sync["sync_standby"].as_str().unwrap_or_default().to_owned();
    let only_listed = sync["leader"] == leader_name.as_str();
    let allows_promotion = |node: &usize| {
        let name = &world.cluster.nodes[*node].name;
        let key = world
            .cluster
            .keys()
            .get(&format!("members/{name}"))
            .map(|key| key.json())
            .unwrap_or_default();
        let tags = &key["tags"];
        let stays_listed =
            listed.split(',').any(|listed| listed == name) && !is_excluded_by_tag(tags);
        tags["nofailover"] != true && (stays_listed || !only_listed)
    };
    let able: Vec<usize> = world
        .members()
        .into_iter()
        .filter(|node| *node != leader)
        .filter(allows_promotion)
        .collect();
    able.get(number % able.len().max(1)).copied()
}

/// `pgherd switchover`.
pub fn switchover(world: &mut World, to: Option<usize>) -> Ending {
    let named = to
        .and_then(|number| candidate(world, number))
        .map(|node| world.name(node));
    let mut arguments = vec!["switchover", "test", "--force"];
    arguments.extend(named.iter().flat_map(|name| ["--candidate", name.as_str()]));
    hand_over(world, named.clone(), |world| world.pgherd(&arguments))
}

/// `POST /switchover`, at any member.
pub fn switchover_by_api(world: &mut World, to: Option<usize>) -> Ending {
    let named = to
        .and_then(|number| candidate(world, number))
        .map(|node| world.name(node));
    let leader = world.leader();
    let mut body = json!({"leader": world.name(leader)});
    if let Some(name) = &named {
        body["candidate"] = json!(name);
    }
    let via = world.replica(to.unwrap_or(0) + 1);
    hand_over(world, named, |world| {
        world.request(via, "POST", "/switchover", &body)
    })
}

/// `pgherd failover`.
pub fn failover(world: &mut World, to: usize) -> Ending {
    let Some(named) = candidate(world, to).map(|node| world.name(node)) else {
        world.diary.note("no member is an eligible candidate");
        return Box::new(|_| {});
    };
    hand_over(world, Some(named.clone()), |world| {
        world.pgherd(&["failover", "test", "--force", "--candidate", &named])
    })
}

/// After a change of the leader, a copy of a logical slot may be safe only once its consumer advances.
fn await_candidate(world: &mut World, named: Option<&str>) {
    if world.settled {
        world.within(PATIENCE, "a candidate is eligible", |world| {
            consume(world)?;
            check_candidate(&world.cluster, named)
        });
    }
}

fn hand_over(
    world: &mut World,
    named: Option<String>,
    send_request: impl FnOnce(&mut World) -> Running,
) -> Ending {
    await_candidate(world, named.as_deref());
    let before = reign(world);
    let pending = send_request(world);
    Box::new(move |world| {
        let response = pending.end(world);
        if !response.done {
            return;
        }
        if !world.settled
            && response
                .text
                .contains(patroni_strings::CTL_FALLS_BACK_TO_DCS)
        {
            // The leader's agent was down, so the command has only stored the request.
            let limit = world.judge.limits.rest;
            return world.within(limit, "the request is processed", |world| {
                let request = world.cluster.keys().get("failover").map(|it| it.json());
                match request.is_some_and(|it| it["leader"].is_string() || it["member"].is_string())
                {
                    true => Err("the failover key is still set".to_owned()),
                    false => Ok(()),
                }
            });
        }
        let successor = successor(&response);
        await_reign(world, &successor, before);
        if world.settled {
            assert!(
                named.is_none_or(|name| name == successor),
                "the new leader is not the requested candidate: {successor}"
            );
        }
    })
}

/// `Successfully switched over to "pg2"`, `Failed over to "pg2" instead of "pg3"`.
fn successor(response: &Response) -> String {
    let name = response
        .text
        .split_once(patroni_strings::NEW_LEADER_PREFIX)
        .and_then(|(_, rest)| rest.split_once('"'));
    name.unwrap_or_else(|| panic!("the response names no leader: {}", response.text))
        .0
        .to_owned()
}

/// The timeline of the last acknowledged row.
fn reign(world: &World) -> u32 {
    world.clients.last().map_or(0, |ack| ack.timeline)
}

/// Waits until this member has accepted writes on a newer timeline.
fn await_reign(world: &mut World, name: &str, before: u32) {
    let limit = world.judge.limits.leader;
    let node = world
        .cluster
        .nodes
        .iter()
        .position(|node| node.name == name)
        .expect("a member");
    world.within(
        limit,
        &format!("{name} is the leader, as reported"),
        |world| {
            let has_led = world
                .judge
                .news(&world.clients)
                .iter()
                .any(|ack| ack.node == node && ack.timeline > before);
            if has_led || (!world.settled && was_promoted_and_replaced(world, name, before)) {
                Ok(())
            } else {
                Err("the member has accepted no writes".to_owned())
            }
        },
    );
}

/// An overlapping operation can replace a new primary before its first commit.
fn was_promoted_and_replaced(world: &World, name: &str, before: u32) -> bool {
    let history = world.cluster.keys().get("history").map(|key| key.json());
    let history = history.unwrap_or_default();
    // A row has the timeline that ended, and the member that was promoted.
    let timelines = u64::from(before)..u64::from(reign(world).saturating_sub(1));
    let mut rows = history.as_array().into_iter().flatten();
    rows.any(|row| row[4] == name && row[0].as_u64().is_some_and(|it| timelines.contains(&it)))
}

/// `pgherd switchover --scheduled`, and its execution.
pub fn scheduled(world: &mut World) -> Ending {
    await_candidate(world, None);
    let before = reign(world);
    let time = at(AHEAD_S);
    let pending = world.pgherd(&["switchover", "test", "--force", "--scheduled", &time]);
    Box::new(move |world| {
        if !pending.end(world).done || !world.settled {
            // The operation must not begin in a later step that assumes an idle cluster.
            return world.await_time(&time);
        }
        let limit = world.judge.limits.leader + Duration::from_secs(AHEAD_S.unsigned_abs());
        world.within(
            limit,
            "the scheduled switchover is done",
            |world| match reign(world) {
                timeline if timeline > before => Ok(()),
                timeline => Err(format!("writes still go to timeline {timeline}")),
            },
        );
    })
}

/// A scheduled switchover that is immediately cancelled from another node.
pub fn cancelled(world: &mut World) -> Ending {
    await_candidate(world, None);
    let before = reign(world);
    let time = at(AHEAD_S);
    let pending = world.pgherd(&["switchover", "test", "--force", "--scheduled", &time]);
    Box::new(move |world| {
        let scheduled = pending.end(world).done;
        let settled = world.settled;
        let cancellation = world
            .pgherd(&["flush", "test", "switchover", "--force"])
            .end(world);
        if !scheduled || !cancellation.done {
            return;
        }
        assert!(
            !settled
                || cancellation
                    .text
                    .contains(patroni_strings::SWITCHOVER_DELETED),
            "it was scheduled: {}",
            cancellation.text
        );
        let request = world
            .cluster
            .keys()
            .get("failover")
            .map(|key| key.json())
            .unwrap_or_default();
        assert!(
            request["scheduled_at"] == Value::Null,
            "the cancelled request is still stored: {request}"
        );
        if settled {
            world.await_time(&time);
            assert_eq!(reign(world), before, "a cancelled switchover was executed");
        }
    })
}
