"""Access is closed unless the configuration opens it."""

import dataclasses
import subprocess

import psycopg
import pytest
import yaml

from harness.config import PASSWORD, Config
from harness.init_cluster import InitCluster
from harness.network import Network, entered
from harness.network_cluster import NetworkCluster
from harness.node import Node
from harness.paths import REPOSITORY
from harness.processes import unprivileged
from harness.wait import wait_until

SECRET = "wax-seal"
DYNAMIC = {"ttl": 30, "loop_wait": 2, "postgresql": {"parameters": {"archive_command": f"KEY={SECRET} true"}}}
CHANGE = {"postgresql": {"parameters": {"work_mem": "9MB"}}}


class UnprotectedCluster(NetworkCluster):
    allowlist: list[str] | None = None

    def node_config(self, node: Node) -> Config:
        config = super().node_config(node)
        config["restapi"]["allowlist"] = self.allowlist
        return config


@pytest.mark.smoke
def test_a_file_without_credentials_admits_only_the_members_until_it_has_an_allowlist(scratch_dir, pgherd) -> None:
    with Network() as network, UnprotectedCluster(scratch_dir, [pgherd] * 2, DYNAMIC, network) as cluster:
        cluster.start()
        primary = cluster.wait_healthy()
        (standby,) = cluster.others(primary)
        assert SECRET not in primary.rest.get("/config").expect(200).text
        assert "restapi.allowlist" in primary.rest.request("PATCH", "/config", CHANGE).expect(403).text
        assert primary.rest.healthy("/primary")
        with entered(network.namespace(standby.name)):
            assert SECRET in primary.rest.get("/config").text
            assert "only from this host and the members" in cluster.cli("doctor", node=standby).stdout
            cluster.cli("switchover", "--force", node=standby).check_returncode()

        cluster.allowlist = ["0.0.0.0/0"]
        standby.write_config()
        with entered(network.namespace(standby.name)):
            standby.rest.post("/reload", None).expect(202)
        assert SECRET in wait_until("the API is open", lambda: standby.rest.request("PATCH", "/config", CHANGE).expect(200)).text


def test_the_sample_configuration_does_not_serve(scratch_dir, pgherd) -> None:
    config = yaml.safe_load((REPOSITORY / "config/pgherd.yml").read_text())
    config["restapi"]["listen"], config["etcd3"]["hosts"] = "127.0.0.1:8008", ["127.0.0.1:2379"]
    config["postgresql"] |= {"data_dir": str(scratch_dir / "data"), "pgpass": str(scratch_dir / "pgpass")}
    file = scratch_dir / "sample.yml"
    file.write_text(yaml.safe_dump(config))
    with Network() as network:
        network.add_host("sample", 1)
        for command in ("run", "check"):
            arguments = network.command("sample", unprivileged([*pgherd.cli, command, file]))
            result = subprocess.run(arguments, check=False, capture_output=True, text=True, timeout=20)
            assert result.returncode == 1 and "sample password" in result.stderr, result


def test_a_new_cluster_requires_tls_and_keeps_other_roles_out_of_its_database(scratch_dir, pgherd) -> None:
    with Network() as network, InitCluster(scratch_dir, pgherd, 2, network, ["--database", "shop"]) as cluster:
        cluster.start()
        primary = cluster.wait_healthy()
        primary.query(f"CREATE ROLE other LOGIN PASSWORD '{PASSWORD}'")
        login = cluster.node_config(primary)["postgresql"]["authentication"]["application"]
        application = {"host": primary.address, "dbname": "shop", "user": "shop", "password": login["password"]}
        assert primary.scalar("SELECT current_user", **application) == "shop"
        with pytest.raises(psycopg.OperationalError, match="no encryption"):
            primary.connect(**application, sslmode="disable")
        with pytest.raises(psycopg.OperationalError, match="CONNECT privilege"):
            primary.connect(**application | {"user": "other", "password": PASSWORD})
        assert "hostssl" in cluster.cli("edit-config", "--force", "-p", "ssl=off").stderr

        encrypted = cluster.rest_with_credentials(primary)
        encrypted.post("/reload", None).expect(202)
        assert "https" in dataclasses.replace(encrypted, tls=None).post("/reload", None).expect(403).text

        rules = cluster.json_key("config")["postgresql"]["pg_hba"]
        encrypted.request("PATCH", "/config", {"postgresql": {"pg_hba": [*rules, f"host all reports all {SECRET}"]}}).expect(200)
        wait_until("the rule is rejected", lambda: "invalid authentication method" in primary.log_file.read_text())
        assert SECRET not in primary.log_file.read_text() + primary.rest.get("/patroni").text
