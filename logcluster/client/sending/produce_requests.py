"""Encodes produce requests directly as bytes, which avoids copying batches into and out of protobuf messages.

The generated classes still encode everything except the batches. Protobuf allows fields in any order, so a batch can
follow the other fields of its partition.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import Final

from logcluster.record.compression import Buffer
from logcluster.record.varint import encode_varint
from logcluster.wire.gen.logcluster.v1 import data_pb2

METHOD: Final = "/logcluster.v1.DataService/Produce"
_SIZED: Final = 2
"""The wire type of fields that begin with their size."""
_PARTITION: Final = bytes((data_pb2.ProduceRequest.PARTITIONS_FIELD_NUMBER << 3 | _SIZED,))
_BATCH: Final = bytes((data_pb2.PartitionProduce.BATCH_FIELD_NUMBER << 3 | _SIZED,))


@lru_cache(maxsize=4_096)
def encode_place(topic: str, partition: int, leader_epoch: int, topic_id: bytes, partition_count: int = 0) -> bytes:
    """What a request says of a partition besides its batch."""
    return data_pb2.PartitionProduce(
        topic=topic,
        partition=partition,
        leader_epoch=leader_epoch,
        topic_id=topic_id or None,
        partition_count=partition_count,
    ).SerializeToString()


def encode_partition(place: bytes, batch: Sequence[Buffer]) -> list[Buffer]:
    """One partition of a request, in parts.

    Args:
        batch: its bytes, in parts.
    """
    before, after = _framing(len(place), sum(map(len, batch)))
    return [before, place, after, *batch]


@lru_cache(maxsize=4_096)
def _framing(place_size_bytes: int, batch_size_bytes: int) -> tuple[bytes, bytes]:
    """The tags and lengths before a partition's place, and between that and its batch."""
    after = _BATCH + encode_varint(batch_size_bytes)
    return _PARTITION + encode_varint(place_size_bytes + len(after) + batch_size_bytes), after


@lru_cache(maxsize=64)
def encode_rest(acks: int, timeout_ms: int, transactional_id: str) -> bytes:
    """What a request says of all its partitions."""
    return data_pb2.ProduceRequest(
        acks=acks,  # type: ignore[arg-type]  # a number of the enum
        timeout_ms=timeout_ms,
        transactional_id=transactional_id,
        slows_down=True,
    ).SerializeToString()
