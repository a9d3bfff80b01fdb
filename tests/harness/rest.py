"""An HTTP client for the REST API of an agent, the gateway of etcd and Prometheus endpoints."""

import base64
import http.client
import json
import ssl
import urllib.error
import urllib.request
from dataclasses import dataclass, field
from typing import Any


class UnexpectedStatus(AssertionError):
    """A response has a different status code than the caller expected."""


@dataclass(frozen=True)
class Response:
    request: str
    status: int
    text: str

    def json(self) -> Any:
        return json.loads(self.text)

    def expect(self, *statuses: int) -> "Response":
        if self.status not in statuses:
            raise UnexpectedStatus(f"{self.request} returned {self.status} instead of {statuses}: {self.text}")
        return self


@dataclass
class RestClient:
    address: str
    port: int
    # User name and password for basic authentication.
    credentials: tuple[str, str] | None = None
    tls: ssl.SSLContext | None = None
    headers: dict[str, str] = field(default_factory=dict)

    @property
    def url(self) -> str:
        return f"{'https' if self.tls else 'http'}://{self.address}:{self.port}"

    def request(self, method: str, path: str, body: object = None, timeout: float = 120) -> Response:
        """Sends one request and returns the response, whatever its status.

        Raises `OSError` if there is none. Like pgherd's own clients, it counts the stand-in of a
        dead agent as no response, except for a health check that succeeds.
        """
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.url + path, data, self.headers, method=method)
        if self.credentials:
            request.add_header("Authorization", f"Basic {base64.b64encode(':'.join(self.credentials).encode()).decode()}")
        description = f"{method} {request.full_url}"
        try:
            try:
                response = urllib.request.urlopen(request, timeout=timeout, context=self.tls)
            except urllib.error.HTTPError as error:
                response = error
            with response:
                if response.status != 200 and "X-Pgherd-Stand-In" in response.headers:
                    raise ConnectionError(f"{description}: the agent is not running")
                return Response(description, response.status, response.read().decode())
        except http.client.HTTPException as error:
            raise ConnectionError(f"{description}: {error!r}") from error

    def get(self, path: str, timeout: float = 2) -> Response:
        return self.request("GET", path, timeout=timeout)

    def post(self, path: str, body: object, timeout: float = 120) -> Response:
        return self.request("POST", path, body, timeout)

    def healthy(self, path: str) -> bool:
        """Runs a health check as a load balancer does: anything but a timely 200 is a failure."""
        try:
            return self.get(path).status == 200
        except OSError:
            return False

    def metrics(self) -> dict[str, float]:
        """Returns all samples, keyed by metric name and labels as the server prints them."""
        lines = self.get("/metrics", timeout=5).expect(200).text.splitlines()
        samples = (line.rsplit(" ", 1) for line in lines if line and not line.startswith("#"))
        return {series: float(value) for series, value in samples}

    def metric(self, name: str) -> float:
        """Returns the first sample of a metric, whatever its labels."""
        values = [value for series, value in self.metrics().items() if series.partition("{")[0] == name]
        assert values, f"{self.url} does not export {name}"
        return values[0]
