"""A log that is compacted turn by turn while everything else happens to it, against a plain list of records."""

import errno
import random
from contextlib import ExitStack
from typing import Any

import pytest
from hypothesis import HealthCheck, settings, strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule
from support.open_gaps import open_gaps

from logcluster.core.compaction.plan import CompactionPolicy
from logcluster.model.errors import StorageFailure
from logcluster.model.ids import TopicId, TopicPartition
from logcluster.record.batch import decode_records, iterate_headers, stamp
from logcluster.record.builder import build_batch
from logcluster.record.compression import Compression
from logcluster.storage.compaction import CompactionPass, Turn
from logcluster.storage.log_config import LogConfig
from logcluster.storage.log_manager import LogManager
from logcluster.storage.tail_cache import TailCache
from logcluster.testing.simulated_disk import SimulatedDisk

PARTITION = TopicPartition("orders", 0)
TOPIC_ID = TopicId(b"i" * 16)
CONFIG = LogConfig(segment_bytes=600, index_interval_bytes=150, preallocate_bytes_min=256, tail_cache_bytes_max=400)
GRACE_MS = 1_000
POLICY = CompactionPolicy(min_cleanable_dirty_ratio=0.01, delete_retention_ms=GRACE_MS)
KEYS = [None, b"a", b"b", b"c", b"d", b"long" * 30]


