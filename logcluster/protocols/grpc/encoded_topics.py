"""Encodes the topics of `GetMetadata` responses; see `encoded_partitions`."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from logcluster.core.metadata.chunked_map import Chunk
from logcluster.core.metadata.image import TopicImage
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.core.metadata.standby_topics import standby_source_of
from logcluster.core.metadata.tiering_settings import may_have_objects
from logcluster.model.internal_topics import is_internal
from logcluster.protocols.encoded_partitions import EncodedPartitions
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.wire.gen.logcluster.v1 import metadata_pb2 as pb
from logcluster.wire.move_messages import write_move

CHUNK_COST: Final = 150
"""Of encoding one, in the unit of `LoopBudget`."""


class EncodedTopics:
    """Encodes topics for `GetMetadata`, reusing the cached encoding of unchanged partitions."""

    def __init__(self, turns: LoopBudget) -> None:
        self._partitions = EncodedPartitions(turns, _encode_chunk, cost=CHUNK_COST)

    async def encode(self, topic: TopicImage, *, online: frozenset[int]) -> bytes:
        """The topic as a `Topic` message.

        Args:
            online: brokers that are registered and not fenced.
        """
        settings = topic.settings
        head = pb.Topic(
            name=topic.name,
            topic_id=topic.topic_id,
            internal=is_internal(topic.name),
            read_only=bool(standby_source_of(topic)),
            tiered=may_have_objects(topic),
            compacted=settings.is_compacted,
            compression="" if settings.compression_type == "producer" else settings.compression_type,
            max_message_bytes=settings.max_message_bytes,
            partitioner=topic.config.get("partitioner", ""),
        )
        # Joining messages joins their repeated fields.
        return b"".join((head.SerializeToString(), *await self._partitions.of(topic, online=online)))


def _encode_chunk(chunk: Chunk[PartitionRegistration], online: Collection[int]) -> bytes:
    """A `Topic` that has its partitions only."""
    partitions = [
        pb.Partition(
            partition=partition.partition,
            leader_id=partition.leader_id,
            leader_epoch=partition.leader_epoch,
            partition_epoch=partition.partition_epoch,
            replicas=partition.replicas,
            in_sync_replicas=partition.in_sync_replicas,
            eligible_leader_replicas=partition.eligible_leader_replicas,
            offline_replicas=[member for member in partition.replicas if member not in online],
            move=write_move(partition.move),
        )
        for partition in chunk
        if partition is not None
    ]
    return pb.Topic(partitions=partitions).SerializeToString()
