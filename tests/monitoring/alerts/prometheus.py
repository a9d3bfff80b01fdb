"""A Prometheus server with the configuration of config/prometheus, whose `for` durations are shortened."""

import json
import re
import time
import urllib.parse
from pathlib import Path
from typing import Any, Self

import yaml

from harness.cluster import Cluster
from harness.host import free_port
from harness.paths import REPOSITORY
from harness.processes import spawn
from harness.rest import RestClient
from harness.wait import wait_until

ALERT_TIMEOUT = 180


def shorten_duration(match: re.Match[str]) -> str:
    """One sixth of the duration, and at most 30 seconds."""
    seconds = int(match["number"]) * {"s": 1, "m": 60, "h": 3600}[match["unit"]]
    return f"for: {min(seconds // 6, 30)}s"


class Prometheus:
    def __init__(self, cluster: Cluster, ca_file: Path) -> None:
        self._home = cluster.home
        self._rest = RestClient("127.0.0.1", free_port())
        rules = (REPOSITORY / "config/prometheus/alerts.yml").read_text()
        rules, count = re.subn(r"\bfor: (?P<number>\d+)(?P<unit>[smh])\b", shorten_duration, rules)
        assert count, "the rules have no `for` durations"
        (self._home / "alerts.yml").write_text(rules)
        config = yaml.safe_load((REPOSITORY / "config/prometheus/prometheus.yml").read_text())
        config["global"] = {"scrape_interval": "1s", "evaluation_interval": "1s"}
        tls = {"tls_config": {"ca_file": str(ca_file)}}
        sources = [{"url": f"https://{node.address}:{node.rest.port}/targets", "refresh_interval": "1s", **tls} for node in cluster.nodes]
        config["scrape_configs"][0] |= {"http_sd_configs": sources, **tls}
        # JSON is valid YAML.
        (self._home / "prometheus.yml").write_text(json.dumps(config))

    def __enter__(self) -> Self:
        command = [
            "prometheus",
            f"--config.file={self._home}/prometheus.yml",
            f"--storage.tsdb.path={self._home}/prometheus",
            f"--web.listen-address={self._rest.address}:{self._rest.port}",
        ]
        self._process = spawn(command, self._home / "prometheus.log")
        return self

    def __exit__(self, *_: object) -> None:
        self._process.terminate()
        self._process.wait()

    def query(self, query: str, **parameters: object) -> list[Any]:
        path = f"/api/v1/query?{urllib.parse.urlencode({'query': query, **parameters})}"
        return self._rest.get(path, timeout=5).expect(200).json()["data"]["result"]

    def wait_until_firing(self, alert: str) -> None:
        wait_until(f"{alert} fires", lambda: self.query(f'ALERTS{{alertname="{alert}", alertstate="firing"}}'), ALERT_TIMEOUT, 0.2)

    def wait_until_resolved(self, ignored: str = "") -> None:
        """Waits until no alert is pending or firing."""

        def resolved() -> bool:
            active = {series["metric"]["alertname"] for series in self.query("ALERTS")}
            assert active <= {ignored}, f"active alerts: {active}"
            return True

        wait_until("all alerts are resolved", resolved, ALERT_TIMEOUT, 0.2)

    def fired_since(self, since: float) -> set[str]:
        """The names of the alerts that have fired since a Unix time."""
        now = time.time()
        result = self.query(f'max_over_time(ALERTS{{alertstate="firing"}}[{int((now - since) * 1000)}ms])', time=now)
        return {series["metric"]["alertname"] for series in result}
