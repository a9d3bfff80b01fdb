//! Commands that act on individual members.

use super::stage::*;
use pgherd_testkit::patroni_strings;
use serde_json::json;

const LOGIN: &str = " Basic cjpz"; // r:s

#[test]
fn reload() {
    let stage = Stage::new(&["a", "b"]);
    stage.member("gone", json!({"role": "replica"}));
    stage.members["a"].respond_with("POST /reload", 202, patroni_strings::RELOAD_SCHEDULED);
    let (code, out, err) = stage.run(&["reload", "test", "a", "b"], "y\n");
    let expected =
        "Are you sure you want to reload members b, a? [y/N]: No changes to apply on member b
Reload request received for member a and will be processed within 1 seconds";
    assert_eq!((code, out.as_str(), err.as_str()), (DONE, expected, ""));
    assert_eq!(
        stage.members["a"].take_requests(),
        [
            format!("POST /reload{LOGIN}"),
            format!("POST /reload{LOGIN}")
        ]
    );
    stage.members["a"].respond_with("POST /reload", 503, "no\nway");
    let (code, out, _) = stage.run(&["reload", "test", "a", "--force"], "");
    assert_eq!(
        (code, out.as_str()),
        (
            REFUSED,
            "Failed: reload for member a, status code=503, (no way)"
        )
    );
    // An unreachable member does not block the others, and is a failure under both binary names.
    let (code, out, _) = stage.run(&["reload", "test", "--force", "-r", "replica"], "");
    let lines: Vec<_> = out.lines().collect();
    assert_eq!(
        (code, lines[0], lines.len()),
        (STOPPED, "No changes to apply on member b", 2)
    );
    assert!(
        lines[1].starts_with("Failed: reload for member gone, http://127.0.0.1:1/reload: "),
        "{out}"
    );
    for (arguments, input, error) in [
        (vec!["reload", "test"], "n\n", "Error: Aborted reload\n"),
        (vec!["reload", "test"], "\n", "Error: Aborted reload\n"),
        (vec!["reload", "test"], "", "Aborted!\n"),
        (
            vec!["reload", "test", "x"],
            "",
            "Error: x is not a member of cluster\n",
        ),
        (
            vec!["reload", "test", "b", "-r", "primary"],
            "",
            "Error: No 'primary' among provided members\n",
        ),
    ] {
        let (code, _, err) = stage.run(&arguments, input);
        assert_eq!((code, err.as_str()), (STOPPED, error), "{arguments:?}");
    }
    let output = stage.run_as("patronictl", &["reload", "other"], "");
    let error = "Error: other cluster doesn't have any members\n";
    assert_eq!((output.code, output.err.as_str()), (1, error));
    let (_, out, _) = stage.run(&["reload", "test", "b"], "what\nYES\n");
    assert!(out.contains("Error: invalid input\nAre you sure"), "{out}");
    assert_eq!(
        stage.run_as("patronictl", &["reload"], "").code,
        2,
        "the cluster must be named"
    );
}

