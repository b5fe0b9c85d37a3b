"""What measures a request before it is parsed must agree with the parser."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any, Final

from google.protobuf.message import DecodeError

from chaos.fuzz.target import Target
from logcluster.model.errors import InvalidRequest
from logcluster.model.json_limits import json_excess
from logcluster.model.steps import run_all
from logcluster.wire.gen.logcluster.v1.data_pb2 import ProduceRequest
from logcluster.wire.message_steps import measure, parse


def measure_protobuf(data: bytes) -> None:
    """A request that is accepted equals what protobuf parses at once, and has no more entries than were reserved."""
    request = ProduceRequest()
    try:
        plan, entry_count = run_all(measure(ProduceRequest.DESCRIPTOR, data))
        run_all(parse(request, data, plan))
    except DecodeError, InvalidRequest:
        return
    assert request == ProduceRequest.FromString(data)
    records = [record for partition in request.partitions for record in partition.records.records]
    assert entry_count >= len(request.partitions) + len(records) + sum(len(record.headers) for record in records)


def protobuf_seeds() -> Iterator[bytes]:
    """A batch, and typed records in a partition that is parsed whole and in one that is divided."""
    request = ProduceRequest(transactional_id="t")
    request.partitions.add(topic="orders", batch=b"batch")
    for value in (b"v", bytes(20_000)):
        request.partitions.add(topic="orders").records.records.add(value=value).headers.add(key="k", value=b"v")
        yield request.SerializeToString()


def _size_of(value: Any) -> tuple[int, int]:
    if not isinstance(value, list):
        return 0, 0
    sizes = list(map(_size_of, value))
    return sum(1 + count for count, _ in sizes), 1 + max((depth for _, depth in sizes), default=0)


def measure_json(data: bytes) -> None:
    """A valid document is refused exactly if it exceeds a limit."""
    excess = json_excess(data, values_max=10, depth_max=4)
    try:
        count, depth = _size_of(json.loads(data, object_pairs_hook=lambda pairs: [value for _, value in pairs]))
    except ValueError, RecursionError:
        return
    assert (excess is not None) == (count > 10 or depth > 4)


def json_seeds() -> Iterator[bytes]:
    """Documents at the limits, with punctuation in their strings."""
    yield rb'{"a\"[": [1, "\\", "],{", [], {}], "b": {"c": [[null]]}}'
    yield '["\u225b", []]'.encode("utf-16")


TARGETS: Final = (
    Target("protobuf-measure", "the limits of a gRPC request", measure_protobuf, protobuf_seeds),
    Target("json-measure", "the limits of a JSON document", measure_json, json_seeds),
)
