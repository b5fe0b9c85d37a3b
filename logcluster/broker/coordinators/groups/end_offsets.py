"""Looks up log offsets, for the start of a group and to reject a commit beyond the end of its log.

A local replica confirms any offset below its high watermark, which covers ordinary commits. The leader is contacted
only for a higher offset. If the leader is unavailable, the offset is accepted, because a group must be able to commit
while a partition has no leader.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final

import grpc

from logcluster.broker.coordinators.runtime import Replicas
from logcluster.broker.metadata.controller_client import Channels
from logcluster.core.coordinators.groups.starts import Bounds, Wanted
from logcluster.core.metadata.image import MetadataImage
from logcluster.model.errors import LogClusterError
from logcluster.model.ids import Endpoint, TopicId, TopicIdPartition
from logcluster.model.probes import probe
from logcluster.runtime.fan_out import together
from logcluster.wire.gen.logcluster.v1 import data_pb2 as pb, data_pb2_grpc

ASK_TIMEOUT_MS: Final = 1_000
PARTITIONS_PER_CALL: Final = 500
_Query = Mapping[str, Any]
_EARLIEST: Final[_Query] = {"position": pb.OFFSET_POSITION_EARLIEST}
_LATEST: Final[_Query] = {"position": pb.OFFSET_POSITION_LATEST}


class EndOffsets:
    """Finds the end offsets of partitions."""

    def __init__(self, replicas: Replicas, channels: Channels, image: Callable[[], MetadataImage]) -> None:
        self._replicas = replicas
        self._channels = channels
        self._image = image

    async def beyond(self, wanted: Iterable[tuple[TopicIdPartition, int]]) -> dict[TopicIdPartition, int]:
        """Ends of those logs that may end below the offset which stands beside each; all others reach that far.

        What cannot be found out is left out. Cancellation: atomic.
        """
        doubtful = [key for key, offset in wanted if not self._is_known_to_reach(key, offset)]
        return await self._look_up(dict.fromkeys(doubtful, _LATEST), pb.ISOLATION_READ_UNCOMMITTED)

    def _is_known_to_reach(self, key: TopicIdPartition, offset: int) -> bool:
        try:
            return self._replicas.partition_by_id(*key).high_watermark >= offset
        except LogClusterError:
            return False

    async def bounds(self, wanted: Wanted) -> dict[TopicIdPartition, Bounds]:
        """Return the bounds of the partitions whose leaders answer. Cancellation: atomic."""
        isolation = pb.ISOLATION_READ_COMMITTED
        ends = await self._look_up(dict.fromkeys(wanted, _LATEST), isolation)
        starts = await self._look_up(dict.fromkeys(ends, _EARLIEST), isolation)
        earlier = await self._look_up({key: {**_LATEST, "as_of_ms": wanted[key]} for key in starts}, isolation)
        return {key: Bounds(starts[key], new, ends[key]) for key, new in earlier.items()}

    def has_leader(self, key: TopicIdPartition) -> bool:
        registration = self._image().partition(*key)
        return registration is not None and registration.leader_id is not None

    async def _look_up(
        self, queries: Mapping[TopicIdPartition, _Query], isolation: pb.Isolation.ValueType
    ) -> dict[TopicIdPartition, int]:
        """Omit the partitions that fail."""
        if not queries:
            return {}
        by_leader: dict[int, list[pb.ListOffsetsPartition]] = {}
        image = self._image()
        for key, query in queries.items():
            registration = image.partition(*key)
            if registration is not None and registration.leader_id is not None:
                name = image.topics[key.topic_id].name
                asked = pb.ListOffsetsPartition(topic=name, partition=key.partition, topic_id=key.topic_id, **query)
                by_leader.setdefault(registration.leader_id, []).append(asked)
        answers = await together(*(partial(self._ask, *item, isolation) for item in by_leader.items()))
        return {key: offset for answer in answers for key, offset in answer.items()}

    async def _ask(
        self, leader_id: int, partitions: list[pb.ListOffsetsPartition], isolation: pb.Isolation.ValueType
    ) -> dict[TopicIdPartition, int]:
        probe("coordinator.commit.end_offset_asked")
        found: dict[TopicIdPartition, int] = {}
        broker = self._image().brokers.get(leader_id)
        if broker is None:
            return found
        stub: data_pb2_grpc.DataServiceAsyncStub = data_pb2_grpc.DataServiceStub(
            self._channels.channel(Endpoint(broker.host, broker.lane_port))
        )
        with suppress(grpc.aio.AioRpcError, LogClusterError):
            for start in range(0, len(partitions), PARTITIONS_PER_CALL):
                some = partitions[start : start + PARTITIONS_PER_CALL]
                request = pb.ListOffsetsRequest(isolation=isolation, partitions=some)
                response = await stub.ListOffsets(request, timeout=ASK_TIMEOUT_MS / 1000)
                for asked, answer in zip(some, response.partitions, strict=False):
                    if not answer.HasField("error"):
                        key = TopicIdPartition(TopicId(asked.topic_id), asked.partition)
                        found[key] = answer.offset
        return found
