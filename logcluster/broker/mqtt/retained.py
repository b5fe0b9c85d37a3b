"""Retained messages: the shard that derives them from the log, and the requests that find them from any broker.

The table is a function of the committed log, so a response need not wait for the table's own commit.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from heapq import merge
from itertools import groupby
from operator import itemgetter
from typing import Any, Final

from logcluster.broker.mqtt.environment import REQUEST_TIMEOUT_MS, RETRY_POLICY, MqttEnvironment
from logcluster.broker.mqtt.following import Following, LogAccess
from logcluster.broker.mqtt.log_reads import offsets_of, positions_of
from logcluster.broker.mqtt.writer import Pairs, ShardWriter
from logcluster.core.mqtt import records
from logcluster.core.mqtt.cursors import Block, PartitionKey, RecordCheck
from logcluster.core.mqtt.dispatch import MESSAGE_BYTES_MAX
from logcluster.core.mqtt.records import RetainedRecord
from logcluster.core.mqtt.retained import retained_in, search
from logcluster.model.errors import CoordinatorLoadInProgress
from logcluster.model.internal_topics import MQTT_RETAINED_TOPIC
from logcluster.model.limits import MIB
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.log_rate_limit import LogRateLimit
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.internal.v1 import mqtt_pb2 as pb, mqtt_pb2_grpc
from logcluster.wire.mqtt_records import decode_record, encode_record

log = get_logger("mqtt")

INVALID_LOG_INTERVAL_MS: Final = 60_000
HISTORY_MS: Final = 10 * 60 * 1000
TICK_MS: Final = 1_000
CATCH_UP_MS: Final = 800
RESPONSE_COST_MAX: Final = 4_000
RESPONSE_BYTES_MAX: Final = 1 * MIB
QUERIES_PER_REQUEST_MAX: Final = 200
FILTER_BYTES_MAX: Final = 64 * MIB
"""The retained messages that one filter may match. Each counts `FOUND_OVERHEAD_BYTES` more than its size."""
SEARCH_BYTES_MAX: Final = 4 * FILTER_BYTES_MAX
FOUND_OVERHEAD_BYTES: Final = 200

_Change = tuple[bytes, bytes]
"""A topic and its encoded record. An empty record is a deletion."""
_Recent = list[_Change]


class RetainedShard:
    """The leader of `__logcluster_mqtt_retained`, for one leadership.

    It is the only shard that reads every record once, so it counts the invalid ones in `dropped`.
    """

    def __init__(self, access: LogAccess, writer: ShardWriter, dropped: Counter[str]) -> None:
        self._dropped, self._check = dropped, RecordCheck()
        self._invalid_log = LogRateLimit(access.environment.clock, INVALID_LOG_INTERVAL_MS)
        self.writer = writer
        self.following = Following(access, writer, history_ms=HISTORY_MS)
        self._clock, self._turns = access.environment.clock, access.environment.turns
        self._recent: dict[bytes, _Change] = {}
        """The last change of each topic, if the store may lack it."""
        self._sorted: _Recent | None = None
        self.stored_count = 0
        """The changes that have reached the store."""

    async def start(self, scope: TaskScope) -> None:
        async for _, record in self.writer.load():
            self.following.restore(record)
        self.following.resume()
        scope.spawn(self.writer.run(), name="writer")
        scope.spawn(self._follow(), name="follow")
        scope.spawn(self._tick(), name="tick")

    def stop(self) -> None:
        self.following.stop()

    async def _tick(self) -> None:
        while True:
            await self._clock.sleep_ms(TICK_MS)
            self.following.tick()

    async def _follow(self) -> None:
        following = self.following
        while True:
            await self.writer.room()
            if (block := following.next_block()) is None:
                await following.has_blocks.wait()
                continue
            for topic, record in dict(retained_in(block, following.cursors.offsets[block.key])).items():
                self._change(topic, record)
            self._count_invalid(block)
            following.cursors.pass_block(block)
            following.follower.finish(block)
            following.progress.notify()
            await self._turns.begin(len(block.records))

    def _change(self, topic: bytes, record: RetainedRecord | None) -> None:
        journal = self.writer.journal
        change = self._recent[topic] = topic, b"" if record is None else encode_record(record)
        if record is None:
            journal.delete(records.RETAINED + topic)
        else:
            journal.put(records.RETAINED + topic, record)
        self._sorted = None
        journal.when_stored(partial(self._on_stored, topic, change))
        journal.end()

    def _count_invalid(self, block: Block) -> None:
        if offsets := self._check.invalid_offsets(block, self.following.cursors.offsets[block.key], MESSAGE_BYTES_MAX):
            self._dropped["invalid_record"] += len(offsets)
            if self._invalid_log.is_due():
                log.warning("mqtt_record_ignored", partition=f"{block.topic}-{block.key[1]}", offset=offsets[0])

    def _on_stored(self, topic: bytes, change: _Change) -> None:
        self.stored_count += 1
        if self._recent.get(topic) is change:  # an equal one may be a later deletion
            del self._recent[topic]
            self._sorted = None

    async def find(self, request: pb.FindRetainedRequest) -> pb.FindRetainedResponse:
        """Serve `FindRetained`. Cancellation: atomic."""
        if not await self.following.reach(offsets_of(request.ends), CATCH_UP_MS):
            raise CoordinatorLoadInProgress("the retained messages are behind the log")
        recent = self._sorted = self._sorted or sorted(self._recent.values())
        queries = [(query.topic_filter, query.start) for query in request.queries]
        return await self.writer.read(lambda scan: _respond(partial(_merged, scan, recent), queries))


def _merged(scan: Callable[[bytes], Pairs], recent: _Recent, start: bytes) -> Pairs:
    newer = (recent[index] for index in range(bisect_left(recent, (start,)), len(recent)))
    stored = ((key[1:], value) for key, value in scan(records.RETAINED + start))
    for topic, versions in groupby(merge(newer, stored, key=itemgetter(0)), key=itemgetter(0)):
        if value := next(versions)[1]:
            yield topic, value


def _respond(scan: Callable[[bytes], Pairs], queries: list[tuple[bytes, bytes]]) -> pb.FindRetainedResponse:
    response = pb.FindRetainedResponse()
    cost_left, bytes_left = RESPONSE_COST_MAX, RESPONSE_BYTES_MAX
    for topic_filter, start in queries:
        page = search(scan, topic_filter, start, cost_max=cost_left, size_bytes_max=bytes_left)
        topics, values = [topic for topic, _ in page.found], [value for _, value in page.found]
        response.pages.add(topics=topics, records=values, resume_at=page.resume_at)
        cost_left, bytes_left = cost_left - page.cost, bytes_left - page.size_bytes
        if cost_left <= 0 or bytes_left <= 0:
            break
    return response


class RetainedClient:
    """Finds retained messages. Its methods raise `LogClusterError` if their shard stays unavailable.

    Args:
        serve: serves a request on this broker.
    """

    def __init__(
        self,
        environment: MqttEnvironment,
        serve: Callable[[pb.FindRetainedRequest], Awaitable[pb.FindRetainedResponse]],
    ) -> None:
        self._environment, self._serve = environment, serve

    async def pages(self, starts: Mapping[bytes, bytes], ends: Mapping[PartitionKey, int]) -> list[pb.RetainedPage]:
        """Return a page for each of the first filters, from the topic that `starts` gives for it."""
        queries = [pb.RetainedQuery(topic_filter=name, start=start) for name, start in starts.items()]
        request = pb.FindRetainedRequest(queries=queries[:QUERIES_PER_REQUEST_MAX], ends=positions_of(ends))

        async def remote(channel: Any, timeout_ms: int) -> Any:
            stub: Any = mqtt_pb2_grpc.MqttShardServiceStub(channel)
            return await stub.FindRetained(request, timeout=timeout_ms / 1000)

        response: pb.FindRetainedResponse = await self._environment.peers.call(
            partial(self._environment.locate, MQTT_RETAINED_TOPIC, 0),
            local=lambda _: self._serve(request),
            remote=remote,
            policy=RETRY_POLICY,
            timeout_ms=REQUEST_TIMEOUT_MS,
        )
        return list(response.pages)

    async def find_all(
        self, topic_filters: Iterable[bytes], ends: Mapping[PartitionKey, int]
    ) -> dict[bytes, dict[bytes, RetainedRecord]]:
        """Return the messages for each filter, by topic. A filter that matches too much is left out."""
        starts = dict.fromkeys(topic_filters, b"")
        found: dict[bytes, dict[bytes, RetainedRecord]] = {topic_filter: {} for topic_filter in starts}
        sizes = dict.fromkeys(starts, 0)
        while starts:
            for topic_filter, page in zip(list(starts), await self.pages(starts, ends), strict=False):
                for topic, value in zip(page.topics, page.records, strict=True):
                    found[topic_filter][topic] = decode_record(records.RETAINED, value)
                    sizes[topic_filter] += len(value) + FOUND_OVERHEAD_BYTES
                del starts[topic_filter]
                if sizes[topic_filter] > FILTER_BYTES_MAX or (page.topics and sum(sizes.values()) > SEARCH_BYTES_MAX):
                    del found[topic_filter], sizes[topic_filter]
                elif page.HasField("resume_at"):
                    starts[topic_filter] = page.resume_at
        return found
