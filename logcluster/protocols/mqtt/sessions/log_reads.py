"""Reads the log topics for the MQTT shards, on whichever broker leads a partition."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final

from logcluster.broker.replication.leader_proofs import ProbeRound
from logcluster.broker.requests.fetch import FetchedPartition, FetchHandler, FetchPartition
from logcluster.broker.requests.offsets import OffsetRequests, Position
from logcluster.core.metadata.registrations import BrokerRegistration
from logcluster.model.caller import THIS_NODE
from logcluster.model.errors import LeaderNotAvailable, LogClusterError, OffsetOutOfRange, UnknownTopicId
from logcluster.model.ids import TopicId
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX, KIB, MIB
from logcluster.protocols.mqtt.core.cursors import LogTopic, PartitionKey
from logcluster.protocols.mqtt.sessions.environment import REQUEST_TIMEOUT_MS, MqttEnvironment
from logcluster.wire.gen.logcluster.internal.v1 import mqtt_pb2 as pb, mqtt_pb2_grpc
from logcluster.wire.status import error_detail, error_from_detail

PARTITION_BYTES: Final = 256 * KIB
RESPONSE_BYTES: Final = 2 * MIB
ATTEMPT_TIMEOUT_MS: Final = 1_000
BACKOFF_MS: Final = 20


def positions_of(offsets: Mapping[PartitionKey, int]) -> list[pb.MqttLogPosition]:
    return [pb.MqttLogPosition(topic_id=key[0], partition=key[1], offset=offset) for key, offset in offsets.items()]


def offsets_of(positions: Iterable[pb.MqttLogPosition]) -> dict[PartitionKey, int]:
    return {(one.topic_id, one.partition): one.offset for one in positions}


class LogReads:
    """Both sides of `ReadMqttLog`."""

    def __init__(self, environment: MqttEnvironment, fetch: FetchHandler, offsets: OffsetRequests) -> None:
        self._environment, self._fetch, self._offsets = environment, fetch, offsets

    async def read(self, leader: BrokerRegistration, request: pb.ReadMqttLogRequest) -> pb.ReadMqttLogResponse:
        """Send a request once. Raises as `Peers.call_once`."""

        async def remote(channel: Any, timeout_ms: int) -> Any:
            stub: Any = mqtt_pb2_grpc.MqttShardServiceStub(channel)
            return await stub.ReadMqttLog(request, timeout=timeout_ms / 1000)

        timeout_ms = request.wait_ms + ATTEMPT_TIMEOUT_MS
        peers = self._environment.peers
        return await peers.call_once(leader, local=lambda _: self.serve(request), remote=remote, timeout_ms=timeout_ms)

    async def read_once(
        self, offsets: Mapping[PartitionKey, int], *, finds_starts: bool = False
    ) -> list[pb.MqttLogPart]:
        """Ask each leader once, without waiting for records. Partitions that fail are left out."""
        leader_for = self._environment.metadata.image.leader_broker
        parts: dict[PartitionKey, pb.MqttLogPart] = {}
        leaders = {leader.broker_id: leader for key in offsets if (leader := leader_for(*key)) is not None}
        for leader in leaders.values():
            positions = positions_of({key: offset for key, offset in offsets.items() if leader_for(*key) is leader})
            with suppress(LogClusterError):
                response = await self.read(
                    leader, pb.ReadMqttLogRequest(positions=positions, finds_starts=finds_starts)
                )
                parts |= {(part.position.topic_id, part.position.partition): part for part in response.parts}
        return [parts[key] for key in offsets if key in parts and not parts[key].HasField("error")]

    async def starts(self, keys: Iterable[PartitionKey]) -> dict[PartitionKey, int]:
        """Return the first offsets of the partitions that are available."""
        parts = await self.read_once(dict.fromkeys(keys, 0), finds_starts=True)
        return {(part.position.topic_id, part.position.partition): part.next_offset for part in parts}

    async def ends(self, topics: Iterable[LogTopic], *, includes_open: bool = False) -> dict[PartitionKey, int]:
        """Return offsets behind all records that were acknowledged before the call, up to any open transaction.

        Args:
            includes_open: go beyond open transactions.

        Raises:
            LogClusterError: a partition stayed unavailable.
        """
        clock, metadata = self._environment.clock, self._environment.metadata
        deadline_ms = clock.monotonic_ms() + REQUEST_TIMEOUT_MS
        keys = [(topic.topic_id, partition) for topic in topics for partition in range(topic.partition_count)]
        ends: dict[PartitionKey, int] = {}
        while missing := [key for key in keys if key not in ends and key[0] in metadata.image.topics]:
            try:
                await self._find_ends(missing, ends, includes_open=includes_open)
            except LogClusterError:
                if clock.monotonic_ms() >= deadline_ms:
                    raise
                await clock.sleep_ms(BACKOFF_MS)
        return ends

    async def _find_ends(self, keys: list[PartitionKey], ends: dict[PartitionKey, int], *, includes_open: bool) -> None:
        """Ask the leader of the first partition for all that it leads."""
        leader_for = self._environment.metadata.image.leader_broker
        leader = leader_for(*keys[0])
        if leader is None:
            raise LeaderNotAvailable("a partition that stores MQTT messages has no leader")
        positions = positions_of({key: 0 for key in keys if leader_for(*key) is leader})
        request = pb.ReadMqttLogRequest(positions=positions, finds_ends=True, includes_open_transactions=includes_open)
        for part in (await self.read(leader, request)).parts:
            if part.HasField("error"):
                raise error_from_detail(part.error)
            ends[part.position.topic_id, part.position.partition] = part.next_offset

    async def serve(self, request: pb.ReadMqttLogRequest) -> pb.ReadMqttLogResponse:
        """Handle a request. Errors are per partition. Cancellation: atomic."""
        response, probes = pb.ReadMqttLogResponse(), ProbeRound()
        items: list[tuple[pb.MqttLogPosition, FetchPartition]] = []
        for position in request.positions:
            try:
                item = self._item(position)
                if request.finds_starts:
                    start = (await self._offsets.find(THIS_NODE, item, Position.EARLIEST)).offset
                    response.parts.add(position=position, next_offset=start)
                elif request.finds_ends or position.offset < 0:
                    wanted = Position.LATEST if request.finds_ends else -position.offset
                    is_committed_only = not request.includes_open_transactions
                    offset = await self._find(item, wanted, is_committed_only=is_committed_only, probes=probes)
                    response.parts.add(position=position, next_offset=offset)
                else:
                    items.append((position, item))
            except LogClusterError as error:
                response.parts.add(position=position, error=error_detail(error))
        if items:
            fetched = await self._fetch.fetch(
                THIS_NODE,
                [item for _, item in items],
                _measured,
                wait_ms_max=0 if response.parts else request.wait_ms,
                size_bytes_min=1,
                size_bytes_max=RESPONSE_BYTES,
                size_bytes_default=BATCH_SIZE_BYTES_MAX + RESPONSE_BYTES,
            )
            for (position, item), part in zip(items, fetched, strict=False):
                await self._add(response, position, item, part)
        return response

    def _item(self, position: pb.MqttLogPosition) -> FetchPartition:
        topic = self._environment.metadata.image.topics.get(TopicId(position.topic_id))
        if topic is None:
            raise UnknownTopicId(topic_id=position.topic_id.hex())
        return FetchPartition(
            topic.name,
            position.partition,
            position.offset,
            topic.topic_id,
            size_bytes_max=PARTITION_BYTES,
            is_committed_only=True,
        )

    async def _find(
        self,
        item: FetchPartition,
        wanted: Position | int,
        *,
        is_committed_only: bool = True,
        probes: ProbeRound | None = None,
    ) -> int:
        find = partial(self._offsets.find, THIS_NODE, item, probes=probes)
        # The end comes first, so that no record is skipped that arrives during the search.
        end = (await find(Position.LATEST, is_committed_only=is_committed_only)).offset
        assert end is not None
        if wanted is Position.LATEST:
            return end
        found = (await find(wanted, is_committed_only=True)).offset
        return end if found is None else found

    async def _add(
        self,
        response: pb.ReadMqttLogResponse,
        position: pb.MqttLogPosition,
        item: FetchPartition,
        part: FetchedPartition,
    ) -> None:
        error = part.error
        if isinstance(error, OffsetOutOfRange):
            try:
                offset = await self._find(item, Position.EARLIEST)
                if offset <= position.offset:
                    offset = await self._find(item, Position.LATEST)
                response.parts.add(position=position, next_offset=offset, is_reset=True)
                return
            except LogClusterError as failure:
                error = failure
        if error is not None:
            response.parts.add(position=position, error=error_detail(error))
        elif part.batches or part.next_offset > position.offset:
            aborted = [number for transaction in part.aborted for number in transaction]
            batches = bytes(part.batches)
            response.parts.add(position=position, next_offset=part.next_offset, batches=batches, aborted=aborted)


async def _measured(part: FetchedPartition) -> tuple[FetchedPartition, int]:
    return part, len(part.batches)
