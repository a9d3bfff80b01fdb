"""Draining and removing members, and changing the configuration, under writes."""

import json
import tarfile

import psycopg
import pytest

from harness.config import PASSWORD
from harness.node import Node
from harness.wait import wait_until

from .cluster import SHORT_TTL, BusyCluster
from .variants import variants


def reason(node: Node) -> str:
    return node.rest.get("/explain").expect(200).json()["decision"]["reason"]["id"]


@variants("quorum", quorum_pg15=pytest.mark.smoke)
def test_a_member_is_drained_and_removed(cluster: BusyCluster) -> None:
    old = cluster.bootstrap(**SHORT_TTL)
    cluster.run("member", "drain", old.name)
    primary = cluster.wait_for_writes()
    (other,) = cluster.others(old, primary)
    assert old not in cluster.synchronous_standbys()
    assert "synchronous_mode_strict=false" in cluster.cli("member", "drain", other.name, "--allow-degraded").stderr

    old.terminate()
    wait_until("its key has expired", lambda: not cluster.key(f"members/{old.name}"))
    assert cluster.problems(primary) == set()
    wait_until("it is shown as drained", lambda: f"{old.name} (drained)" in cluster.cli("status", node=primary).stdout, interval=1)
    old.start()
    wait_until("it streams", lambda: old.rest.get("/patroni").json().get("replication_state") == "streaming")
    assert not old.rest.healthy("/replica") and old.rest.metric("pgherd_drained")
    cluster.run("member", "undrain", old.name)
    cluster.assert_recovers()

    cluster.wait_store_healthy()
    assert "survives no failure" in cluster.cli("member", "remove", old.name, "--force").stderr
    for _ in range(2):
        cluster.run("member", "remove", old.name, "--force", "--allow-degraded")
    assert_removed(cluster, old)
    old.terminate()
    old.start()
    wait_until("it stays stopped", lambda: reason(old) == "MemberRemoved")
    assert not old.postgres_pids() and (old.data_dir / "PG_VERSION").exists()

    cluster.run("join-token", f"{old.name}={old.address}", "--voter", node=primary)
    cluster.wait_store_healthy()
    cluster.assert_recovers()
    cluster.wait_status_ok()


def store_members(node: Node) -> list[str]:
    return [it["name"] for it in node.rest.get("/store").json()["members"]]


def assert_removed(cluster: BusyCluster, removed: Node) -> None:
    for node in cluster.others(removed):
        wait_until(f"{node} drops the slot", lambda: not node.query(f"SELECT FROM pg_replication_slots WHERE slot_name = '{removed.name}'"))
        wait_until(f"{node} reports no problem", lambda: not cluster.problems(node), interval=1)
        assert removed.name not in store_members(node)
    wait_until("its server has stopped", lambda: not removed.postgres_pids())


@variants("quorum")
@pytest.mark.parametrize("step", ["requested", "switching", "drained", "removed"])
def test_a_removal_survives_the_loss_of_the_leader(cluster: BusyCluster, step: str) -> None:
    leader = cluster.bootstrap(**SHORT_TTL)
    target = leader if step == "switching" else cluster.others(leader)[0]
    observer = cluster.others(leader)[1]
    if step == "drained":
        # The removal then waits for the member's acknowledgement.
        target.freeze()
    cluster.rest_with_credentials(observer).post("/member-change", {"member": target.name, "action": "remove", "allow_degraded": True}).expect(202)
    if step in ("drained", "removed"):
        wait_until(f"the member is {step}", lambda: cluster.json_key("member_records").get(target.name, {}).get("state") == step, interval=0.01)
    leader.kill()
    target.thaw()
    leader.start()
    wait_until("the removal ends", lambda: observer.rest.get("/member-change").expect(200).json()["phase"] != "running")
    assert observer.rest.get("/member-change").json()["error"] is None
    # Unlike the command, the REST API does not wait for the store.
    wait_until("it has no vote", lambda: all(target.name not in store_members(it) for it in cluster.others(target)))
    assert_removed(cluster, target)
    target.stop()
    cluster.nodes.remove(target)
    cluster.assert_recovers()


@variants("witness", witness_pg15=pytest.mark.smoke)
def test_configuration_changes_take_effect_or_are_reported(cluster: BusyCluster) -> None:
    primary = cluster.bootstrap()
    (standby,) = cluster.others(primary)
    client = str(primary.scalar("SELECT inet_client_addr()"))

    def is_rejected(node: Node) -> bool:
        try:
            return not node.scalar("SELECT true")
        except psycopg.OperationalError as error:
            return "pg_hba.conf rejects" in str(error)

    cluster.run("edit-config", "--force", "--deny", client)
    wait_until("the client is locked out", lambda: all(map(is_rejected, cluster.nodes)))
    assert f"+ postgresql.denied_networks: [{client}/32]" in cluster.run("config-history")
    assert primary.rest.get("/config-history").status == 403
    cluster.run("edit-config", "--force", "--revert", "1")
    wait_until("the client is admitted", lambda: all(node.scalar("SELECT true") for node in cluster.nodes))

    rest = cluster.rest_with_credentials(primary)
    assert "that pgherd needs" in cluster.cli("edit-config", "--force", "--deny", standby.address).stderr
    rest.request("PATCH", "/config", {"postgresql": {"pg_hba": ["local all all peer"]}}).expect(400)
    rules = cluster.json_key("config")["postgresql"]["pg_hba"]
    ldap = "hostssl all all all ldap ldapserver=127.0.0.1 ldapprefix=cn="
    assert "that pgherd needs" in cluster.cli("edit-config", "--force", "-s", f"postgresql.pg_hba={json.dumps([ldap, *rules])}").stderr

    standby.query("ALTER SYSTEM SET work_mem = '7MB'")
    output = cluster.run("edit-config", "--force", "-p", "work_mem=9MB", "-p", "unix_socket_directories=/tmp", "-p", "app.token=hidden-value")
    assert output.count("will ignore the change") == 3 and "ALTER SYSTEM" in output
    wait_until("the status has the override", lambda: "ignores postgresql.parameters.work_mem" in cluster.cli("status").stdout, interval=1)

    archive = primary.home / "report.tar"
    cluster.local_cli(primary, "doctor", "--bundle", str(archive))
    with tarfile.open(archive) as contents:
        assert f"pgherd-report/members/{standby.name}/summary.json" in contents.getnames()
    config = cluster.node_config(primary)
    secrets = [config["store"]["secret"], config["restapi"]["authentication"]["password"], *config["postgresql"]["tls"]["ca_keys"], PASSWORD, "hidden-value"]
    assert [it for it in secrets if it in archive.read_text()] == []

    rest.post("/config-history", {"revert": 1}).expect(200)
    cluster.etcd.put(cluster.key_path("config"), json.dumps(cluster.json_key("config") | {"ttl": 40}))
    versions = wait_until("the leader records a foreign change", lambda: (found := rest.get("/config-history").json()["versions"])[5:] and found)
    assert "@" in versions[3]["author"] and [it["author"] for it in versions[4:]] == [f"REST API from {client}", None]
    assert f"for member {standby.name}" in cluster.run("reload", standby.name, "--force")
