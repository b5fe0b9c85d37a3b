"""Fetch: returns committed records, and waits for more if there are too few.

Fetch sessions are not supported, so clients list all their partitions in every request.

After a broker joins or leaves, waits are shortened. kafkajs resumes reading from the remaining brokers only when
its last fetch completes, by default after 5 s, and it hangs forever if it is stopped in the meantime.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final
from weakref import WeakKeyDictionary

from logcluster.broker.requests.fetch import FetchedPartition, FetchHandler, FetchPartition
from logcluster.broker.requests.quotas import Quotas
from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.core.replication.read_replica import ClientLocation, Redirects
from logcluster.model.errors import LogClusterError, RemoteDataDamaged, RemoteStorageUnavailable, UnknownTopicId
from logcluster.model.ids import TopicPartition
from logcluster.model.limits import FETCH_SIZE_BYTES_MAX
from logcluster.protocols.kafka.brokers import KafkaBroker, KafkaBrokers
from logcluster.protocols.kafka.codec.costs import STEP_COST
from logcluster.protocols.kafka.codec.fetch import (
    FETCH,
    FetchRequest,
    PartitionPosition,
    PartitionRecords,
    read_fetch,
    write_fetched,
)
from logcluster.protocols.kafka.errors import FETCH_CODES, leader_of
from logcluster.protocols.kafka.internal_topics import NAMED_AS_IN_KAFKA, in_kafka_format
from logcluster.protocols.kafka.requests import Answer, Presence, Request, Served
from logcluster.runtime.clock import Clock
from logcluster.runtime.loop_budget import PARTITIONS_PER_TURN
from logcluster.runtime.step_runner import run_in_turns

FETCH_SESSION_ID_NOT_FOUND: Final = 70
FULL_FETCH_EPOCHS: Final = (-1, 0)
"""Session epochs of a request that lists all its partitions. The session id is ignored then (KIP-227)."""
STORE_ERROR_PAUSE_MS: Final = 100
"""Java's consumer repeats a failed fetch without a pause, for as long as the object store fails."""
UNSETTLED_MS: Final = 30_000
"""After a broker has come or gone; until then leaderships have moved, too."""
UNSETTLED_WAIT_MS_MAX: Final = 500
"""What most clients ask for at any time."""
PART_ENVELOPE_SIZE_BYTES: Final = 64
"""Around the records of one partition."""


class FetchRequests:
    """Handles Fetch requests.

    Args:
        quotas: throttles consumers.
    """

    def __init__(
        self, fetch: FetchHandler, brokers: KafkaBrokers, *, clock: Clock, quotas: Quotas | None = None
    ) -> None:
        self._quotas = quotas
        self._fetch = fetch
        self._brokers = brokers
        self._clock = clock
        self._known: list[KafkaBroker] = []
        self._redirects: WeakKeyDictionary[Presence, Redirects] = WeakKeyDictionary()
        self._settled_ms = 0
        """When clients will know of the brokers that are there now."""

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """Answer those who wait when there are other brokers than before."""
        if (
            delta.changed_broker_ids
            and (brokers := [*self._brokers.all(), *self._brokers.external.all()]) != self._known
        ):
            self._known = brokers
            self._settled_ms = self._clock.monotonic_ms() + UNSETTLED_MS
            self._fetch.interrupt_waits()

    def served(self) -> tuple[Served, ...]:
        """What is answered here."""
        return (Served(FETCH, self.fetch, begins_at_once=True),)

    async def fetch(self, request: Request) -> Answer:
        """Read, and wait for more if it is little."""
        asked = await run_in_turns(read_fetch(request, self._brokers.topic_name), request.turns)
        if asked.session_epoch not in FULL_FETCH_EPOCHS:
            return await run_in_turns(
                write_fetched((), request.version, error_code=FETCH_SESSION_ID_NOT_FOUND), request.turns
            )
        redirects = self._redirects_of(request) if asked.rack else None
        writer = _Writer(request, asked, redirects, self._clock, self._brokers)
        items = [writer.wanted(item) for item in asked.partitions if item.topic]
        unknown = [writer.unknown(item) for item in asked.partitions if not item.topic]
        size_bytes_max = max(asked.size_bytes_max, 1)  # 0 would mean the default
        wait_ms = asked.wait_ms_max if asked.size_bytes_min > 0 and not unknown else 0
        if self._clock.monotonic_ms() < self._settled_ms:
            wait_ms = min(wait_ms, UNSETTLED_WAIT_MS_MAX)
        throttle_ms = 0
        if self._quotas is not None and self._quotas.is_on:
            # The connection counts the response. This stops a caller whose other connections used up the quota.
            size_bytes_max, wait_ms, throttle_ms = await self._quotas.fetching(request.caller, size_bytes_max, wait_ms)
        parts: list[PartitionRecords] = []
        if not throttle_ms:
            parts = await self._fetch.fetch(
                request.caller,
                items,
                writer.write,
                wait_ms_max=wait_ms,
                size_bytes_min=asked.size_bytes_min,
                size_bytes_max=size_bytes_max,
                size_bytes_default=FETCH_SIZE_BYTES_MAX,
                is_interruptible=True,
            )
        if writer.has_store_error and not any(part.records for part in parts):
            await self._clock.sleep_ms(min(wait_ms, STORE_ERROR_PAUSE_MS))
        parts += unknown
        if len(parts) < len(asked.partitions):
            await self._add_others(request, writer, items, parts)
        answer = write_fetched(parts, request.version, endpoints=self._brokers.seen_by(request.caller).leaders(parts))
        return await run_in_turns(answer, request.turns)

    def _redirects_of(self, request: Request) -> Redirects:
        if request.presence is None:
            return Redirects()
        return self._redirects.setdefault(request.presence, Redirects())

    async def _add_others(
        self, request: Request, writer: _Writer, items: Iterable[FetchPartition], parts: list[PartitionRecords]
    ) -> None:
        """Add the partitions for which there was no room: clients without a session drop an answer that lacks any."""
        told = {(part.topic, part.partition) for part in parts}
        left = [item for item in items if (item.topic, item.partition) not in told]
        for index, item in enumerate(left, 1):
            parts.append(writer.part(self._fetch.describe(request.caller, item)))
            if not index % PARTITIONS_PER_TURN:
                request.turns.spend(STEP_COST)
                await request.turns.next()


