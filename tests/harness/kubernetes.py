"""A Kubernetes API server without controllers or kubelets, and a cluster that uses it."""

import dataclasses
import json
import os
import secrets
import shutil
import signal
import ssl
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Self

import yaml

from harness.cluster import Cluster
from harness.config import Config
from harness.etcd import Etcd
from harness.host import LOOPBACK, Host
from harness.network import Network
from harness.network_cluster import NetworkCluster, NetworkNode
from harness.node import Node
from harness.paths import REPOSITORY
from harness.processes import Argument, Process, spawn
from harness.products import Product
from harness.rest import RestClient
from harness.wait import wait_until

# The name of the service account in config/kubernetes.
ACCOUNT = "demo"
LABELS = {"application": "pgherd"}
# Mounts the directory $0 where a kubelet mounts the service account, and runs a command.
MOUNT_SERVICE_ACCOUNT = """
set -e
target=/var/run/secrets/kubernetes.io/serviceaccount
mount -t tmpfs -o mode=755 tmpfs /var/run
mkdir -p $target
install -d -o postgres /var/run/postgresql
mount --bind "$0" $target
exec "$@"
"""


def manifests(pattern: str = "*") -> list[Config]:
    files = sorted((REPOSITORY / "config/kubernetes").glob(f"{pattern}.yml"))
    return [document for file in files for document in yaml.safe_load_all(file.read_text())]


class ApiServer:
    name = "apiserver"
    process: Process

    def __init__(self, home: Path, host: Host = LOOPBACK, etcd: Etcd | None = None) -> None:
        self.home, self.host, self.etcd, self.ca_file = home, host, etcd or Etcd(home), home / "ca.crt"
        self._create_certificate("ca")
        self._create_server_certificate("ca")
        self._create_certificate("tokens")
        token = secrets.token_hex()
        (home / "tokens.csv").write_text(f"{token},root,1,system:masters\n")
        rules = [{"level": "Metadata", "userGroups": ["system:serviceaccounts"]}]
        (home / "audit.json").write_text(json.dumps({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "omitStages": ["RequestReceived"], "rules": rules}))
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        self.rest = RestClient(host.address, host.port(6443), tls=ssl.create_default_context(cafile=self.ca_file), headers=headers)

    def __enter__(self) -> Self:
        try:
            self.etcd.start()
            self.start()
            self.wait_ready()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        self.etcd.stop()

    def start(self) -> None:
        self.process = spawn(self.host.command(self._command()), self.home / "apiserver.log", new_session=bool(self.host.prefix))

    def wait_ready(self) -> None:
        wait_until("the API server is ready", lambda: self.rest.healthy("/readyz"), 180, 0.5)

    @property
    def running(self) -> bool:
        return hasattr(self, "process") and self.process.poll() is None

    def kill(self) -> None:
        if self.running:
            self.process.kill()
            self.process.wait()

    def freeze(self) -> None:
        self.process.send_signal(signal.SIGSTOP)

    def thaw(self) -> None:
        self.process.send_signal(signal.SIGCONT)

    def add_ca(self, name: str) -> None:
        self._create_certificate(name)
        self.ca_file.write_text(self.ca_file.read_text() + (self.home / f"{name}.crt").read_text())
        self.rest.tls = ssl.create_default_context(cafile=self.ca_file)

    def restart_with_ca(self, name: str) -> None:
        self._create_server_certificate(name)
        self.kill()
        self.start()
        self.wait_ready()

    def client(self, headers: dict[str, str]) -> RestClient:
        return dataclasses.replace(self.rest, headers=self.rest.headers | headers)

    def forbidden_requests(self) -> set[str]:
        """The requests of service accounts that RBAC has denied."""
        events = map(json.loads, (self.home / "audit.log").read_text().split("\n")[:-1])
        return {f"{event['verb']} {event['requestURI']}" for event in events if event.get("responseStatus", {}).get("code") == 403}

    def _create_server_certificate(self, ca: str) -> None:
        extensions = ["-addext", f"subjectAltName=IP:{self.host.address}", "-addext", "basicConstraints=critical,CA:FALSE"]
        self._create_certificate("apiserver", "-CA", f"{ca}.crt", "-CAkey", f"{ca}.key", *extensions)

    def _command(self) -> list[Argument]:
        home = self.home
        return [
            os.environ["PGHERD_TEST_KUBE_APISERVER"], f"--etcd-servers={','.join(member.rest.url for member in self.etcd.members)}",
            f"--bind-address={self.host.address}", f"--advertise-address={self.host.address}", f"--secure-port={self.rest.port}",
            "--endpoint-reconciler-type=none", "--service-cluster-ip-range=198.51.100.0/24", "--authorization-mode=RBAC",
            f"--tls-cert-file={home}/apiserver.crt", f"--tls-private-key-file={home}/apiserver.key", f"--token-auth-file={home}/tokens.csv",
            f"--service-account-issuer={self.rest.url}", f"--service-account-key-file={home}/tokens.crt",
            f"--service-account-signing-key-file={home}/tokens.key",
            f"--audit-policy-file={home}/audit.json", f"--audit-log-path={home}/audit.log",
        ]

    def _create_certificate(self, name: str, *options: str) -> None:
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-keyout", f"{name}.key"]
        command = ["openssl", "req", "-x509", *key, *options, "-out", f"{name}.crt", "-subj", f"/CN={name}"]
        subprocess.run(command, cwd=self.home, check=True, capture_output=True)


