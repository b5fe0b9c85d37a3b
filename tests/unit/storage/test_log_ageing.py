"""Segments age from the time at which they were stored, whatever timestamps their records have."""

from __future__ import annotations

from typing import Any

import pytest

from logcluster.record.timestamps import NO_TIMESTAMP
from logcluster.storage.append_times_file import APPEND_TIMES_FILE, entry_of
from logcluster.storage.log_config import LogConfig
from logcluster_sim.reference_batches import ReferenceBatch, ReferenceRecord, encode_batch

HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS
NOW_MS = 1_790_000_000_000
RETENTION_MS = 7 * DAY_MS

WRONG_TIMES = {
    "backfill": NOW_MS - 30 * DAY_MS,
    "seconds": NOW_MS // 1000,
    "microseconds": NOW_MS * 1000,
    "nanoseconds": NOW_MS * 1_000_000,
    "ahead": NOW_MS + 365 * DAY_MS,
    "largest": 2**63 - 2,
}


class Machine:
    """A log whose appends, disk and retention share one clock."""

    def __init__(self, storage: Any) -> None:
        self.storage = storage
        self.now_ms = NOW_MS
        storage.config = LogConfig(segment_bytes=10**6, segment_ms=DAY_MS, retention_ms=RETENTION_MS)
        storage.disk.now_ms = lambda: self.now_ms

    @property
    def log(self) -> Any:
        return self.storage.log

    def append(self, batch: Any, timestamp_ms: int | None = None) -> None:
        """One batch, stamped now or as told."""
        stamped = self.now_ms if timestamp_ms is None else timestamp_ms
        self.log.append(batch(self.log.log_end_offset, timestamp_ms=stamped), now_ms=self.now_ms)

    def save(self) -> None:
        """Commit everything, and store the append times as a broker does after a checkpoint."""
        self.log.high_watermark = self.log.flush()
        self.storage.manager.write_append_times([entry_of(self.log)])

    def retain(self) -> int:
        """Apply retention; the log start after it."""
        end = self.log.log_end_offset
        self.log.append_times.complete(end, self.now_ms)
        self.log.apply_retention(self.now_ms, high_watermark=end, retention_ms=RETENTION_MS, retention_bytes=None)
        return int(self.log.log_start_offset)


@pytest.fixture
def machine(storage: Any) -> Machine:
    return Machine(storage)


@pytest.mark.parametrize("unit", WRONG_TIMES)
def test_wrong_time_neither_stops_retention_nor_hastens_it(machine: Machine, batch: Any, unit: str) -> None:
    machine.append(batch, WRONG_TIMES[unit])
    machine.now_ms += 2 * DAY_MS
    machine.append(batch)
    assert machine.log.segment_count == 2
    machine.now_ms = NOW_MS + RETENTION_MS
    assert machine.retain() == 0, "the first record is not older than the limit"
    machine.now_ms += 1
    assert machine.retain() == 2
    machine.now_ms += 2 * DAY_MS + 1
    assert machine.retain() == 4, "what follows goes in its own time"


@pytest.mark.parametrize("unit", WRONG_TIMES)
def test_topic_in_another_unit_rolls_and_ages_by_the_brokers_clock(machine: Machine, batch: Any, unit: str) -> None:
    factor = {"seconds": 0.001, "microseconds": 1000, "nanoseconds": 1_000_000}.get(unit, 1)
    ahead = 365 * DAY_MS if factor == 1 else 0
    for _ in range(10 * 24):
        machine.append(batch, int((machine.now_ms + ahead) * factor))
        machine.now_ms += HOUR_MS
    assert machine.log.segment_count == 10, "a day is 25 appends, the first and the last included"
    assert machine.retain() == 2 * 25 * 2, "two segments were written more than seven days ago"


def test_records_without_a_time_age_from_their_append(machine: Machine) -> None:
    untimed = ReferenceBatch(records=(ReferenceRecord(0, NO_TIMESTAMP, None, b"v", ()),), leader_epoch=0)
    machine.log.append(encode_batch(untimed), now_ms=machine.now_ms)
    assert machine.log._segments.segments[0].max_timestamp_ms == NO_TIMESTAMP
    machine.now_ms += RETENTION_MS
    assert machine.retain() == 0
    machine.now_ms += 1
    assert machine.retain() == 1


