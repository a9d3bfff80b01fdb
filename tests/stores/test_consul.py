"""pgherd on Consul, with a client agent on each member's node and ACLs."""

import contextlib
import re
import signal
import threading
import time

import pytest

from harness.clients import missing_rows
from harness.host import free_port
from harness.wait import wait_until

from .cluster import wait_for_commit

DNS_DELAY_LIMIT = 1
# Longer than the interval of the health checks, whose results could change the records again.
DNS_OBSERVATION = 7


@pytest.fixture(scope="class")
def cluster(new_cluster, pgherd):
    with new_cluster("agents", products=[pgherd] * 3, client_agents=True) as cluster:
        cluster.bootstrap()
        yield cluster


@contextlib.contextmanager
def dns_follows_promotion(cluster):
    """The block causes one promotion, whose time is that of the first commit on the new primary."""
    old, samples, done = cluster.leader(), [], threading.Event()

    def sample():
        while not done.wait(0.05):
            samples.append((time.monotonic(), cluster.resolve("primary")))

    with cluster.writing_everywhere() as writers:
        start, thread = time.monotonic(), threading.Thread(target=sample)
        thread.start()
        try:
            yield
            first = wait_for_commit(writers, *cluster.others(old), after=start)
            wait_until("enough DNS samples", lambda: samples and samples[-1][0] > first.at + DNS_OBSERVATION)
        finally:
            done.set()
            thread.join()
    new = cluster.leader()
    assert not missing_rows(new.conninfo(), writers.acks())
    wrong_at, wrong = next((at, nodes) for at, nodes in reversed(samples) if nodes != {new} or at == samples[0][0])
    print(f"DNS named only the new primary {max(wrong_at - first.at, 0):.2f} s after its first commit")
    assert wrong_at - first.at < DNS_DELAY_LIMIT, f"DNS returned {wrong} instead of {new}"


@pytest.mark.scenario
class TestSessions:
    store = "consul"

    def test_restart_of_the_consul_agent_keeps_the_primary(self, cluster):
        agent, session = cluster.agents[cluster.leader()], cluster.entry("leader")["Session"]
        with cluster.undisturbed():
            agent.terminate()
            wait_until("the session is invalidated", lambda: not cluster.server.get(f"session/info/{session}"))
            agent.start()

    @pytest.mark.parametrize("frozen", ["consul", "pgherd"])
    def test_session_ends_early_while_an_agent_is_frozen(self, cluster, frozen):
        """Replication is asynchronous, so only the lock prevents split-brain."""
        old = cluster.wait_settled()
        process = cluster.agents[old].process if frozen == "consul" else old.agent
        with cluster.writing_everywhere() as writers:
            session = cluster.entry("leader")["Session"]
            # The old primary then has the longest time left.
            cluster.wait_for_renewal()
            process.send_signal(signal.SIGSTOP)
            try:
                assert cluster.server.put(f"session/destroy/{session}")
                assert cluster.entry("leader").get("Session") != session
                first = wait_for_commit(writers, *cluster.others(old))
                wait_for_commit(writers, *cluster.others(old), after=first.at + 3)
            finally:
                process.send_signal(signal.SIGCONT)
            assert cluster.wait_settled().name == first.target


@pytest.mark.scenario
class TestServiceRegistration:
    store = "consul"

    def test_dns_follows_a_switchover(self, cluster):
        candidate = cluster.others(cluster.wait_settled())[0]
        with dns_follows_promotion(cluster):
            cluster.run("pgherd", "switchover", "--force", "--candidate", candidate.name)
        cluster.wait_settled(candidate)

    @pytest.mark.parametrize("consul_agent", ["survives", "dies"])
    def test_dns_follows_an_early_failover(self, cluster, consul_agent):
        old = cluster.wait_settled()
        if not cluster.json_key("config").get("synchronous_mode"):
            cluster.edit_config("pgherd", "-s", "synchronous_mode=true")
        cluster.wait_for_synchronous_standby()
        cluster.wait_for_early_failover()
        try:
            with dns_follows_promotion(cluster):
                if consul_agent == "dies":
                    cluster.agents[old].kill()
                old.kill()
        finally:
            if consul_agent == "dies":
                cluster.agents[old].start()
            old.start()
        assert cluster.wait_settled() is not old


class TestAcl:
    store = "consul"

    def test_token_without_read_rights_never_bootstraps(self, new_cluster, pgherd):
        """Consul responds to this token as if the cluster had no keys."""
        with new_cluster("denied", products=[pgherd] * 2) as cluster:
            first, second = cluster.nodes
            first.start()
            wait_until("the first leader", lambda: first.rest.healthy("/primary"))
            system_id, allowed = cluster.key("initialize"), cluster.tokens[second]
            cluster.tokens[second] = cluster.server.create_token(cluster.scope, keys="deny")
            second.write_config()

            result = cluster.cli("list", node=second)
            assert result.returncode != 0 and "Consul" in result.stderr and "token" in result.stderr, result
            second.start()
            for _ in range(5):
                cluster.wait_for_renewal()
                assert second.running and not second.data_dir.exists()
            assert "Permission denied" in second.log_file.read_text()

            cluster.tokens[second] = allowed
            second.write_config()
            second.agent.send_signal(signal.SIGHUP)
            cluster.wait_settled(first)
            assert cluster.key("initialize") == system_id


class TestServiceUpkeep:
    store = "consul"

    def test_the_catalog_follows_the_check_after_the_token_was_replaced(self, new_cluster, pgherd):
        with new_cluster("token", products=[pgherd] * 2) as cluster:
            cluster.bootstrap()
            old, standby = cluster.tokens[cluster.nodes[0]], cluster.nodes[1]
            cluster.tokens = dict.fromkeys(cluster.nodes, cluster.server.create_token(cluster.scope))
            for node in cluster.nodes:
                node.write_config()
                node.agent.send_signal(signal.SIGHUP)
                wait_until(f"{node} has reloaded", lambda: "configuration reloaded" in node.log_file.read_text())
            cluster.server.revoke_token(old)
            for _ in range(2):
                cluster.wait_for_renewal()
            standby.kill()
            wait_until(f"DNS omits {standby}", lambda: not cluster.resolve("replica"), 30)

    def test_a_failing_check_is_reported(self, new_cluster, pgherd):
        with new_cluster("check", products=[pgherd]) as cluster:
            (node,) = cluster.nodes
            cluster.unreachable_api = f"127.0.0.1:{free_port()}"
            node.write_config()
            node.start()
            wait_until("a warning", lambda: "the health check of service check fails" in node.log_file.read_text(), 120)
            wait_until("the metric", lambda: re.search(r"^pgherd_dcs_troubles\S* 1$", node.rest.get("/metrics").expect(200).text, re.MULTILINE), 120)
            assert "dcs_failure" in [problem["id"] for problem in node.rest.get("/summary", timeout=10).expect(200).json()["problems"]]
