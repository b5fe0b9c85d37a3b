"""The broker's side of key compaction: which logs, how far, how fast, and what its topics take."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from logcluster.broker.replication.compactor import Compactor, CompactorSettings
from logcluster.broker.replication.holds import DeletionHolds
from logcluster.config import load
from logcluster.core.metadata.config_keys import DAY_MS
from logcluster.core.metadata.topic_config import TopicConfig
from logcluster.core.replication.producer_state import ProducerStates
from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.model.ids import TopicId, TopicPartition
from logcluster.record.batch import decode_records, iterate_headers, read_header, stamp
from logcluster.record.builder import build_batch
from logcluster.record.steps import KeyWatch, check_at_once
from logcluster.runtime.disk import InlineDisk
from logcluster.storage.log import PartitionLog
from logcluster.storage.log_config import LogConfig
from logcluster.storage.log_manager import LogManager
from logcluster.testing.simulated_disk import SimulatedDisk

CONFIG = LogConfig(segment_bytes=4_000)
INTERNAL_BYTES_MIN = 30_000
RESERVE_BYTES = 400_000


class Clock:
    """Time passes only by sleeping."""

    def __init__(self) -> None:
        self.slept_ms = 0

    def now_ms(self) -> int:
        return 1_700_000_000_000 + self.slept_ms

    def monotonic_ms(self) -> int:
        return self.slept_ms

    async def sleep_ms(self, duration_ms: int) -> None:
        self.slept_ms += duration_ms


class CrowdedProcessor:
    """Each turn takes it ten milliseconds, and the event loop waits half of the time."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._used_ns = 0

    def used_ns(self) -> int:
        self._used_ns += 10_000_000
        self._clock.slept_ms += 10
        return self._used_ns

    @property
    def used_ms(self) -> int:
        return self._used_ns // 1_000_000

    def waited_ns(self) -> int:
        return self._clock.slept_ms * 500_000


