"""`pgherd query` in a cluster with the certificates of `init`."""

import subprocess

import pytest

from .variants import variants


@variants("witness", witness_pg15=pytest.mark.smoke)
def test_the_certificate_of_the_server_is_verified(cluster) -> None:
    primary = cluster.bootstrap()
    cluster.local_cli(primary, "query", "-c", "SELECT 1").check_returncode()
    another_ca = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=other", "-keyout", cluster.home / "other.key"]
    subprocess.run([*another_ca, "-out", primary.home / "data.pgherd/postgresql-ca.crt"], check=True, capture_output=True)
    refused = cluster.local_cli(primary, "query", "-c", "SELECT 1")
    assert refused.returncode != 0 and "certificate" in refused.stderr, refused
