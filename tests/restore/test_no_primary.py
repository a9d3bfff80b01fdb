"""The commands of docs/operate/no-primary.md bring a primary back, in the situation of each step."""

import re
import signal
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from harness.config import Config
from harness.init_cluster import InitCluster
from harness.network import Network
from harness.node import Node
from harness.paths import REPOSITORY
from harness.products import Product
from harness.wait import wait_until
from manual import pages
from upgrade.cluster import make_directory

pytestmark = pytest.mark.scenario

PAGE = "docs/operate/no-primary.md"
TEXT = (REPOSITORY / PAGE).read_text()


def step(number: int) -> list[str]:
    (heading,) = re.findall(rf"^## {number}\. .*", TEXT, re.MULTILINE)
    return pages.commands(PAGE, heading)


class TaggedCluster(InitCluster):
    def node_config(self, node: Node) -> Config:
        return super().node_config(node) | ({"tags": node.tags} if node.tags else {})


@dataclass
class Incident:
    cluster: InitCluster
    primary: Node
    survivor: Node
    witness: Node

    def run(self, command: str, exit_code: int = 0) -> str:
        """Runs a command of the page on the survivor, and confirms its prompts."""
        names = {"demo": self.cluster.scope, "pg1": self.primary.name, "pg2": self.survivor.name, "pg3": self.witness.name}
        arguments = [names.get(word, word) for word in command.removeprefix("sudo -u postgres pgherd ").split()]
        result = self.cluster.cli(*arguments, node=self.survivor, stdin="y\ny\n")
        print(f"\n$ {command}\n{result.stdout}{result.stderr}")
        assert result.returncode == exit_code
        return result.stdout + result.stderr

    def wait_for_reason(self, *reasons: str) -> str:
        def reported() -> str:
            reason = self.survivor.rest.get("/patroni").json()["pgherd"]["reason"]
            assert reason["id"] in reasons, reason
            return reason["id"]

        return wait_until(f"the survivor reports one of {reasons}", reported)

    def diagnose(self, *reasons: str) -> None:
        reason = self.wait_for_reason(*reasons)
        (status,), (explain,) = step(1), step(4)
        self.run(status, exit_code=2)
        assert reason in self.run(explain)
        assert f"`{reason}`" in TEXT

    def set_tags(self, **tags: bool) -> None:
        self.survivor.tags = tags
        self.survivor.write_config()
        self.survivor.agent.send_signal(signal.SIGHUP)
        wait_until("the tags are published", lambda: self.cluster.json_key(f"members/{self.survivor.name}").get("tags", {}) == tags)

    def lose_quorum(self) -> None:
        self.witness.kill()
        self.primary.kill()
        wait_until("the store has no quorum", lambda: not self.survivor.rest.get("/store").json()["quorum"])
        self.run(*step(1), exit_code=2)

    def assert_primary_returns(self) -> None:
        def writable() -> Node | None:
            running = (node for node in self.cluster.nodes if node.running)
            return next((node for node in running if node.rest.healthy("/primary") and not node.scalar("SELECT pg_is_in_recovery()")), None)

        wait_until("a primary", writable).query("DROP TABLE before_the_incident", options="-c statement_timeout=60s")


@pytest.fixture(scope="module")
def shared_cluster(module_dir: Path, pgherd: Product) -> Iterator[InitCluster]:
    """Two databases and a witness, with backups and a short lease."""
    options = ["--backup", str(make_directory(module_dir / "repository"))]
    with Network() as network:
        cluster = TaggedCluster(module_dir, pgherd, 2, network, options)
        cluster.dynamic.update(ttl=10, loop_wait=2, retry_timeout=3)
        with cluster:
            yield cluster


