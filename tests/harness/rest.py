"""An HTTP client for the REST API of an agent, the gateway of etcd and Prometheus endpoints."""

import base64
import http.client
import json
import ssl
import urllib.request
from dataclasses import dataclass, field
from typing import Any


class UnexpectedStatus(AssertionError):
    """A response has a different status code than the caller expected."""


@dataclass(frozen=True)
class Response:
    request: str
    status: int
    headers: http.client.HTTPMessage
    text: str

    @property
    def is_from_stand_in(self) -> bool:
        """Whether the stand-in of a dead agent has responded."""
        return "X-Pgherd-Stand-In" in self.headers

    def json(self) -> Any:
        return json.loads(self.text)

    def expect(self, *statuses: int) -> "Response":
        if self.status not in statuses:
            raise UnexpectedStatus(f"{self.request} returned {self.status} instead of {statuses}: {self.text}")
        return self


def unverified_tls() -> ssl.SSLContext:
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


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

        Raises `OSError` if the connection fails before the response is complete.
        """
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.url + path, data, self.headers, method=method)
        if self.credentials:
            request.add_header("Authorization", f"Basic {base64.b64encode(':'.join(self.credentials).encode()).decode()}")
        description = f"{method} {request.full_url}"
        # The default opener would follow redirects, use proxies and raise on error statuses.
        opener = urllib.request.OpenerDirector()
        opener.add_handler(urllib.request.HTTPSHandler(context=self.tls) if self.tls else urllib.request.HTTPHandler())
        try:
            with opener.open(request, timeout=timeout) as response:
                return Response(description, response.status, response.headers, response.read().decode())
        except http.client.IncompleteRead as error:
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
