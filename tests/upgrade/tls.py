"""A self-signed certificate per member, in its data directory."""

import subprocess

from harness.processes import chown_to_postgres
from harness.wait import wait_until

from .cluster import UpgradeCluster, UpgradeNode, make_directory


def enable_tls(cluster: UpgradeCluster, directory: str) -> None:
    """`directory` is relative to the data directory."""
    certificate, key = f"{directory}/server.crt", f"{directory}/server.key"
    for node in cluster.nodes:
        make_directory(node.data_dir / directory)
        options = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-keyout", key]
        command = ["openssl", "req", "-x509", *options, "-out", certificate, "-subj", f"/CN={node.name}"]
        subprocess.run(command, cwd=node.data_dir, check=True, capture_output=True)
        for name in (certificate, key):
            chown_to_postgres(node.data_dir / name)
        (node.home / "trusted.crt").write_bytes((node.data_dir / certificate).read_bytes())
    cluster.patch_config({"postgresql": {"parameters": {"ssl": "on", "ssl_cert_file": certificate, "ssl_key_file": key}}})
    for node in cluster.nodes:
        wait_until(f"{node} accepts TLS connections", lambda node=node: assert_own_certificate(node), 30)


def assert_own_certificate(node: UpgradeNode) -> bool:
    trusted = node.home / "trusted.crt"
    assert (node.data_dir / node.scalar("SHOW ssl_cert_file")).read_text() == trusted.read_text(), f"the certificate of {node} was replaced"
    return node.scalar("SELECT true", sslmode="verify-ca", sslrootcert=str(trusted))
