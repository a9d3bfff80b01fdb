"""The kinds of cluster in which outages are measured."""

from dataclasses import dataclass

from harness.config import Config

# The defaults of both products, except for `synchronous_mode` and `use_pg_rewind`.
DYNAMIC: Config = {"ttl": 30, "loop_wait": 10, "retry_timeout": 10, "synchronous_mode": True, "postgresql": {"use_pg_rewind": True}}
# With this `max_wal_size`, the update before an outage starts no checkpoint.
PRODUCTION_PARAMETERS = {"shared_buffers": "3GB", "checkpoint_timeout": "1h", "max_wal_size": "8GB"}


@dataclass(frozen=True)
class Setup:
    name: str
    dynamic: Config


SYNCHRONOUS = Setup("synchronous", DYNAMIC)
ASYNCHRONOUS = Setup("asynchronous", DYNAMIC | {"synchronous_mode": False})
PRODUCTION = Setup("production", DYNAMIC | {"postgresql": DYNAMIC["postgresql"] | {"parameters": PRODUCTION_PARAMETERS}})
SETUPS = (SYNCHRONOUS, ASYNCHRONOUS, PRODUCTION)
