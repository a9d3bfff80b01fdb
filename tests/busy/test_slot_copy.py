"""Before PostgreSQL 17, a standby must restart to install a logical slot."""

import pytest

from harness.wait import wait_until


@pytest.mark.smoke
@pytest.mark.parametrize("cluster", [pytest.param(("witness", 15), id="witness_pg15")], indirect=True)
def test_a_slot_that_cannot_be_copied_does_not_release_the_synchronous_standby(cluster) -> None:
    primary = cluster.bootstrap(
        ignore_slots=[{"name": "idle"}],
        loop_wait=2,
        postgresql={"parameters": {"wal_level": "logical", "wal_keep_size": "16MB"}},
    )
    (standby,) = cluster.others(primary)
    needed = primary.scalar("SELECT pg_walfile_name(lsn) FROM pg_create_logical_replication_slot('idle', 'pgoutput')")

    def recycle_wal() -> bool:
        primary.query("SELECT pg_switch_wal()")
        primary.query("CHECKPOINT")
        standby.query("CHECKPOINT")
        return standby.scalar(f"SELECT min(name) > '{needed}' FROM pg_ls_waldir()")

    wait_until("the standby has removed the WAL that the slot needs", recycle_wal, interval=1)
    slot = "slots.idle={type: logical, database: postgres, plugin: pgoutput}"
    cluster.cli("edit-config", "--force", "--set", slot, "--set", "ignore_slots=null", node=primary).check_returncode()
    wait_until("the copy fails", lambda: "could not copy any slot" in standby.log_file.read_text())
    cluster.assert_recovers()
    cluster.assert_commits_waited()
