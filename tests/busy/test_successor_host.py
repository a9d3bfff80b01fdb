"""A standby whose host differs from the primary's is reported, ranks last, and needs an override."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from harness.network import entered
from harness.paths import REPOSITORY
from harness.processes import unprivileged
from harness.wait import wait_until

from .cluster import SHORT_TTL
from .variants import variants

CRITICAL = 2


def install_library(node) -> Path:
    """Copies a library to a directory that only this node searches."""
    source = Path(node.scalar("SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'")) / "moddatetime.so"
    return Path(shutil.copy(source, node.home / "lib/audit.so"))


def bootstrap_with_libraries(cluster, **dynamic):
    for node in cluster.nodes:
        (node.home / "lib").mkdir()
        cluster.local[node] = {"parameters": {"dynamic_library_path": f"$libdir:{node.home}/lib"}}
        node.write_config()
    primary = cluster.bootstrap(**SHORT_TTL, **dynamic)
    primary.query('CREATE DATABASE "the shop"')
    install_library(primary)
    return primary


def use_library(cluster, primary) -> None:
    primary.query("CREATE FUNCTION audit() RETURNS trigger LANGUAGE c AS 'audit', 'moddatetime'", dbname="the shop")
    cluster.wait_for_replay(primary)


def terminal_output_of_doctor(cluster, node) -> str:
    """Only standard error is a terminal."""
    screen, terminal = os.openpty()
    with open(screen, "rb", buffering=0) as reader, open(terminal, "wb") as writer, entered(cluster.network.namespace(node.name)):
        subprocess.run(unprivileged([*node.product.cli, "doctor", node.config_file]), check=False, stdout=subprocess.DEVNULL, stderr=writer, timeout=60)
        writer.write(b"end")
        writer.flush()
        return reader.read(4096).decode()


@variants("witness", witness_pg18=pytest.mark.smoke)
def test_a_missing_library_prevents_a_switchover_but_not_the_only_failover(cluster) -> None:
    primary = bootstrap_with_libraries(cluster)
    (standby,) = cluster.others(primary)
    use_library(cluster, primary)
    refused = cluster.cli("switchover", "--force")
    assert "library audit" in refused.stdout and "--allow-unfit" in refused.stdout, refused
    assert cluster.leader() is primary
    cluster.wait_for_problem(primary, "host_unfit", standby)
    assert "would take over, but its host is unfit: library audit" in cluster.cli("explain").stdout
    doctor = cluster.local_cli(standby, "doctor")
    assert doctor.returncode != 0 and doctor.stdout.count("database the shop: the library audit cannot be used") == 1, doctor
    assert "Checking databases" not in doctor.stderr and "Checking databases: 3 of 3" in terminal_output_of_doctor(cluster, standby)

    with primary.vanished():
        assert cluster.wait_for_writes() is standby
        cluster.wait_for_problem(standby, "primary_host_unfit", standby)
        assert cluster.cli("status", node=standby).returncode == CRITICAL
    install_library(standby)
    cluster.assert_recovers()
    wait_until("all conditions are cleared", lambda: not cluster.problems(standby))


@variants("quorum")
def test_an_unfit_standby_leaves_the_quorum_and_loses_the_early_failover(cluster) -> None:
    primary = bootstrap_with_libraries(cluster)
    unfit, fit = cluster.others(primary)
    use_library(cluster, primary)
    install_library(fit)
    (unfit.home / "lib/audit.so").write_text("built for another system")
    wait_until("only the fit standby is synchronous", lambda: cluster.synchronous_standbys() == [fit])
    with primary.vanished():
        assert cluster.wait_for_writes() is fit
    cluster.wait_healthy()
    cluster.cli("switchover", "--candidate", unfit.name, "--allow-unfit", "--force").check_returncode()
    assert cluster.wait_for_writes() is unfit
    install_library(unfit)
    cluster.assert_recovers()


@variants("quorum")
def test_an_asynchronous_standby_catches_up_from_an_unfit_one(cluster) -> None:
    primary = bootstrap_with_libraries(cluster)
    unfit, fit = cluster.others(primary)
    install_library(fit)
    use_library(cluster, primary)
    cluster.cli("edit-config", "--force", "--set", "synchronous_mode=off").check_returncode()
    cluster.wait_for_problem(primary, "host_unfit", unfit)
    with cluster.replication_blocked(primary, fit):
        primary.query("CREATE TABLE batch AS SELECT generate_series(1, 100000)")
        position = primary.scalar("SELECT pg_current_wal_lsn() - '0/0'")
        wait_until("the lag exceeds maximum_lag_on_failover", lambda: cluster.json_key("status")["optime"] >= position)
        primary.query("CREATE TABLE last_commit AS SELECT 1 AS id")
        wait_until("only the unfit standby has the commit", lambda: unfit.scalar("SELECT id FROM last_commit"))
        with primary.vanished():
            assert cluster.wait_for_writes() is fit
            assert fit.scalar("SELECT id FROM last_commit") == 1


@variants("witness")
def test_only_differences_that_affect_applications_are_reported(cluster) -> None:
    first, second = cluster.nodes
    parameters = {"timezone": "Europe/Berlin", "shared_preload_libraries": "pg_stat_statements", "work_mem": "9MB"}
    cluster.local[first] = {"parameters": parameters, "tls": {"extra_hosts": ["db.example.com", f"{first.name}.example.com"]}}
    assert cluster.bootstrap() is first
    texts = cluster.wait_for_problem(first, "server_differs", second)
    assert len(texts) == 3, texts
    for subject in ("timezone is the default, but 'europe/berlin'", "shared_preload_libraries", "lacks the name db.example.com"):
        assert any(subject in text for text in texts), texts


@variants("witness")
def test_the_procedure_for_an_operating_system_upgrade(cluster) -> None:
    """A preloaded library reports the version of glibc, from which PostgreSQL takes that of a collation."""
    shutil.copytree("/usr/lib/locale/C.utf8", cluster.home / "locale/en_US.utf8")
    shutil.copytree("/usr/lib/locale/C.utf8", cluster.home / "locale/C.utf8")
    source = 'const char *gnu_get_libc_version(void) { return "2.99"; }'
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", cluster.home / "new_glibc.so"], input=source, text=True, check=True)
    for node in cluster.nodes:
        node.environment["LOCPATH"] = str(cluster.home / "locale")

    def upgrade(node) -> None:
        node.terminate()
        node.environment["LD_PRELOAD"] = str(cluster.home / "new_glibc.so")
        node.start()
        cluster.assert_recovers()

    page = (REPOSITORY / "docs/operate/upgrades.md").read_text()
    procedure = page.split("\n## Upgrading the operating system\n")[1].split("\n## ")[0]
    primary = cluster.bootstrap(**SHORT_TTL)
    (standby,) = cluster.others(primary)
    primary.query("CREATE DATABASE shop TEMPLATE template0 LOCALE 'en_US.utf8'")
    primary.query("CREATE TABLE customers (email text PRIMARY KEY, number int UNIQUE, tags jsonb UNIQUE)", dbname="shop")
    primary.query("CREATE INDEX late ON customers (number) WHERE email > 'm'", dbname="shop")
    upgrade(standby)
    cluster.wait_for_problem(primary, "host_unfit", standby)
    assert "collation en_US.utf8 2.99" in cluster.cli("switchover", "--force").stdout

    result = cluster.cli(*re.search(r"sudo -u postgres pgherd (switchover .*)", procedure)[1].split())
    assert "these indexes: public.customers_pkey, public.customers_tags_key, public.late;" in result.stderr, result
    assert cluster.wait_for_writes() is standby
    cluster.wait_for_problem(standby, "primary_host_unfit", standby)
    for statement in re.search(r"```sql\n(.*?)```", procedure, re.DOTALL)[1].strip().splitlines():
        standby.query(statement, dbname="shop")
    cluster.cli("reload", cluster.scope, "--force").check_returncode()
    cluster.wait_for_problem(standby, "host_unfit", primary)
    upgrade(primary)
    wait_until("all conditions are cleared", lambda: not cluster.problems(standby))
