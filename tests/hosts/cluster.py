"""A cluster from the package and `pgherd init`, and its application."""

import contextlib
import shutil
import time
from collections.abc import Iterator
from pathlib import Path

from psycopg.conninfo import make_conninfo

from harness.clients import Pacing, Target, Writer, create_ledger
from harness.wait import wait_until
from manual.reader import STATE_TIMEOUT, Reader
from manual.server import Server

PGHERD = "sudo -u postgres pgherd"
INIT = "sudo pgherd init --scope demo --members pg1=10.0.0.1,pg2=10.0.0.2,pg3=10.0.0.3 --memory 512MB --database shop --allow 10.0.0.128/25"


def copy_package(reader: Reader, server: Server, package: Path | None = None) -> None:
    shutil.copy(package or next(reader.checkout.glob("target/packages/pgherd_*.deb")), server.path("/root/pgherd_test.deb"))


def install(reader: Reader, server: Server, unused: str = "postgresql etcd", package: Path | None = None) -> Server:
    reader.servers[server.name] = server
    copy_package(reader, server, package)
    server.check(f"apt-get update && apt-get install -y postgresql etcd-server pgbackrest ./pgherd_*.deb && systemctl disable --now {unused}")
    return server


def wait_ok(server: Server, replicas: int = 2, voters: int | None = None) -> None:
    def is_ok() -> bool:
        status = server.check(f"{PGHERD} status")
        return f"with {replicas} replica" in status and (voters is None or f"{voters} of {voters} voters" in status)

    wait_until("the status is OK", is_ok, STATE_TIMEOUT, 1)


def application(server: Server, scratch_dir: Path) -> str:
    (scratch_dir / "ca.crt").write_text(server.check(f"{PGHERD} tls ca 2>/dev/null"))
    return make_conninfo(server.check(f"{PGHERD} dsn --application 2>/dev/null"), sslrootcert=str(scratch_dir / "ca.crt"))


def create_cluster(reader: Reader, scratch_dir: Path, options: str = "", package: Path | None = None) -> str:
    for server in list(reader.servers.values()):
        install(reader, server, package=package)
        wait_until("Debian's instance has stopped", lambda: server.run("pgrep -x postgres").status == 1)
        reader.run(server.name, f"{INIT} {options}" if server.name == "pg1" else "sudo pgherd init --join")
        server.check("systemctl enable --now pgherd")
    wait_ok(reader.servers["pg1"])
    dsn = application(reader.servers["pg1"], scratch_dir)
    create_ledger(dsn)
    return dsn


@contextlib.contextmanager
def writing(dsn: str) -> Iterator[Writer]:
    with Writer(Target("application", dsn), pacing=Pacing(after_success=0.05, after_failure=0.2)) as writer:
        wait_until("a commit before the job", lambda: writer.acks)
        yield writer
        since = time.monotonic()
        wait_until("a commit after the job", lambda: writer.acks_since(since))
