"""The vectors that the Go, TypeScript and Java libraries are tested with agree with the brokers."""

import json
from base64 import b64decode
from pathlib import Path

import pytest

from logcluster.model.hashing import PARTITIONERS
from logcluster.record.batch import decode_records
from logcluster.record.builder import build_batch
from logcluster.record.header import HEADER_SIZE_BYTES, seal_parts

VECTORS = json.loads((Path(__file__).parents[2] / "clients/testdata/vectors.json").read_bytes())


def decoded(text):
    return None if text is None else b64decode(text)


@pytest.mark.parametrize("partitioner", PARTITIONERS)
def test_keys_have_their_partitions(partitioner):
    for vector in VECTORS["partitioners"][partitioner]:
        key_hash = PARTITIONERS[partitioner](decoded(vector["key"]))
        assert [key_hash % count for count in VECTORS["partition_counts"]] == vector["partitions"]


@pytest.mark.parametrize("vector", VECTORS["batches"], ids=lambda vector: vector["name"])
def test_records_have_their_encoding(vector):
    base_ms, data = vector["base_timestamp_ms"], decoded(vector["data"])
    offsets = [record["offset_delta"] for record in vector["records"]]
    records = [
        (
            base_ms + record["timestamp_delta_ms"],
            decoded(record["key"]),
            decoded(record["value"]),
            [(header["key"], decoded(header["value"])) for header in record["headers"]],
        )
        for record in vector["records"]
    ]

    found = decode_records(b"".join(seal_parts((0, offsets[-1], base_ms, base_ms, -1, -1, -1, len(offsets)), [data])))

    assert [record.offset for record in found] == offsets
    assert [(record.timestamp, record.key, record.value, record.headers) for record in found] == records
    if offsets == list(range(len(offsets))):
        assert build_batch(records)[HEADER_SIZE_BYTES:] == data
