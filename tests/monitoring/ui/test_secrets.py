"""In a cluster from `pgherd init`, no route shows a secret to a local user without the password. Requires root."""

import json

import pytest

from harness.init_cluster import InitCluster
from harness.network import Network, entered
from harness.rest import RestClient
from harness.wait import wait_until

SECRET = "s3cret-of-the-test"
LDAP_RULE = f"host all alice 127.0.0.1/32 ldap ldapserver=127.0.0.1 ldapbasedn=dc=x ldapbinddn=cn=x ldapbindpasswd={SECRET}"
RADIUS_RULE = f"host all bob 127.0.0.1/32 radius radiusservers=127.0.0.1 radiussecrets={SECRET}"


@pytest.fixture
def cluster(scratch_dir, pgherd):
    with Network() as network, InitCluster(scratch_dir, pgherd, 2, network) as cluster:
        login = cluster.node_config(cluster.nodes[0])["restapi"]["authentication"]
        cluster.credentials = (login["username"], login["password"])
        cluster.start()
        yield cluster


def routes_with_the_secret(node):
    client = RestClient("127.0.0.1", node.rest.port)
    with entered(node.cluster.network.namespace(node.name)):
        paths = [path for path, item in client.get("/openapi.json", timeout=10).json()["paths"].items() if "get" in item and "{" not in path]
        paths += ["/events?limit=1000", "/explain?if=leader-lost"]
        return [path for path in paths if SECRET in client.get(path, timeout=20).text]


def test_secrets_need_the_password(cluster):
    primary = cluster.wait_healthy()
    operator = cluster.rest_with_credentials(primary)
    rules = operator.get("/config", timeout=10).json()["postgresql"]["pg_hba"]

    def patch(**section):
        return operator.request("PATCH", "/config", {"postgresql": section})

    commands = {"archive_mode": "on", "archive_command": f"KEY={SECRET} false", "app.url": f"https://user:{SECRET}@127.0.0.1/"}
    recovery = {"restore_command": f"KEY={SECRET} false"}
    with_secrets = patch(pg_hba=[*rules, LDAP_RULE, RADIUS_RULE], parameters=commands, recovery_conf=recovery).expect(200).json()
    version = cluster.json_key("config_history")["versions"][-1]["version"]
    # A refusal can quote the rejected value.
    assert patch(pg_hba=[LDAP_RULE.replace("alice 127.0.0.1/32", "all all")]).status >= 400
    assert patch(parameters={"work_mem": SECRET}).status >= 400
    patch(parameters={"primary_conninfo": f"password={SECRET}"})
    for node in cluster.nodes:
        wait_until("the command is applied", lambda: SECRET in node.scalar("SELECT boot_val || reset_val FROM pg_settings WHERE name = 'archive_command'"))
    assert [routes_with_the_secret(node) for node in cluster.nodes] == [[], []]

    patch(pg_hba=rules, parameters=dict.fromkeys([*commands, "primary_conninfo"]), recovery_conf=None).expect(200)
    assert [routes_with_the_secret(node) for node in cluster.nodes] == [[], []]
    assert LDAP_RULE in operator.get("/config-history", timeout=10).text
    with entered(cluster.network.namespace(primary.name)):
        assert f"ldapbindpasswd={SECRET}" in cluster.cli("config-history", node=primary).stdout

    operator.post("/config-history", {"revert": version}).expect(200)
    assert cluster.json_key("config") == with_secrets
    with entered(cluster.network.namespace(primary.name)):
        masked = RestClient("127.0.0.1", primary.rest.port).get("/config", timeout=10).expect(200).json()
    assert masked.keys() == with_secrets.keys() and "(redacted)" in json.dumps(masked)
    assert "(redacted)" in operator.request("PUT", "/config", masked).expect(400).text
    assert cluster.json_key("config") == with_secrets
