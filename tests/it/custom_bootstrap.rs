//! A custom bootstrap method restores a backup of another cluster, and the replicas clone the
//! result.

use crate::replica_methods::{configure, program};
use crate::support::*;
use pgherd_testkit::postgres::PASSWORD;
use std::path::Path;

#[test]
fn custom_bootstrap() {
    let old = cluster(1);
    old.nodes[0].sql("CREATE TABLE t AS SELECT 42 AS answer");
    // The backup inherits this parameter, but the new cluster has no such standby.
    old.nodes[0].sql("ALTER SYSTEM SET synchronous_standby_names = 'elsewhere'");
    let old_system = old
        .keys()
        .get("initialize")
        .expect("an initialize key")
        .text();
    let mut cluster = Cluster::prepare(2, options());
    let source = old.nodes[0].pg_port;
    let bin = pgherd_testkit::postgres::options("x", Path::new("/")).program("pg_basebackup");
    for node in &cluster.nodes {
        let directory = node.config().parent().expect("a directory").to_owned();
        let restores = format!(
            "for a in \"$@\"; do case \"$a\" in --datadir=*) d=${{a#*=}};; esac; done\n\
             PGPASSWORD={} {} -D \"$d\" -X stream --checkpoint=fast -h 127.0.0.1 -p {source} -U replicator \
             && touch \"$(dirname \"$0\")/restored\"",
            shlex::try_quote(PASSWORD).expect("a password without NUL"),
            bin.display()
        );
        program(&directory.join("restores"), &restores);
        // The script records how many lines the agent's log has when it runs.
        let script = "case \"$1\" in dbname=postgres*) ;; *) exit 1;; esac\n\
                      cd \"$(dirname \"$0\")\" && test -e restored || exit 1\n\
                      test -r \"$PGPASSFILE\" && wc -l < agent.log > post_mark";
        program(&directory.join("post"), script);
        let directory = directory.display();
        let lines = format!(
            "  method: backup\n  backup:\n    command: {directory}/restores\n    recovery_conf: {{recovery_target_timeline: latest, \
             restore_command: 'false'}}\n  post_bootstrap: {directory}/post"
        );
        configure(node, "bootstrap", &lines);
    }
    cluster.nodes[0].start();
    let primary = cluster.await_primary();
    cluster.nodes[1].start();
    cluster.await_complete();
    let node = &cluster.nodes[primary];
    assert_eq!(node.sql("SELECT answer FROM t"), ["42"]);
    assert_eq!(cluster.nodes[1].sql("SELECT answer FROM t"), ["42"]);
    assert_eq!(
        cluster
            .keys()
            .get("initialize")
            .expect("an initialize key")
            .text(),
        old_system
    );
    assert_eq!(timeline(node), 2);
    eventually(PATIENCE, "no later promotion can use the number", || {
        (cluster.keys().get("timeline")?.text() == "2").then_some(())
    });
    let post_mark = node
        .lines_of("post_mark")
        .pop()
        .expect("post_bootstrap has run");
    let post_mark: usize = post_mark.trim().parse().expect("a line count");
    let line_of = |kind: &str, operation: &str| {
        node.await_event_since(0, kind, |data| data["operation"] == operation)
            .0
    };
    let done = line_of("operation.ended", "bootstrap");
    assert!(
        post_mark <= done && done < line_of("operation.started", "starting primary"),
        "clients are accepted only after the bootstrap has completed"
    );
    eventually(PATIENCE, "no temporary data directory remains", || {
        let left = node.leftovers();
        (!left.iter().any(|name| name.starts_with("data"))).then_some(())
    });
}

#[test]
fn no_empty_database_is_created_once_the_file_names_a_backup() {
    let mut cluster = Cluster::prepare(1, options());
    cluster.keys().put("initialize", b"42", 0);
    cluster.nodes[0].start();
    let node = &cluster.nodes[0];
    node.await_reason(0, "WaitingForLeaderToBootstrap");
    configure(node, "bootstrap", "  from_backup: {repository: /backups}");
    cluster.keys().delete("initialize");
    node.await_event_since(0, "operation.ended", |it| it["operation"] == "bootstrap");
    assert!(!node.data_dir().join("PG_VERSION").exists());
    node.await_log(0, "bootstrap.from_backup");
}
