//! Configuration changes: cluster-wide with `pgherd edit-config`, and in a member's file.

use super::world::{Ending, World};
use std::fs;
use std::path::Path;

/// A dynamic configuration key and its new value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Change {
    pub key: &'static str,
    pub value: &'static str,
}

/// The keys to change and their possible values.
pub const CHOICES: [(&str, &[&str]); 22] = [
    ("ttl", &["20", "30", "45"]),
    ("loop_wait", &["1", "2", "3"]),
    ("retry_timeout", &["3", "5"]),
    ("maximum_lag_on_failover", &["1048576", "33554432"]),
    ("check_timeline", &["true", "false"]),
    ("failsafe_mode", &["true", "false"]),
    ("primary_start_timeout", &["60", "300"]),
    ("primary_stop_timeout", &["0", "30"]),
    ("synchronous_mode", &["on", "quorum", "off"]),
    ("synchronous_mode", &["on", "quorum", "off"]),
    ("synchronous_mode_strict", &["true", "false"]),
    ("synchronous_node_count", &["1", "2"]),
    ("slots.backup", &["{type: physical}", "null"]),
    (
        "slots.cdc",
        &[
            "{type: logical, database: postgres, plugin: test_decoding}",
            "null",
        ],
    ),
    ("postgresql.parameters.work_mem", &["4MB", "8MB"]),
    ("postgresql.parameters.log_checkpoints", &["on", "off"]),
    ("postgresql.parameters.checkpoint_timeout", &["60s", "5min"]),
    (
        "postgresql.parameters.max_connections",
        &["60", "80", "100"],
    ),
    (
        "postgresql.parameters.max_locks_per_transaction",
        &["64", "96"],
    ),
    ("postgresql.parameters.max_worker_processes", &["8", "12"]),
    ("postgresql.parameters.max_wal_senders", &["10", "14"]),
    ("postgresql.parameters.shared_buffers", &["16MB", "24MB"]),
];

/// `pgherd edit-config -s`. Every member must apply the change promptly.
pub fn set(world: &mut World, Change { key, value }: Change) -> Ending {
    let pending = world.pgherd(&[
        "edit-config",
        "test",
        "--force",
        "-s",
        &format!("{key}={value}"),
    ]);
    Box::new(move |world| {
        if !pending.end(world).done {
            return;
        }
        let stored = world
            .cluster
            .keys()
            .get("config")
            .expect("a config key")
            .json();
        let found = key
            .split('.')
            .try_fold(&stored, |found, part| found.get(part));
        assert_eq!(
            found.is_none(),
            value == "null",
            "{key} is stored as {found:?}"
        );
        let limit = world.judge.limits.leader;
        world.within(
            limit,
            &format!("every member knows {key}={value}"),
            |world| {
                let config = world
                    .cluster
                    .keys()
                    .get("config")
                    .expect("a config key")
                    .json();
                let knows = |node: &usize| {
                    world.cluster.nodes[*node]
                        .get("/config")
                        .is_some_and(|known| known.json() == config)
                };
                let late = world.members().into_iter().find(|node| !knows(node));
                late.map_or(Ok(()), |node| {
                    Err(format!("{} has another configuration", world.name(node)))
                })
            },
        );
    })
}

/// Sets a tag on one replica, clears the tags of all other members, and reloads.
pub fn tag(world: &mut World, replica: usize, tag: &'static str) -> Ending {
    let tagged = world.replica(replica);
    let name = world.name(tagged);
    // A member cannot replicate from itself.
    let tag = if name == "pg1" {
        tag.replace("pg1", "pg2")
    } else {
        tag.to_owned()
    };
    for node in world.members() {
        let tags = if node == tagged { tag.as_str() } else { "" };
        write_tags(&world.cluster.nodes[node].config(), tags);
    }
    world.diary.note(format!(
        "{name}$ # tags: {{{tag}}} in its configuration file, and in no other"
    ));
    let was_settled = world.settled;
    let pending = world.pgherd(&["reload", "test", "--force"]);
    Box::new(move |world| {
        let response = pending.end(world);
        // A member that is still starting has no key yet, so the command does not know it.
        if !response.done || !(was_settled || response.text.contains(&format!("member {name} "))) {
            return;
        }
        let Some((key, value)) = tag.split_once(": ") else {
            return;
        };
        world.within(
            world.judge.limits.leader,
            &format!("the member key of {name} has the tag"),
            |world| {
                let member = world
                    .cluster
                    .keys()
                    .get(&format!("members/{name}"))
                    .map(|key| key.json())
                    .unwrap_or_default();
                let shown = member["tags"][key].to_string();
                if shown.trim_matches('"') == value {
                    Ok(())
                } else {
                    Err(format!("it has {shown}"))
                }
            },
        );
    })
}

fn write_tags(config: &Path, tags: &str) {
    let text = fs::read_to_string(config).expect("read the configuration");
    let before = text
        .split("\ntags: ")
        .next()
        .expect("read the configuration")
        .trim_end();
    fs::write(config, format!("{before}\ntags: {{{tags}}}\n")).expect("write the configuration");
}
