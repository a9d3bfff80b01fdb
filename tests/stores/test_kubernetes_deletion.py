"""The primary's Pod is deleted, but its agent and its server keep running.

After `kubectl delete --force`, the StatefulSet starts a second agent with the same name on another machine.
"""

import contextlib
import time

import pytest

from compat.cluster import DYNAMIC
from harness.clients import missing_rows
from harness.wait import wait_until

from .cluster import wait_for_commit

CONFIGURATION = DYNAMIC | {"ttl": 10, "loop_wait": 2, "retry_timeout": 4, "synchronous_mode": True}


def is_writable(node):
    return node.scalar("SELECT NOT pg_is_in_recovery()")


@contextlib.contextmanager
def running(cluster):
    with cluster:
        cluster.nodes[0].bind_token()
        cluster.bootstrap()
        cluster.wait_for_synchronous_standby()
        cluster.wait_for_early_failover()
        yield cluster


def force_delete(cluster, pod):
    cluster.namespace.delete(f"pods/{pod.name}?gracePeriodSeconds=0")


def start_replacement(cluster, old):
    """The volume of the new Pod is empty."""
    new = cluster.node_type(cluster, "replacement", old.product, old.host)
    new.name = old.name
    cluster.nodes.append(new)
    new.create()
    new.write_config()
    new.start()


class TestDeletion:
    store = "configmaps"

    @pytest.mark.smoke
    def test_the_primary_switches_over_to_the_member_that_stays(self, new_cluster, pgherd):
        with running(new_cluster("scaled", products=[pgherd] * 3, dynamic=CONFIGURATION)) as cluster:
            leaving = [*cluster.synchronous_standbys(), cluster.nodes[0]]
            (staying,) = cluster.others(*leaving)
            with cluster.writing_everywhere() as writers:
                for pod in leaving:
                    cluster.namespace.delete(f"pods/{pod.name}")
                for pod in leaving:
                    pod.agent.terminate()
                wait_for_commit(writers, staying)
            assert not missing_rows(staying.conninfo(), writers.acks())


class TestForceDeletion:
    store = "configmaps"

    @pytest.mark.smoke
    def test_the_running_primary_is_fenced_before_its_successor_writes(self, new_cluster, pgherd):
        with running(new_cluster("fenced", products=[pgherd] * 3, dynamic=CONFIGURATION)) as cluster:
            old, *standbys = cluster.nodes
            with cluster.writing_everywhere() as writers:
                force_delete(cluster, old)
                start_replacement(cluster, old)
                wait_for_commit(writers, *standbys)
                # The API server caches a token for 10 s. An agent that sees its replacement in that time
                # shuts down; otherwise it demotes PostgreSQL.
                wait_until("the former primary is stopped or read-only", lambda: not old.postgres_pids() or not is_writable(old))
            assert not missing_rows(cluster.leader().conninfo(), writers.acks())

    def test_in_failsafe_mode_no_standby_is_promoted_until_the_primary_stops(self, new_cluster, pgherd):
        with running(new_cluster("failsafe", products=[pgherd] * 3, dynamic=CONFIGURATION | {"failsafe_mode": True})) as cluster:
            old, *standbys = cluster.nodes
            wait_until("all members are in the failsafe key", lambda: len(old.rest.get("/failsafe").expect(200).json()) == 3)
            with cluster.writing_everywhere() as writers:
                force_delete(cluster, old)
                wait_until("the token is revoked", lambda: "HTTP 401" in old.log_file.read_text())
                start_replacement(cluster, old)
                wait_for_commit(writers, old, after=time.monotonic() + 2 * CONFIGURATION["ttl"])
                assert not any(map(is_writable, standbys))
                old.kill()
                wait_for_commit(writers, *standbys)
            assert not missing_rows(cluster.leader().conninfo(), writers.acks())
