"""Requests put together from parts are what protobuf would make of them."""

from __future__ import annotations

import pytest

from logcluster.client.sending.produce_requests import encode_partition, encode_place, encode_rest
from logcluster.wire.gen.logcluster.v1 import data_pb2


@pytest.mark.parametrize("size", [0, 1, 100, 200, 20_000, 3_000_000])
@pytest.mark.parametrize("topic_id", [b"", bytes(range(16))])
def test_parts_are_the_message(size: int, topic_id: bytes) -> None:
    batches = [bytes([number]) * (size + number) for number in range(3)]
    parts = [encode_rest(data_pb2.ACKS_ALL, 10_000, "transfers")]
    for partition, batch in enumerate(batches):
        place = encode_place("orders", partition, 7, topic_id)
        parts += encode_partition(place, (batch[:21], batch[21:]))
    assert data_pb2.ProduceRequest.FromString(b"".join(parts)) == data_pb2.ProduceRequest(
        acks=data_pb2.ACKS_ALL,
        timeout_ms=10_000,
        transactional_id="transfers",
        slows_down=True,
        partitions=[
            data_pb2.PartitionProduce(
                topic="orders", partition=partition, leader_epoch=7, batch=batch, topic_id=topic_id or None
            )
            for partition, batch in enumerate(batches)
        ],
    )
