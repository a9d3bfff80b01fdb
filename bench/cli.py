"""The options, set-up and progress output that all benchmarks share."""

import argparse
import contextlib
import os
import shutil
import sys
import time
import traceback
from collections.abc import Callable, Collection, Iterator
from pathlib import Path

from harness.paths import TARGET, make_scratch_dir
from harness.processes import exit_on_sigterm
from harness.products import Product, install_patroni, install_pgherd


def log(text: str) -> None:
    print(f"{time.strftime('%H:%M:%S')} {text}", file=sys.stderr, flush=True)


def positive_int(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def subset_of(known: Collection[str]) -> Callable[[str], set[str]]:
    """An argument type for a comma-separated list of names, or `all`."""

    def parse(text: str) -> set[str]:
        names = set(known if text == "all" else filter(None, text.split(",")))
        if unknown := names - set(known):
            raise argparse.ArgumentTypeError(f"unknown: {', '.join(sorted(unknown))}; choose from {', '.join(known)}")
        return names

    return parse


def make_parser(description: str | None, rounds: int) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="bench/run", description=description)
    parser.add_argument("--pgherd", "--program", type=Path, default=TARGET / "dist/pgherd", metavar="PATH", help="the pgherd binary")
    parser.add_argument("--rounds", type=positive_int, default=rounds)
    parser.add_argument("--alone", action="store_true", help="skip Patroni")
    parser.add_argument("--save", action="store_true", help="write the result into docs/reference/performance.md")
    return parser


def parse_trial_arguments(parser: argparse.ArgumentParser, name: str) -> argparse.Namespace:
    """For a benchmark that saves each trial's result. The parser must have the option --products."""
    parser.add_argument("--results", type=Path, default=TARGET / name, help="directory for the result and the logs of each trial")
    parser.add_argument("--resume", action="store_true", help="measure only what that directory does not contain yet")
    arguments = parser.parse_args()
    if arguments.alone:
        arguments.products.discard("patroni")
    arguments.alone = "patroni" not in arguments.products
    return arguments


@contextlib.contextmanager
def recording_failure(label: str, failures: list[str]) -> Iterator[None]:
    """Adds an error in the block to `failures`, so that the run continues and keeps its other results."""
    try:
        yield
    except Exception as error:
        log(f"{label} failed\n{traceback.format_exc()}")
        failures.append(f"{label} failed: {error}")


@contextlib.contextmanager
def installed_products(arguments: argparse.Namespace) -> Iterator[list[Product]]:
    """Yields pgherd and, unless --alone is given, Patroni.

    A failed check in the block ends the run.
    """
    if not os.access(arguments.pgherd, os.X_OK):
        sys.exit(f"bench: {arguments.pgherd} is not executable: run `make dist`, or name a binary with --pgherd")
    exit_on_sigterm()
    directory = make_scratch_dir("install")
    try:
        yield [install_pgherd(arguments.pgherd, directory), *([] if arguments.alone else [install_patroni(directory)])]
    except AssertionError as error:
        sys.exit(f"bench: {error}")
    except KeyboardInterrupt:
        sys.exit("bench: interrupted")
    finally:
        shutil.rmtree(directory)
