//! Values from `ALTER SYSTEM` that differ between members, or have no effect.

use super::{await_cleared, entries};
use crate::support::*;
use pgherd_testkit::node::Node;
use std::process::Command;

const DIFFERS: &str = "alter_system_differs";
const IGNORED: &str = "alter_system_ignored";

/// Waits until the advice with this ID lists exactly these parameters, and returns its texts.
fn await_names(node: &Node, id: &str, expected: &[&str]) -> Vec<String> {
    eventually(PATIENCE, &format!("{id} lists {expected:?}"), || {
        let texts = entries(node, id)?.into_iter();
        let texts = Vec::from_iter(texts.filter_map(|it| Some(it["text"].as_str()?.to_owned())));
        let lists =
            (texts.iter()).filter_map(|it| it.split("; hint: ").next()?.rsplit(": ").next());
        let mut names = Vec::from_iter(lists.flat_map(|list| list.split(", ")));
        names.sort_unstable();
        (names == expected).then(|| texts.clone())
    })
}

/// Runs the complete commands in these hints, with the arguments that a shell finds.
fn follow_hints(node: &Node, texts: &[String]) {
    let complete = texts.iter().filter(|text| !text.contains("VALUE"));
    for (_, hinted) in complete.filter_map(|text| text.split_once(": pgherd ")) {
        let script = format!("printf '%s\\0' {hinted} --force");
        let output = Command::new("sh").args(["-c", &script]).output();
        let words = String::from_utf8(output.expect("run sh").stdout).expect("UTF-8");
        let mut command = node.command();
        command.args(words.split_terminator('\0'));
        let output = command.arg("-c").arg(node.config()).output();
        let output = output.expect("run pgherd");
        assert!(output.status.success(), "{output:?}");
    }
}

fn alter(node: &Node, name: &str, value: &str) {
    node.sql(&format!("ALTER SYSTEM SET {name} = $v${value}$v$"));
}

#[test]
fn the_command_in_the_hint_shares_the_values() {
    let mut cluster = cluster(2);
    let leader = cluster.await_complete();
    let (primary, standby) = (&cluster.nodes[leader], &cluster.nodes[1 - leader]);
    let values = [
        ("enable_seqscan", "off"),
        ("log_file_mode", "0640"),
        ("log_line_prefix", r#"%m: "$USER" it's \ #CLUSTER ${HOME} "#),
        ("random_page_cost", "1.1"),
        ("work_mem", "7MB"),
    ];
    for node in [primary, standby] {
        alter(node, "deadlock_timeout", "7s");
    }
    for (name, value) in values {
        alter(primary, name, value);
    }
    alter(primary, "max_connections", "111");
    alter(primary, "port", "1");
    alter(primary, "recovery_min_apply_delay", "1ms");
    let differing = await_names(standby, DIFFERS, &values.map(|(name, _)| name));
    let ignored = ["max_connections", "port", "recovery_min_apply_delay"];
    let ignored = await_names(standby, IGNORED, &ignored);

    follow_hints(standby, &[differing, ignored].concat());
    for (name, value) in values {
        eventually(PATIENCE, &format!("the standby has {name}"), || {
            (standby.sql(&format!("SHOW {name}")) == [value]).then_some(())
        });
    }
    await_cleared(standby, DIFFERS);
    await_names(standby, IGNORED, &["port"]);
    primary.sql("ALTER SYSTEM RESET ALL");
    await_cleared(standby, IGNORED);
}

#[test]
fn secrets_are_compared_but_not_shown() {
    let mut cluster = cluster(2);
    let leader = cluster.await_complete();
    let (primary, standby) = (&cluster.nodes[leader], &cluster.nodes[1 - leader]);
    for node in [primary, standby] {
        alter(node, "ssl_passphrase_command", "echo s3cret");
        alter(
            node,
            "archive_command",
            &format!("echo s3cret {}", node.name),
        );
    }
    alter(primary, "primary_conninfo", "password=s3cret");
    alter(primary, "restore_command", "echo s3cret");
    await_names(standby, IGNORED, &["primary_conninfo", "restore_command"]);
    await_names(standby, DIFFERS, &["archive_command"]);
    for node in [primary, standby] {
        let key = cluster.keys().get(&format!("members/{}", node.name));
        let key = key.expect("a member key").json().to_string();
        assert!(key.contains("ssl_passphrase_command"), "{key}");
        let summary = node.get("/summary").expect("a response").json();
        for shown in [
            key,
            summary.to_string(),
            node.lines_of("agent.log").concat(),
        ] {
            assert!(!shown.contains("s3cret"), "{shown}");
        }
    }
}
