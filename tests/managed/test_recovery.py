"""`pgherd store recover` with two databases and a witness in synchronous mode."""

import contextlib
import os
import re
import shutil
import signal
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from harness.clients import create_ledger, query
from harness.network import Network
from harness.products import Product, postgres_bin_dir, witness_of
from harness.wait import wait_until

from .cluster import TTL, Machine, StoreCluster, running_cluster

ROWS = 100
RECOVER_AGAIN = "run pgherd store recover again"


@dataclass
class Recovery:
    cluster: StoreCluster
    # The database that lacks the last commits, and the one that has them.
    stale: Machine
    current: Machine
    output: str
    seconds: float


def recover(cluster: StoreCluster, stale: Machine, current: Machine, *options: str) -> Recovery:
    stale.wait_for_problem("store_no_quorum", timeout=60)
    start = time.monotonic()
    output = stale.run("store", "recover", "--force", *options)
    return Recovery(cluster, stale, current, output, time.monotonic() - start)


def wait_for_promotion(node: Machine) -> None:
    wait_until(f"{node} is the primary", lambda: node.rest.healthy("/primary") and node.scalar("SHOW transaction_read_only") == "off")


def commit_alone(primary: Machine) -> None:
    wait_for_promotion(primary)
    wait_until(f"{primary} needs no standby", lambda: primary.scalar("SHOW synchronous_standby_names") == "")
    query(primary.conninfo(), f"INSERT INTO ledger (id) SELECT generate_series(1, {ROWS})")


def wait_for_election(candidate: Machine, *reasons: str) -> str | None:
    """Waits until the candidate declines for one of the reasons, or until there is a leader, whose name it returns."""

    def leader() -> str | None:
        members = candidate.rest.get("/cluster").expect(200).json()["members"]
        return next((member["name"] for member in members if member["role"] == "leader"), None)

    def decided() -> bool:
        reason = candidate.rest.get("/explain", timeout=5).expect(200).json()["decision"]["reason"]
        # Until its first read from the new store, the agent shows the old store's leader.
        assert reason["id"] in reasons or (reason["id"] not in ("DcsNotAccessible", "CutOff") and leader()), reason
        return True

    wait_until(f"{candidate} is elected, or reports one of {reasons}", decided, 45)
    return leader()


def hold_postgres(machine: Machine) -> None:
    """From the agent's next start, a server starts only after the file `hold` in `home` has been deleted."""
    hold, bin_dir = machine.home / "hold", machine.home / "bin"
    hold.touch()
    bin_dir.mkdir()
    for program in postgres_bin_dir().iterdir():
        if program.name != "postgres":
            (bin_dir / program.name).symlink_to(program)
    (bin_dir / "postgres").write_text(f"""#!/bin/sh
case " $* " in
*" --version "* | *" -V "* | *" -C "* | *" --describe-config "*) ;;
*) while [ -e {hold} ]; do sleep 0.1; done ;;
esac
exec {postgres_bin_dir()}/postgres "$@"
""")
    (bin_dir / "postgres").chmod(0o755)
    machine.postgresql["bin_dir"] = bin_dir


def assert_no_second_recovery_recommended(cluster: StoreCluster) -> None:
    assert [line for machine in cluster.machines for line in machine.log_file.read_text().splitlines() if RECOVER_AGAIN in line] == []


class TestPowerLoss:
    """The standby is down while the primary commits. All machines return without etcd's data."""

    @pytest.fixture(scope="class")
    @classmethod
    def recovery(cls, class_dir: Path, pgherd: Product) -> Iterator[Recovery]:
        with running_cluster(class_dir, [pgherd, pgherd, witness_of(pgherd)]) as cluster:
            primary, standby = cluster.wait_for_synchronous_standby()
            create_ledger(primary.conninfo())
            standby.kill()
            commit_alone(primary)
            for machine in (primary, *cluster.witnesses, standby):
                machine.kill()
                shutil.rmtree(machine.etcd_dir)
            hold_postgres(primary)
            cluster.start()
            for machine in cluster.machines:
                machine.wait_for_problem("store_no_quorum")
            yield recover(cluster, standby, primary)

    def test_the_position_of_a_stopped_server_is_printed(self, recovery: Recovery) -> None:
        for node in recovery.cluster.nodes:
            assert re.search(rf"{node.name}\b.*timeline \d+, WAL position [0-9A-F]+/[0-9A-F]+", recovery.output), recovery.output

    def test_the_standby_waits_for_the_crash_recovery_of_the_primary(self, recovery: Recovery) -> None:
        primary, standby = recovery.current, recovery.stale
        # PeerAhead applies if the primary's agent reports the position of its stopped server.
        assert wait_for_election(standby, "DcsRolledBack", "PeerAhead") != standby.name
        (primary.home / "hold").unlink()
        assert recovery.cluster.wait_healthy() is primary
        assert primary.scalar("SELECT count(*) FROM ledger") == ROWS

    def test_no_agent_recommends_a_second_recovery(self, recovery: Recovery) -> None:
        recovery.cluster.wait_store_healthy()
        assert_no_second_recovery_recommended(recovery.cluster)


