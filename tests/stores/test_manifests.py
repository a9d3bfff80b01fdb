"""The samples in config/kubernetes. Without a kubelet, the test does the work of starting a Pod."""

import dataclasses
import re
import subprocess

import yaml

from harness.config import PASSWORD
from harness.kubernetes import manifests
from harness.processes import unprivileged
from harness.products import postgres_bin_dir
from harness.wait import wait_until

from .kubernetes import KubernetesCluster


def manifest(kind):
    (found,) = (document for document in manifests() if document["kind"] == kind)
    return found


TEMPLATE = manifest("StatefulSet")["spec"]["template"]
(CONTAINER,) = TEMPLATE["spec"]["containers"]
CONFIGURATION = manifest("ConfigMap")["data"]["pgherd.yml"]


def container_environment(fields):
    environment = {}
    for variable in CONTAINER["env"]:
        match variable:
            case {"value": value}:
                value = re.sub(r"\$\((\w+)\)", lambda reference: environment[reference[1]], value)
            case {"valueFrom": {"fieldRef": {"fieldPath": path}}}:
                value = fields[path]
            case {"valueFrom": {"secretKeyRef": _}}:
                value = PASSWORD
            case _:
                raise AssertionError(f"unsupported variable {variable}")
        environment[variable["name"]] = value
    return environment


class SampleCluster(KubernetesCluster):
    scope = "demo"

    def create_objects(self):
        for document in manifests():
            self.namespace.create(document)
        # What the StatefulSet controller would create.
        claims = [{"name": "data", "persistentVolumeClaim": {"claimName": "data-demo-0"}}]
        spec = TEMPLATE["spec"] | {"volumes": TEMPLATE["spec"]["volumes"] + claims}
        self.namespace.create({"apiVersion": "v1", "kind": "Pod", "metadata": TEMPLATE["metadata"] | {"name": self.nodes[0].name}, "spec": spec})


class TestManifests:
    store = "configmaps"

    def test_role_has_only_the_rights_that_operators_grant(self):
        rights = {resource: set(rule["verbs"]) for rule in manifest("Role")["rules"] for resource in rule["resources"]}
        common = {"get", "list", "watch", "patch"}
        assert rights == {"pods": common, "configmaps": common | {"create", "deletecollection"}}

    def test_state_directory_is_on_the_volume(self):
        (claim,) = manifest("StatefulSet")["spec"]["volumeClaimTemplates"]
        (mount,) = (mount for mount in CONTAINER["volumeMounts"] if mount["name"] == claim["metadata"]["name"])
        assert yaml.safe_load(CONFIGURATION)["postgresql"]["data_dir"].startswith(f"{mount['mountPath']}/")

    def test_pod_becomes_the_primary(self, class_dir, server, pgherd, patroni):
        with SampleCluster(class_dir / "sample", server, pgherd, patroni, products=[pgherd]) as cluster:
            (pod,) = cluster.nodes
            pod.config_file.write_text(CONFIGURATION)
            environment = container_environment({"metadata.name": pod.name, "metadata.namespace": cluster.namespace.name, "status.podIP": pod.address})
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
                wait_until(probe, lambda: pod.rest.healthy(CONTAINER[probe]["httpGet"]["path"]))
            selectors = {service["metadata"]["name"]: service["spec"]["selector"] for service in manifests("services")}

            def selecting_services():
                return {name for name, selector in selectors.items() if selector.items() <= pod.labels().items()}

            wait_until("the Services select the primary", lambda: selecting_services() == {"demo-primary", "demo-pods"})
            assert cluster.leader() is pod
            assert server.forbidden_requests() == set()
