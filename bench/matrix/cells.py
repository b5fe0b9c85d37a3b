"""Measures one cell of the matrix, and verifies its outcome."""

from __future__ import annotations

import itertools
import os
import time
from collections.abc import Callable
from pathlib import Path

from msgspec.structs import replace

from bench.matrix.cases import QUEUE_INTERFACES, TOPICS, Input, Row
from bench.matrix.generators import PATIENCE_S, Generators
from bench.matrix.load.python_async import client_options
from bench.matrix.load.steps import Result, Step
from bench.matrix.systems import Servers
from bench.ratios import touch_memory
from logcluster.sync import connect

REPLICAS = 3
COMPACTED_SHARE = 0.6
"""With two records for each key on average, 0.43 of them remain, and some more in the active segments."""
_numbers = itertools.count()


def _owner(interface: str) -> str:
    """The interface that creates, counts and deletes what another one uses."""
    return interface if interface in QUEUE_INTERFACES else "kafka"


def _wait(is_done: Callable[[], bool], what: str, interval_s: float) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not is_done():
        if time.monotonic() > deadline:
            raise RuntimeError(f"timed out waiting for {what}")
        time.sleep(interval_s)


class Cells:
    """The cells of one cluster and one input."""

    def __init__(self, generators: Generators, servers: Servers, given: Input, path: Path) -> None:
        self._run, self._servers, self._input, self._path = generators.run, servers, given, path
        self._value_bytes = given.write(path)
        self._topics: dict[str, Step] = {}

    def _new_step(self, action: str, limit: int, seconds: float) -> Step:
        return Step(action, f"matrix-{next(_numbers)}", str(self._path), limit, seconds)

    def _count(self, interface: str, step: Step) -> int:
        return self._run(_owner(interface), replace(step, action="count")).count

    def _expect(self, interface: str, step: Step, expected: int) -> None:
        """Wait for a count, because delayed records arrive late, and some servers report late."""
        deadline = time.monotonic() + PATIENCE_S / 4
        while (found := self._count(interface, step)) != expected:
            if time.monotonic() > deadline or interface == "mqtt":  # whose count consumes the messages
                raise RuntimeError(f"{step.name} has {found:,} records instead of {expected:,}")
            time.sleep(0.1)

    def prepare(self, kinds: set[str]) -> None:
        """Fill topics of `TOPICS`, and wait for their background work."""
        records = self._input.records
        for kind in kinds:
            step = replace(self._new_step("write", records, PATIENCE_S), settings=TOPICS[kind], keys=records // 2)
            self._run("kafka", replace(step, action="create"))
            self._run("kafka", step)
            self._topics[kind] = step
        if compacted := self._topics.get("compacted"):
            _wait(lambda: self._count("kafka", compacted) < COMPACTED_SHARE * records, "compaction", 2)
        if tiered := self._topics.get("tiered"):
            self._wait_for_uploads(tiered)

    def _wait_for_uploads(self, step: Step) -> None:
        def is_uploaded() -> bool:
            replicas = client.admin.describe_replicas([step.name])
            return all(replica.size_bytes <= int(step.settings["segment.bytes"]) for replica in replicas)

        access = self._servers["python"]
        with connect(access.addresses, **client_options(access)) as client:
            _wait(is_uploaded, "uploads", 0.5)

    def measure(self, row: Row, interface: str, seconds: float) -> float:
        """Return the records per second."""
        step = self._new_step(row.action, round(row.share * self._input.records), seconds)
        step = replace(step, callers=row.callers, delay_ms=row.delay_ms)
        if row.topic and interface not in QUEUE_INTERFACES:
            result = self._on_filled_topic(row, interface, step)
        else:
            self._run(_owner(interface), replace(step, action="create"))
            result = self._on_backlog(interface, step) if row.topic else self._on_empty(interface, step)
            self._run(_owner(interface), replace(step, action="delete"))
        return result.count / result.seconds

    def _timed(self, interface: str, step: Step, *, written_records: int = 0) -> Result:
        os.sync()
        touch_memory(REPLICAS * written_records * self._value_bytes)
        return self._run(interface, step)

    def _on_empty(self, interface: str, step: Step) -> Result:
        result = self._timed(interface, step, written_records=step.limit)
        answered = time.monotonic()
        self._expect(interface, step, result.count)
        if step.delay_ms:  # the work includes the delivery
            result.seconds += max(0, time.monotonic() - answered - step.delay_ms / 1000)
        return result

    def _on_backlog(self, interface: str, step: Step) -> Result:
        backlog = self._run(interface, replace(step, action="write")).count
        result = self._timed(interface, replace(step, limit=backlog))
        if interface != "mqtt":
            self._expect(interface, step, backlog - result.count)
        elif (missing := backlog - result.count - self._count(interface, step)) > 0:
            # Repeats are allowed: MQTT does not confirm the acknowledgements before a disconnection.
            raise RuntimeError(f"{step.name} lacks {missing:,} records")
        return result

    def _on_filled_topic(self, row: Row, interface: str, step: Step) -> Result:
        topic, group = self._topics[row.topic].name, step.name if row.has_group else ""
        if row.action == "restore":
            self._run(interface, replace(step, action="backup", name=topic))
            result = self._timed(interface, replace(step, name=f"{topic}={step.name}"), written_records=step.limit)
            self._expect(interface, step, step.limit)
            self._run(_owner(interface), replace(step, action="delete"))
            return result
        step = replace(step, name=topic, group=group)
        result = self._timed(interface, step)
        if row.action == "work":
            self._expect(interface, step, step.limit - result.count)
        return result
