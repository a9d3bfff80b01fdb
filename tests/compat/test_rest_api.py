"""Scripts and operators get the same results from the REST APIs of pgherd and Patroni."""

import json

import pytest

from harness.wait import wait_until


def patch(node, change):
    return node.rest.request("PATCH", "/config", change).expect(200)


def test_json_is_formatted_alike(cluster):
    leader, theirs, ours = cluster.nodes
    text = patch(ours, {"failsafe_mode": True, "note": "Zürich 😀 \x7f\n"}).text
    for node in cluster.nodes:
        wait_until(f"the same configuration on {node}", lambda: node.rest.get("/config").text == text)
        wait_until(f"the failsafe members on {node}", lambda: node.rest.healthy("/failsafe"))
        for path in ("/", "/replica", "/patroni", "/cluster", "/history", "/failsafe"):
            response = node.rest.get(path)
            assert response.text == json.dumps(response.json()), f"{path} of {node}"
    assert patch(leader, {"failsafe_mode": True}).text == text
    expected, actual = (list(node.rest.get("/patroni").json()) for node in (theirs, ours))
    assert [key for key in actual if key in expected] == expected
    expected, actual = (list(node.rest.get("/cluster").json()["members"][1]) for node in (theirs, ours))
    assert [key for key in actual if key in expected] == expected
    patch(ours, {"failsafe_mode": None, "note": None})


@pytest.mark.parametrize("index", [0, 2], ids=["patroni_leader", "pgherd_leader"])
def test_harmless_invalid_values_have_the_same_effect(cluster, index):
    leader = cluster.nodes[index]
    cluster.make_leader(leader)

    def wait_for(standbys, ttl):
        wait_until(f"{standbys} synchronous standbys", lambda: len(cluster.synchronous_standbys()) == standbys)
        for node in cluster.nodes:
            key = cluster.key_path(f"members/{node.name}")
            wait_until(f"a lease of {ttl} s on {node}", lambda: int(cluster.etcd.lease(key).get("grantedTTL", 0)) == ttl)

    patch(leader, {"synchronous_mode": True, "synchronous_node_count": 2, "ttl": 25.6})
    wait_for(2, 25)
    change = {"synchronous_node_count": 0, "ttl": 0, "primary_stop_timeout": -1, "standby_cluster": {"host": "", "port": 0}, "ignore_slots": {}}
    assert change.items() <= patch(leader, change).json().items()
    wait_for(1, 20)
    cluster.wait_settled(leader)
    assert not leader.scalar("SELECT pg_is_in_recovery()")
    patch(leader, dict.fromkeys([*change, "synchronous_mode"]) | {"ttl": 20})
    wait_for(0, 20)
