"""Retained messages: the shard that derives them from the log, and the requests that find them from any broker.

The table is a function of the committed log, so a response need not wait for the table's own commit.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from heapq import merge
from itertools import groupby
from operator import itemgetter
from typing import Any, Final

from logcluster.broker.cluster_clock import expiry_ms
from logcluster.core.mqtt import records
from logcluster.core.mqtt.messages import MESSAGE_BYTES_MAX, NEVER_MS, entry_expiry_ms
from logcluster.core.mqtt.records import RetainedRecord
from logcluster.model.caller import ANONYMOUS
from logcluster.model.errors import CoordinatorLoadInProgress
from logcluster.model.internal_topics import MQTT_RETAINED_TOPIC
from logcluster.model.limits import KIB, MIB
from logcluster.protocols.mqtt.core.cursors import Block, PartitionKey, RecordCheck
from logcluster.protocols.mqtt.core.retained import OVERHEAD_BYTES, Found, Query, retained_in, search
from logcluster.protocols.mqtt.sessions.environment import REQUEST_TIMEOUT_MS, RETRY_POLICY, MqttEnvironment
from logcluster.protocols.mqtt.sessions.following import Following, LogAccess
from logcluster.protocols.mqtt.sessions.log_reads import offsets_of, positions_of
from logcluster.protocols.mqtt.sessions.writer import Pairs, ShardWriter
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
USER_SEARCH_BYTES: Final = 1 * MIB
SEARCH_BYTES: Final = 4 * MIB
"""`find_some` stops at these sizes. Each incomplete page counts `PAGE_COST_BYTES` more, because it may be empty."""
PAGE_COST_BYTES: Final = 16 * KIB
SCAN_INTERVAL_MS: Final = 10_000
SCAN_PAUSE_FACTOR: Final = 50
URGENT_PAUSE_FACTOR: Final = 10
"""A scan is followed by a pause that is this many times as long. It is urgent if a user may be near its share."""
REPORTED_USERS_MAX: Final = 100

_Change = tuple[bytes, bytes]
"""A topic and its encoded record. An empty record is a deletion."""
_Recent = list[_Change]


class RetainedShard:
    """The leader of `__logcluster_mqtt_retained`, for one leadership.

    It is the only shard that reads every record once, so it counts the invalid ones in `dropped`. It alone deletes
    expired messages.

    Attributes:
        count: the number of messages at the last scan.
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
        self._environment = access.environment
        self.count = 0
        self._usage: dict[str, int] = {}
        self._written_bytes = self._expiry_ms = 0
        """What has reached the store since the last scan began, and the first expiry time that the scan found."""
        self._stored_meanwhile: set[bytes] | None = None
        """While the scan reads a page, the topics whose changes have left `_recent`."""

    async def start(self, scope: TaskScope) -> None:
        async for _, record in self.writer.load():
            self.following.restore(record)
        self.following.resume()
        scope.spawn(self.writer.run(), name="writer")
        scope.spawn(self._follow(), name="follow")
        scope.spawn(self._tick(), name="tick")
        scope.spawn(self._scan_when_due(), name="scan")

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
        if record is None:
            change = topic, b""
            journal.delete(records.RETAINED + topic)
        else:
            change = topic, encode_record(record)
            journal.put(records.RETAINED + topic, record)
        self._recent[topic] = change
        self._sorted = None
        journal.when_stored(partial(self._on_stored, topic, change))
        journal.end()

    def _count_invalid(self, block: Block) -> None:
        if offsets := self._check.invalid_offsets(block, self.following.cursors.offsets[block.key], MESSAGE_BYTES_MAX):
            self._dropped["invalid_record"] += len(offsets)
            if self._invalid_log.is_due():
                log.warning("mqtt_record_ignored", partition=f"{block.topic}-{block.key[1]}", offset=offsets[0])

    def _on_stored(self, topic: bytes, change: _Change) -> None:
        self._written_bytes += OVERHEAD_BYTES + len(topic) + len(change[1])
        if self._stored_meanwhile is not None:
            self._stored_meanwhile.add(topic)
        if self._recent.get(topic) is change:  # an equal one may be a later deletion
            del self._recent[topic]
            self._sorted = None

    async def _scan_when_due(self) -> None:
        clock, pool = self._clock, self._environment.pools["mqtt_retained"]
        while True:
            began_ms = clock.monotonic_ms()
            await self._scan()
            took_ms = clock.monotonic_ms() - began_ms
            routine_ms = began_ms + max(SCAN_INTERVAL_MS, SCAN_PAUSE_FACTOR * took_ms)
            await clock.sleep_ms(URGENT_PAUSE_FACTOR * took_ms)
            while True:
                await clock.sleep_ms(TICK_MS)
                is_outdated = self._written_bytes or self._expiry_ms <= expiry_ms(clock)
                is_urgent = sum(self._usage.values()) + self._written_bytes >= pool.share_bytes * 3 // 4
                if is_outdated and (is_urgent or clock.monotonic_ms() >= routine_ms):
                    break

    async def _scan(self) -> None:
        """Delete the expired messages, and measure the others."""
        self._written_bytes, self._expiry_ms = 0, NEVER_MS
        sizes: Counter[str] = Counter()
        start, count = records.RETAINED, 0
        while True:
            changed = self._stored_meanwhile = set()
            pairs = await self.writer.page(start, b"\xff")
            self._stored_meanwhile = None
            if not pairs:
                break
            start, wall_ms = pairs[-1][0] + b"\0", expiry_ms(self._clock)
            for key, value in pairs:
                topic, record = key[1:], decode_record(key, value)
                if (expires_ms := entry_expiry_ms(b"\0" + record.body[:8])) > wall_ms:
                    self._expiry_ms = min(self._expiry_ms, expires_ms)
                    sizes[record.user or ANONYMOUS] += OVERHEAD_BYTES + len(topic) + len(value)
                    count += 1
                elif topic not in self._recent and topic not in changed:  # otherwise there is a newer value
                    self._change(topic, None)
            await self._turns.begin(len(pairs))
            await self.writer.room()
        largest = dict(sizes.most_common(REPORTED_USERS_MAX))
        self.count, self._usage = count, {**largest, "": sizes.total() - sum(largest.values())}

    async def find(self, request: pb.FindRetainedRequest) -> pb.FindRetainedResponse:
        """Serve `FindRetained`. Cancellation: atomic."""
        if not request.queries:
            return pb.FindRetainedResponse(users=self._usage.keys(), user_bytes=self._usage.values())
        if not await self.following.reach(offsets_of(request.ends), CATCH_UP_MS):
            raise CoordinatorLoadInProgress("the retained messages are behind the log")
        # ablation mqtt-retained-before-store: self._sorted or []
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

    async def pages(self, queries: Sequence[Query], ends: Mapping[PartitionKey, int]) -> list[pb.RetainedPage]:
        """Return a page for each of the first queries."""
        some = [pb.RetainedQuery(topic_filter=name, start=start) for name, start in queries[:QUERIES_PER_REQUEST_MAX]]
        return list((await self._call(pb.FindRetainedRequest(queries=some, ends=positions_of(ends)))).pages)

    async def usage(self) -> dict[str, int]:
        """Return the stored bytes by user, or nothing if they are not known yet."""
        response = await self._call(pb.FindRetainedRequest())
        return dict(zip(response.users, response.user_bytes, strict=True))

    async def _call(self, request: pb.FindRetainedRequest) -> pb.FindRetainedResponse:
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
        return response

    async def find_some(self, users: Mapping[Query, str], ends: Mapping[PartitionKey, int]) -> dict[Query, Found]:
        """Return the first messages of as many queries as the budgets of their users allow."""
        starts = {query: query[1] for query in users}
        found: dict[Query, Found] = {}
        sizes: Counter[str] = Counter()
        while starts and sizes.total() < SEARCH_BYTES:
            pages = await self.pages([(query[0], start) for query, start in starts.items()], ends)
            for query, page in zip(list(starts), pages, strict=False):
                messages = found[query].messages if query in found else {}
                for topic, value in zip(page.topics, page.records, strict=True):
                    messages[topic] = decode_record(records.RETAINED, value)
                    sizes[users[query]] += OVERHEAD_BYTES + len(topic) + len(value)
                del starts[query]
                if page.HasField("resume_at"):
                    starts[query] = page.resume_at
                    sizes[users[query]] += PAGE_COST_BYTES
                found[query] = Found(messages, starts.get(query))
            starts = {query: start for query, start in starts.items() if sizes[users[query]] < USER_SEARCH_BYTES}
        return found
