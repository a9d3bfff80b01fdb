"""The Helm chart and the plain manifests. Without a kubelet, the test does the work of starting a Pod."""

import base64
import dataclasses
import json
import os
import re
import subprocess

import pytest
import yaml
from psycopg.conninfo import make_conninfo

from harness.clients import query_value
from harness.config import PASSWORD
from harness.init_cluster import MEMORY, InitCluster
from harness.kubernetes import Namespace, Pod, manifests
from harness.network import Network
from harness.paths import REPOSITORY
from harness.processes import unprivileged
from harness.products import postgres_bin_dir
from harness.wait import wait_until

from .kubernetes import KubernetesCluster


def chart(namespace, values="", server=None):
    """With a server, the templates can look up the objects of a running release."""
    command = [os.environ["PGHERD_TEST_HELM"], "template", "demo", REPOSITORY / "config/helm", "--namespace", namespace, "--set", f"image=pgherd,{values}"]
    environment = dict(os.environ)
    if server:
        command += ["--dry-run=server", "--take-ownership", "--kube-apiserver", server.rest.url, "--kube-ca-file", server.ca_file]
        environment |= {"KUBECONFIG": os.devnull, "HELM_KUBETOKEN": server.rest.headers["Authorization"].split()[1]}
    result = subprocess.run(command, check=False, capture_output=True, text=True, timeout=60, env=environment)
    assert result.returncode == 0, result.stderr
    return list(yaml.safe_load_all(result.stdout))


def find(documents, kind, name="demo"):
    (found,) = (it for it in documents if (it["kind"], it["metadata"]["name"]) == (kind, name))
    return found


def container_environment(container, fields, secret):
    environment = {}
    for variable in container["env"]:
        match variable:
            case {"value": value}:
                value = re.sub(r"\$\((\w+)\)", lambda reference: environment[reference[1]], value)
            case {"valueFrom": {"fieldRef": {"fieldPath": path}}}:
                value = fields[path]
            case {"valueFrom": {"secretKeyRef": {"key": key}}}:
                value = secret.get(key, PASSWORD)
            case _:
                raise AssertionError(f"unsupported variable {variable}")
        environment[variable["name"]] = value
    return environment


class StatefulSetPod(Pod):
    def __init__(self, cluster, name, product, host):
        super().__init__(cluster, f"demo-{int(name.removeprefix('n')) - 1}", product, host)


class RoleCluster(KubernetesCluster):
    """Agents and clients have only the rights of the chart's Role."""

    scope = "demo"
    node_type = StatefulSetPod

    def create_objects(self):
        for document in manifests("rbac"):
            self.namespace.create(document)
        for pod in self.pods:
            pod.create()


class SampleCluster(RoleCluster):

    def render(self):
        return manifests()

    def create_objects(self):
        self.documents = self.render()
        for document in self.documents:
            self.namespace.create(document)
        # What the StatefulSet controller would create.
        template = find(self.documents, "StatefulSet")["spec"]["template"]
        claims = [{"name": "data", "persistentVolumeClaim": {"claimName": "data-demo-0"}}]
        spec = template["spec"] | {"volumes": template["spec"]["volumes"] + claims}
        self.namespace.create({"apiVersion": "v1", "kind": "Pod", "metadata": template["metadata"] | {"name": self.nodes[0].name}, "spec": spec})

    def secret(self, name):
        return {key: base64.b64decode(value).decode() for key, value in self.namespace.get(f"secrets/{name}").get("data", {}).items()}

    def start_pod(self, pgherd):
        (pod,) = self.nodes
        (container,) = find(self.documents, "StatefulSet")["spec"]["template"]["spec"]["containers"]
        pod.config_file.write_text(find(self.documents, "ConfigMap", "demo-pgherd")["data"]["pgherd.yml"])
        fields = {"metadata.name": pod.name, "metadata.namespace": self.namespace.name, "status.podIP": pod.address}
        environment = container_environment(container, fields, self.secret("demo-passwords"))
        # The Pod shares this machine's ports and file system.
        for section, port in (("RESTAPI", pod.rest.port), ("POSTGRESQL", pod.port)):
            environment |= {f"PATRONI_{section}_{key}": f"{pod.address}:{port}" for key in ("LISTEN", "CONNECT_ADDRESS")}
        for key, path in (("DATA_DIR", pod.data_dir), ("PGPASS", pod.home / "pgpass"), ("BIN_DIR", postgres_bin_dir())):
            environment[f"PATRONI_POSTGRESQL_{key}"] = path
        binary = ["env", *(f"{name}={value}" for name, value in environment.items()), *pgherd.cli]

        check = subprocess.run(pod.in_container(unprivileged([*binary, "check", pod.config_file])), check=False, capture_output=True, text=True, timeout=60)
        assert check.returncode == 0, check

        pod.product = dataclasses.replace(pgherd, agent=[*binary, "run"])
        pod.start()
        for probe in ("livenessProbe", "readinessProbe"):
            wait_until(probe, lambda: pod.rest.healthy(container[probe]["httpGet"]["path"]))
        return pod


