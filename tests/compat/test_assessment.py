"""`status`, `doctor` and `explain` on a cluster that only Patroni runs."""

import json
import re
import shutil
import urllib.request

import pytest

from harness.products import postgres_bin_dir
from harness.wait import wait_until

from .cluster import DYNAMIC, MixedCluster

pytestmark = pytest.mark.smoke

ARCHIVING = DYNAMIC | {"postgresql": {"parameters": {"archive_mode": "on", "archive_command": "true"}}}
# What a running PostgreSQL and Patroni change without any client.
CHANGING = {"agent.log", "base", "global", "pg_logical", "pg_replslot", "pg_stat", "pg_stat_tmp", "pg_subtrans", "pg_wal", "pg_xact", "postmaster.pid"}
POSITIONS = {"xlog_location", "receive_lsn", "replay_lsn"}
SERVER_STATE = """SELECT (SELECT json_object_agg(name, setting) FROM pg_settings), pg_conf_load_time(), pg_postmaster_start_time(),
    (SELECT array_agg(slot_name) FROM pg_replication_slots), pg_snapshot_xmax(pg_current_snapshot())::text"""


@pytest.fixture(scope="module")
def cluster(module_dir, pgherd, patroni):
    with MixedCluster(module_dir, pgherd, patroni, [patroni, patroni], ARCHIVING) as cluster:
        primary, replica = cluster.nodes
        for node in cluster.nodes:
            node.config_file.chmod(0o600)
        primary.start()
        wait_until("the first leader", lambda: primary.rest.healthy("/primary"))
        replica.start()
        cluster.wait_settled(primary)
        wait_until("the replica's copy of the primary's slot", lambda: replica.scalar("SELECT count(*) FROM pg_replication_slots"))
        yield cluster


def run(cluster, *arguments):
    return cluster.cli(*arguments, command=cluster.tools["pgherd"])


def document(cluster, command):
    return json.loads(run(cluster, command, "--format", "json").stdout)


def problems(cluster):
    return {(it["id"], it["member"]) for it in document(cluster, "status")["problems"]}


def snapshot(cluster):
    def files(node):
        paths = [path for path in node.home.rglob("*") if not CHANGING & set(path.relative_to(node.home).parts)]
        return {path: path.read_bytes() if path.is_file() else None for path in paths}

    def member_key(node):
        return {name: value for name, value in cluster.member(node).items() if name not in POSITIONS}

    with urllib.request.urlopen(f"http://{cluster.etcd.endpoints}/metrics", timeout=10) as response:
        metrics = response.read().decode().splitlines()
    # An idle Patroni only renews its lease and publishes positions, so these also count rejected writes.
    writes = [line for line in metrics if re.match('grpc_server_started_total{grpc_method="(Txn|DeleteRange|LeaseGrant)"', line)]
    assert len(writes) == 3
    names = cluster.etcd.keys(cluster.key_path(""))
    keys = {name: cluster.etcd.get(name) for name in names if not name.endswith("/status") and "/members/" not in name}
    return {
        "writes": writes,
        "keys": (names, keys, [member_key(node) for node in cluster.nodes]),
        "files": [files(node) for node in cluster.nodes],
        "servers": [node.query(SERVER_STATE) for node in cluster.nodes],
    }


def test_a_healthy_cluster_is_assessed_without_any_change(cluster):
    before = snapshot(cluster)
    status, summary = run(cluster, "status"), document(cluster, "status")
    doctor, report = run(cluster, "doctor"), document(cluster, "doctor")
    explain = run(cluster, "explain")
    assert snapshot(cluster) == before

    assert status.returncode == 0 and status.stdout.startswith("OK: test: the primary n1 is running with 1 replica")
    assert [summary[question]["answer"] for question in ("health", "failover", "data_loss")] == ["yes", "yes", "yes"]
    assert [advice["id"] for advice in summary["advice"]] == ["runs_patroni"]
    assert doctor.returncode == 0 and "synchronous_mode" in doctor.stdout
    assert (report["scope"], report["name"], report["problems"], report["skipped"]) == ("test", "n1", [], [])
    seconds = report["failover_seconds"]
    assert summary["failover_time"]["seconds"] == seconds["patroni"] == seconds["pgherd"] > DYNAMIC["ttl"]
    assert seconds["pgherd_synchronous"] < 5
    assert explain.returncode == 1 and "n1 runs Patroni" in explain.stderr and "503" not in explain.stdout + explain.stderr


