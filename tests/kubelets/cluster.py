"""A Kubernetes cluster with real kubelets, and the release `demo` in one of its namespaces."""

import base64
import contextlib
import json
import os
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

from psycopg.conninfo import make_conninfo

from harness.clients import Pacing, Target, Writer, create_ledger, longest_gap, missing_rows, query_value
from harness.network import entered
from harness.paths import REPOSITORY
from harness.wait import wait_until
from manual import pages

PAGE = "docs/operate/kubernetes.md"
CONTROL_ADDRESS = "10.1.0.10"
IMAGE = "localhost/pgherd"
# Only an idle machine can verify a limit for the write downtime.
WRITES_WITHIN = float(os.environ.get("PGHERD_TEST_WRITES_WITHIN_S", "inf"))


def run(*command: object, cwd: Path = REPOSITORY, **variables: object) -> str:
    environment = os.environ | {name: str(value) for name, value in variables.items()}
    result = subprocess.run([str(it) for it in command], cwd=cwd, env=environment, input="", capture_output=True, text=True, check=False, timeout=1200)
    assert result.returncode == 0, f"{command}: {result.stdout[-3000:]}{result.stderr[-3000:]}"
    return result.stdout.strip()


class Hosts:
    def __init__(self, home: Path) -> None:
        self.home, self.prefix = home, f"kube{os.getpid()}"
        self.control = f"{self.prefix}-control"

    def __call__(self, *arguments: object) -> str:
        return run("sh", Path(__file__).with_name("hosts"), *arguments, KUBE_DIR=self.home, KUBE_PREFIX=self.prefix)


class Release:
    def __init__(self, hosts: Hosts, home: Path) -> None:
        self.hosts, self.home = hosts, home
        (home / "config").symlink_to(REPOSITORY / "config")

    def sh(self, commands: str) -> str:
        path = f"{self.hosts.home}/tools/bin:{Path(os.environ['PGHERD_TEST_HELM']).parent}:{os.environ['PATH']}"
        with entered(self.hosts.control):
            return run("bash", "-ec", commands, cwd=self.home, PATH=path, HOME=self.home, KUBECONFIG=self.hosts.home / "cluster/etc/config")

    def follow(self, section: str, block: int = 0) -> str:
        return self.sh(pages.scripts(PAGE, f"## {section}")[block].replace("REGISTRY/", "localhost/"))

    def upgrade(self, values: str) -> None:
        self.sh(f"helm upgrade demo config/helm --reset-then-reuse-values --set {values} --wait")

    def pgherd(self, arguments: str) -> str:
        return self.sh(f"kubectl exec demo-0 -- pgherd {arguments}")

    def get(self, what: str):
        return json.loads(self.sh(f"kubectl get {what} -o json"))

    def secret(self, name: str) -> dict[str, str]:
        return {key: base64.b64decode(value).decode() for key, value in self.get(f"secret {name}")["data"].items()}

    def primary(self) -> tuple[str, str]:
        """The Pod and its node."""
        pods = self.get("pods -l role=primary")["items"]
        assert len(pods) == 1
        return pods[0]["metadata"]["name"], pods[0]["spec"]["nodeName"]

    def make_primary(self, pod: str) -> None:
        if self.primary()[0] != pod:
            self.pgherd(f"switchover --candidate {pod} --force")
        self.wait_ok()

    def wait_ready(self, count: int = 3) -> None:
        def is_ready(pod) -> bool:
            conditions = {it["type"]: it["status"] for it in pod["status"].get("conditions", [])}
            return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]

        wait_until(f"{count} Pods are ready", lambda: list(map(is_ready, self.get("pods -l cluster-name=demo")["items"])) == [True] * count, 180, 2)

    def wait_ok(self) -> None:
        self.wait_ready()
        wait_until("the status is OK", lambda: "with 2 replicas" in self.pgherd("status"), 120, 2)

    def dsn(self, service: str = "primary") -> str:
        address = self.get(f"service demo-{service}")["spec"]["clusterIP"]
        if not self.sh("kubectl get secret demo-app --ignore-not-found"):
            return make_conninfo(host=address, user="postgres", password=self.secret("demo-passwords")["superuser"])
        secret = self.secret("demo-app")
        (self.home / "ca.crt").write_text(secret["ca.crt"])
        return make_conninfo(secret["uri"], hostaddr=address, sslmode="verify-full", sslrootcert=str(self.home / "ca.crt"), tcp_user_timeout=2000)

    def scalar(self, sql: str, service: str = "primary"):
        with entered(self.hosts.control):
            return query_value(self.dsn(service), sql)

    def assert_has(self, writer: Writer) -> None:
        with entered(self.hosts.control):
            assert not missing_rows(self.dsn(), writer.acks)

    @contextlib.contextmanager
    def writing(self, event: str) -> Iterator[Writer]:
        wait_until("the Service has a primary", lambda: self.scalar("SELECT NOT pg_is_in_recovery()"))
        with entered(self.hosts.control):
            create_ledger(self.dsn())
        with Writer(Target("Service", self.dsn(), self.hosts.control), pacing=Pacing(after_success=0.02, after_failure=0.1), timeout=2) as writer:
            wait_for_commit(writer)
            yield writer
            wait_for_commit(writer)
        self.assert_has(writer)
        before, after = longest_gap(writer.acks)
        print(f"\n{event}: the longest write gap was {after.at - before.at:.1f} s")
        assert after.at - before.at <= WRITES_WITHIN


def wait_for_commit(writer: Writer) -> None:
    since = time.monotonic()
    wait_until("a commit", lambda: any(it.sent_at > since for it in writer.acks_since(since)))
