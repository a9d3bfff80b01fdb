"""The manual failover that pgherd recommends ends with a primary."""

import re
import time

import pytest

from harness.clients import missing_rows
from harness.node import Node
from harness.processes import freeze_all
from harness.wait import wait_until

from .cluster import SHORT_TTL
from .variants import variants

# The arguments of the command in a hint. Only --candidate takes a value.
FAILOVER_HINT = re.compile(r"pgherd (failover(?: --candidate[ =]\w+| --[a-z-]+)+)")


def failover_hint(node: Node) -> re.Match[str] | None:
    return FAILOVER_HINT.search("".join(node.cluster.cli(command, node=node).stdout for command in ("status", "list")))


@variants("witness", witness_pg15=pytest.mark.smoke)
def test_the_recommended_failover_promotes_a_standby_that_was_stopped_when_the_primary_died(cluster) -> None:
    primary = cluster.bootstrap(**SHORT_TTL)
    (standby,) = cluster.others(primary)
    replicated = cluster.writers.acks()
    assert standby.terminate() == 0
    wait_until("the primary commits without a standby", lambda: cluster.unreplicated_acks() and not cluster.synchronous_standbys())
    wait_until("the standby leaves the failsafe key", lambda: standby.name not in cluster.json_key("failsafe"))

    with primary.vanished():
        lost_at = time.monotonic()
        standby.start()
        wait_until("the standby runs without a leader", lambda: standby.scalar("SELECT pg_is_in_recovery()") and not cluster.leader())
        hint = wait_until("pgherd recommends a failover", lambda: failover_hint(standby), interval=1)
        assert cluster.writers.acks(standby.name) == []
        result = cluster.cli(*hint[1].split(), "--force", node=standby)
        assert result.returncode == 0, f"{hint[0]}: {result.stdout}{result.stderr}"
        assert cluster.wait_for_writes() is standby

    assert cluster.wait_healthy() is standby
    assert [ack for ack in cluster.writers.acks(primary.name) if ack.sent_at > lost_at] == []
    assert missing_rows(standby.conninfo(), replicated + cluster.writers.acks(standby.name)) == set()


@pytest.mark.parametrize("is_paused", [False, True], ids=["automatic", "maintenance"])
@variants()
def test_a_failover_replaces_a_primary_that_has_just_begun_to_hang(cluster, is_paused) -> None:
    # With this ttl, only the request can cause the failover.
    primary = cluster.bootstrap(ttl=300)
    candidate = cluster.others(primary)[0]
    if is_paused:
        cluster.cli("pause", "--wait").check_returncode()
    freeze_all(primary.postgres_pids)
    result = cluster.cli("failover", "--candidate", candidate.name, "--force", node=candidate)
    assert result.returncode == 0, result.stdout + result.stderr
    assert cluster.wait_for_writes() is candidate
