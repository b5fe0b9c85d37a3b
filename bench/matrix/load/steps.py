"""What the load generators of all languages have in common.

A generator's arguments are the name of its interface and an `Access` in JSON. It connects and prints `{}`. Each line of
its input is then a `Step` in JSON, which it answers with a `Result`. Any error ends it.

| Action | Work |
|---|---|
| `write` | Sends records without waiting, and then waits for all of them |
| `write_many` | The same in one call, in Python only |
| `call` | Sends one record at a time |
| `transact` | Each caller commits transactions of one record |
| `read` | Reads from the start, in the group if there is one, and checks the order |
| `work` | Finishes jobs one at a time, with an empty handler |
| `create`, `count`, `delete` | Manage the topic or queue. With a group, `count` returns its unfinished jobs. |
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator, Mapping
from itertools import cycle
from pathlib import Path

import msgspec


class Access(msgspec.Struct, frozen=True):
    """How to reach a cluster. With a CA, connections use TLS and the user."""

    addresses: list[str]
    ca_file: str = ""
    user: str = ""
    password: str = ""
    key_id: str = "bench"
    secret: str = "bench"


class Step(msgspec.Struct, frozen=True):
    """Work on the topic or queue `name`. It ends after `limit` records or after `seconds`."""

    action: str
    name: str
    input: str
    """A file with one value on each line."""
    limit: int
    seconds: float
    group: str = ""
    callers: int = 1
    keys: int = 10_000
    delay_ms: int = 0
    settings: dict[str, str] = {}

    def records(self) -> Iterator[tuple[bytes, bytes]]:
        """Return an endless series of keys and values."""
        keys = [b"customer-%d" % number for number in range(self.keys)]
        return zip(cycle(keys), cycle(Path(self.input).read_bytes().splitlines()))


class Result(msgspec.Struct):
    """The time runs from the first record until the outcomes of all records are stored."""

    count: int
    seconds: float


class Meter:
    """Counts the records of a step."""

    def __init__(self, step: Step) -> None:
        self._step, self._count, self._start = step, 0, 0.0
        self._following: dict[int, int] = {}

    def add(self, records: int = 1) -> bool:
        """Count finished records, and return whether more are wanted. The first call starts the clock."""
        now = time.perf_counter()
        self._start = self._start or now
        self._count += records
        return self._count < self._step.limit and now - self._start < self._step.seconds

    def add_read(self, partition: int, offset: int) -> bool:
        """Like `add`, for a record that must be in order."""
        if offset < self._following.get(partition, 0):
            raise RuntimeError(f"partition {partition} is out of order at offset {offset}")
        self._following[partition] = offset + 1
        return self.add()

    def records(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield keys and values while more are wanted. A record counts when the next one is asked for."""
        for record in self._step.records():
            yield record
            if not self.add():
                return

    def result(self) -> Result:
        return Result(self._count, time.perf_counter() - self._start)


def given_access() -> Access:
    return msgspec.json.decode(sys.argv[2], type=Access)


def serve(actions: Mapping[str, Callable[[Step, Meter], object]]) -> None:
    print("{}", flush=True)
    for line in sys.stdin:
        step = msgspec.json.decode(line, type=Step)
        actions[step.action](step, meter := Meter(step))
        print(msgspec.json.encode(meter.result()).decode(), flush=True)