class ChartCluster(SampleCluster):
    def render(self):
        return chart(self.namespace.name, "resources.limits.memory=" + MEMORY.replace("B", "i"))


class TestManifests:
    store = "configmaps"

    @pytest.mark.smoke
    def test_the_role_can_change_only_the_objects_of_its_cluster(self, class_dir, server, pgherd, patroni):
        cluster = RoleCluster(class_dir / "neighbors", server, pgherd, patroni, products=[pgherd])
        namespace = cluster.namespace
        account = server.client({"Authorization": f"Bearer {cluster.token}", "Content-Type": "application/merge-patch+json"})
        # kubectl scale does not update the Role.
        own = ["pods/demo-15", *(f"configmaps/demo-{name}" for name in ("leader", "config", "sync", "failover"))]
        others = ["pods/other-0", "pods/demo-1-0", "configmaps/other-leader", "configmaps/other-config", "configmaps/demo-pgherd"]
        for kind, name in (path.split("/") for path in own + others):
            content = {"kind": "Pod", "spec": {"serviceAccountName": "demo", "containers": [{"name": "postgres", "image": "unused"}]}}
            namespace.create({"apiVersion": "v1", "metadata": {"name": name}} | (content if kind == "pods" else {"kind": "ConfigMap"}))

        def patch(path):
            return account.request("PATCH", namespace.path(path), {"metadata": {"annotations": {"changed": "yes"}}}).status

        wait_until("the Role is in effect", lambda: patch("pods/demo-0") == 200)
        assert {path: patch(path) for path in own + others} == dict.fromkeys(own, 200) | dict.fromkeys(others, 403)
        for path in ("configmaps/other-leader", "configmaps?fieldSelector=metadata.name%3Dother-leader"):
            account.request("DELETE", namespace.path(path)).expect(403)

    def test_the_role_suffices_for_a_switchover_and_a_configuration_change(self, class_dir, server, pgherd, patroni):
        denied = server.forbidden_requests()
        with RoleCluster(class_dir / "role", server, pgherd, patroni, products=[pgherd] * 2) as cluster:
            cluster.bootstrap()
            cluster.run("pgherd", "edit-config", "-s", "synchronous_mode=true", "--force")
            standby = cluster.wait_for_synchronous_standby()
            cluster.run("pgherd", "switchover", "--candidate", standby.name, "--force")
            cluster.wait_settled(standby)
            wait_until("the labels follow", lambda: cluster.assert_published(standby) or True)
        assert server.forbidden_requests() == denied

    def test_the_role_includes_the_pods_that_an_upgrade_adds_or_removes(self, server):
        def pods(documents):
            return {name for rule in find(documents, "Role")["rules"] if rule["resources"] == ["pods"] for name in rule.get("resourceNames", [])}

        namespace = Namespace(server, "large")
        documents = chart(namespace.name, "replicas=20")
        for document in (find(documents, "StatefulSet"), find(documents, "Secret", "demo-passwords")):
            namespace.create(document)
        assert pods(documents) == pods(chart(namespace.name, "replicas=3", server)) == {f"demo-{number}" for number in range(20)}

    def test_state_directory_is_on_the_volume(self):
        spec = find(manifests(), "StatefulSet")["spec"]
        (claim,) = spec["volumeClaimTemplates"]
        (mount,) = (mount for mount in spec["template"]["spec"]["containers"][0]["volumeMounts"] if mount["name"] == claim["metadata"]["name"])
        configuration = yaml.safe_load(find(manifests(), "ConfigMap", "demo-pgherd")["data"]["pgherd.yml"])
        assert configuration["postgresql"]["data_dir"].startswith(f"{mount['mountPath']}/")

    def test_pod_becomes_the_primary(self, class_dir, server, pgherd, patroni):
        with SampleCluster(class_dir / "sample", server, pgherd, patroni, products=[pgherd]) as cluster:
            denied = server.forbidden_requests()
            pod = cluster.start_pod(pgherd)
            selectors = {service["metadata"]["name"]: service["spec"]["selector"] for service in manifests("services")}

            def selecting_services():
                return {name for name, selector in selectors.items() if selector.items() <= pod.labels().items()}

            wait_until("the Services select the primary", lambda: selecting_services() == {"demo-primary", "demo-pods"})
            assert cluster.leader() is pod
            assert server.forbidden_requests() == denied

    @pytest.mark.smoke
    def test_the_chart_creates_what_init_does(self, class_dir, server, pgherd, patroni):
        with ChartCluster(class_dir / "chart", server, pgherd, patroni, products=[pgherd]) as cluster:
            pod, secret = cluster.start_pod(pgherd), cluster.secret("demo-app")
            (class_dir / "app.crt").write_text(secret["ca.crt"])
            dsn = make_conninfo(secret["uri"], hostaddr=pod.address, port=pod.port, sslmode="verify-full", sslrootcert=str(class_dir / "app.crt"))
            assert query_value(dsn, "SELECT current_database()") == "app"

            with Network() as network, InitCluster(class_dir / "init", pgherd, 3, network) as servers:
                expected = servers.node_config(servers.nodes[0])
            del expected["bootstrap"]["dcs"]["postgresql"]["pg_hba"]
            config = yaml.safe_load(pod.config_file.read_text())
            assert (config["bootstrap"], config["log"]) == (expected["bootstrap"], expected["log"])
            # The WAL sizes also depend on this machine's volume.
            memory = {name: value for name, value in expected["postgresql"]["default_parameters"].items() if "wal" not in name}
            assert {name: query_value(dsn, f"SHOW {name}") for name in memory} == memory

    @pytest.mark.smoke
    def test_the_mode_depends_on_the_replicas_and_two_need_a_choice(self):
        def strictness(values):
            dynamic = yaml.safe_load(find(chart("default", values), "ConfigMap", "demo-pgherd")["data"]["pgherd.yml"])["bootstrap"]["dcs"]
            return dynamic.get("synchronous_mode_strict"), dynamic.get("pgherd_pending_strict")

        assert strictness("replicas=1") == (None, True)
        assert strictness("replicas=2,withoutStandby=wait") == (True, None)
        assert strictness("replicas=2,withoutStandby=continue") == (False, None)
        with pytest.raises(AssertionError, match="withoutStandby"):
            strictness("replicas=2")

    @pytest.mark.smoke
    @pytest.mark.parametrize("section", ["backup", "fromBackup"])
    def test_secrets_of_a_repository_stay_out_of_the_config_map(self, section):
        repository = f"{section}.repository=s3://bucket/demo,{section}.options."
        assert find(chart("default", f"{repository}repo1-s3-key-type=auto"), "ConfigMap", "demo-pgherd")
        for option in ["repo1-cipher-pass", "repo1-s3-key-secret", "repo2-s3-token", "repo1-azure-key"]:
            with pytest.raises(AssertionError, match="backupSecret"):
                chart("default", f"{repository}{option}=secret")

    def test_an_upgrade_keeps_the_mode_unless_the_new_size_needs_a_choice(self, server):
        def hooks(number, running, dynamic, values):
            """Of the Job that applies `withoutStandby`; None if the upgrade is refused."""
            namespace = Namespace(server, f"release{number}")
            documents = chart(namespace.name, f"replicas={running},withoutStandby=wait")
            file = find(documents, "ConfigMap", "demo-pgherd")
            config = {"synchronous_mode": "quorum", "postgresql": yaml.safe_load(file["data"]["pgherd.yml"])["bootstrap"]["dcs"]["postgresql"], **dynamic}
            state = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "demo-config", "annotations": {"config": json.dumps(config)}}}
            for document in (file, state, find(documents, "StatefulSet"), find(documents, "Secret", "demo-passwords")):
                namespace.create(document)
            try:
                return find(chart(namespace.name, values, server), "Job", "demo-parameters")["metadata"]["annotations"]["helm.sh/hook"]
            except AssertionError as error:
                if "withoutStandby" not in str(error):
                    raise
                return None

        strict, pending = {"synchronous_mode_strict": True}, {"pgherd_pending_strict": True}
        keeps, applies = "pre-rollback", "pre-rollback,pre-upgrade,post-install"
        for number, (running, dynamic, values, expected) in enumerate([
            (2, {}, "replicas=2", keeps),
            (3, {}, "replicas=1", keeps),
            (3, {}, "withoutStandby=wait", applies),
            (3, strict, "replicas=2", keeps),
            (3, strict, "replicas=1", None),
            (3, strict, "replicas=1,withoutStandby=continue", applies),
            (1, pending, "replicas=2", None),
            (1, pending, "replicas=2,withoutStandby=wait", keeps),
            (1, pending, "replicas=2,withoutStandby=continue", applies),
            (1, pending, "replicas=3", keeps),
        ]):
            assert hooks(number, running, dynamic, values) == expected, (running, dynamic, values)

    @pytest.mark.smoke
    @pytest.mark.parametrize("value", ["replica=3", "withoutStandby=yes", "resources.limits.memory=2GB", "database=postgres", "backup.stanza=demo"])
    def test_the_schema_rejects_invalid_values(self, value):
        with pytest.raises(AssertionError, match="schema"):
            chart("default", value)
