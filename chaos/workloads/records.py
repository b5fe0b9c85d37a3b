"""What workloads send and how readers know it again: unique values that say what else their record carries.

A value is `ORIGIN-NUMBER|KIND|TIMESTAMP_MS`. The origin names one life of one client, so no value ever comes twice. The
kind is the number of the record's key, if it has one, and `h` if it has a header; a reader in another process can tell
from the value alone whether key, headers or timestamp were changed on the way.
"""

from __future__ import annotations

import random
from typing import Final

from logcluster.runtime.clock import Clock
from logcluster_sim.check.payload import encode
from logcluster_sim.recording.records import OutgoingRecord, SentRecord

KEY_COUNT: Final = 24


class RecordMaker:
    """Makes records with values that are unique in the run.

    Args:
        origin: unique for each life of each client.
    """

    def __init__(self, origin: str, rng: random.Random, clock: Clock) -> None:
        self._origin = origin
        self._rng = rng
        self._clock = clock
        self._count = 0

    def make(
        self, *, size_bytes: int = 0, keyed_probability: float = 0.0, header_probability: float = 0.0
    ) -> OutgoingRecord:
        """The next record; its payload has at least this size."""
        self._count += 1
        kind = str(self._rng.randrange(KEY_COUNT)) if self._rng.random() < keyed_probability else ""
        if self._rng.random() < header_probability:
            kind += "h"
        value = f"{self._origin}-{self._count}|{kind}|{self._clock.now_ms()}"
        companions = companions_of(value)
        assert companions is not None
        return OutgoingRecord(value, encode(value, size_bytes), *companions)

    def make_plain(self, size_bytes: int = 0) -> OutgoingRecord:
        """The next record, for calls where neither key nor timestamp can be given."""
        self._count += 1
        value = f"{self._origin}-{self._count}"
        return OutgoingRecord(value, encode(value, size_bytes))


def companions_of(value: str) -> SentRecord | None:
    """What the record of a value must carry; None for values that were made otherwise."""
    parts = value.split("|")
    if len(parts) != 3 or not parts[2].isdigit():
        return None
    identity, kind, timestamp_ms = parts
    number = kind.removesuffix("h")
    return SentRecord(
        key=f"k{number}".encode() if number else None,
        headers=(("id", identity.encode()),) if kind.endswith("h") else (),
        timestamp_ms=int(timestamp_ms),
    )