class Namespace:
    """A new namespace, accessed with an administrator's rights."""

    def __init__(self, server: ApiServer, name: str) -> None:
        self.server, self.name = server, name
        server.rest.post("/api/v1/namespaces", {"metadata": {"name": name}}).expect(201)

    def path(self, resource: str, api_version: str = "v1") -> str:
        return f"/{'apis' if '/' in api_version else 'api'}/{api_version}/namespaces/{self.name}/{resource}"

    def create(self, manifest: Config) -> Config:
        """Fails on an unknown field."""
        path = self.path(f"{manifest['kind'].lower()}s", manifest["apiVersion"])
        return self.server.rest.post(f"{path}?fieldValidation=Strict", manifest).expect(201).json()

    def get(self, resource: str) -> Config:
        """Returns an empty dictionary if the object does not exist."""
        response = self.server.rest.get(self.path(resource), timeout=10).expect(200, 404)
        return response.json() if response.status == 200 else {}

    def patch(self, resource: str, change: Config) -> None:
        self.server.client({"Content-Type": "application/merge-patch+json"}).request("PATCH", self.path(resource), change).expect(200)

    def delete(self, resource: str) -> None:
        self.server.rest.request("DELETE", self.path(resource)).expect(200)


class Pod(Node):
    """A member whose agent finds the API server and its token as it does in a container."""

    cluster: "PodCluster"
    # Set by bind_token().
    _account_dir: Path | None = None

    @property
    def pod_ip(self) -> str:
        """Endpoints reject loopback addresses. Nothing connects to their substitute."""
        return self.address if self.host.prefix else f"192.0.2.{self.cluster.nodes.index(self) + 1}"

    def in_container(self, command: Sequence[Argument]) -> list[Argument]:
        environment = [f"KUBERNETES_SERVICE_HOST={self.cluster.server.rest.address}", f"KUBERNETES_SERVICE_PORT={self.cluster.server.rest.port}"]
        return ["unshare", "--mount", "sh", "-c", MOUNT_SERVICE_ACCOUNT, self._account_dir or self.cluster.account_dir, "env", *environment, *command]

    def create(self) -> None:
        metadata = {"name": self.name, "labels": LABELS | {"cluster-name": self.cluster.scope}}
        spec = {"serviceAccountName": ACCOUNT, "nodeName": f"host-{self.name}", "containers": [{"name": "postgres", "image": "unused"}]}
        self.cluster.namespace.create({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
        self.cluster.namespace.patch(f"pods/{self.name}/status", {"status": {"podIP": self.pod_ip}})

    def bind_token(self) -> None:
        """Gives the next agent a token that the deletion of its Pod revokes, as a kubelet does."""
        self._account_dir = self.home / "serviceaccount"
        shutil.copytree(self.cluster.account_dir, self._account_dir)
        (self._account_dir / "token").write_text(self.cluster.token_bound_to("Pod", self.name))

    def agent_command(self) -> list[Argument]:
        return self.in_container(super().agent_command())

    def labels(self) -> dict[str, str]:
        return self.cluster.namespace.get(f"pods/{self.name}")["metadata"]["labels"]


class PodCluster(Cluster):
    """Agents and clients have only rights that the operators for Patroni grant.

    The clients run outside the Pods, and use a kubeconfig file.
    """

    node_type: type[Node] = Pod
    server: ApiServer
    # The objects that hold the cluster state: configmaps or endpoints.
    kind = "configmaps"

    @property
    def pods(self) -> list[Pod]:
        return [node for node in self.nodes if isinstance(node, Pod)]

    def create_namespace(self, name: str) -> None:
        self.namespace = Namespace(self.server, name)
        self.account_dir, self.kubeconfig = self.home / "serviceaccount", self.home / "kubeconfig"
        self.account_dir.mkdir()
        (self.account_dir / "ca.crt").write_text(self.server.ca_file.read_text())
        (self.account_dir / "namespace").write_text(self.namespace.name)
        self.create_objects()
        self.issue_token("first-token")

    def outside_pod(self, command: Sequence[Argument]) -> list[Argument]:
        return ["env", "-u", "KUBERNETES_SERVICE_HOST", "-u", "KUBERNETES_SERVICE_PORT", f"KUBECONFIG={self.kubeconfig}", *command]

    def create_objects(self) -> None:
        for manifest in manifests("rbac"):
            if manifest["kind"] == "Role":
                common = ["get", "list", "watch", "patch"]
                rights = {"pods": common, self.kind: [*common, "create", "deletecollection"]}
                rights |= {"services": ["create"]} if self.kind == "endpoints" else {}
                manifest["rules"] = [{"apiGroups": [""], "resources": [resource], "verbs": verbs} for resource, verbs in rights.items()]
            self.namespace.create(manifest)
        for node in self.pods:
            node.create()

    def token_bound_to(self, kind: str, name: str) -> str:
        request = {"spec": {"expirationSeconds": 7200, "boundObjectRef": {"apiVersion": "v1", "kind": kind, "name": name}}}
        return self.server.rest.post(self.namespace.path(f"serviceaccounts/{ACCOUNT}/token"), request).expect(201).json()["status"]["token"]

    def issue_token(self, secret: str) -> None:
        """Replaces the token file as a kubelet does. Deleting `secret` revokes the new token."""
        self.namespace.create({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": secret}})
        self.token = self.token_bound_to("Secret", secret)
        (self.account_dir / "token.new").write_text(self.token)
        (self.account_dir / "token.new").rename(self.account_dir / "token")
        self.kubeconfig.write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "clusters": [{"name": "test", "cluster": {"server": self.server.rest.url, "certificate-authority": str(self.server.ca_file)}}],
            "users": [{"name": "test", "user": {"token": self.token}}],
        }))

    def dcs_config(self, node: Node) -> Config:
        section: Config = {"namespace": self.namespace.name, "labels": LABELS, "context": "test"}
        if self.kind == "endpoints":
            section |= {"use_endpoints": True, "ports": [{"name": "postgresql", "port": node.port}]}
        return {"kubernetes": section}

    def resource(self, name: str) -> str:
        """The path of the object `leader`, `config`, `sync` or `failover`."""
        return f"endpoints/{self.scope}" if (self.kind, name) == ("endpoints", "leader") else f"{self.kind}/{self.scope}-{name}"

    def annotations(self, resource: str) -> dict[str, str]:
        return self.namespace.get(resource).get("metadata", {}).get("annotations", {})

    def key(self, name: str) -> str | None:
        """The value that the key would have in etcd."""
        if name.startswith("members/"):
            return self.annotations(f"pods/{name.removeprefix('members/')}").get("status")
        if name in ("sync", "failover"):
            fields = ("leader", "sync_standby", "quorum", "member", "scheduled_at")
            return json.dumps({field: value for field, value in self.annotations(self.resource(name)).items() if field in fields})
        return self.annotations(self.resource("config" if name in ("config", "history", "initialize") else "leader")).get(name)

    def renewal(self) -> str | None:
        return self.key("renewTime")

    def assert_published(self, leader: Pod) -> None:
        roles = {node: node.labels().get("role") for node in self.pods}
        assert roles == {node: "primary" if node is leader else "replica" for node in self.pods}, f"role labels: {roles}"
        if self.kind == "endpoints":
            subsets = self.namespace.get(self.resource("leader")).get("subsets", [])
            addresses = [(entry["ip"], entry.get("nodeName"), entry.get("targetRef", {}).get("name")) for subset in subsets for entry in subset["addresses"]]
            assert addresses == [(leader.pod_ip, f"host-{leader.name}", leader.name)], f"subsets: {subsets}"
            assert subsets[0]["ports"] == [{"name": "postgresql", "port": leader.port, "protocol": "TCP"}], f"subsets: {subsets}"


class NetworkPod(Pod, NetworkNode):
    cluster: "PodNetworkCluster"


class PodNetworkCluster(PodCluster, NetworkCluster):
    """The API server has its own host, and is the only client of `etcd`."""

    node_type: type[NetworkNode] = NetworkPod

    def __init__(self, home: Path, products: Sequence[Product], dynamic: Config, network: Network, etcd_members: int = 1) -> None:
        super().__init__(home, products, dynamic, network, etcd_members)
        self.server = ApiServer(home, self.add_host(ApiServer.name, 100), self.etcd)

    @property
    def dcs_hosts(self) -> list[str]:
        return [self.server.name]

    def start_dcs(self) -> None:
        super().start_dcs()
        self.server.start()
        self.server.wait_ready()
        self.create_namespace(self.scope)

    def stop_dcs(self) -> None:
        self.server.kill()
        super().stop_dcs()

    def cli_command(self, node: Node) -> Sequence[Argument]:
        return self.outside_pod(node.product.cli)