def test_status_needs_only_the_address_of_the_dcs(cluster):
    file = cluster.home / "patronictl.yaml"
    file.write_text(json.dumps({"scope": cluster.scope, "etcd3": {"hosts": cluster.etcd.endpoints}}))
    summary = json.loads(run(cluster, "status", "-c", file, "--format", "json").stdout)
    assert (summary["level"], summary["failover"]["answer"]) == ("ok", "yes")
    assert [(advice["id"], advice["members"]) for advice in summary["advice"]] == [("not_checked", ["n1", "n2"]), ("runs_patroni", ["n1", "n2"])]


def test_differing_hosts_endangered_slots_and_a_failing_archiver_are_reported(cluster):
    primary, replica = cluster.nodes
    library = cluster.home / "library.so"
    shutil.copy(postgres_bin_dir().parent / "lib/autoinc.so", library)
    primary.query(f"CREATE FUNCTION next_id() RETURNS trigger LANGUAGE c AS '{library}', 'autoinc'")
    wait_until("the function on the replica", lambda: replica.scalar("SELECT to_regproc('next_id')"))
    # Loading this file would fail.
    library.write_text("damaged")
    assert problems(cluster) == set()

    library.unlink()
    assert problems(cluster) == {("primary_host_unfit", "n1"), ("host_unfit", "n2")}
    primary.query("DROP FUNCTION next_id")

    cluster.edit_config("patronictl", "-s", "postgresql.before_stop=/missing/patroni_aws")
    assert problems(cluster) == {("script_unusable", "n1")}
    assert {problem["check"] for problem in document(cluster, "doctor")["problems"]} == {"host", "migration"}
    cluster.edit_config("patronictl", "-s", "postgresql.before_stop=null")

    primary.query("SELECT pg_create_physical_replication_slot('archiver')")
    replica.query("ALTER SYSTEM SET timezone = 'Asia/Tokyo'")
    replica.query("SELECT pg_reload_conf()")
    primary.query("ALTER SYSTEM SET archive_command = 'false'")
    primary.query("SELECT pg_reload_conf()")
    expected = {("slot_warning", "n1"), ("server_differs", "n2"), ("archive_command_failing", "n1")}
    wait_until("a failed archiver", lambda: primary.scalar("SELECT failed_count FROM pg_create_restore_point('a'), pg_switch_wal(), pg_stat_archiver"), 60, 1)
    wait_until("all problems", lambda: problems(cluster) == expected, 60, 1)
    messages = " ".join(problem["message"] for problem in document(cluster, "doctor")["problems"])
    assert "archiver" in messages and "timezone" in messages


def test_data_loss_and_a_failed_primary(cluster):
    primary, replica = cluster.nodes
    cluster.edit_config("patronictl", "-s", "synchronous_mode=true")
    wait_until("a synchronous standby", lambda: cluster.synchronous_standbys() == [replica])
    assert document(cluster, "status")["data_loss"]["answer"] == "no"
    assert document(cluster, "doctor")["failover_seconds"]["pgherd"] < 5

    primary.query("ALTER DATABASE template1 SET synchronous_commit = local")
    assert document(cluster, "status")["data_loss"]["answer"] == "yes"

    primary.kill()
    summary = document(cluster, "status")
    assert (summary["level"], summary["failover"]["answer"]) == ("critical", "yes")

    wait_until("the expiry of the member key", lambda: not cluster.member(primary))
    assert "agent" in {problem["check"] for problem in document(cluster, "doctor")["problems"]}
