"""The parts of the release gate and of the nightly run. scripts/test-parts runs them in this order."""

import re
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from enum import Enum, auto
from pathlib import Path
from typing import NamedTuple

TESTS = Path(__file__).resolve().parent


class Share(Enum):
    """How much of the machine a part needs."""

    # All cores; no other part with servers runs at the same time.
    MACHINE = auto()
    # One cluster at a time. Two clusters per core would starve their agents.
    CORE = auto()
    # It only computes, and runs at idle priority beside the others, one such part at a time.
    IDLE = auto()


_PRODUCT = (
    *("Cargo.*", "actors", "config", "crates", "src", "web", "scripts/image", "scripts/install", "scripts/package", "scripts/release"),
    *("scripts/build-portable", "scripts/repository", "scripts/sbom", "scripts/sign-release"),
    *(":!*.md", ":!*/tests/*", ":!*tests.rs", ":!crates/sim", ":!crates/testkit"),
)
_SIMULATORS_AND_MODELS = ("crates/sim", "crates/kernel/tests", "crates/membership/tests", "scripts/test-bugs", "*.patch")


class Source(Enum):
    """The files whose change outdates a result, as lists of Git pathspecs."""

    PRODUCT = (_PRODUCT,)
    SIMULATION = (_PRODUCT, _SIMULATORS_AND_MODELS)
    EVERYTHING = ((".",),)


class Part(NamedTuple):
    # SUITE or SUITE.NAME
    name: str
    # For `make test-SUITE`.
    variables: Mapping[str, object] = {}
    share: Share = Share.MACHINE
    source: Source = Source.PRODUCT
    # A part that needs longer must be split, unless it is one long test or search.
    deadline_minutes: float = 30

    @property
    def suite(self) -> str:
        return self.name.split(".")[0]

    @property
    def assignments(self) -> list[str]:
        return [f"{name}={value}" for name, value in self.variables.items()]


def idle(name: str, source: Source = Source.SIMULATION, **variables: object) -> Part:
    # It may get no CPU time for a long while.
    return Part(name, variables, Share.IDLE, source, deadline_minutes=110)


def named(name: str, source: Source = Source.PRODUCT, deadline_minutes: float = 30) -> Part:
    """SUITE.NAME, which the suite knows as PART=NAME."""
    return Part(name, {"PART": name.partition(".")[2]}, Share.MACHINE, source, deadline_minutes)


def smoke(*suites: str, source: Source = Source.PRODUCT) -> Part:
    return Part(f"smoke.{suites[0]}", {"PART": " ".join(suites), "JOBS": 1}, Share.CORE, source)


def system(name: str, *tests: str) -> Part:
    """Modules, classes and tests of a pytest suite, except those that the smoke suite has run."""
    return Part(name, {"PART": " ".join(tests), "PYTEST_ADDOPTS": "-m 'not smoke'"}, Share.CORE)


