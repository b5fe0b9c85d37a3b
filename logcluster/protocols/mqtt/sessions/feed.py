"""Reads the log topics once for all MQTT shards that this broker leads.

There is one request to each leader, for the lowest offsets that a shard with room needs. A shard that is behind
therefore catches up before the others continue, and one that cannot write holds up nobody.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Final

from logcluster.broker.requests.typed_records import ResponseSpace, Unpacker
from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.core.mqtt.topics import TopicMap
from logcluster.model.backoff import Backoff
from logcluster.model.errors import CorruptMessage, InvalidRecord, LogClusterError, MessageTooLarge
from logcluster.model.ids import TopicId
from logcluster.model.limits import DECOMPRESSED_BATCH_SIZE_BYTES_MAX, MIB
from logcluster.protocols.mqtt.core.cursors import Block, PartitionKey
from logcluster.protocols.mqtt.sessions.environment import RETRY_PAUSE_MS, MqttEnvironment
from logcluster.protocols.mqtt.sessions.log_reads import LogReads, positions_of
from logcluster.protocols.mqtt.sessions.log_topics import LogTopics
from logcluster.record.batch import decode_records, iterate_headers
from logcluster.record.compression import Compression
from logcluster.record.steps import DecodedRecord
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.internal.v1 import mqtt_pb2 as pb

log = get_logger("mqtt")

WAIT_MS: Final = 5_000
BACKOFF_MS_MIN: Final = 5
QUEUED_BYTES_MAX: Final = 4 * MIB
PLAIN_BYTES_MAX: Final = 1 * MIB
PLAIN_RECORDS_MAX: Final = 8_192
METADATA_WAIT_MS: Final = 5_000
RECORD_OVERHEAD_BYTES: Final = 200
_ROOM: Final = ResponseSpace(2 * MIB, 2 * DECOMPRESSED_BATCH_SIZE_BYTES_MAX, 2 * DECOMPRESSED_BATCH_SIZE_BYTES_MAX)


class Follower:
    """The blocks that one shard has yet to process.

    Attributes:
        offsets: where the last block of each partition ends.
        backlogs: the offsets of the shard's full sessions, which read by themselves.
    """

    def __init__(self, feed: Feed, on_block: Callable[[], None]) -> None:
        self.blocks: deque[Block] = deque()
        self.offsets: dict[PartitionKey, int] = {}
        self.backlogs: Callable[[], Iterable[Mapping[PartitionKey, int]]] = tuple
        self.size_bytes = 0
        self._feed, self._on_block = feed, on_block

    def follow(self, offsets: Mapping[PartitionKey, int]) -> None:
        """Read exactly these partitions. The offsets apply to those that are new."""
        self.offsets = {key: self.offsets.get(key, offset) for key, offset in offsets.items()}
        self.blocks = deque(block for block in self.blocks if block.key in offsets)
        self.size_bytes = sum(block.size_bytes for block in self.blocks)
        self._feed.update(self)

    def offer(self, block: Block) -> None:
        offset = self.offsets.get(block.key)
        if offset is None or self.size_bytes >= QUEUED_BYTES_MAX:
            return
        if offset == block.start or 0 <= block.start < offset < block.end:
            self.offsets[block.key] = block.end
            self.blocks.append(block)
            self.size_bytes += block.size_bytes
            self._on_block()

    def has_reached(self, ends: Mapping[PartitionKey, int]) -> bool:
        """Whether everything before these offsets has been processed."""
        positions = (self.offsets, *self.backlogs())
        is_read = all(offset >= ends.get(key, offset) for offsets in positions for key, offset in offsets.items())
        return is_read and all(block.start >= ends.get(block.key, 0) for block in self.blocks)

    def finish(self, block: Block) -> None:
        """Remove the first block, unless `follow` has."""
        if self.blocks and self.blocks[0] is block:
            was_full = self.size_bytes >= QUEUED_BYTES_MAX
            self.size_bytes -= self.blocks.popleft().size_bytes
            if was_full and self.size_bytes < QUEUED_BYTES_MAX:
                self._feed.update(self)


class Feed:
    """The reads of one broker. It must be subscribed to the metadata."""

    def __init__(
        self, environment: MqttEnvironment, topics: LogTopics, reads: LogReads, unpacker: Unpacker, scope: TaskScope
    ) -> None:
        self._environment, self._topics, self._reads = environment, topics, reads
        self._unpacker, self._scope = unpacker, scope
        self._followers: dict[Follower, None] = {}
        self._leaders: dict[PartitionKey, int] = {}
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._asked: dict[int, dict[PartitionKey, int]] = {}

    def update(self, follower: Follower) -> None:
        """Take account of a follower that wants other offsets than before, or none."""
        if follower.offsets:
            self._followers[follower] = None
        else:
            self._followers.pop(follower, None)
        self._plan()

    async def catch_up(self) -> None:
        """Wait until the followers have processed all present records, also those behind open transactions."""
        ends: dict[PartitionKey, int] | None = None
        while self._followers:
            if ends is None:
                with suppress(LogClusterError):
                    ends = await self._reads.ends(self._topics.topics, includes_open=True)
            if ends is not None and all(follower.has_reached(ends) for follower in self._followers):
                return
            await self._environment.clock.sleep_ms(RETRY_PAUSE_MS)

    async def read_once(self, offsets: Mapping[PartitionKey, int]) -> list[Block]:
        """Return the next blocks of the first partitions that are available and still have these offsets."""
        blocks: list[Block] = []
        for part in await self._reads.read_once(offsets):
            is_deleted = part.is_reset and part.next_offset > part.position.offset
            if not is_deleted and sum(block.size_bytes for block in blocks) < QUEUED_BYTES_MAX:
                blocks.append(await self._unpack(part))
        return blocks

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        if self._followers and delta.changed_partitions:
            self._plan()

    def _plan(self) -> None:
        """Restart the requests that do not cover what is wanted now."""
        image = self._environment.metadata.image
        leaders = {key: image.leader_broker(*key) for follower in self._followers for key in follower.offsets}
        self._leaders = {key: leader.broker_id for key, leader in leaders.items() if leader is not None}
        for broker_id in dict.fromkeys((*self._tasks, *self._leaders.values())):
            wanted, asked = self._wanted(broker_id), self._asked.get(broker_id, {})
            if wanted and all(key in asked and asked[key] <= offset for key, offset in wanted.items()):
                continue
            self._asked.pop(broker_id, None)
            if (task := self._tasks.pop(broker_id, None)) is not None:
                task.cancel()
            if wanted and not self._scope.is_closed:
                self._asked[broker_id] = wanted
                self._tasks[broker_id] = self._scope.spawn(self._read_from(broker_id), name=f"feed-{broker_id}")

    def _wanted(self, broker_id: int) -> dict[PartitionKey, int]:
        wanted: dict[PartitionKey, int] = {}
        for follower in self._followers:
            if follower.size_bytes < QUEUED_BYTES_MAX:
                for key, offset in follower.offsets.items():
                    if self._leaders.get(key) == broker_id and offset <= wanted.get(key, offset):
                        wanted[key] = offset
        return wanted

    async def _read_from(self, broker_id: int) -> None:
        clock, backoff, turn = self._environment.clock, Backoff(BACKOFF_MS_MIN, RETRY_PAUSE_MS), 0
        while wanted := self._wanted(broker_id):
            self._asked[broker_id] = wanted
            positions, turn = positions_of(wanted), (turn + 1) % len(wanted)
            # A full response leaves out the last partitions, so they take turns.
            request = pb.ReadMqttLogRequest(positions=positions[turn:] + positions[:turn], wait_ms=WAIT_MS)
            due_ms = clock.monotonic_ms() + WAIT_MS
            try:
                leader = self._environment.metadata.image.brokers[broker_id]
                parts = list((await self._reads.read(leader, request)).parts)
            except LogClusterError:
                parts = []
            readable = [part for part in parts if not part.HasField("error")]
            for part in readable:
                block = await self._unpack(part)
                if block.has_foreign_keys():
                    block.topic_map = await self._newest_map()
                for follower in self._followers:
                    follower.offer(block)
            has_failed = not readable and clock.monotonic_ms() < due_ms - RETRY_PAUSE_MS
            if not has_failed:
                backoff.reset()
            await clock.sleep_ms(backoff.next_ms() if has_failed else 0)
        del self._tasks[broker_id], self._asked[broker_id]

    async def _newest_map(self) -> TopicMap:
        """Another broker may already route by a change that this one has yet to learn of."""
        with suppress(LogClusterError):  # one misrouted record must not stop the others while there is no controller
            offset = (await self._environment.controller.describe_quorum(timeout_ms=METADATA_WAIT_MS)).commit_index
            await self._environment.metadata.wait_until(
                lambda image: image.offset >= offset, timeout_ms=METADATA_WAIT_MS
            )
        return self._topics.map

    async def _unpack(self, part: pb.MqttLogPart) -> Block:
        key, start = (part.position.topic_id, part.position.partition), part.position.offset
        topic = self._environment.metadata.image.topics.get(TopicId(key[0]))
        name = "" if topic is None else topic.name
        problem = "the offset is outside the log" if part.is_reset else None
        if batches := part.batches:
            aborted = list(zip(part.aborted[::2], part.aborted[1::2], strict=True))
            try:
                if not aborted and (plain := _decode_plain(batches)) is not None:
                    await self._environment.turns.begin(len(plain))
                    return Block(
                        key,
                        name,
                        self._topics.map,
                        plain,
                        start=start,
                        end=part.next_offset,
                        size_bytes=len(batches) + RECORD_OVERHEAD_BYTES * len(plain),
                    )
                found, end, size_bytes = await self._unpacker.unpack(batches, start, _ROOM, aborted=aborted)
                return Block(key, name, self._topics.map, found, start=start, end=end, size_bytes=size_bytes)
            except (CorruptMessage, InvalidRecord, MessageTooLarge) as error:
                problem = error.message
        if problem is not None:
            log.warning(
                "mqtt_records_skipped", partition=f"{name}-{key[1]}", start=start, end=part.next_offset, reason=problem
            )
        return Block(key, name, self._topics.map, (), start=start, end=part.next_offset)


def _decode_plain(batches: bytes) -> list[DecodedRecord] | None:
    """Decode the usual small, uncompressed batches at once, without measuring each record. Return None for others."""
    if len(batches) > PLAIN_BYTES_MAX:
        return None
    found: list[DecodedRecord] = []
    for position, header in iterate_headers(batches):
        if header.codec is not Compression.NONE or len(found) + header.record_count > PLAIN_RECORDS_MAX:
            return None
        if header.record_count and not header.is_control:
            found += decode_records(batches[position : position + header.size_bytes], check_crc=False)
    return found
