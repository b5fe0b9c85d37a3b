"""One attempt to take a cut on one broker: hold the coordinators, mark the partitions, release, and export.

Invariants: a hold ends after at most `HOLD_MS_MAX`, and a frozen store resumes when its export stalls or its leadership
ends, whatever the client does. An attempt that has lost either reports nothing more.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Final, NamedTuple

from logcluster.broker.backup.ports import ProtocolTopic
from logcluster.broker.coordinators.shard import Shard
from logcluster.broker.coordinators.shard_leader import ShardLeader
from logcluster.broker.coordinators.store import StateStore
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.partition import Partition
from logcluster.core.compaction.plan import PassedOffset
from logcluster.core.metadata.expansions import Expansion
from logcluster.core.metadata.image import MetadataImage
from logcluster.core.metadata.image_records import image_records
from logcluster.core.metadata.records import MetadataRecord
from logcluster.model.errors import InvalidRequest, LogClusterError, NotReady
from logcluster.model.ids import TopicIdPartition
from logcluster.model.internal_topics import is_internal
from logcluster.model.limits import MIB
from logcluster.runtime.clock import Clock
from logcluster.storage.shard_store import ShardStore
from logcluster.wire.records import encode_batch

HOLD_MS_MAX: Final = 1_000
EXPORT_IDLE_MS_MAX: Final = 15_000
"""The stores resume if the client neither reads nor reports progress for this long."""
PAGE_SIZE_BYTES: Final = MIB
PAGE_KEYS_MAX: Final = 5_000
METADATA_PAGE_RECORDS: Final = 500
_POLL_MS: Final = 2
_STORE_POLL_MS: Final = 20


class MarkedPartition(NamedTuple):
    """The committed offsets of a partition at the cut."""

    partition: TopicIdPartition
    leader_epoch: int
    start_offset: int
    end_offset: int
    removed_tombstones: PassedOffset
    boundary_offsets: Mapping[int, int]


class Marks(NamedTuple):
    """What a broker recorded during its hold."""

    partitions: Sequence[MarkedPartition]
    metadata_offset: int
    time_ms: int


class StatePage(NamedTuple):
    """Records of a shard in key order. `next_key` is empty on the last page."""

    records: list[tuple[bytes, bytes]]
    next_key: bytes


def has_settled(leadership: Leadership) -> bool:
    """Whether the high watermark includes everything that earlier leaders have acknowledged."""
    return leadership.replica.high_watermark >= leadership.state.epoch_start_offset


def _mark(partition: Partition, leadership: Leadership, expansions: Sequence[Expansion] = ()) -> MarkedPartition:
    start_offset, end_offset = partition.replica.start_offset, partition.high_watermark
    log, index, boundaries = partition.log, partition.replica.index, {}
    for epochs in expansions:
        if index < len(epochs) and epochs[index] <= leadership.leader_epoch:
            offset = log.start_offset_for_epoch(epochs[index])
            if offset <= start_offset:
                boundaries[len(epochs)] = 0  # stays the same while retention moves the start
            elif offset > log.log_start_offset:
                boundaries[len(epochs)] = offset
    place, removed = partition.topic_id_partition, log.compaction.removed
    return MarkedPartition(place, leadership.leader_epoch, start_offset, end_offset, removed, boundaries)


class _FrozenShard:
    """Keeps a shard's store at the cut. As a `StateMachine` it ends with the leadership: the next one must load."""

    def __init__(self, shard: Shard, leader: ShardLeader) -> None:
        self.shard = shard
        self.mark = _mark(shard.partition, leader.leadership)
        self.is_frozen = True
        self._leadership = leader.leadership
        self._leadership.machines.append(self)
        shard.standby.limit_to(self.mark.end_offset)

    @property
    def is_at_cut(self) -> bool:
        return self.is_frozen and self.shard.standby.position.next_offset == self.mark.end_offset

    def on_high_watermark(self, high_watermark: int) -> None:
        """The store stays where it is."""

    def end(self, error: LogClusterError) -> None:
        """Let the store continue."""
        self.is_frozen = False
        self.shard.standby.limit_to(None)

    def thaw(self) -> None:
        if self.is_frozen:
            self._leadership.machines.remove(self)
            self.end(NotReady())