# tests/features.md names the test of each feature.
GATE = (
    # What .ci/run covers. Of the parts that share the machine, the long ones come first.
    named("default.unit", Source.EVERYTHING),
    named("default.servers"),
    named("extended.servers"),
    Part("contract"),
    smoke("busy"),
    smoke("hosts", "manual"),
    smoke("restore", "upgrade"),
    smoke("net", "managed"),
    smoke("stores", "compat"),
    smoke("monitoring"),
    smoke("large", "disks"),
    smoke("scripts", source=Source.EVERYTHING),
    # The likeliest failures come first.
    named("slow.servers"),
    system("hosts.release", "release"),
    Part("chaos.slow", {"PART": "chaos", "PROFILE": "slow", "INIT": "default", "MINUTES": 4, "SEED": 1}, Share.CORE),
    system("hosts.routine", "routine.test_replacing_all_servers", "routine.test_rotating_the_secrets_and_changing_the_networks"),
    Part("chaos.witness", {"INIT": "default", "DATABASES": 2, "MINUTES": 4, "SEED": 2}, Share.CORE),
    system(
        "manual.pages",
        "migration.test_migration_from_patroni",
        "pages.test_external_etcd",
        "pages.test_manual_major_upgrade",
        "backups.test_recovery_with_another_tool[pgBackRest]",
    ),
    system("hosts.patroni", "patroni"),
    system("hosts.ansible-clusters", "ansible.test_two_production_clusters", "ansible.test_a_changed_variable_fails_until_it_is_in_effect"),
    system("hosts.ansible", "ansible.test_a_witness_a_failed_run_and_a_reinstalled_first_member"),
    Part("packages.portable", {"PART": "portable"}, Share.CORE),
    Part("packages.debian", {"PART": "debian"}, Share.CORE),
    system(
        "busy.failovers",
        "replay_failover.test_a_failover_does_not_wait_for_the_default_delay[witness_pg15]",
        "failing_primary.test_a_hung_primary_yields_to_a_synchronous_standby_that_lags[quorum_pg18]",
        "subtransactions.test_a_waiting_commit_stays_invisible_while_a_standby_without_it_can_be_promoted[quorum_pg18]",
        "subtransactions.test_a_cascading_replica_bypasses_a_source_without_sessions[quorum_pg15]",
        "successor_host.test_an_unfit_standby_leaves_the_quorum_and_loses_the_early_failover[quorum_pg15]",
    ),
    system(
        "net.partitions",
        "nodes.test_failover_when_the_primary_is_isolated",
        "early",
        "sites.TestThreeSites.test_the_primarys_site[is_isolated-with_etcds_leader]",
        "sites.TestQuorumInThreeSites",
    ),
    system("managed.recovery", "recovery.TestPowerLoss", "recovery.TestFormerStandby", "repair.test_a_damaged_member_rejoins[wal]", "external_dcs"),
    system(
        "large.slow",
        "checkpoints.test_restart",
        "clones.test_clone_continues_after_an_outage[member-45]",
        "bandwidth.test_commits_wait_for_a_standby_that_catches_up_after_a_failover",
        "link_faults.test_commits_resume_within_ttl_when_large_packets_vanish[three]",
        "connections.test_standby_reconnects_before_the_primary_continues_without_it",
        "stream_failures.test_cascading_replica_bypasses_an_unreachable_source",
    ),
    system(
        "net.clients",
        "addresses.test_switchover",
        "addresses.test_primary_is_isolated",
        "addresses.test_early_failover",
        "tls.test_clients_verify_each_primary",
    ),
    system(
        "compat.patroni",
        "leadership.test_failover_from_patroni_to_pgherd",
        "leadership.test_failover_from_pgherd_to_patroni",
        "cli.test_read_only_commands[pgherd_leader]",
        "rest_api",
    ),
    Part("packages.image", {"PART": "image"}, Share.CORE),
    system("upgrade.major", "upgrade.test_upgrade_and_confirm_under_writes"),
    system("restore.repositories", "repositories.test_s3", "repositories.test_with_block_incremental_backups_a_reinitialization_writes_only_the_changes"),
    system("stores.rollback", "rollback"),
    system("disks.full", "synchronous"),
    system("monitoring.rules", "alerts/rules", "alerts/discovery"),
    # Beside all of the above.
    idle("default.compute", PART="compute"),
    idle("extended.compute", PART="compute"),
    # From 5,000 seeds on etcd and 2,000 elsewhere, the simulator checks that every fault has occurred.
    idle("explore.etcd", FROM=1, SEEDS=5000),
    # Cargo's lock would delay the Rust tests, so the linters wait until those have started.
    idle("lint", Source.EVERYTHING),
    idle("bugs"),
    idle("slow.compute", PART="compute"),
    *(idle(f"explore.{store}", STORE=store, SEEDS=2000) for store in ("consul", "kubernetes", "zookeeper")),
    idle("explore.operations", OPERATIONS=1, SEEDS=2000),
    idle("explore.disturbances", DISTURBANCES=1, SEEDS=3000),
    idle("explore.workload", WORKLOAD=1, SEEDS=2000),
    idle("explore.outages", OUTAGES=1, SEEDS=1500),
    idle("explore.slow", SLOW=1, SEEDS=500),
    idle("slow.doc", Source.EVERYTHING, PART="doc"),
)


def modules(suite: str) -> Iterator[Part]:
    """A part for each module of a pytest suite; for a module that has only classes, for each of those."""
    for path in sorted((TESTS / suite).glob("test_*.py")):
        module, text = path.stem.removeprefix("test_"), path.read_text()
        classes = [] if "\ndef test_" in text else re.findall(r"^class (Test\w+)", text, re.MULTILINE)
        for name in [f"{module}.{name}" for name in classes] if len(classes) > 1 else [module]:
            yield named(f"{suite}.{name}")


# Every suite that .ci/run omits. Those that combine the most features come first.
NIGHTLY = (
    *modules("hosts"),
    *modules("manual"),
    Part("chaos.faults"),
    Part("chaos.pauses", {"PART": "pauses", "PROFILE": "slow", "INIT": "default", "MINUTES": 10}),
    *modules("restore"),
    *modules("upgrade"),
    *modules("managed"),
    *modules("busy"),
    *modules("large"),
    *modules("net"),
    Part("kubelets"),
    named("slow.servers"),
    named("long.slots"),
    named("long.early"),
    named("long.models", Source.SIMULATION, deadline_minutes=90),
    named("long.simulator", Source.SIMULATION),
    Part("walk", {"SEEDS": datetime.now(UTC).strftime("%Y%m%d")}),
    *(Part(f"versions.{name}", {"VERSIONS": name}) for name in ("etcd", "managed", "13", "14", "16", "17", "18", "19")),
    *(named(f"packages.{name}") for name in ("portable", "debian", "image", "install")),
    *(named(f"monitoring.{name}") for name in ("alerts", "api", "ui")),
    Part("compat"),
    Part("disks"),
    named("chaos.soak", deadline_minutes=90),
    *modules("stores"),
    Part("watchdog"),
    idle("bugs"),
    idle("slow.compute", PART="compute"),
    idle("slow.doc", Source.EVERYTHING, PART="doc"),
    *(
        idle(f"explore.{store}.{first}", STORE=store, FROM=first, SEEDS=10_000)
        for store in ("etcd", "consul", "kubernetes", "zookeeper")
        for first in (1, 10_001)
    ),
    idle("explore.operations", OPERATIONS=1, SEEDS=5000),
    idle("explore.disturbances", DISTURBANCES=1, SEEDS=4000),
    idle("explore.workload", WORKLOAD=1, SEEDS=2000),
    idle("explore.outages", OUTAGES=1, SEEDS=2000),
    idle("explore.slow", SLOW=1, SEEDS=1000),
)

# Other names that select a part.
ALIASES = {
    "alerts": "monitoring.alerts",
    "api": "monitoring.api",
    "backups": "manual.backups",
    "drivers": "net.drivers",
    "image": "packages.image",
    "install": "packages.install",
    "soak": "chaos.soak",
    "ui": "monitoring.ui",
}