@contextlib.contextmanager
def stale_survivor(home: Path, pgherd: Product, role: str) -> Iterator[tuple[StoreCluster, Machine, Machine]]:
    """Yields the cluster, the only survivor, and the lost database, which committed while the survivor was away."""
    with running_cluster(home, [pgherd, pgherd, witness_of(pgherd)]) as cluster:
        primary, standby = cluster.wait_for_synchronous_standby()
        create_ledger(primary.conninfo())
        survivor, other = (primary, standby) if role == "primary" else (standby, primary)
        lost = [other, *cluster.witnesses]
        # The partition outlasts the machines, so that they drop packets instead of refusing connections.
        with cluster.network.partitioned([survivor.name], [machine.name for machine in lost]):
            if role == "standby":
                survivor.kill()
            commit_alone(other)
            for machine in lost:
                machine.kill()
            if role == "standby":
                survivor.start()
            yield cluster, survivor, other


class StaleSurvivor:
    """The survivor had been away before the majority failed, so its copy of the `sync` key is outdated."""

    role: str

    @pytest.fixture(scope="class")
    @classmethod
    def recovery(cls, class_dir: Path, pgherd: Product) -> Iterator[Recovery]:
        with stale_survivor(class_dir, pgherd, cls.role) as (cluster, survivor, lost):
            (witness,) = cluster.witnesses
            survivor.wait_for_problem("store_no_quorum", timeout=60)
            refusal = survivor.cli("store", "recover", "--force")
            assert refusal.returncode == 1 and f"--accept-loss {witness.name}" in refusal.stdout, refusal.stdout
            yield recover(cluster, survivor, lost, "--accept-loss", witness.name)

    def test_the_command_warns_of_data_loss(self, recovery: Recovery) -> None:
        assert "have survived" not in recovery.output
        assert any("may have commits" in line and recovery.current.name in line for line in recovery.output.splitlines()), recovery.output

    def test_the_command_shows_the_age_of_the_keys(self, recovery: Recovery) -> None:
        assert re.search(r"last confirmed.*(\d:\d\d|\d+ ?(s|min)\b)", recovery.output), recovery.output

    def test_unreachable_machines_do_not_delay_the_command(self, recovery: Recovery) -> None:
        print(f"\nthe command took ttl + {recovery.seconds - TTL:.1f} s")
        # The goal is 5 s. The rest is a margin for a busy machine.
        assert recovery.seconds < TTL + 10

    def test_only_a_manual_failover_promotes_the_survivor(self, recovery: Recovery) -> None:
        survivor = recovery.stale
        assert wait_for_election(survivor, "DcsRolledBack") is None
        assert not survivor.rest.healthy("/primary")
        survivor.run("failover", "--candidate", survivor.name, "--force")
        wait_for_promotion(survivor)

    def test_no_agent_recommends_a_second_recovery(self, recovery: Recovery) -> None:
        assert_no_second_recovery_recommended(recovery.cluster)


class TestFormerStandby(StaleSurvivor):
    role = "standby"


class TestFormerPrimary(StaleSurvivor):
    role = "primary"


@pytest.mark.parametrize("role", ["standby", "primary"])
def test_the_survivor_is_elected_if_the_loss_is_accepted(scratch_dir: Path, pgherd: Product, role: str) -> None:
    with stale_survivor(scratch_dir, pgherd, role) as (cluster, survivor, lost):
        recover(cluster, survivor, lost, "--accept-loss", lost.name)
        wait_for_promotion(survivor)
        query(survivor.conninfo(), "INSERT INTO ledger (id) VALUES (0)", timeout=60)