@pytest.fixture
def incident(shared_cluster: InitCluster) -> Incident:
    cluster = shared_cluster
    cluster.start()
    primary = cluster.wait_healthy()
    cluster.wait_store_healthy()
    (survivor,) = wait_until("a synchronous standby", cluster.synchronous_standbys)
    cluster.wait_until_eligible(survivor)
    primary.query("CREATE TABLE before_the_incident ()")
    return Incident(cluster, primary, survivor, *cluster.witnesses)


def test_the_page_names_only_existing_reasons() -> None:
    reference = (REPOSITORY / "docs/reference/conditions.md").read_text()
    (known,) = re.findall(r"<!-- generated: reasons -->(.*)<!-- end of generated: reasons -->", reference, re.DOTALL)
    assert [reason for reason in re.findall(r"`[A-Z][a-z]\w+`", TEXT) if reason not in known] == []


def test_starting_a_missing_member(incident: Incident) -> None:
    start, store_status = step(2)
    incident.lose_quorum()
    incident.run(store_status, exit_code=1)
    # These hosts have no systemd.
    assert start == "sudo systemctl start pgherd"
    incident.primary.start()
    incident.assert_primary_returns()
    incident.run(store_status)


def test_leaving_maintenance_mode(incident: Incident) -> None:
    incident.cluster.cli("pause", "--wait").check_returncode()
    incident.primary.run_postgres_tool("pg_ctl", "stop")
    wait_until("the lock is released", lambda: not incident.cluster.leader())
    assert "maintenance mode" in incident.run(*step(1), exit_code=2)
    incident.run(*step(3))
    incident.assert_primary_returns()


def test_removing_a_tag(incident: Incident) -> None:
    incident.set_tags(nofailover=True)
    incident.primary.kill()
    incident.diagnose("NotAllowedToPromote")
    incident.set_tags()
    incident.assert_primary_returns()


def test_failover_to_an_asynchronous_standby(incident: Incident) -> None:
    members, failover, _ = step(6)
    incident.set_tags(nosync=True)
    wait_until("the standby is asynchronous", lambda: not incident.cluster.synchronous_standbys())
    incident.primary.kill()
    incident.diagnose("NotSynchronous")
    incident.run(members)
    incident.run(failover)
    incident.assert_primary_returns()
    incident.set_tags()


@pytest.mark.smoke
def test_undraining_the_last_standby(incident: Incident) -> None:
    _, failover, _ = step(6)
    incident.run("member drain pg2 --allow-degraded")
    incident.primary.kill()
    incident.diagnose("NotAllowedToPromote")
    incident.run("member undrain pg2")
    incident.diagnose("NotSynchronous")
    incident.run(failover)
    incident.assert_primary_returns()


def test_failover_to_an_unregistered_standby(incident: Incident) -> None:
    _, failover, with_statement = step(6)
    incident.survivor.terminate()
    wait_until("the standby leaves the failsafe key", lambda: incident.survivor.name not in incident.cluster.json_key("failsafe"))
    incident.primary.kill()
    incident.survivor.start()
    incident.diagnose("NotInFailsafeTopology")
    assert "--primary-is-down" in incident.run(failover, exit_code=1)
    incident.run(with_statement)
    incident.assert_primary_returns()


def test_restoring_damaged_members(incident: Incident) -> None:
    cluster, (restore, finish) = incident.cluster, step(7)
    wait_until("a backup", lambda: incident.primary.rest.get("/backup").json()["backups"])
    for node in (incident.survivor, incident.primary):
        node.kill()
        (node.data_dir / "global/pg_control").write_bytes(bytes(8192))
    cluster.start()
    wait_until(
        "all members report their damage",
        lambda: all(cluster.json_key(f"members/{node.name}").get("role") == "uninitialized" for node in cluster.nodes) and not cluster.leader(),
    )
    incident.diagnose("DataUnusable")
    incident.run(restore)
    incident.assert_primary_returns()
    incident.run(finish)
    cluster.wait_healthy()


def test_recovering_the_store(incident: Incident) -> None:
    incident.lose_quorum()
    incident.run(*step(5))
    incident.assert_primary_returns()