class Hosted:
    """The partitions, and what the metadata say of each."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self.image = self

    def __iter__(self) -> Iterator[Any]:
        return iter(self._host.partitions)

    def partition(self, _topic_id: TopicId, _index: int) -> Any:
        return SimpleNamespace(replicas=[1, 2, 3], in_sync_replicas=self._host.in_sync_replicas)


class Host:
    """One log directory, with a partition for each policy that is named."""

    def __init__(self, *policies: str, bytes_per_second_max: int = 1 << 30, topic: str = "topic") -> None:
        self.clock: Any = Clock()
        self.disk = SimulatedDisk()
        self.manager = LogManager.open(
            self.disk, "/data", cluster_id="c", node_id=1, new_directory_id=lambda: b"d" * 16
        )
        self._topic = topic
        self.partitions: list[Any] = []
        for number, policy in enumerate(policies):
            self.partitions.append(self._fill(number, policy))
        self.manager.checkpoint()
        self.in_sync_replicas = [1, 2, 3]
        hosted: Any = Hosted(self)
        self.compactor = Compactor(
            hosted,
            CompactorSettings(bytes_per_second_max=bytes_per_second_max, internal_log_bytes_min=INTERNAL_BYTES_MIN),
            log_manager=self.manager,
            holds=DeletionHolds(),
            flush_and_checkpoint=self._settle,
            clock=self.clock,
            disk=InlineDisk(),
        )

    def _fill(self, number: int, policy: str) -> Any:
        name = TopicPartition(f"{self._topic}-{number}", 0)
        log = self.manager.get_or_create(name, TopicId(bytes([number]) * 16), CONFIG)
        self.append(log, 100)
        config = TopicConfig.from_overrides({"cleanup.policy": policy})
        return SimpleNamespace(
            log=log,
            producers=ProducerStates(),
            replica=SimpleNamespace(config=config, last_stable_offset=log.high_watermark, applied_offset=None),
            topic=name.topic,
            topic_partition=name,
            topic_id_partition=log.topic_id_partition,
        )

    def append(self, log: PartitionLog, count: int, *, key: bytes = b"", value: bytes | None = b"v" * 300) -> None:
        for offset in range(log.log_end_offset, log.log_end_offset + count):
            data = build_batch([(self.clock.now_ms(), key or b"key-%d" % (offset % 3), value, [])])
            log.append(stamp(data, base_offset=offset, leader_epoch=0))
        log.high_watermark = log.flush()
        self.manager.checkpoint()
        for partition in self.partitions:
            partition.replica.last_stable_offset = partition.log.high_watermark

    def _settle(self, partition: Any) -> None:
        partition.log.flush()
        self.manager.checkpoint()

    def leave(self, free_bytes: int, room: DiskSpaceLevel) -> None:
        self.disk.capacity_bytes = self.disk.used_bytes() + free_bytes
        self.manager.space.set_reserve(RESERVE_BYTES)
        assert self.manager.space.room is room

    def sizes(self) -> list[int]:
        return [partition.log.size_bytes for partition in self.partitions]


async def test_a_broker_whose_settings_may_be_outdated_compacts_nothing() -> None:
    host = Host("compact")
    before = host.sizes()
    host.compactor.may_delete = lambda: False
    await host.compactor.compact_all()
    assert host.sizes() == before


async def test_logs_are_compacted_whose_topics_ask_for_it() -> None:
    host = Host("delete", "compact", "compact,delete")
    before = host.sizes()
    await host.compactor.compact_all()
    after = host.sizes()
    assert after[0] == before[0]
    assert max(after[1:]) < before[1] // 3
    assert host.compactor.pass_count == 2
    assert host.compactor.removed_bytes == sum(before) - sum(after)
    assert host.compactor.removed_record_count > 150
    await host.compactor.compact_all()
    assert host.compactor.pass_count == 2, "nothing new came"


async def test_producer_snapshots_go_with_the_segments_that_are_merged() -> None:
    """Each roll writes one, and retention never deletes a segment of a log that is only compacted."""
    host = Host("compact")
    log = host.partitions[0].log
    written: set[int] = set()
    for _ in range(4):
        host.append(log, 100)
        for offset in {segment.base_offset for segment in log.files.segments.segments} - written:
            log.write_producer_snapshot(offset, b"state")
            written.add(offset)
        await host.compactor.compact_all()
    starts = [segment.base_offset for segment in log.files.segments.segments]
    assert len(starts) < len(written) // 2
    assert log.producer_snapshot_offsets() == starts
    assert [log.latest_producer_snapshot(offset) for offset in starts] == [(offset, b"state") for offset in starts]


async def test_tombstones_stay_while_a_replica_is_out_of_sync() -> None:
    """It may hold what they delete, and would show it when it leads."""

    def tombstones() -> int:
        read = log.read(0, size_bytes_max=1 << 20, end_offset=log.log_end_offset)
        return sum(
            record.value is None
            for position, header in iterate_headers(read.data)
            for record in decode_records(read.data[position : position + header.size_bytes])
        )

    host = Host("compact")
    log = host.partitions[0].log
    host.append(log, 1, value=None)
    host.append(log, 100)
    await host.compactor.compact_all()
    assert tombstones() == 0, "a newer value has taken its place"
    host.append(log, 1, key=b"gone")
    host.append(log, 1, key=b"gone", value=None)
    host.append(log, 100)
    await host.compactor.compact_all()
    host.clock.slept_ms += 2 * DAY_MS
    host.in_sync_replicas = [1, 3]
    host.append(log, 100)
    await host.compactor.compact_all()
    assert tombstones() == 1
    host.in_sync_replicas = [3, 1, 2]
    host.append(log, 100)
    await host.compactor.compact_all()
    assert tombstones() == 0
    assert host.compactor.pass_count == 4


async def test_a_log_of_the_clusters_own_topics_is_compacted_from_a_size_on(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, logger="logcluster")
    host = Host("compact", topic="__logcluster")
    before = host.sizes()[0]
    assert before > INTERNAL_BYTES_MIN
    await host.compactor.compact_all()
    assert host.sizes()[0] < before // 3
    told = [record.getMessage() for record in caplog.records]
    assert "shard_rewritten partition=__logcluster-0-0 log_start_offset=0" in told
    host.append(host.partitions[0].log, 40)
    assert before // 3 < host.sizes()[0] < INTERNAL_BYTES_MIN
    await host.compactor.compact_all()
    assert host.compactor.pass_count == 1, "most of it came since, but it is short"
    host.append(host.partitions[0].log, 60)
    await host.compactor.compact_all()
    assert host.compactor.pass_count == 2


async def test_nothing_is_compacted_that_is_not_stable_or_checkpointed() -> None:
    host = Host("compact", "compact")
    host.partitions[0].replica.last_stable_offset = 5
    host.manager._stored = {}
    before = host.sizes()
    await host.compactor.compact_all()
    assert host.sizes() == before


async def test_compaction_keeps_to_its_rate() -> None:
    host = Host("compact", bytes_per_second_max=10_000)
    await host.compactor.compact_all()
    assert host.compactor.read_bytes > 50_000
    assert host.clock.slept_ms >= host.compactor.read_bytes * 1000 // 10_000 - 1_000


async def test_compaction_makes_room_for_others_who_need_the_processor() -> None:
    host = Host(*["compact"] * 10)
    host.compactor.processor = processor = CrowdedProcessor(host.clock)
    await host.compactor.compact_all()
    assert host.compactor.pass_count == 10
    assert host.clock.slept_ms > 4 * processor.used_ms


def test_the_configuration_decides_how_fast_it_goes() -> None:
    config = load(
        None,
        [
            "cluster.id=c",
            "node.id=0",
            "data.dir=/data",
            "quorum.voters=['0@localhost:7071']",
            "broker.compaction_check_interval_ms=17",
            "broker.compaction_bytes_per_second_max=70000",
            "broker.compaction_processor_percent=9",
            "groups.rewrite_bytes_min=5000",
        ],
    )
    assert CompactorSettings.from_config(config) == CompactorSettings(
        check_interval_ms=17, bytes_per_second_max=70_000, processor_percent=9, internal_log_bytes_min=5_000
    )


async def test_what_is_left_of_a_pass_can_be_seen() -> None:
    host = Host("compact", bytes_per_second_max=10_000)
    seen = []
    sleep_ms = host.clock.sleep_ms

    async def look(duration_ms: int) -> None:
        seen.append(host.compactor.remaining_bytes)
        await sleep_ms(duration_ms)

    host.clock.sleep_ms = look
    await host.compactor.compact_all()
    assert seen == sorted(seen, reverse=True)
    assert seen[0] > 0
    assert host.compactor.remaining_bytes == 0


@pytest.mark.parametrize("key", [None, b""])
def test_an_empty_key_counts_as_a_key(key: bytes | None) -> None:
    batch, keys = build_batch([(1, b"key", b"v", []), (1, key, None, [])]), KeyWatch()
    assert check_at_once(batch, read_header(batch), keys) is not None
    assert keys.has_keyless == (key is None)


async def test_a_backup_learns_of_a_pass_from_its_start_also_when_settings_change() -> None:
    host = Host("compact", bytes_per_second_max=1_000)
    (partition,) = host.partitions
    assert host.compactor.compacted_offset(partition) == 0
    seen = []
    sleep_ms = host.clock.sleep_ms

    async def reconfigure_and_look(duration_ms: int) -> None:
        host.compactor.reconfigure(CompactorSettings(bytes_per_second_max=1_000))
        seen.append(host.compactor.compacted_offset(partition))
        await sleep_ms(duration_ms)

    host.clock.sleep_ms = reconfigure_and_look
    await host.compactor.compact_all()
    assert set(seen) == {partition.log.compaction.clean_offset} != {0}


def values(host: Host) -> list[tuple[bytes | None, bytes | None]]:
    log, found, offset = host.partitions[0].log, [], 0
    while offset < log.log_end_offset:
        read = log.read(offset, size_bytes_max=1 << 20, end_offset=log.log_end_offset)
        for position, header in iterate_headers(read.data):
            found += [
                (one.key, one.value) for one in decode_records(read.data[position : position + header.size_bytes])
            ]
        offset = read.next_offset
    return found


async def compact_in_rounds(host: Host) -> None:
    for _ in range(3):
        await host.compactor.compact_all()
        host.clock.slept_ms += CompactorSettings().check_interval_ms
    await host.compactor.compact_all()


@pytest.mark.parametrize(
    ("free_bytes", "room"),
    [(450_000, DiskSpaceLevel.FULL), (150_000, DiskSpaceLevel.CRITICAL), (20_000, DiskSpaceLevel.EXHAUSTED)],
)
async def test_on_a_full_disk_even_the_active_segment_is_compacted(free_bytes: int, room: DiskSpaceLevel) -> None:
    host = Host("compact")
    host.partitions[0].replica.config = TopicConfig.from_overrides(
        {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "1"}
    )
    await host.compactor.compact_all()
    host.leave(free_bytes, room)
    await compact_in_rounds(host)
    assert sorted(key for key, _ in values(host)) == [b"key-0", b"key-1", b"key-2"]
    pass_count = host.compactor.pass_count
    await compact_in_rounds(host)
    assert host.compactor.pass_count == pass_count, "a clean log is left alone"


async def test_a_disk_that_is_short_of_space_is_compacted_but_not_until_it_is_full() -> None:
    host = Host("compact")
    host.append(host.partitions[0].log, 20)
    host.leave(500_100, DiskSpaceLevel.SHORT)
    await host.compactor.compact_all()
    assert host.compactor.pass_count == 0
    host.leave(510_000, DiskSpaceLevel.SHORT)
    await host.compactor.compact_all()
    assert host.compactor.pass_count == 1


async def test_a_pass_without_room_for_its_copy_is_not_repeated_at_once() -> None:
    host = Host("compact")
    await host.compactor.compact_all()
    host.append(host.partitions[0].log, 30, key=b"new")
    host.leave(1_500, DiskSpaceLevel.EXHAUSTED)
    for _ in range(2):  # the first one frees a little
        await host.compactor.compact_all()
    read_bytes = host.compactor.read_bytes
    await host.compactor.compact_all()
    assert (host.compactor.pass_count, host.compactor.read_bytes) == (1, read_bytes)
    assert {key for key, _ in values(host)} == {b"key-0", b"key-1", b"key-2", b"new"}
    assert host.manager.failure is None


@pytest.mark.parametrize(("applied_offset", "is_kept"), [(None, False), (101, False), (100, True)])
async def test_a_full_disk_sheds_the_expired_tombstones_that_a_coordinator_has_read(
    applied_offset: int | None, is_kept: bool
) -> None:
    host = Host("compact")
    host.partitions[0].replica.applied_offset = applied_offset
    host.append(host.partitions[0].log, 1, key=b"key-0", value=None)
    host.leave(450_000, DiskSpaceLevel.FULL)
    await compact_in_rounds(host)
    assert (b"key-0", None) in values(host)
    host.clock.slept_ms += 2 * DAY_MS
    await compact_in_rounds(host)
    assert ((b"key-0", None) in values(host)) is is_kept
    assert len(values(host)) == 2 + is_kept


async def test_the_urgent_check_of_many_logs_pauses() -> None:
    host = Host("compact")
    host.leave(450_000, DiskSpaceLevel.FULL)
    await compact_in_rounds(host)
    host.partitions *= 200
    began_ms = host.clock.slept_ms
    await host.compactor.compact_all()
    assert host.clock.slept_ms - began_ms == 100