def test_a_lost_primary_that_returns_has_diverged(scratch_dir: Path, pgherd: Product) -> None:
    """The survivor has never seen the timeline of the lost primary, and must not use the same ID."""
    with running_cluster(scratch_dir, [pgherd, pgherd, witness_of(pgherd)]) as cluster:
        survivor, lost = cluster.wait_for_synchronous_standby()
        create_ledger(survivor.conninfo())
        survivor.kill()
        commit_alone(lost)
        cluster.stop()
        survivor.start()
        recover(cluster, survivor, lost, "--accept-loss", lost.name)
        wait_for_promotion(survivor)
        survivor.query("CREATE TABLE after_recovery ()")
        cluster.start()
        wait_until(f"{lost} has diverged", lambda: "diverged: the cluster has left timeline 2 in a recovery of the store" in lost.log_file.read_text())
        cluster.wait_store_healthy()
        survivor.run("edit-config", "--force", "-s", "synchronous_mode=false", "-s", f"maximum_lag_on_failover={1 << 30}")
        wait_until("synchronous mode is off", lambda: not survivor.copied_key("sync"))
        # After a clean shutdown, another rule would exclude the member first.
        survivor.kill()
        wait_until(f"{lost} is not elected", lambda: lost.rest.get("/explain").expect(200).json()["decision"]["reason"]["id"] == "TimelineBehind")
        survivor.start()
        wait_for_promotion(survivor)
        survivor.run("reinit", cluster.scope, lost.name, "--force")
        assert cluster.wait_healthy() is survivor
        wait_until(f"{lost} has the new table", lambda: lost.scalar("SELECT to_regclass('after_recovery')"))
        assert lost.scalar("SELECT count(*) FROM ledger") == 0


def test_a_primary_in_maintenance_mode_continues_only_through_a_promotion(scratch_dir: Path, pgherd: Product) -> None:
    """The isolated primary would otherwise stay on a lower timeline than the lost database."""
    with running_cluster(scratch_dir, [pgherd, pgherd, witness_of(pgherd)]) as cluster:
        survivor, lost = cluster.wait_for_synchronous_standby()
        survivor.run("edit-config", "--force", "-s", "synchronous_mode=false", "-s", f"maximum_lag_on_failover={1 << 30}")
        wait_until("synchronous mode is off", lambda: not survivor.copied_key("sync"))
        survivor.run("pause", "--wait")
        cluster.network.disconnect(survivor.name)
        wait_until("the leader lock expires", lambda: "Leader" not in lost.run("list"))
        lost.run("failover", "--candidate", lost.name, "--force")
        wait_for_promotion(lost)
        for machine in (lost, *cluster.witnesses):
            machine.kill()
        cluster.network.reconnect(survivor.name)
        survivor.wait_for_problem("store_no_quorum", timeout=60)
        refusal = survivor.cli("store", "recover", "--force", "--accept-loss", lost.name)
        assert refusal.returncode == 1 and f"stop PostgreSQL on {survivor.name}" in refusal.stdout, refusal.stdout
        os.kill(survivor.postmaster_pid(), signal.SIGINT)
        wait_until("PostgreSQL has stopped", lambda: not survivor.postgres_pids())
        recover(cluster, survivor, lost, "--accept-loss", lost.name)
        wait_until(f"{survivor} uses the new store", lambda: "stopped" in survivor.run("list"))
        survivor.run("resume")
        wait_until(f"{survivor} reports its promotion", lambda: "promoted self to leader" in survivor.log_file.read_text())
        assert survivor.rest.get("/primary").expect(200).json()["timeline"] > 33
        cluster.start()
        wait_until(f"{lost} has diverged", lambda: "diverged: the cluster has left timeline 2 in a recovery of the store" in lost.log_file.read_text())