class Attempt:
    """Call `hold`, `mark` and `release` in this order, then read, and `end`. A failed step raises `NotReady`."""

    def __init__(self, store: StateStore, protocol_topics: Mapping[str, ProtocolTopic], clock: Clock) -> None:
        self._protocol_topics = protocol_topics
        self._store = store
        self._clock = clock
        self._paused: list[ShardLeader] = []
        self._frozen: dict[TopicIdPartition, _FrozenShard] = {}
        self._marked: list[MarkedPartition] | None = None
        self._marked_ms = 0
        self._metadata: Iterator[MetadataRecord] | None = None
        self._feature_level = 0
        self._next_page = 0
        self._timer: asyncio.TimerHandle | None = None
        self._end_reason = ""

    @property
    def is_over(self) -> bool:
        """Whether it has ended, and holds nothing back."""
        return bool(self._end_reason)

    async def hold(self, shards: Iterable[Shard], hold_ms: int) -> None:
        """Defer the coordinators' requests, let their appended records commit, and freeze their stores there."""
        led = [(shard, shard.leader) for shard in shards if shard.leader is not None and shard.state == "active"]
        self._paused = [leader for _, leader in led]
        for leader in self._paused:
            leader.pause()
        self._end_after(hold_ms, f"the cut took longer than {hold_ms} ms")
        # A shard with too few in-sync replicas may never commit its last records. `release` checks that it has not.
        deadline_ms = self._clock.monotonic_ms() + hold_ms // 2
        while self._clock.monotonic_ms() < deadline_ms and any(_has_uncommitted(shard) for shard, _ in led):
            await self._clock.sleep_ms(_POLL_MS)
        self._check_alive()
        for shard, leader in led:
            if leader.state == "active":
                self._frozen[shard.partition.topic_id_partition] = _FrozenShard(shard, leader)

    def mark(self, partitions: Iterable[Partition], image: MetadataImage) -> None:
        """Record the offsets of the user partitions that this broker leads."""
        self._check_alive()
        if self._metadata is not None:
            raise InvalidRequest("the coordinators have already been released")
        self._marked_ms = self._clock.now_ms()
        self._marked = [
            _mark(partition, leadership, topic.expansions)
            for partition in partitions
            if (leadership := partition.leadership) is not None
            and has_settled(leadership)
            and not is_internal(partition.topic)
            and (topic := image.topics.get(partition.replica.topic_id)) is not None
        ]

    def release(self, image: MetadataImage) -> Marks:
        """Resume the coordinators. A shard is reported only if it has committed nothing since it was frozen."""
        self._check_alive()
        if self._marked is None:
            raise InvalidRequest("the partitions must be marked before the coordinators are released")
        self._resume()
        self.note_progress()
        self._metadata, self._feature_level = image_records(image), image.feature_level
        unchanged = [
            frozen.mark
            for frozen in self._frozen.values()
            if frozen.is_frozen and frozen.shard.partition.high_watermark == frozen.mark.end_offset
        ]
        return Marks([*unchanged, *self._marked], image.offset, self._marked_ms)

    def read_metadata(self, page: int) -> bytes:
        """The next records of the metadata as of the release; empty at the end."""
        self._check_alive()
        if self._metadata is None or page != self._next_page:
            raise NotReady(f"page {page} of the metadata was requested out of order")
        self._next_page += 1
        records = list(islice(self._metadata, METADATA_PAGE_RECORDS))
        return encode_batch(records, feature_level=self._feature_level) if records else b""

    async def read_state(self, shard: TopicIdPartition, start_key: bytes, kinds: Sequence[bytes]) -> StatePage:
        """A page of a shard's records at the cut. Cancellation: atomic."""
        self._check_alive()
        frozen = self._frozen.get(shard)
        if frozen is None or self._metadata is None:
            raise NotReady("this broker has not frozen the requested partition")
        while frozen.is_frozen and not frozen.is_at_cut:
            await self._clock.sleep_ms(_STORE_POLL_MS)
        owner = self._protocol_topics.get(frozen.shard.partition.topic)
        scan = ShardStore.scan if owner is None else owner.export
        page = await self._store.read(lambda shards: _read_page(scan(shards, shard, start_key), tuple(kinds)))
        self._check_alive()
        if not frozen.is_at_cut:
            raise NotReady(f"the leader of {frozen.shard.partition.topic_partition} changed during the export")
        return page

    def note_progress(self) -> None:
        """The export is advancing, on this broker or another."""
        if not self.is_over and not self._paused:
            self._end_after(EXPORT_IDLE_MS_MAX, f"the export made no progress for {EXPORT_IDLE_MS_MAX} ms")

    def end(self, reason: str) -> None:
        """Resume the coordinators and their stores; idempotent."""
        self._end_reason = self._end_reason or reason
        if self._timer is not None:
            self._timer.cancel()
        self._resume()
        for frozen in self._frozen.values():
            frozen.thaw()
        self._frozen, self._marked, self._metadata = {}, None, None

    def _resume(self) -> None:
        paused, self._paused = self._paused, []
        for leader in paused:
            leader.resume()

    def _end_after(self, delay_ms: int, reason: str) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(delay_ms / 1000, self.end, reason)

    def _check_alive(self) -> None:
        if self.is_over:
            raise NotReady(self._end_reason)


def _has_uncommitted(shard: Shard) -> bool:
    return shard.state == "active" and shard.partition.high_watermark < shard.partition.log.log_end_offset


def _read_page(pairs: Iterable[tuple[bytes, bytes]], kinds: tuple[bytes, ...]) -> StatePage:
    """Blocks."""
    records: list[tuple[bytes, bytes]] = []
    size_bytes = 0
    for count, (key, value) in enumerate(pairs):
        if count == PAGE_KEYS_MAX or size_bytes >= PAGE_SIZE_BYTES:
            return StatePage(records, key)
        if key.partition(b"\x00")[2].startswith(kinds):
            records.append((key, value))
            size_bytes += len(key) + len(value)
    return StatePage(records, b"")
