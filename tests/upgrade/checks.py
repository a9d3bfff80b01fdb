"""Runs `pgherd upgrade --check`, and verifies that it disturbs nothing."""

import re
from pathlib import Path

from harness.wait import wait_until

from .cluster import CHECK, UpgradeCluster, has_line


def check(cluster: UpgradeCluster, *obstacle: str, command: tuple[str, ...] = CHECK) -> str:
    """Expects an error line that contains all words of `obstacle`, or success if there are none."""

    def state() -> object:
        files = {str(path): path.read_text() for node in cluster.nodes for path in node.data_dir.glob("*.conf")}
        entries = [sorted(path.name for path in directory.iterdir()) for node in cluster.nodes for directory in (node.data_dir, node.tablespace)]
        return cluster.postmasters(), cluster.key("leader"), cluster.key("initialize"), cluster.key("config"), files, entries

    def settled_state() -> object:
        """After a promotion, the primary briefly waits for more standbys than it lists."""
        current = state()
        assert not re.search(r"synchronous_standby_names = \S*2 \(\w+\)", str(current))
        return current

    before = wait_until("the synchronous standby is in effect", settled_state)
    with cluster.writers() as writers:
        output = cluster.run(*command, exit_code=1 if obstacle else 0)
        cluster.wait_for_writes(writers)
        assert writers.failures() == []
    assert has_line(output, "error", *obstacle) == bool(obstacle), output
    cluster.wait_for_cleanup()
    assert state() == before
    for node in cluster.nodes:
        directories = {Path(f"/proc/{pid}/cwd").resolve() for pid in node.local_pids()}
        assert not [path for path in directories if "upgrade" in str(path).removeprefix(str(node.home))]
    return output