@pytest.mark.parametrize("end", ["kill", "stop", "power"])
def test_restarts_make_no_segment_younger(machine: Machine, batch: Any, end: str) -> None:
    storage = machine.storage
    machine.append(batch, WRONG_TIMES["backfill"])
    machine.save()
    for day in range(1, 8):
        machine.now_ms = NOW_MS + day * DAY_MS
        if end == "stop":
            storage.manager.close(clean=True, broker_epoch=day)
        elif end == "kill":
            storage.kill()
        else:
            storage.lose_power()
        storage.open()
        assert machine.retain() == 0
    machine.now_ms += 1
    assert machine.retain() == 2


def test_closing_and_cutting_make_no_segment_younger(machine: Machine, batch: Any) -> None:
    machine.append(batch, WRONG_TIMES["nanoseconds"])
    machine.append(batch, WRONG_TIMES["nanoseconds"])
    machine.now_ms += 3 * DAY_MS
    machine.log.truncate_to(2)
    machine.now_ms += 3 * DAY_MS
    machine.append(batch)
    assert machine.log.segment_count == 2
    machine.now_ms = NOW_MS + RETENTION_MS + 1
    assert machine.retain() == 2


def test_clock_that_was_ahead_stops_retention_no_longer_than_until_later_records_are_old(
    machine: Machine, batch: Any
) -> None:
    machine.now_ms = NOW_MS + 1000 * DAY_MS
    machine.append(batch)
    machine.now_ms = NOW_MS
    machine.append(batch)
    machine.append(batch)
    machine.now_ms = NOW_MS + RETENTION_MS
    assert machine.retain() == 0
    machine.now_ms += 2
    assert machine.retain() == 6


def test_a_backfill_rolls_and_ages_by_its_append(machine: Machine, batch: Any) -> None:
    for day in range(20):
        machine.append(batch, NOW_MS - (20 - day) * DAY_MS)
    assert machine.log.segment_count == 1
    assert machine.retain() == 0


def test_a_segment_is_closed_in_time_after_a_restart(machine: Machine, batch: Any) -> None:
    machine.append(batch)
    machine.save()
    machine.storage.kill()
    machine.storage.open()
    machine.now_ms += DAY_MS
    machine.append(batch)
    assert machine.log.segment_count == 1
    machine.now_ms += 1
    machine.append(batch)
    assert machine.log.segment_count == 2


def test_records_whose_time_a_crash_has_lost_count_from_the_restart(machine: Machine, batch: Any) -> None:
    machine.append(batch)
    machine.save()
    machine.now_ms += 2 * DAY_MS
    machine.append(batch, WRONG_TIMES["backfill"])
    machine.log.flush()
    machine.storage.lose_power()
    machine.storage.open()
    machine.now_ms += 30 * DAY_MS
    assert machine.retain() == 2
    machine.now_ms += RETENTION_MS
    assert machine.retain() == 2
    machine.now_ms += 1
    assert machine.retain() == 4


@pytest.mark.parametrize("crashes", [False, True])
def test_records_do_not_inherit_the_time_of_truncated_ones(machine: Machine, batch: Any, crashes: bool) -> None:
    machine.append(batch)
    machine.save()
    machine.now_ms += 30 * DAY_MS
    machine.log.truncate_to(0)
    machine.log.append(batch(0, leader_epoch=1), now_ms=machine.now_ms)
    if crashes:
        machine.log.flush()
        machine.storage.kill()
        machine.storage.open()
    assert machine.retain() == 0


@pytest.mark.parametrize("is_damaged", [False, True])
@pytest.mark.parametrize(
    ("timestamp_ms", "stored_ms"),
    [(NOW_MS - 30 * DAY_MS, NOW_MS), (NOW_MS + 3 * DAY_MS, NOW_MS + 3 * DAY_MS), (NOW_MS * 1000, NOW_MS)],
)
def test_without_the_file_a_segment_lives_at_least_as_long_as_in_earlier_releases(
    machine: Machine, batch: Any, timestamp_ms: int, stored_ms: int, is_damaged: bool
) -> None:
    storage = machine.storage
    machine.append(batch, timestamp_ms - 1)  # its second record is one later
    machine.save()
    storage.manager.close(clean=True, broker_epoch=1)
    if is_damaged:
        storage.disk.flip_bit(f"{storage.root}/{APPEND_TIMES_FILE}", 300)
    else:
        storage.disk.remove(f"{storage.root}/{APPEND_TIMES_FILE}")
    machine.now_ms += DAY_MS
    storage.open()
    assert machine.retain() == 0
    machine.now_ms = stored_ms + RETENTION_MS
    assert machine.retain() == 0
    machine.now_ms += 1
    assert machine.retain() == 2
