"""Runs measurements side by side, each in its own process."""

import multiprocessing
import multiprocessing.connection
import os
import time
from collections.abc import Callable, Iterable

# Creating a cluster takes much CPU time, and several at once would stall the others.
START_INTERVAL_S = 4


def _work(task: Callable[[], None]) -> None:
    # The parent forwards Ctrl-C as SIGTERM, and a second signal would interrupt the teardown.
    os.setpgrp()
    task()


def run_all(tasks: Iterable[Callable[[], None]], jobs: int) -> None:
    try:
        for task in tasks:
            while len(workers := multiprocessing.active_children()) >= jobs:
                multiprocessing.connection.wait([worker.sentinel for worker in workers])
            multiprocessing.get_context("fork").Process(target=_work, args=(task,)).start()
            time.sleep(START_INTERVAL_S)
        for worker in multiprocessing.active_children():
            worker.join()
    finally:
        for worker in multiprocessing.active_children():
            worker.terminate()
        for worker in multiprocessing.active_children():
            worker.join()
