"""The role's comparison of the inventory with a cluster, for cases that need no server."""

import runpy

import pytest

from harness.paths import REPOSITORY

pytestmark = pytest.mark.smoke

differences = runpy.run_path(str(REPOSITORY / "config/ansible/roles/pgherd/filter_plugins/differences.py"))["differences"]
HOST = {"file": "shop.yml", "unit": "pgherd@shop", "site": "", "address": "10.0.0.1", "memory_mb": 15000, "clusters": 2, "member_addresses": ["10.0.0.1"]}
ALLOW = {"allow": "10.1.0.0/16"}


def rules(*sources, last=()):
    return {"postgresql": {"pg_hba": ["local all all peer", *(f"hostssl all all {source} scram-sha-256" for source in sources), *last]}}


def buffers(size):
    return {"postgresql": {"default_parameters": {"shared_buffers": size}}}


def origin(**target):
    return {"bootstrap": {"from_backup": {"repository": "/old", **target}}}


@pytest.mark.parametrize(("options", "file", "dynamic", "expected"), [
    # As release 1.2.0 has created it.
    ({}, {}, {}, None),
    ({"without_standby": "wait"}, {}, {}, "pgherd_pending_strict=true"),
    ({}, {}, {"synchronous_mode_strict": False}, "pgherd_pending_strict=true"),
    ({}, {}, {"synchronous_mode": False}, "synchronous_mode=quorum"),
    (ALLOW, {}, {}, "pg_hba admits all; hint: narrow"),
    (ALLOW, {}, rules("10.1.0.0/16", "10.0.0.1/32", "::1/128", last=["host all all all reject"]), None),
    (ALLOW, {}, rules("10.1.0.0 255.255.0.0", "10.0.0.9/32"), "--deny 10.0.0.9/32"),
    (ALLOW, {}, rules("10.1.0.0/16", "10.0.0.0/24"), "pg_hba admits 10.0.0.0/24; hint: narrow"),
    (ALLOW, {}, rules("10.1.0.0/16", ".example.com"), "pg_hba admits .example.com"),
    (ALLOW, rules("all"), rules("10.1.0.0/16"), "with shop.yml"),
    ({"memory": "8GB"}, buffers("1875MB"), {}, None),
    ({"memory": "4GB"}, buffers("1875MB"), {}, "to 1024MB"),
    ({"memory": "8GB"}, buffers("1GB"), {}, "to 2048MB"),
    ({"from_backup": "/old/", "to_time": "2030-01-01 13:00:00+01"}, origin(to_time="2030-01-01T12:00:00Z"), {}, None),
    ({"from_backup": "/old", "to_time": "2030-01-01 13:00:00 UTC"}, origin(to_time="2030-01-01T12:00:00Z"), {}, "to_time"),
])
def test_a_cluster_of_three_members(options, file, dynamic, expected):
    file = {"scope": "shop", "restapi": {"connect_address": "10.0.0.1:8008"}, "postgresql": {}} | file
    found = differences({"members": ["a", "b", "c"], "options": options}, file, {"synchronous_mode": "quorum"} | rules("all") | dynamic, HOST)
    assert [expected in line for line in found] == [True] if expected else not found, found
