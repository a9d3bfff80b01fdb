"""A SeaweedFS server with one bucket, behind HTTPS."""

import contextlib
import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

from harness.config import Config
from harness.host import free_port
from harness.processes import spawn
from harness.wait import wait_until

SECRET = "secret-of-the-bucket"


@contextlib.contextmanager
def s3_repository(home: Path, address: str = "127.0.0.1") -> Iterator[Config]:
    """Yields the section `backup`."""
    home.mkdir(mode=0o755)
    weed, key, certificate, identities = (os.environ["PGHERD_TEST_WEED"], home / "server.key", home / "server.crt", home / "s3.json")
    names = ["-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost"]
    subprocess.run(["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", key, "-out", certificate, *names], check=True, capture_output=True)
    identities.write_text(json.dumps({"identities": [{"name": "test", "credentials": [{"accessKey": "test", "secretKey": SECRET}], "actions": ["Admin"]}]}))
    ports = {f"{service}.port{kind}": free_port() for service in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")}
    options = {
        "ip": address,
        "ip.bind": address,
        "dir": home,
        "master.telemetry": "false",
        "master.volumeSizeLimitMB": 256,
        "volume.max": 100,
        "s3.port.iceberg": 0,
        "s3.config": identities,
        "s3.key.file": key,
        "s3.cert.file": certificate,
    }
    server = spawn([weed, "server", "-s3", *(f"-{name}={value}" for name, value in (options | ports).items())], home / "weed.log")
    try:
        wait_until("SeaweedFS serves S3", lambda: "Start Seaweed S3 API Server" in (home / "weed.log").read_text())
        shell = [weed, "shell", f"-master={address}:{ports['master.port']}.{ports['master.port.grpc']}"]
        subprocess.run(shell, input="s3.bucket.create -name backups\n", text=True, check=True, capture_output=True, timeout=60)
        yield {
            "repository": "s3://backups/test",
            "options": {
                "repo1-s3-endpoint": f"https://localhost:{ports['s3.port']}",
                "repo1-s3-uri-style": "path",
                "repo1-s3-key": "test",
                "repo1-s3-key-secret": SECRET,
                "repo1-storage-ca-file": str(certificate),
            },
        }
    finally:
        server.kill()
        server.wait()
