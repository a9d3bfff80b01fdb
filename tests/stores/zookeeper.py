"""Clusters on a ZooKeeper server that the tests of a class share."""

import subprocess

from harness.config import PASSWORD
from harness.host import free_port
from harness.processes import chown_to_postgres
from harness.zookeeper import ZooKeeper, ZooKeeperKeys

from .cluster import StoreCluster


class ZooKeeperCluster(ZooKeeperKeys, StoreCluster):
    def __init__(self, home, server, pgherd, patroni, section=lambda node: {}, **options):
        """`section` returns additional keys for the `zookeeper` section of a node."""
        super().__init__(home, server, pgherd, patroni, **options)
        self.scope, self.section = home.name, section

    def dcs_config(self, node):
        return {"zookeeper": super().dcs_config(node)["zookeeper"] | self.section(node)}


class TlsZooKeeper(ZooKeeper):
    """Also has a TLS port, which requires a client certificate. The harness connects as the first of `clients`."""

    def __init__(self, home, clients):
        self.home, port = home, free_port()
        self.tls_endpoint = f"127.0.0.1:{port}"
        self._create_certificate("ca")
        issued = ("-CA", "ca.crt", "-CAkey", "ca.key", "-addext", "basicConstraints=critical,CA:FALSE")
        # The certificate does not name the server's address. Patroni checks only the chain.
        self._create_certificate("zookeeper", *issued)
        for name in clients:
            self._create_certificate(name, *issued)
            self._openssl("pkcs8", "-topk8", "-v2", "aes-256-cbc", "-passout", f"pass:{PASSWORD}", "-in", f"{name}.key", "-out", f"{name}.p8")
            chown_to_postgres(home / f"{name}.p8")
        key_store = home / "zookeeper.pem"
        key_store.write_text((home / "zookeeper.key").read_text() + (home / "zookeeper.crt").read_text())
        settings = {
            "secureClientPortAddress": "127.0.0.1",
            "secureClientPort": port,
            "serverCnxnFactory": "org.apache.zookeeper.server.NettyServerCnxnFactory",
            "ssl.keyStore.location": key_store,
            "ssl.trustStore.location": home / "ca.crt",
            "ssl.trustStore.type": "PEM",
        }
        super().__init__(home, settings=settings, client_options=self.client_options(clients[0]))

    def section(self, name):
        """The keys of the `zookeeper` section for a client's certificate."""
        files = {"cacert": "ca.crt", "cert": f"{name}.crt", "key": f"{name}.p8"}
        return {"hosts": [self.tls_endpoint], "use_ssl": True, "key_password": PASSWORD} | {key: str(self.home / file) for key, file in files.items()}

    def client_options(self, name):
        """The same for kazoo."""
        section = self.section(name)
        files = {"ca": section["cacert"], "certfile": section["cert"], "keyfile": section["key"]}
        return {"hosts": self.tls_endpoint, "use_ssl": True, "keyfile_password": PASSWORD} | files

    def _create_certificate(self, name, *options):
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-keyout", f"{name}.key"]
        self._openssl("req", "-x509", *key, *options, "-out", f"{name}.crt", "-subj", f"/CN={name}")

    def _openssl(self, *arguments):
        subprocess.run(["openssl", *arguments], cwd=self.home, check=True, capture_output=True)
