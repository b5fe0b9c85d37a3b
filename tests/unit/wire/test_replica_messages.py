"""The messages of a replica stream that are no protobuf: what is written is read, and nothing else is."""

from __future__ import annotations

import pytest
from hypothesis import given, strategies as st

from logcluster.wire.gen.logcluster.internal.v1 import replication_pb2 as pb
from logcluster.wire.replica_messages import (
    decode_data,
    decode_reports,
    encode_data,
    encode_reports,
    has_fixed_fields,
    read_request,
    read_response,
)

handles = st.integers(0, 2**31 - 1)
offsets = st.integers(0, 2**63 - 1)
news = st.lists(st.tuples(handles, st.binary(max_size=50), offsets, offsets, offsets), max_size=5)
progress = st.lists(st.tuples(handles, offsets, offsets, offsets), max_size=5)


@given(news)
def test_data_comes_as_it_was_sent(partitions: list[tuple[int, bytes, int, int, int]]) -> None:
    payload = b"".join(encode_data(partitions))
    assert has_fixed_fields(payload)
    assert read_response(payload) == read_response(bytearray(payload)) == partitions
    for cut in range(len(payload)):
        with pytest.raises(ValueError, match="replica stream"):
            decode_data(payload[:cut])
    with pytest.raises(ValueError, match="replica stream"):
        decode_data(payload + b"\0")


@given(progress, st.integers(0, 2**32 - 1))
def test_reports_come_as_they_were_sent(partitions: list[tuple[int, int, int, int]], credit_bytes: int) -> None:
    payload = encode_reports(partitions, credit_bytes)
    assert has_fixed_fields(payload)
    assert read_request(payload) == (partitions, credit_bytes)
    for damaged in (payload[:4], payload[:-1], payload + b"\0"):
        with pytest.raises(ValueError, match="replica stream"):
            decode_reports(damaged)


def test_protobuf_is_not_taken_for_fixed_fields() -> None:
    response = pb.ReplicateResponse(partitions=[pb.PartitionData(handle=7, batches=b"batch")])
    assert not has_fixed_fields(response.SerializeToString())
    assert read_response(response.SerializeToString()) == response
    for request in (pb.ReplicateRequest(), pb.ReplicateRequest(credit_bytes=3)):
        assert read_request(request.SerializeToString()) == request
