"""The kinds of cluster in which outages are measured."""

from dataclasses import dataclass, field
from typing import Literal

from harness.config import Config

# The defaults of both products, except for `synchronous_mode` and `use_pg_rewind`.
DYNAMIC: Config = {"ttl": 30, "loop_wait": 10, "retry_timeout": 10, "synchronous_mode": True, "postgresql": {"use_pg_rewind": True}}
# With this `max_wal_size`, the update before an outage starts no checkpoint.
PRODUCTION_PARAMETERS = {"shared_buffers": "3GB", "checkpoint_timeout": "1h", "max_wal_size": "8GB"}


@dataclass(frozen=True)
class Setup:
    name: str
    dynamic: Config
    # The site of each machine. The sites and the clients are a slow round trip apart.
    sites: tuple[str, ...] = field(default=(), kw_only=True)
    has_workload: bool = field(default=False, kw_only=True)


@dataclass(frozen=True)
class Layout(Setup):
    """With the store `init`, the output of `pgherd init` takes precedence over `dynamic`."""

    store: Literal["init", "etcd", "consul", "kubernetes", "zookeeper"]
    databases: int
    init_options: tuple[str, ...] = ()


SYNCHRONOUS = Setup("synchronous", DYNAMIC)
ASYNCHRONOUS = Setup("asynchronous", DYNAMIC | {"synchronous_mode": False})
PRODUCTION = Setup("production", DYNAMIC | {"postgresql": DYNAMIC["postgresql"] | {"parameters": PRODUCTION_PARAMETERS}})