@pytest.mark.parametrize("last_statement", ["CHECKPOINT", "SELECT 1"], ids=["checkpoint", "no_checkpoint"])
def test_a_survivor_that_has_diverged_from_the_archive_is_elected(scratch_dir: Path, pgherd: Product, last_statement: str) -> None:
    """Without a checkpoint after the fork, PostgreSQL starts with the lost timeline as its target."""
    archive = scratch_dir / "archive"
    archive.mkdir()
    shutil.chown(archive, "postgres")
    with Network() as network, StoreCluster(scratch_dir, [pgherd, pgherd, witness_of(pgherd)], network) as cluster:
        for node in cluster.nodes:
            parameters = {"archive_mode": "on", "archive_command": f"test ! -f {archive}/%f && cp %p {archive}/%f"}
            node.postgresql["parameters"] = cluster.node_config(node)["postgresql"]["parameters"] | parameters
            node.postgresql["recovery_conf"] = {"restore_command": f"cp {archive}/%f %p"}
        cluster.start()
        cluster.wait_store_healthy()
        survivor, lost = cluster.wait_for_synchronous_standby()
        # A promotion at a segment boundary archives no .partial file.
        survivor.query("CREATE TABLE replicated ()")
        with network.partitioned([survivor.name], [machine.name for machine in (lost, *cluster.witnesses)]):
            survivor.query("CREATE TABLE diverged ()", options="-c synchronous_commit=local")
            survivor.query(last_statement)
            wait_until("the new timeline is archived", lambda: (archive / "00000002.history").exists() and any(archive.glob("*.partial")))
            cluster.stop()
        survivor.start()
        recover(cluster, survivor, lost, "--accept-loss", lost.name)
        wait_for_promotion(survivor)
        assert survivor.scalar("SELECT to_regclass('diverged')")
        assert [row[0] for row in wait_until("the history", lambda: survivor.rest.get("/history").expect(200).json())] == [1]
        wait_until("the gap is archived", (archive / "00000003.history").exists)
        segment = survivor.scalar("SELECT pg_walfile_name(pg_switch_wal())")
        wait_until("the .partial file of the lost timeline does not block the archiver", (archive / segment).exists)
        assert (archive / "00000002.history").read_text().startswith("1\t")


def test_two_survivors_that_were_each_recovered_use_different_timelines(scratch_dir: Path, pgherd: Product) -> None:
    with running_cluster(scratch_dir, [pgherd, pgherd, witness_of(pgherd)]) as cluster:
        first, second = cluster.wait_for_synchronous_standby()
        timelines = set()
        for survivor, lost in ((first, second), (second, first)):
            cluster.stop()
            survivor.start()
            recover(cluster, survivor, lost, "--accept-loss", lost.name)
            wait_for_promotion(survivor)
            timelines.add(survivor.scalar("SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)"))
        assert len(timelines) == 2
        first.start()
        first.wait_for_problem("store_conflict", second.name)
        assert not first.rest.healthy("/primary") and second.rest.healthy("/primary")


def test_an_unreachable_witness_must_be_named_if_no_other_loss_is_possible(scratch_dir: Path, pgherd: Product) -> None:
    with running_cluster(scratch_dir, [pgherd, pgherd, witness_of(pgherd)]) as cluster:
        primary, standby = cluster.wait_for_synchronous_standby()
        (witness,) = cluster.witnesses
        cluster.stop()
        shutil.rmtree(standby.etcd_dir)
        for node in (primary, standby):
            node.start()
        for node in (primary, standby):
            node.wait_for_problem("store_no_quorum", timeout=60)
        refusal = primary.cli("store", "recover", "--force")
        assert refusal.returncode == 1 and f"--accept-loss {witness.name}" in refusal.stdout, refusal.stdout
        recover(cluster, primary, standby, "--accept-loss", witness.name)
        wait_until("a primary is elected", lambda: any(node.rest.healthy("/primary") for node in cluster.nodes))


def test_an_unlisted_database_that_was_down_is_awaited(scratch_dir: Path, pgherd: Product) -> None:
    with Network() as network, StoreCluster(scratch_dir, [pgherd, pgherd, witness_of(pgherd), witness_of(pgherd)], network) as cluster:
        survivor, unlisted = cluster.nodes
        cluster.set_members([survivor, *cluster.witnesses])
        cluster.start()
        cluster.wait_store_healthy()
        wait_for_promotion(survivor)
        unlisted.start()
        wait_until(f"{survivor} copies the key of {unlisted}", lambda: survivor.copied_key(f"members/{unlisted.name}"))
        unlisted.terminate()
        wait_until(f"the key of {unlisted} is gone", lambda: not survivor.copied_key(f"members/{unlisted.name}"))
        for witness in cluster.witnesses:
            witness.kill()
        named = ("--accept-loss", cluster.witnesses[0].name)
        assert f"--accept-loss {unlisted.name}" in recover(cluster, survivor, unlisted, *named).output
        assert wait_for_election(survivor, "DcsRolledBack") is None
