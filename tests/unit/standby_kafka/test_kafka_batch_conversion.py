"""Kafka's batches become ours: markers gain their offsets, and what cannot be copied is refused."""

from __future__ import annotations

import struct

import pytest
from kafka_batches import LEADER_EPOCH, ORDERS, data, marker

from logcluster.apps.standby.kafka.batches import BatchConverter
from logcluster.apps.standby.source import Wanted
from logcluster.core.replication.aborted_transactions import AbortedTransactions
from logcluster.core.replication.transactions import TransactionStates
from logcluster.model.errors import CorruptMessage, StandbyRefused
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX
from logcluster.record.control import ControlRecord, read_marker
from logcluster.record.header import iterate_headers, read_header, seal

LOG = [data(0, 1), data(1, 2), data(2), data(3, 1), marker(4, 1, "abort"), data(5, 1), marker(6, 2), marker(7, 1)]


def converted(*batches: bytes) -> bytes:
    return BatchConverter(ORDERS).convert(b"".join(batches))


def markers(output: bytes) -> list[ControlRecord]:
    found = (read_marker(output[at : at + header.size_bytes], header) for at, header in iterate_headers(output))
    return [one for one in found if one is not None]


def test_kafka_markers_gain_their_first_and_stable_offsets():
    found = markers(converted(*LOG))
    assert [(one.offset, one.first_offset, one.stable_offset) for one in found] == [(4, 0, 1), (6, 1, 5), (7, 5, 8)]
    assert {(one.coordinator_epoch, one.timestamp_ms) for one in found} == {(3, 77)}
    index = AbortedTransactions()
    for one in found:
        index.note(one)
    assert index.overlapping(0, 8) == [(1, 0)]


@pytest.mark.parametrize("marker_epoch", [0, 1], ids=["epoch kept", "epoch raised"])
def test_a_converted_marker_ends_its_transaction_behind_an_older_one(marker_epoch):
    states = TransactionStates()
    states.on_batch(1, 0, 0)
    states.on_batch(2, 0, 1)
    (found,) = markers(converted(data(0, 1), data(1, 2), marker(2, 2, producer_epoch=marker_epoch)))
    assert states.on_marker(2, found.next_epoch, 2, found.stable_offset) == [2]


@pytest.mark.parametrize("offset", range(1, 8))
def test_a_restarted_converter_writes_the_same_markers(offset):
    converter, output = BatchConverter(ORDERS), b""
    while converter.offset < 8:
        asked = converter.seek(Wanted(ORDERS, max(offset, converter.offset), LEADER_EPOCH, stable_offset=0))
        assert asked.last_epoch == (LEADER_EPOCH if asked.offset >= offset else -1)
        output += converter.convert(b"".join(LOG[asked.offset : asked.offset + 3]))
    assert read_header(output).base_offset == offset
    assert converted(*LOG).endswith(output)


def test_going_back_reads_again_only_from_the_oldest_open_transaction():
    converter = BatchConverter(ORDERS)
    for batch in LOG:
        converter.convert(batch)
    assert converter.seek(Wanted(ORDERS, 7)).offset == 5


def test_markers_of_a_logcluster_source_stay_as_they_are():
    log = data(0, 1) + marker(1, 1, producer_epoch=1, first_offset=0, stable_offset=2)
    assert converted(log) == log


def test_a_marker_that_the_log_cleaner_emptied_becomes_padding():
    emptied = seal(read_header(marker(9, 1))._replace(record_count=0), b"")
    header = read_header(converted(emptied))
    assert (header.next_offset, header.leader_epoch, header.attributes, header.record_count) == (10, LEADER_EPOCH, 0, 0)


@pytest.mark.parametrize("size_bytes", [1, 16, 17, 61, 70])
def test_an_incomplete_last_batch_is_dropped(size_bytes):
    assert converted(data(0), data(1)[:size_bytes]) == data(0)


@pytest.mark.parametrize(
    ("batch", "error", "message"),
    [
        (struct.pack(">qiIb", 1, 14, 0, 0) + bytes(9), StandbyRefused, "offset 1 of orders-0 .* message format v0"),
        (struct.pack(">qiIb", 1, 22, 0, 1) + bytes(17), StandbyRefused, "offset 1 of orders-0 .* message format v1"),
        (data(1, size_bytes=BATCH_SIZE_BYTES_MAX), StandbyRefused, "the limit is 8388608"),
        (data(1)[:-1] + b"x", CorruptMessage, "offset 1 of orders-0 has an invalid checksum"),
    ],
    ids=["v0", "v1", "too large", "damaged"],
)
def test_the_copy_stops_before_a_kafka_batch_that_cannot_be_stored(batch, error, message):
    converter = BatchConverter(ORDERS)
    assert converter.convert(data(0) + batch + data(2)) == data(0)
    with pytest.raises(error, match=message) as raised:
        converter.convert(batch + data(2))
    assert "--exclude orders" in raised.value.hint
    assert converter.offset == 1
