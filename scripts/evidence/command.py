"""The options of `scripts/test --full` and `scripts/test --campaign`."""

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

from scripts.evidence import summary
from scripts.evidence.execution import LOGS, Runner
from scripts.evidence.git import Refused
from scripts.evidence.ledger import LEDGER, Ledger, require_committed
from scripts.evidence.part import Part

Planner = Callable[[Path, str], Sequence[Part]]
"""Takes the checkout and the hash of the commit."""


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="scripts/test",
        description=f"Run the parts that have no result for this commit in {LEDGER}. Logs are in {LOGS}.",
        epilog="Exit status, for the whole plan: 0 no failure, 1 failed, 2 refused, 3 the full test is incomplete.",
    )
    plan = parser.add_mutually_exclusive_group(required=True)
    plan.add_argument("--full", action="store_true", help="the fixed parts and this commit's share of the rest")
    plan.add_argument("--campaign", action="store_true", help="all parts, starting with the least recently run")
    parser.add_argument("patterns", nargs="*", metavar="PATTERN", help="groups or parts, such as fuzz or 'sim/mqtt-*'")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--list", action="store_true", help="print the parts and their commands")
    mode.add_argument("--status", action="store_true", help="print the state of each part")
    mode.add_argument("--table", action="store_true", help="print the results in Markdown")
    parser.add_argument("--minutes", type=float, default=math.inf, help="start only parts that should end in this time")
    parser.add_argument("--jobs", type=int, default=2, help="single-core parts to run at a time (default: 2)")
    parser.add_argument(
        "--retry", action="store_true", help="also run failed and partial parts; failures stay on record"
    )
    return parser


def main(root: Path, *, full: Planner, campaign: Planner) -> int:
    """Returns the exit status."""
    parser = _parser()
    asked = parser.parse_intermixed_args()
    if asked.jobs < 1 or not asked.minutes > 0:
        parser.error("--jobs and --minutes must be above 0")
    try:
        with ExitStack() as stack:
            if not (asked.list or asked.status or asked.table):
                _lock(root, stack)
            return _perform(root, campaign if asked.campaign else full, asked)
    except Refused as error:
        print(f"error: {error}", file=sys.stderr)
        return 2


def _lock(root: Path, stack: ExitStack) -> None:
    (root / LOGS).mkdir(parents=True, exist_ok=True)
    try:
        fcntl.flock(stack.enter_context((root / LOGS / "lock").open("w")), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise Refused("the full test or the campaign is already running in this checkout") from None


def _select(plan: Sequence[Part], patterns: Sequence[str]) -> list[Part]:
    chosen: dict[str, Part] = {}
    for pattern in patterns or ["*"]:
        found = {part.name: part for part in plan if pattern == part.group or fnmatchcase(part.name, pattern)}
        if not found:
            raise Refused(f"no part matches {pattern!r}; --status shows the parts, and --campaign has all of them")
        chosen |= found
    return list(chosen.values())


def _perform(root: Path, planner: Planner, asked: argparse.Namespace) -> int:
    ledger = Ledger(root)
    plan = planner(root, ledger.commit)
    chosen = _select(ledger.most_needed_first(plan) if asked.campaign else plan, asked.patterns)
    if asked.list:
        for part in chosen:
            print(f"{part.name}: {' && '.join(shlex.join(step.command) for step in part.steps)}")
        return 0
    if asked.status:
        print("\n".join(summary.line(part, ledger) for part in chosen))
    elif asked.table:
        print((summary.campaign_table if asked.campaign else summary.full_table)(chosen, ledger), end="\n\n")
    else:
        require_committed(root)
        due = {"pending", "skipped", *(("failed", "partial") if asked.retry else ())}
        runner = Runner(root, ledger, jobs=asked.jobs)
        runner.run([part for part in chosen if ledger.state(part.name) in due], minutes=asked.minutes)
        if runner.signals:
            print("Interrupted. Run the command again to continue.", file=sys.stderr)
            return 128 + runner.signals[0]
    status, text = summary.verdict(plan, ledger, is_open_ended=asked.campaign)
    print(text)
    return status