class _Writer:
    """Translates the partitions of one request and of its response.

    Args:
        redirects: those of the connection, or None if the client has no rack.
    """

    def __init__(
        self, request: Request, asked: FetchRequest, redirects: Redirects | None, clock: Clock, brokers: KafkaBrokers
    ) -> None:
        self._request = request
        self._brokers = brokers
        self._client = ClientLocation(asked.rack, is_kafka=True, is_external=request.caller.is_external)
        self._redirects = redirects
        self.has_store_error = False
        self._clock = clock
        self._is_committed_only = asked.is_committed_only
        self._topic_ids: dict[str, bytes] = {}

    def wanted(self, item: PartitionPosition) -> FetchPartition:
        """What is asked of a partition."""
        if item.topic_id:
            self._topic_ids[item.topic] = item.topic_id
        accepts_follower = self._redirects is not None and self._redirects.on_fetch(
            TopicPartition(item.topic, item.partition), item.fetch_offset, self._clock.monotonic_ms()
        )
        return FetchPartition(
            item.topic,
            item.partition,
            item.fetch_offset,
            item.topic_id,
            None if item.leader_epoch < 0 else item.leader_epoch,
            None if item.last_epoch < 0 else item.last_epoch,
            max(item.size_bytes_max, 1),
            self._is_committed_only,
            self._client if accepts_follower else None,
        )

    def unknown(self, item: PartitionPosition) -> PartitionRecords:
        """The part of a topic that is not there."""
        return PartitionRecords("", item.partition, UnknownTopicId.code, -1, -1, -1, None, b"", topic_id=item.topic_id)

    async def write(self, fetched: FetchedPartition) -> tuple[PartitionRecords, int]:
        """A part, and how many bytes it takes."""
        if fetched.topic in NAMED_AS_IN_KAFKA and fetched.batches:
            try:
                steps = in_kafka_format(fetched.topic, fetched.batches, self._brokers.offset_topic_names)
                fetched.batches = await run_in_turns(steps, self._request.turns)
            except LogClusterError as error:
                fetched.batches, fetched.error = b"", error
        return self.part(fetched), PART_ENVELOPE_SIZE_BYTES + len(fetched.topic) + len(fetched.batches)

    def part(self, fetched: FetchedPartition) -> PartitionRecords:
        """What there is to say of a partition."""
        error = fetched.error
        if isinstance(error, RemoteStorageUnavailable | RemoteDataDamaged):
            self.has_store_error = True
        if fetched.preferred_read_replica is not None and self._redirects is not None:
            name = TopicPartition(fetched.topic, fetched.partition)
            self._redirects.on_redirect(name, fetched.next_offset, self._clock.monotonic_ms())
        return PartitionRecords(
            fetched.topic,
            fetched.partition,
            0 if error is None else FETCH_CODES(error, self._request.version),
            fetched.high_watermark if error is None else -1,
            fetched.last_stable_offset if error is None else -1,
            fetched.log_start_offset if error is None else -1,
            [(one.producer_id, one.first_offset) for one in fetched.aborted] if self._is_committed_only else None,
            fetched.batches,
            fetched.diverging_epoch,
            self._topic_ids.get(fetched.topic, b""),
            leader_of(error),
            fetched.preferred_read_replica,
        )
