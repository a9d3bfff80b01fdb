"""Freezes and fills the disk of the leader. Another node must lead, and only if it must; the old leader comes back by itself."""

import argparse
import contextlib
import os
import shutil
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg2
from disk import Disk
from steps import Failed, check
from world import DISK_BYTES, STALL_TIMEOUT, TTL, Cluster, eventually

# an election, and the look at a lease that has ended
ELECTION = 2


def others(c, leader):
    return [node.name for node in c.nodes if node is not leader]


def writes_on(c, node):
    began = time.monotonic()
    eventually(f"{node.name} writes", lambda: c.client.first(began, [node.name]))


def frozen(c):
    """The disk of the leader hangs."""
    leader = c.settled()
    began = time.monotonic()
    leader.disk.freeze()
    first = eventually("a write elsewhere", lambda: c.client.first(began, others(c, leader)), STALL_TIMEOUT + TTL + 30)
    took = first - began
    time.sleep(5)
    last = c.client.last(leader.name)
    check("the old leader acknowledges nothing after that", last < first, last - first)
    leader.disk.thaw()
    check("another node leads", c.settled() is not leader)
    check("nothing was acknowledged after the disk was back, either", c.client.last(leader.name) < first)
    check(f"the first write elsewhere within {STALL_TIMEOUT} + {TTL} s", took <= STALL_TIMEOUT + TTL + ELECTION, took)
    return f"first write elsewhere after {took:.1f} s; the old leader follows"


def frozen_for_a_moment(c):
    """The disk is back before the timeout, and once more before the lease has ended."""
    leader = c.settled()
    for seconds in (STALL_TIMEOUT - 3, STALL_TIMEOUT + TTL // 3):
        leader.disk.freeze()
        time.sleep(seconds)
        leader.disk.thaw()
        writes_on(c, leader)
        time.sleep(TTL)
        check(f"the leader goes on after {seconds} s", c.settled() is leader)
    return "the leader went on"


def frozen_without_a_successor(c):
    leader = c.settled()
    replicas = [node for node in c.nodes if node is not leader]
    for node in replicas:
        node.end()
    leader.disk.freeze()
    time.sleep(STALL_TIMEOUT + TTL + 5)
    check("it still leads", leader.check("/primary"))
    leader.disk.thaw()
    writes_on(c, leader)
    for node in replicas:
        node.start(c.command)
    check("it leads on", c.settled() is leader)
    return "the leader stayed"


def frozen_tablespace(c):
    """Only PostgreSQL shows this. The replicas are stopped, because they would use the same directory. So this step comes last."""
    leader = c.settled()
    for node in c.nodes:
        if node is not leader:
            node.end()
    disk = Disk(f"{leader.home}/tablespace.img", f"{leader.home}/tablespace", DISK_BYTES)
    with contextlib.closing(leader.connect()) as connection, ThreadPoolExecutor() as beside:
        connection.autocommit = True
        cursor = connection.cursor()
        cursor.execute(f"CREATE TABLESPACE elsewhere LOCATION '{disk.place}'")
        cursor.execute("CREATE TABLE far TABLESPACE elsewhere AS SELECT 1")
        disk.freeze()
        try:
            checkpoint = beside.submit(cursor.execute, "CHECKPOINT")
            eventually("a warning", lambda: "is stuck: checkpointer" in c.run("list"))
        finally:
            disk.thaw()
        checkpoint.result()
    eventually("its end", lambda: "is stuck" not in c.run("list"))
    events = c.run("events")
    check("events tell the begin and the end", events.count("disk.write_stuck") == 2, events)
    return "warned, and not any more"


def nearly_full(c):
    leader = c.settled()
    leader.disk.fill(percent_left=7)
    eventually("a warning", lambda: "almost full" in c.run("list"), 30)
    leader.disk.make_room()
    eventually("its end", lambda: "almost full" not in c.run("list"), 30)
    check("the leader goes on", c.settled() is leader)
    return "warned, and not any more"


def replaced_while_full(c, leader, began):
    """Another program takes at once whatever room PostgreSQL frees. So PostgreSQL crashes at each checkpoint, also at that of a stop."""

    def write_elsewhere():
        leader.disk.fill()
        return c.client.first(began, others(c, leader))

    took = eventually("a write elsewhere", write_elsewhere) - began
    leader.disk.make_room()
    check("another node leads", c.settled() is not leader)
    check("the old leader acknowledges nothing after that", c.client.last(leader.name) < began + took)
    check(f"the first write elsewhere within {STALL_TIMEOUT} + {TTL} s", took <= STALL_TIMEOUT + TTL, took)
    return f"first write elsewhere after {took:.1f} s; the old leader follows"


def full(c):
    return replaced_while_full(c, c.settled(), time.monotonic())


def full_at_a_checkpoint(c):
    """The postmaster lives on, and begins its crash recovery again and again."""
    leader = c.settled()
    began = time.monotonic()
    with contextlib.closing(leader.connect()) as connection:

        def has_crashed():
            leader.disk.fill()
            with contextlib.suppress(psycopg2.Error):
                connection.cursor().execute("CHECKPOINT")
            return connection.closed

        connection.autocommit = True
        eventually("a crash at a checkpoint", has_crashed)
    return replaced_while_full(c, leader, began)


STEPS = [nearly_full, full, full_at_a_checkpoint, frozen, frozen_for_a_moment, frozen_without_a_successor, frozen_tablespace]


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--program", required=True)
    parser.add_argument("--only", nargs="+", default=[""])
    arguments = parser.parse_args()
    home = tempfile.mkdtemp(prefix="pgherd-disks-")
    os.chmod(home, 0o755)
    cluster, failed = Cluster(home, arguments.program), False
    try:
        cluster.start()
        for step in STEPS:
            if any(word in step.__name__ for word in arguments.only):
                print(f"{step.__name__.replace('_', ' ')}: ", end="", flush=True)
                print(step(cluster), flush=True)
    except Failed as error:
        failed = True
        print(f"FAILED: {error}; logs in {home}")
    finally:
        cluster.end()
    if failed:
        sys.exit(1)
    shutil.rmtree(home, ignore_errors=True)


if __name__ == "__main__":
    main()
