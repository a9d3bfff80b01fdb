"""A standby that starts with an overflowed snapshot admits no session until a primary ends the transaction."""

import contextlib
from collections.abc import Iterator

from harness.node import Node
from harness.wait import UNAVAILABLE, wait_until

from .cluster import OUTAGE_TIMEOUT, SHORT_TTL, BusyCluster, crash_backend
from .sessions import batch_job, session
from .variants import variants

# The writers use positive ids.
WAITING_ROW = -1
HAS_WAITING_ROW = f"EXISTS (SELECT FROM ledger WHERE id = {WAITING_ROW})"


def crash_with_waiting_commit(primary: Node) -> None:
    """Replication must be blocked. pgherd protects a commit that has waited for two seconds."""
    with session(primary, running=f"INSERT INTO ledger (id) VALUES ({WAITING_ROW})") as pid:
        is_blocked = f"SELECT wait_event = 'SyncRep' AND now() - query_start > '4 s' FROM pg_stat_activity WHERE pid = {pid}"
        wait_until("a commit is blocked", lambda: primary.scalar(is_blocked))
        crash_backend(primary)


@contextlib.contextmanager
def blackout(cluster: BusyCluster, primary: Node) -> Iterator[None]:
    """All machines lose power during a batch job. The others boot at once, and the primary after the block."""
    with batch_job(cluster, primary), cluster.network.isolated(*(node.name for node in cluster.machines)):
        for node in cluster.machines:
            node.kill()
    with primary.vanished():
        for node in (*cluster.others(primary), *cluster.witnesses):
            node.start()
        yield


@variants()
def test_a_backend_crashes_while_commits_wait(cluster) -> None:
    primary = cluster.bootstrap()
    with batch_job(cluster, primary), cluster.replication_blocked(primary):
        crash_with_waiting_commit(primary)
    assert cluster.assert_recovers().query("TABLE batch") == []


@variants()
def test_a_waiting_commit_stays_invisible_while_a_standby_without_it_can_be_promoted(cluster) -> None:
    primary = cluster.bootstrap()
    standbys = cluster.others(primary)

    def first_primary() -> Node | None:
        # A read on a server in recovery is outside the guarantee.
        with contextlib.suppress(*UNAVAILABLE):
            if primary.scalar(f"SELECT NOT pg_is_in_recovery() AND {HAS_WAITING_ROW}"):
                return primary
        return next((node for node in standbys if cluster.writers.acks(node.name)), None)

    # No standby can receive the commit within this block.
    with batch_job(cluster, primary), cluster.replication_blocked(primary):
        crash_with_waiting_commit(primary)
        successor = wait_until("the commit is visible, or a standby has taken over", first_primary, OUTAGE_TIMEOUT, interval=0.02)
        if successor is primary:
            sync = cluster.json_key("sync")
            assert sync["leader"] == primary.name and not sync.get("sync_standby")
    assert cluster.assert_recovers() is successor
    for node in cluster.nodes:
        assert node.scalar(f"SELECT {HAS_WAITING_ROW}") == (successor is primary)


@variants()
def test_the_primary_boots_late_after_a_blackout(cluster) -> None:
    primary = cluster.bootstrap(**SHORT_TTL)
    with blackout(cluster, primary):
        wait_until("the primary loses the leader lock", lambda: cluster.leader() is not primary)
    assert cluster.assert_recovers().query("TABLE batch") == []


@variants()
def test_a_standby_is_promoted_after_a_blackout_while_the_primary_is_down(cluster) -> None:
    primary = cluster.bootstrap(**SHORT_TTL)
    with blackout(cluster, primary):
        successor = cluster.wait_for_writes()
    assert cluster.assert_recovers() is successor
    assert successor.query("TABLE batch") == []


@variants("witness")
def test_a_slow_archive_does_not_prevent_that_promotion(cluster) -> None:
    primary = cluster.bootstrap(**SHORT_TTL, postgresql={"recovery_conf": {"restore_command": "sleep 3; false"}})
    with blackout(cluster, primary):
        (standby,) = cluster.others(primary)
        wait_until("the standby acquires the leader lock", lambda: cluster.leader() is standby, 2 * OUTAGE_TIMEOUT)
        assert cluster.wait_for_writes() is standby


@variants()
def test_standbys_without_sessions_take_over_early(cluster) -> None:
    # With this ttl, only an early failover completes in time.
    primary = cluster.bootstrap(ttl=300)
    with batch_job(cluster, primary):
        for standby in cluster.others(primary):
            crash_backend(standby)
            wait_until(f"{standby} streams without sessions", lambda: is_warm(cluster.json_key(f"members/{standby.name}")))
        cluster.wait_synchronous()
        with primary.vanished():
            successor = cluster.wait_for_writes()
    assert cluster.assert_recovers() is successor


@variants("witness")
def test_an_unreachable_archive_does_not_block_the_vote_of_such_a_standby(cluster) -> None:
    outage = cluster.home / "archive-outage"
    command = f"while test -e {outage}; do sleep 1; done; false"
    primary = cluster.bootstrap(postgresql={"recovery_conf": {"restore_command": command}})
    (standby,) = cluster.others(primary)
    with batch_job(cluster, primary):
        cluster.cli("restart", "test", standby.name, "--force").check_returncode()
        wait_until(f"{standby} streams without sessions", lambda: is_warm(cluster.json_key(f"members/{standby.name}")))
        cluster.wait_synchronous()
        outage.touch()
        with primary.vanished():
            assert cluster.wait_for_writes() is standby
            outage.unlink()
    cluster.assert_recovers()


@variants("quorum")
def test_a_cascading_replica_bypasses_a_source_without_sessions(cluster, monkeypatch) -> None:
    primary = cluster.bootstrap()
    source, replica = cluster.others(primary)
    config = cluster.node_config(replica) | {"tags": {"replicatefrom": source.name}}
    monkeypatch.setattr(cluster, "node_config", lambda _: config)
    replica.write_config()
    cluster.run("reload", "test", replica.name, "--force")
    wait_until("the replica cascades", lambda: replica.name in source.streaming_standbys())
    with batch_job(cluster, primary):
        crash_backend(source)
        wait_until("the source reports that it remains a warm standby", lambda: "no read-only sessions" in cluster.key(f"members/{source.name}"))
        assert replica.name in primary.streaming_standbys()
        assert replica in cluster.synchronous_standbys()
    wait_until("the replica returns to its source", lambda: replica.name in source.streaming_standbys())


def is_warm(member: dict[str, object]) -> bool:
    return (member["state"], member.get("replication_state")) == ("starting", "streaming")