#[test]
fn restart_now() {
    let stage = Stage::new(&["a", "b"]);
    stage.member("b", json!({"role": "replica", "pending_restart": true}));
    let (a, b) = (&stage.members["a"], &stage.members["b"]);
    let (code, out, err) = stage.run(&["restart", "test"], "\ny\n15.4\n");
    assert_eq!((code, err.as_str()), (DONE, ""));
    let prompts = " [now]: Are you sure you want to restart members b, a? [y/N]: \
                    Restart if the PostgreSQL version is less than provided (e.g. 9.5.2) []: Success: restart on member b\n\
                    Success: restart on member a";
    assert!(
        out.starts_with("When should the restart take place (e.g. 20") && out.ends_with(prompts),
        "{out}"
    );
    assert_eq!(
        a.take_requests()[0],
        format!(r#"POST /restart {{"postgres_version":"15.4"}}{LOGIN}"#)
    );
    b.take_requests();
    let (code, out, _) = stage.run(
        &[
            "restart",
            "test",
            "--pending",
            "--force",
            "--timeout",
            "5min",
        ],
        "",
    );
    assert_eq!((code, out.as_str()), (DONE, "Success: restart on member b"));
    assert_eq!(
        b.take_requests()[1],
        format!(r#"POST /restart {{"timeout":"5min"}}{LOGIN}"#)
    );
    let nothing = "No restart is pending on any of these members";
    assert_eq!(
        stage.run(&["restart", "test", "a", "--pending", "--force"], ""),
        (DONE, nothing.into(), String::new())
    );
    assert_eq!(
        stage
            .run_as("pgherd", &["restart", "test", "--any", "--force"], "")
            .out
            .matches("Success")
            .count(),
        1
    );
    for (status, body, line) in [
        (
            503,
            patroni_strings::RESTART_FAILED,
            "Failed: restart for member a, status code=503, (restart failed)",
        ),
        (
            409,
            patroni_strings::RESTART_ALREADY_SCHEDULED,
            "Failed: another restart is already scheduled on member a",
        ),
        (
            401,
            patroni_strings::NO_AUTH_HEADER,
            "Failed: restart for member a, status code=401, (no auth header received)",
        ),
    ] {
        a.respond_with("POST /restart", status, body);
        assert_eq!(
            stage.run(&["restart", "test", "a", "--force"], ""),
            (REFUSED, line.into(), String::new())
        );
    }
    for (arguments, input, error) in [
        (
            vec!["restart", "test"],
            "now\nn\n",
            "Error: Aborted restart\n",
        ),
        (vec!["restart", "test"], "now\n", "Aborted!\n"),
        (
            vec!["restart", "test", "--force", "--pg-version", "15"],
            "",
            "Error: Invalid PostgreSQL version format: X.Y or X.Y.Z is accepted: 15\n",
        ),
    ] {
        let (code, _, err) = stage.run(&arguments, input);
        assert_eq!((code, err.as_str()), (STOPPED, error), "{arguments:?}");
    }
}

#[test]
fn rolling_restart_stops_at_the_first_failed_member() {
    let stage = Stage::new(&["a", "b", "c"]);
    let (a, b, c) = (
        &stage.members["a"],
        &stage.members["b"],
        &stage.members["c"],
    );
    let refused = "restart failed: no such library; PostgreSQL was not stopped";
    b.respond_with("POST /restart", 503, refused);
    let expected = format!(
        "Failed: restart for member b, status code=503, ({refused})\nStopped after member b; not restarted: c, a"
    );
    assert_eq!(
        stage.run(&["restart", "test", "--force"], ""),
        (REFUSED, expected, String::new())
    );
    assert_eq!(
        (a.take_requests(), c.take_requests()),
        (Vec::new(), Vec::new())
    );
    // A pgherd member receives the request regardless of `pending_restart` in its member key.
    b.respond_with(
        "POST /restart",
        503,
        patroni_strings::RESTART_CONDITIONS_UNMET,
    );
    stage.member("b", json!({"role": "replica", "pgherd": "0.1.0"}));
    b.take_requests();
    let (code, out, _) = stage.run(&["restart", "test", "--pending", "--force"], "");
    assert_eq!(
        (code, out.as_str()),
        (DONE, "No restart is pending on member b")
    );
    assert_eq!(
        b.take_requests()[0],
        format!(r#"POST /restart {{"restart_pending":true}}{LOGIN}"#)
    );
}

#[test]
fn invalid_utf8_input_repeats_the_prompt() {
    let stage = Stage::new(&["a", "b"]);
    let again = "Error: input is not valid UTF-8, please try again\n";
    let output = stage.run_as("pgherd", &["reload", "test", "b"], b"\xd0y\ny\n");
    assert_eq!(
        (output.code, output.out.matches(again).count()),
        (0, 1),
        "{}",
        output.out
    );
    let output = stage.run_as("pgherd", &["reinit", "test"], b"\xd0b\nb\ny\n");
    assert_eq!(
        (output.code, output.out.matches(again).count()),
        (0, 1),
        "{}",
        output.out
    );
}

#[test]
fn restart_later_and_flush() {
    let stage = Stage::new(&["a", "b"]);
    let (a, b) = (&stage.members["a"], &stage.members["b"]);
    a.respond_with("POST /restart", 202, patroni_strings::RESTART_SCHEDULED);
    let time = "2027-01-01T00:00:00+00:00";
    let (code, out, _) = stage.run(
        &[
            "restart",
            "test",
            "a",
            "--scheduled",
            "2027-01-01 00:00Z",
            "--pending",
            "--pg-version",
            "",
        ],
        "y\n",
    );
    let expected = format!(
        "Are you sure you want to schedule restart of members a at {time}? [y/N]: Success: restart scheduled on member a"
    );
    assert_eq!((code, out), (DONE, expected));
    let request = format!(r#"POST /restart {{"schedule":"{time}","restart_pending":true}}{LOGIN}"#);
    assert_eq!(a.take_requests(), [request.clone(), request]);
    let (code, _, err) = stage.run(&["restart", "test", "a", "--scheduled", time], "n\n");
    assert_eq!(
        (code, err.as_str()),
        (STOPPED, "Error: Aborted scheduled restart\n")
    );
    // A new schedule replaces the existing one.
    let scheduled = json!({"schedule": time, "postmaster_start_time": "x"});
    stage.member(
        "a",
        json!({"role": "primary", "scheduled_restart": scheduled}),
    );
    let (code, out, _) = stage.run(
        &["restart", "test", "a", "--force", "--scheduled", time],
        "",
    );
    assert_eq!(
        (code, out.as_str()),
        (
            DONE,
            "Success: flush scheduled restart for member a\nSuccess: restart scheduled on member a"
        )
    );
    assert_eq!(a.take_requests()[0], format!("DELETE /restart{LOGIN}"));

    // The member key does not show the scheduled restart yet.
    let (code, out, _) = stage.run(&["flush", "test", "b", "restart", "--force"], "");
    assert_eq!(
        (code, out.as_str()),
        (DONE, "Success: flush scheduled restart for member b")
    );
    b.respond_with(
        "DELETE /restart",
        404,
        patroni_strings::NO_RESTART_SCHEDULED,
    );
    let (code, out, _) = stage.run(&["flush", "test", "restart"], "y\n");
    let expected =
        "Are you sure you want to flush members b, a? [y/N]: No scheduled restart for member b
Success: flush scheduled restart for member a";
    assert_eq!((code, out.as_str()), (DONE, expected));
    a.respond_with(
        "DELETE /restart",
        404,
        patroni_strings::NO_RESTART_SCHEDULED,
    );
    let (code, out, _) = stage.run(&["flush", "test", "a", "restart", "--force"], "");
    let expected = "Failed: flush scheduled restart for member a, status code=404, (no restarts are scheduled)";
    assert_eq!((code, out.as_str()), (REFUSED, expected));
    let (_, out, _) = stage.run(
        &[
            "flush", "test", "a", "b", "-r", "replica", "restart", "--force",
        ],
        "",
    );
    assert_eq!(out, "No scheduled restart for member b");
    assert_eq!(
        stage
            .run_as("patronictl", &["flush", "test", "nothing"], "")
            .code,
        2
    );
    assert_eq!(
        stage.run(&["flush", "test", "restart"], "n\n").2,
        "Error: Aborted flush\n"
    );

    stage.put("config", json!({"pause": true}));
    let (code, _, err) = stage.run(
        &["restart", "test", "a", "--force", "--scheduled", time],
        "",
    );
    assert_eq!(
        (code, err.as_str()),
        (
            STOPPED,
            "Error: Can't schedule restart in the paused state\n"
        )
    );
    let (code, _, err) = stage.run(
        &["restart", "test", "a", "--force", "--scheduled", "soon"],
        "",
    );
    assert_eq!(code, STOPPED);
    assert!(
        err.starts_with("Error: Unable to parse scheduled timestamp (soon). It should be in an unambiguous format"),
        "{err}"
    );
}

#[test]
fn reinit() {
    let stage = Stage::new(&["a", "b", "c"]);
    let (b, c) = (&stage.members["b"], &stage.members["c"]);
    let (code, out, _) = stage.run(&["reinit", "test"], "b\ny\n");
    let expected = "Which member do you want to reinitialize [b, c]?: Are you sure you want to reinitialize members b? [y/N]: \
                    Success: reinitialize for member b";
    assert_eq!((code, out.as_str()), (DONE, expected));
    assert_eq!(
        b.take_requests()[0],
        format!(r#"POST /reinitialize {{"force":false,"from_leader":false}}{LOGIN}"#)
    );
    let (code, _, err) = stage.run(&["reinit", "test", "--force"], "");
    assert!(
        code == REFUSED && err.contains("no member was named"),
        "{code:?} {err}"
    );
    assert!(b.take_requests().is_empty() && c.take_requests().is_empty());
    stage.run_as(
        "pgherd",
        &["reinit", "test", "c", "--force", "--from-leader"],
        "",
    );
    assert_eq!(
        c.take_requests(),
        [format!(
            r#"POST /reinitialize {{"force":true,"from_leader":true}}{LOGIN}"#
        )]
    );
    for (arguments, input, error) in [
        (
            vec!["reinit", "test", "a"],
            "",
            "Error: No replica among provided members\n",
        ),
        (
            vec!["reinit", "test", "x"],
            "",
            "Error: x is not a member of cluster\n",
        ),
        (
            vec!["reinit", "test", "b"],
            "n\n",
            "Error: Aborted reinitialize\n",
        ),
        (
            vec!["reinit", "test"],
            "x\n",
            "Error: x is not a member of cluster\n",
        ),
        (vec!["reinit", "test"], "", "Aborted!\n"),
    ] {
        let (code, _, err) = stage.run(&arguments, input);
        assert_eq!((code, err.as_str()), (STOPPED, error), "{arguments:?}");
    }
    let busy = "Failed: reinitialize for member b, status code=503, (restarting after failure already in progress)\n\
                Do you want to cancel it and reinitialize anyway? [y/N]: ";
    b.respond_with(
        "POST /reinitialize",
        503,
        "restarting after failure already in progress",
    );
    let (code, out, _) = stage.run(&["reinit", "test", "b"], "y\nn\n");
    assert_eq!(code, REFUSED);
    assert!(
        out.ends_with(busy.trim_end()) || out.ends_with(busy),
        "{out}"
    );
    b.take_requests();
    stage.run_as("pgherd", &["reinit", "test", "b"], "y\ny\n");
    assert_eq!(
        b.take_requests()[1],
        format!(r#"POST /reinitialize {{"force":true,"from_leader":false}}{LOGIN}"#)
    );
    b.respond_with(
        "POST /reinitialize",
        503,
        patroni_strings::REINITIALIZE_WITHOUT_LEADER,
    );
    let (code, out, _) = stage.run(&["reinit", "test", "b", "--force"], "");
    let line = "Failed: reinitialize for member b, status code=503, (Cluster has no leader, can not reinitialize)";
    assert_eq!((code, out.as_str()), (REFUSED, line));
}

#[test]
fn reinit_waits_for_completion() {
    let stage = Stage::new(&["a", "b"]);
    let b = &stage.members["b"];
    b.respond_with("GET /patroni", 503, r#"{"state": "creating replica"}"#);
    let output = stage.run_as(
        "pgherd",
        &["reinit", "test", "b", "--force", "--wait", "--timeout", "0"],
        "",
    );
    assert_eq!(output.code, 1);
    assert!(
        output.out
            .ends_with("Waiting for reinitialize to complete on: b\nFailed: reinitialize is still in progress after 0 s on: b\n"),
        "{}",
        output.out
    );
    b.respond_with(
        "GET /patroni",
        200,
        r#"{"state": "running", "pgherd": {"awaits_new_copy": true}}"#,
    );
    let output = stage.run_as(
        "pgherd",
        &["reinit", "test", "b", "--force", "--wait", "--timeout", "0"],
        "",
    );
    assert_eq!(output.code, 1, "the old server still runs: {}", output.out);
    b.respond_with("GET /patroni", 200, r#"{"state": "running"}"#);
    let output = stage.run_as(
        "patronictl",
        &["reinit", "test", "b", "--force", "--wait"],
        "",
    );
    assert!(
        output.code == 0 && output.out.ends_with("Reinitialize is completed on: b\n"),
        "{}",
        output.out
    );
}

#[test]
fn reinit_shows_the_progress_once_and_reports_the_result() {
    let stage = Stage::new(&["a", "b"]);
    let wait = |status: &str| {
        stage.members["b"].respond_with("GET /patroni", 200, status);
        let arguments = ["reinit", "test", "b", "--force", "--wait", "--timeout", "2"];
        stage.run_as("pgherd", &arguments, "")
    };
    let output = wait(
        r#"{"state": "running", "pgherd": {"reinitialization": {"result": "running"}, "progress":
        {"operation": "clone", "done_bytes": 1048576, "total_bytes": 4194304, "eta_s": 9}}}"#,
    );
    let line = "b: cloning, 1.0 MB of 4.0 MB (25%), about 9 s remaining\n";
    let count = output.out.matches(line).count();
    assert_eq!((output.code, count), (1, 1), "{}", output.out);
    let output = wait(
        r#"{"state": "running", "pgherd": {"reinitialization": {"result": "canceled", "error": "why"}}}"#,
    );
    assert!(
        output.code == 1 && output.out.ends_with("canceled: why\n"),
        "{output:?}"
    );
}

#[test]
fn a_mistyped_member_name_gets_a_suggestion_and_no_request() {
    let stage = Stage::new(&["pg1", "pg2"]);
    for arguments in [
        &["reinit", "test", "PG2", "--force"][..],
        &["restart", "pg-2", "--force"],
        &["switchover", "--candidate", "pg22", "--force"],
    ] {
        let output = stage.run_as("pgherd", arguments, "");
        assert!(output.err.ends_with("did you mean pg2?\n"), "{output:?}");
    }
    assert!(
        stage
            .members
            .values()
            .all(|it| it.take_requests().is_empty())
    );
}

#[test]
fn restart_and_reinit_verify_the_member_identity() {
    let stage = Stage::new(&["a", "b"]);
    let b = &stage.members["b"];
    for (status, body) in [
        (
            200,
            r#"{"state":"running","patroni":{"scope":"test","name":"a"}}"#,
        ),
        (
            200,
            r#"{"state":"running","patroni":{"scope":"other","name":"b"}}"#,
        ),
        (421, "this is the member test/a"),
    ] {
        b.respond_with("GET /patroni", status, body);
        for command in ["restart", "reinit"] {
            let (code, out, _) = stage.run(&[command, "test", "b", "--force"], "");
            assert_eq!(code, STOPPED, "{out}");
            assert!(
                out.contains("member b") && out.contains("restapi.connect_address"),
                "{out}"
            );
        }
    }
    assert_eq!(b.take_requests(), [""; 0]);
}