class CompactedLog(RuleBasedStateMachine):
    """The model: every record ever appended and not cut, and when each tombstone was first seen by a finished pass."""

    def __init__(self) -> None:
        super().__init__()
        self.disk = SimulatedDisk()
        self.records: list[tuple[int, bytes | None, bytes | None]] = []
        self.bases: list[int] = []  # of all batches
        self.epochs: list[tuple[int, int]] = []
        self.epoch = 0
        self.flushed = 0
        self.log_start = 0
        self.end = 0
        self.now_ms = 10_000
        self.swapped_ms: dict[int, int] = {}  # when an older record of a tombstone's key was last removed
        self.needed: list[int] = []
        self.compaction: CompactionPass | None = None
        self.earlier_release = ExitStack()
        self.earlier_release.enter_context(open_gaps())
        self.manager: Any = None
        self.log: Any = None

    @initialize()
    def open(self) -> None:
        self.compaction = None
        self.manager = LogManager.open(
            self.disk,
            "/data",
            cluster_id="c",
            node_id=1,
            new_directory_id=lambda: b"d" * 16,
            config_for=lambda _: CONFIG,
            tail_cache=TailCache(size_bytes_max=600),
        )
        assert not self.manager.quarantined
        self.log = self.manager.get_or_create(PARTITION, TOPIC_ID, CONFIG)

    # -- what an owner does -----------------------------------------------------------------------------------------

    @rule(
        batches=st.lists(
            st.lists(st.tuples(st.sampled_from(KEYS), st.integers(-10, 30)), min_size=1, max_size=4),
            min_size=1,
            max_size=8,
        ),
        codec=st.sampled_from([Compression.NONE, Compression.ZSTD]),
        needed=st.integers(0, 20),
    )
    def append(self, batches: list[list[tuple[bytes | None, int]]], codec: Compression, needed: int) -> None:
        for number, records in enumerate(batches):
            self.append_batch(records, codec, is_needed=number == needed)

    def append_batch(self, records: list[tuple[bytes | None, int]], codec: Compression, *, is_needed: bool) -> None:
        base = self.log.log_end_offset
        values = [
            (key, None if size < 0 else b"%d" % (base + number) * size) for number, (key, size) in enumerate(records)
        ]
        data = build_batch([(self.now_ms, key, value, []) for key, value in values], compression=codec)
        self.log.append(stamp(data, base_offset=base, leader_epoch=self.epoch))
        self.records.extend((base + number, key, value) for number, (key, value) in enumerate(values))
        self.bases.append(base)
        self.end = base + len(values)
        if not self.epochs or self.epochs[-1][0] != self.epoch:
            self.epochs.append((self.epoch, base))
        if is_needed:
            self.needed.append(base)

    @rule()
    def new_epoch(self) -> None:
        self.epoch += 1

    @rule()
    def begin_to_fill_gaps(self) -> None:
        self.earlier_release.close()

    def teardown(self) -> None:
        self.earlier_release.close()

    @rule(ms=st.sampled_from([10, 500, 2_000]))
    def wait(self, ms: int) -> None:
        self.now_ms += ms

    @rule()
    def commit(self) -> None:
        self.flushed = self.log.flush()
        self.log.high_watermark = self.flushed
        self.manager.checkpoint()

    @rule()
    def begin_to_compact(self) -> None:
        self.commit()
        self.compaction = self.log.compaction.begin(
            POLICY,
            CONFIG,
            start_offset=self.log.log_start_offset,
            below_offset=self.log.recovery_point,
            now_ms=lambda: self.now_ms,
            needed_batches=self.needed,
        )

    @rule(turns=st.integers(1, 12))
    def compact(self, turns: int) -> None:
        compaction = self.compaction
        while compaction is not None and turns and compaction.next_turn is not Turn.ENDED:
            before = self.read_records()
            compaction.take_turn()
            for offset, _, _ in set(before) - set(self.read_records()):
                self.note_removed(offset)
            turns -= 1

    @rule()
    def compact_to_the_end(self) -> None:
        self.begin_to_compact()
        compaction = self.compaction
        if compaction is not None:
            self.compact(10_000)
            assert compaction.progress.is_complete
            end = compaction.progress.end_offset
            keys = [key for offset, key, _ in self.read_records() if offset < end and key is not None]
            assert len(keys) == len(set(keys))

    def note_removed(self, offset: int) -> None:
        """A tombstone may only go long after the last record that it deletes."""
        _, key, value = next(record for record in self.records if record[0] == offset)
        newer = [record for record in self.records if record[1] == key and record[0] > offset]
        if newer:
            self.swapped_ms[newer[-1][0]] = self.now_ms
        else:
            assert value is None, "the newest value of a key is gone"
            assert self.now_ms - self.swapped_ms.get(offset, 0) >= GRACE_MS, "a tombstone had no grace"

    @rule(choice=st.integers(0, 100))
    def truncate(self, choice: int) -> None:
        """Also below what was compacted, as an unclean election would."""
        offsets = [base for base in self.bases if base >= self.log_start]
        if not offsets:
            return
        offset = offsets[choice * len(offsets) // 101]
        end = self.log.truncate_to(offset)
        assert end <= offset
        self.cut(end)
        self.flushed = self.log.flushed_offset

    def cut(self, end: int) -> None:
        """Where the newest record of a key is cut off, those before it may be gone already."""
        present = {record[0] for record in self.read_records()}
        replaced = {key for offset, key, _ in self.records if offset >= end}
        self.records = [
            record for record in self.records if record[0] < end and (record[0] in present or record[1] not in replaced)
        ]
        self.bases = [base for base in self.bases if base < end]
        self.needed = [base for base in self.needed if base < end]
        self.epochs = [entry for entry in self.epochs if entry[1] < end]
        self.log_start = min(self.log_start, end)
        self.end = end
        self.swapped_ms = {offset: ms for offset, ms in self.swapped_ms.items() if offset < end}

    @rule(keep=st.integers(0, 4000))
    def retain(self, keep: int) -> None:
        self.log.apply_retention(0, high_watermark=self.log.high_watermark, retention_ms=None, retention_bytes=keep)
        self.log_start = self.log.log_start_offset
        self.manager.remove_paths(self.manager.collect_trash())

    # -- what befalls it --------------------------------------------------------------------------------------------

    @rule()
    def stop_and_start(self) -> None:
        assert self.manager.close(clean=True, broker_epoch=7)
        self.restart()

    @rule(seed=st.integers(0, 2**32))
    def kill(self, seed: int) -> None:
        self.disk.crash(power_loss=False, rng=random.Random(seed))
        self.restart()

    @rule(seed=st.integers(0, 2**32))
    def lose_power(self, seed: int) -> None:
        self.disk.crash(power_loss=True, rng=random.Random(seed))
        self.restart()
        assert self.log.log_end_offset >= self.flushed, "flushed data is lost"
        self.cut(self.log.log_end_offset)
        self.flushed = self.log.log_end_offset

    @rule(seed=st.integers(0, 2**32), what=st.sampled_from(["sync", "sync_dir", "rename", "write"]))
    def fail_while_compacting(self, seed: int, what: str) -> None:
        self.disk.fail_next(what, errno.EIO)
        try:
            self.compact(5)
        except StorageFailure:
            assert self.log.failure is not None
        self.disk.forget_failures()
        self.lose_power(seed)

    def restart(self) -> None:
        self.open()
        self.log.advance_log_start(min(self.log_start, self.log.log_end_offset))
        self.log.high_watermark = max(self.log.high_watermark, self.log.log_start_offset)

    # -- what must hold ---------------------------------------------------------------------------------------------

    def read_batches(self) -> list[bytes]:
        found = []
        offset, end = self.log.log_start_offset, self.log.log_end_offset
        while offset < end:
            read = self.log.read(offset, size_bytes_max=700, end_offset=end)
            assert read.next_offset > offset
            found.extend(
                read.data[position : position + header.size_bytes] for position, header in iterate_headers(read.data)
            )
            offset = read.next_offset
        return found

    def read_records(self) -> list[tuple[int, bytes | None, bytes | None]]:
        return [
            (record.offset, record.key, record.value)
            for data in self.read_batches()
            for record in decode_records(data)
            if record.offset >= self.log_start
        ]

    @invariant()
    def nothing_but_outdated_records_is_missing(self) -> None:
        if self.log is None:
            return
        self.log.check()
        assert self.log.log_end_offset == self.end
        found = self.read_records()
        offsets = {record[0] for record in found}
        expected = [record for record in self.records if record[0] >= self.log_start]
        assert set(found) <= set(expected)
        assert found == sorted(found, key=lambda record: record[0])
        newest = {key: offset for offset, key, _ in expected if key is not None}
        for offset, key, value in expected:
            if key is None or (newest[key] == offset and value is not None):
                assert offset in offsets, "a value that nothing replaced is gone"
            elif newest[key] == offset and offset not in offsets:
                assert not [record for record in found if record[1] == key], "a deleted key is back"

    @invariant()
    def records_are_found_by_time(self) -> None:
        if self.log is None:
            return
        times = [
            (record.offset, record.timestamp)
            for data in self.read_batches()
            for record in decode_records(data)
            if record.offset >= self.log_start
        ]
        for wanted in {0, self.now_ms, *(times[len(times) // 2 :][0][1:] if times else ())}:
            expected = next((found for found in times if found[1] >= wanted), None)
            assert self.log.offset_for_timestamp(wanted) == expected
        newest = max((timestamp for _, timestamp in times), default=None)
        assert self.log.newest_timestamp() == next((found for found in times if found[1] == newest), None)

    @invariant()
    def epochs_and_needed_batches_are_there(self) -> None:
        if self.log is None:
            return
        headers = {header.base_offset: header for header in self.log.headers_from(0)}
        for base in [*self.needed, *(start for _, start in self.epochs)]:
            if base >= self.log_start:
                assert base in headers
        rebuilt: list[tuple[int, int]] = []
        for header in headers.values():
            if not rebuilt or rebuilt[-1][0] != header.leader_epoch:
                rebuilt.append((header.leader_epoch, header.base_offset))
        known = [tuple(entry) for entry in self.log.leader_epochs.entries if entry.start_offset < self.end]
        assert [epoch for epoch, _ in rebuilt] == [epoch for epoch, _ in known][-len(rebuilt) :] or not headers
        assert rebuilt[1:] == known[-len(rebuilt) :][1:] or not headers


CompactedLog.TestCase.settings = settings(
    max_examples=40, stateful_step_count=40, deadline=None, suppress_health_check=list(HealthCheck)
)
TestCompactedLog = pytest.mark.timeout(180)(CompactedLog.TestCase)


def live(machine: CompactedLog, seed: int, *, steps: int) -> None:
    """A long life that is busy with compaction, which hypothesis seldom finds; the same checks after each step."""
    rng = random.Random(seed)
    machine.open()
    for step in range(steps):
        if step == seed % 4 * steps // 3:
            machine.begin_to_fill_gaps()
        match rng.choices(range(11), [30, 3, 10, 5, 12, 30, 8, 2, 2, 4, 4])[0]:
            case 0:
                batches = [
                    [(rng.choice(KEYS), rng.randint(-10, 30)) for _ in range(rng.randint(1, 4))]
                    for _ in range(rng.randint(1, 8))
                ]
                machine.append(batches, rng.choice([Compression.NONE, Compression.ZSTD]), needed=rng.randint(0, 20))
            case 1:
                machine.new_epoch()
            case 2:
                machine.wait(rng.choice([10, 500, 2_000]))
            case 3:
                machine.commit()
            case 4:
                machine.begin_to_compact()
            case 5:
                machine.compact(rng.randint(1, 12))
            case 6:
                machine.compact_to_the_end()
            case 7:
                machine.truncate(rng.randint(0, 100))
            case 8:
                machine.retain(rng.randint(0, 4_000))
            case 9:
                rng.choice([machine.kill, machine.lose_power])(rng.randrange(2**32))
            case 10:
                machine.fail_while_compacting(rng.randrange(2**32), rng.choice(["sync", "sync_dir", "rename", "write"]))
        machine.nothing_but_outdated_records_is_missing()
        machine.epochs_and_needed_batches_are_there()
        machine.records_are_found_by_time()


@pytest.mark.parametrize("seed", range(12))
def test_a_life_full_of_compaction(seed: int) -> None:
    machine = CompactedLog()
    try:
        live(machine, seed, steps=150)
    finally:
        machine.teardown()
