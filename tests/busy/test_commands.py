"""Commands do what their input means, and keep users' text intact."""

import contextlib
import json
import shlex

import pytest

from harness.cluster import Cluster

pytestmark = pytest.mark.smoke

DYNAMIC = {"slots": {"archive": {"type": "physical"}}, "postgresql": {"parameters": {"work_mem": "9MB", "jit": "off"}}}


@pytest.fixture(scope="module")
def single(module_dir, pgherd):
    with Cluster(module_dir, [pgherd], DYNAMIC) as cluster:
        cluster.start()
        cluster.wait_healthy()
        yield cluster


@contextlib.contextmanager
def unchanged(cluster):
    before = cluster.json_key("config")
    yield
    assert cluster.json_key("config") == before


def apply(cluster, text):
    return cluster.cli("edit-config", "--force", "--apply", "-", stdin=text)


@pytest.mark.parametrize("text", ["postgresql:\n  parameters:\n    # jit: on\n", "slots:\n", "slots:\n  archive:\n", "slots: ''\n"])
def test_an_empty_heading_removes_nothing(single, text) -> None:
    with unchanged(single):
        result = apply(single, text)
    assert result.returncode == 0 and "write null" in result.stderr, result


def test_null_removes_a_map_and_an_empty_value_removes_a_scalar(single) -> None:
    apply(single, "slots: {other: {type: physical}}").check_returncode()
    apply(single, "slots: {other: null}\npostgresql:\n  parameters:\n    jit:\n").check_returncode()
    config = single.json_key("config")
    assert "other" not in config["slots"] and config["postgresql"]["parameters"] == {"work_mem": "9MB"}


def test_a_repeated_key_is_refused(single) -> None:
    with unchanged(single):
        assert ":2: the key ttl appears twice" in apply(single, "ttl: 40\nttl: 50\n").stderr


@pytest.mark.parametrize(
    "argument",
    [
        "postgresql.tls.extra_hosts=[db]",
        "synchronous_mod=on",
        "maximum_lag_on_failover=much",
        "postgresql.parameters.work_mme=1MB",
        "postgresql.parameters.listen_addresses=localhost",
        "postgresql.parameters.primary_conninfo=x",
        "postgresql.parameters.Work_Mem=1MB",
        "retry_timeout=60",
        "slots=",
    ],
)
def test_a_value_that_would_not_take_effect_is_refused(single, argument) -> None:
    with unchanged(single):
        assert single.cli("edit-config", "--force", "-s", argument).returncode == 1


def test_the_hint_for_a_value_that_is_not_yaml_works(single) -> None:
    refusal = single.cli("edit-config", "--force", "-p", "log_line_prefix=%m [%p] ")
    (value,) = shlex.split(refusal.stderr.split("write it as ")[1])
    single.cli("edit-config", "--force", "-p", f"log_line_prefix={value}").check_returncode()
    assert single.json_key("config")["postgresql"]["parameters"]["log_line_prefix"] == "%m [%p] "
    single.cli("edit-config", "--force", "-p", "log_line_prefix=null").check_returncode()


def test_the_rest_api_tolerates_an_unknown_key(single) -> None:
    single.nodes[0].rest.request("PATCH", "/config", {"of_an_operator": 1}).expect(200)
    single.cli("edit-config", "--force", "-s", "member_slots_ttl=60").check_returncode()


def test_a_lag_limit_with_a_unit_takes_effect(single) -> None:
    result = single.cli("edit-config", "--force", "-s", "maximum_lag_on_failover=2MB")
    assert (result.returncode, result.stderr) == (0, ""), result


def test_a_value_with_a_tab_and_a_line_break_is_one_field(single) -> None:
    query = ("query", "-c", r"SELECT E'a\tb\nc\\' AS text, 1 AS n")
    assert single.cli(*query).stdout == "text\tn\na\\tb\\nc\\\\\t1\n"
    assert json.loads(single.cli(*query, "--format", "json").stdout) == [{"text": "a\tb\nc\\", "n": 1}]
