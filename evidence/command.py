"""The options of `scripts/test --full`."""

from __future__ import annotations

import argparse
import fcntl
import math
import shlex
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from fnmatch import fnmatchcase
from pathlib import Path

from evidence import summary
from evidence.execution import LOGS, Runner
from evidence.ledger import LEDGER, Ledger, Refused, identify
from evidence.part import PRODUCT, Part

Planner = Callable[[Path, str], Sequence[Part]]
"""Takes the checkout and the hash of the product."""


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="scripts/test --full",
        description=f"Run the parts of the full test that have no result in {LEDGER}. Logs are in {LOGS}.",
        epilog="Exit status, for the whole plan: 0 complete, 1 failed, 2 refused, 3 incomplete.",
    )
    parser.add_argument("patterns", nargs="*", metavar="PATTERN", help="groups or parts, such as fuzz or 'sim/mqtt-*'")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--list", action="store_true", help="print the parts and their commands")
    mode.add_argument("--status", action="store_true", help="print the state of each part")
    mode.add_argument("--table", action="store_true", help="print the evidence table in Markdown")
    parser.add_argument("--minutes", type=float, default=math.inf, help="start only parts that should end in this time")
    parser.add_argument("--jobs", type=int, default=2, help="single-core parts to run at a time (default: 2)")
    parser.add_argument(
        "--retry", action="store_true", help="also run failed and partial parts; failures stay on record"
    )
    return parser


def main(root: Path, planner: Planner) -> int:
    """Returns the exit status."""
    parser = _parser()
    asked = parser.parse_intermixed_args()
    if asked.jobs < 1 or not asked.minutes > 0:
        parser.error("--jobs and --minutes must be above 0")
    try:
        with ExitStack() as stack:
            if not (asked.list or asked.status or asked.table):
                _lock(root, stack)
            return _perform(root, planner, asked)
    except Refused as error:
        print(f"error: {error}", file=sys.stderr)
        return 2


def _lock(root: Path, stack: ExitStack) -> None:
    (root / LOGS).mkdir(parents=True, exist_ok=True)
    try:
        fcntl.flock(stack.enter_context((root / LOGS / "lock").open("w")), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise Refused("the full test is already running in this checkout") from None


def _select(plan: Sequence[Part], patterns: Sequence[str]) -> list[Part]:
    chosen: dict[str, Part] = {}
    for pattern in patterns or ["*"]:
        found = {part.name: part for part in plan if pattern == part.group or fnmatchcase(part.name, pattern)}
        if not found:
            raise Refused(f"no part matches {pattern!r}; --status shows all parts")
        chosen |= found
    return list(chosen.values())


def _perform(root: Path, planner: Planner, asked: argparse.Namespace) -> int:
    identity = identify(root)
    plan = planner(root, identity.digest(PRODUCT))
    chosen = _select(plan, asked.patterns)
    if asked.list:
        for part in chosen:
            print(f"{part.name}: {' && '.join(shlex.join(step.command) for step in part.steps)}")
        return 0
    identity.require_committed()
    ledger = Ledger(root, identity, plan)
    if ledger.stale_count:
        print(f"The code has changed: {ledger.stale_count} earlier results no longer count.", file=sys.stderr)
    if asked.status:
        print("\n".join(summary.line(part, ledger) for part in chosen))
    elif not asked.table:
        due = {"pending", "skipped", *(("failed", "partial") if asked.retry else ())}
        runner = Runner(root, ledger, jobs=asked.jobs)
        runner.run([part for part in chosen if ledger.state(part.name) in due], minutes=asked.minutes)
        if runner.signals:
            print("Interrupted. Run the command again to continue.", file=sys.stderr)
            return 128 + runner.signals[0]
    status, sentence = summary.verdict(plan, ledger)
    print(summary.table(plan, ledger) if asked.table else sentence)
    return status
