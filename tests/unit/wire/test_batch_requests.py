"""A split `SendBatchesRequest` means the same as the one that protobuf parses."""

import random

from google.protobuf.message import DecodeError

from logcluster.wire.batch_requests import split_request
from logcluster.wire.gen.logcluster.v1.messaging_pb2 import SendBatchesRequest

BATCHES = [
    {"partition": n, "lane_token": b"lane", "deliver_at_ms": [1, 2], "records": {"data": bytes(size), "count": 2}}
    for n, size in enumerate((10, 40_000, 0, 33_000))
]
ENCODED = SendBatchesRequest(topic="t", token=b"token", batches=BATCHES).SerializeToString()


def joined(split):
    for position, data in split.data.items():
        split.message.batches[position].records.data = bytes(data)
    return split.message


def test_large_batches_are_views_of_the_request():
    split = split_request(ENCODED)
    assert {position: data.obj is ENCODED for position, data in split.data.items()} == {1: True, 3: True}
    assert joined(split) == SendBatchesRequest.FromString(ENCODED)


def test_a_request_with_many_fields_is_left_to_the_parser_that_works_in_steps():
    assert split_request(ENCODED + b"\x1a\x00" * 100_000) is None


def test_a_damaged_request_is_never_understood_differently():
    rng, outside_records = random.Random(1), [position for position, byte in enumerate(ENCODED) if byte]
    split_count = 0
    for _ in range(2_000):
        damaged = bytearray(ENCODED)
        damaged[rng.choice(outside_records)] = rng.choice((0x0A, 0x18, 0x1A, 0x32, rng.randrange(256)))
        try:
            split = split_request(bytes(damaged))
        except DecodeError:
            continue
        if split is not None:
            split_count += 1
            assert joined(split) == SendBatchesRequest.FromString(bytes(damaged))
    assert split_count > 100
