"""Runs the systems one at a time, in rounds, and verifies each measurement."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import cycle, groupby
from pathlib import Path
from typing import Any, NamedTuple

import psutil

from bench.compare.results import LABELS, LATENCY_SIZE_BYTES, MODES, SIZES, Measurement, Results
from bench.compare.systems import SYSTEMS, Client, Servers
from bench.compare.usage import cpu_usage
from bench.programs import running_load

FAILURES = (OSError, RuntimeError, subprocess.SubprocessError, psutil.Error)
LEAD_IN_SHARE = 0.2
DELETION_S = 0.3


@dataclass(frozen=True)
class Plan:
    """What to measure, with which generator, and where the servers keep their data."""

    generator: str
    data: Path
    rounds: int
    rates: Sequence[int]
    seconds: float
    jvm_warm_up_s: float


class Turn(NamedTuple):
    """All steps of one system in one durability mode."""

    round: int
    system: str
    fsync: bool


def schedule(systems: Sequence[str], rounds: int) -> list[list[Turn]]:
    """The turns, grouped by the cluster that serves them. Even rounds are reversed, so that drift cancels out."""
    turns = [
        Turn(number, system, fsync)
        for number in range(1, rounds + 1)
        for system in (systems if number % 2 else reversed(systems))
        for fsync in MODES
    ]
    groups = groupby(turns, lambda turn: (turn.system, turn.fsync and SYSTEMS[turn.system].fsync_needs_restart))
    return [list(group) for _, group in groups]


def _step(size_bytes: int, rate: int, seconds: float) -> str:
    return json.dumps(
        {"size_bytes": size_bytes, "rate": rate, "lead_in_s": seconds * LEAD_IN_SHARE, "seconds": seconds}
    )


def measure(plan: Plan, turn: Turn, servers: Servers, client: Client) -> Iterator[Measurement]:
    """Run all steps on a new log."""
    program, rates = (sys.executable, ()) if client.python_environment else (plan.generator, plan.rates)
    # Latency comes first, because the throughput steps leave the kernel much to write back.
    steps = [*((LATENCY_SIZE_BYTES, rate) for rate in rates), *((size, 0) for size in SIZES)]
    with running_load(program, {}, client.arguments, client.python_environment) as load:
        os.sync()
        acknowledged = load.proceed(_step(*steps[0], plan.seconds / 10))["acknowledged"]  # opens the connections
        servers.check_replicas(turn.fsync)
        for size_bytes, rate in steps:
            with cpu_usage(servers.pids, load.pid) as usage:
                figures: dict[str, Any] = load.proceed(_step(size_bytes, rate, plan.seconds))
            acknowledged += figures["acknowledged"]
            if (stored := load.proceed("count")["stored"]) != acknowledged:
                raise RuntimeError(f"{acknowledged:,} records were acknowledged, but {stored:,} are stored")
            yield Measurement(client.series, turn.fsync, size_bytes, rate, turn.round, **(figures | usage))
        load.proceed("delete")
    time.sleep(DELETION_S)  # servers delete files in the background


def _warm_up(plan: Plan, system: str, servers: Servers) -> None:
    # The JVM compiles what is called often, and the fixed rates without fsync make the most requests.
    short = replace(plan, seconds=0.4, rates=[*plan.rates] * 4)
    deadline, modes = time.monotonic() + plan.jvm_warm_up_s, cycle((True, False, False, False))
    while time.monotonic() < deadline:
        turn = Turn(0, system, next(modes))
        list(measure(short, turn, servers, servers.clients(turn.fsync)[0]))


def _on_one_cluster(plan: Plan, install: Path, turns: Sequence[Turn]) -> Iterator[Measurement]:
    system = SYSTEMS[turns[0].system]
    with (
        tempfile.TemporaryDirectory(prefix="data-", dir=plan.data) as folder,
        system.start(install, Path(folder), turns[0].fsync) as servers,
    ):
        if system.is_jvm:
            _warm_up(plan, turns[0].system, servers)
        for turn in turns:
            for client in servers.clients(turn.fsync):
                yield from measure(plan, turn, servers, client)


def _summary(one: Measurement) -> str:
    offered = f" of {one.rate:,}" if one.rate else ""
    return (
        f"round {one.round}, {LABELS[one.series]}, {MODES[one.fsync]}, {SIZES[one.size_bytes]}: "
        f"{one.per_s:,.0f}{offered} records/s{'' if one.sustained else ', not sustained'}"
    )


def run(plan: Plan, installs: Mapping[str, Path], results: Results, path: Path) -> None:
    """Add to the results, and save them after each measurement. One system's failure does not stop the others."""
    begin = time.monotonic()
    for turns in schedule(list(installs), plan.rounds):
        first = turns[0]
        try:
            for measurement in _on_one_cluster(plan, installs[first.system], turns):
                results.measurements.append(measurement)
                results.save(path)
                print(f"{time.monotonic() - begin:4.0f} s  {_summary(measurement)}", file=sys.stderr)
        except FAILURES as error:
            results.problems.append(f"{LABELS[first.system]}, started in round {first.round}, failed: {error}")
            print(results.problems[-1], file=sys.stderr)
    results.finished = True
    results.save(path)
