"""Runs the systems one at a time, in rounds, and verifies each measurement."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from itertools import cycle, groupby, product
from pathlib import Path
from typing import Any, NamedTuple

import psutil

from bench.compare.results import (
    CALLER_SIZE_BYTES,
    CALLERS,
    LABELS,
    LATENCY_SIZE_BYTES,
    MODES,
    SHAPES,
    SIZES,
    Measurement,
    Results,
)
from bench.compare.systems import SYSTEMS, Client, Servers
from bench.compare.usage import cpu_usage
from bench.programs import CheckedLog, running_load
from bench.ratios import BULK_BYTES_PER_S, settle, touch_memory

FAILURES = (OSError, RuntimeError, subprocess.SubprocessError, psutil.Error)
LEAD_IN_SHARE = 0.2


@dataclass(frozen=True)
class Plan:
    """What to measure, with which generator, and where the servers keep their data."""

    generator: str
    data: Path
    rounds: int
    rates: Sequence[int]
    seconds: float
    jvm_warm_up_s: float
    shapes: Sequence[str] = ()
    """If there are any, the spread load replaces the steps on one log."""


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


def _measured(plan: Plan, servers: Servers, log: CheckedLog, **step: float) -> dict[str, Any]:
    touch_memory(BULK_BYTES_PER_S * plan.seconds * (1 + LEAD_IN_SHARE))
    with cpu_usage(servers.pids, log.pid) as usage:
        figures = log.step(**step, lead_in_s=plan.seconds * LEAD_IN_SHARE, seconds=plan.seconds)
    log.verify()
    return figures | usage


@contextmanager
def _new_log(plan: Plan, servers: Servers, client: Client) -> Iterator[CheckedLog]:
    program = sys.executable if client.python_environment else plan.generator
    with running_load(program, {}, client.arguments, client.python_environment) as load:
        os.sync()
        yield CheckedLog(load)
        load.proceed("delete")
    settle(servers.pids)


def _one_log(plan: Plan, turn: Turn, servers: Servers) -> Iterator[Measurement]:
    """Run all steps of each client on a new log."""
    for client in servers.clients(turn.fsync):
        rates = () if client.python_environment else plan.rates
        # Latency comes first, because the throughput steps leave the kernel much to write back.
        steps = [*((LATENCY_SIZE_BYTES, rate) for rate in rates), *((size, 0) for size in SIZES)]
        with _new_log(plan, servers, client) as log:
            log.step(size_bytes=steps[0][0], rate=steps[0][1], seconds=plan.seconds / 10)  # opens the connections
            servers.check_replicas(turn.fsync)
            for size_bytes, rate in steps:
                figures = _measured(plan, servers, log, size_bytes=size_bytes, rate=rate)
                yield Measurement(client.series, turn.fsync, size_bytes, rate, turn.round, **figures)


def _spread(plan: Plan, turn: Turn, servers: Servers) -> Iterator[Measurement]:
    """Run the callers on new logs of each shape that the system offers."""
    offered = [client.arguments for client in servers.clients(turn.fsync)]
    if turn.fsync and servers.amqp_urls:
        offered.append(["-driver=amqp", *servers.amqp_urls])
    step = {"size_bytes": CALLER_SIZE_BYTES, "callers": CALLERS}
    for name, arguments in product(plan.shapes, offered):
        driver, logs, consume = SHAPES[name]
        if f"-driver={driver}" not in arguments:
            continue
        with _new_log(plan, servers, Client(turn.system, [f"-logs={logs}", f"-consume={consume}", *arguments])) as log:
            log.warm_up(logs, **step, seconds=plan.seconds * LEAD_IN_SHARE)
            if driver == "amqp":  # until even the slower channels have used every queue
                log.warm_up(logs, records_per_log=CALLERS * 5 // 4, **step, seconds=plan.seconds * LEAD_IN_SHARE)
            servers.check_replicas(turn.fsync)
            figures = _measured(plan, servers, log, **step)
            yield Measurement(turn.system, turn.fsync, CALLER_SIZE_BYTES, 0, turn.round, **figures, shape=name)


def measure(plan: Plan, turn: Turn, servers: Servers) -> Iterator[Measurement]:
    return (_spread if plan.shapes else _one_log)(plan, turn, servers)


def _warm_up(plan: Plan, system: str, servers: Servers) -> None:
    # The JVM compiles what is called often. Fixed rates or few partitions without fsync make the most requests.
    short = (
        replace(plan, shapes=plan.shapes[:2]) if plan.shapes else replace(plan, seconds=0.4, rates=[*plan.rates] * 4)
    )
    deadline, modes = time.monotonic() + plan.jvm_warm_up_s, cycle((True, False, False, False))
    while time.monotonic() < deadline:
        list(measure(short, Turn(0, system, next(modes)), servers))


def _on_one_cluster(plan: Plan, install: Path, turns: Sequence[Turn]) -> Iterator[Measurement]:
    system = SYSTEMS[turns[0].system]
    with (
        tempfile.TemporaryDirectory(prefix="data-", dir=plan.data) as folder,
        system.start(install, Path(folder), turns[0].fsync) as servers,
    ):
        if system.is_jvm:
            _warm_up(plan, turns[0].system, servers)
        for turn in turns:
            yield from measure(plan, turn, servers)


def _summary(one: Measurement) -> str:
    offered = f" of {one.rate:,}" if one.rate else ""
    return (
        f"round {one.round}, {LABELS[one.series]}, {MODES[one.fsync]}, {one.shape or SIZES[one.size_bytes]}: "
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
