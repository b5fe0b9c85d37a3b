"""The names and formats of objects in the store."""

import json
import zlib

import pytest
from support.sim.standby_topics import batch

from logcluster.core.replication.aborted_transactions import AbortedTransaction
from logcluster.core.tiering.blocks import SegmentBuilder, decode_block, decode_index
from logcluster.core.tiering.manifest import Extent, decode_listing, encode_listing, expired_offset
from logcluster.core.tiering.names import ObjectName, can_be_listed_later, cluster_folder, object_name, parse_name
from logcluster.model.errors import RemoteDataDamaged
from logcluster.model.tiering.remote_log import RemoteLog
from logcluster.record.control import ControlType, build_control_batch
from logcluster.wire.remote_logs import remote_log_from_pb, remote_log_to_pb

NAME = object_name("segment", revision=3, leader_epoch=2, random_id=bytes(range(16)))


def extent(base_offset, age_timestamp_ms=0):
    return Extent(NAME, base_offset, base_offset + 10, 100, 1, 0, age_timestamp_ms, 100, 28, 7)


def read_back(data, segment):
    index = decode_index(segment, data[segment.index_position :])
    return [decode_block(segment, one, data[one.position : one.position + one.size_bytes]) for one in index]


def test_object_names_and_listings_keep_their_format():
    assert NAME == "000000000003-2-0001020304050607.segment"
    assert parse_name(NAME) == (3, 2, "segment")
    content = b'{"format":1,"extents":[["' + NAME.encode() + b'",0,10,100,1,0,0,100,28,7]]}'
    assert encode_listing([extent(0)]) == b"%s\n%08x\n" % (content, zlib.crc32(content))


def test_cluster_ids_cannot_leave_the_location_or_share_a_folder():
    ids = ["..", "a/b", "a=2Fb", "a%2Fb", "a~", "a b", "ü"]
    folders = {cluster_folder(cluster_id) for cluster_id in ids}
    assert len(folders) == len(ids)
    assert all(folder.startswith("cluster-") and not set(folder) & set("/% ~") for folder in folders)


def test_only_an_object_of_a_later_revision_and_a_current_leader_can_still_be_listed():
    def verdict(revision, leader_epoch):
        return can_be_listed_later(ObjectName(revision, leader_epoch, "segment"), revision=5, leader_epoch=2)

    assert [verdict(6, 2), verdict(6, 3), verdict(5, 2), verdict(6, 1)] == [True, True, False, False]


def test_a_merge_never_lowers_the_start_offset_or_replaces_a_revision():
    current = RemoteLog(start_offset=5, revision=2, end_offset=20, manifest="a")
    assert current.merge(RemoteLog(start_offset=1, revision=2, end_offset=30, manifest="b")) == current
    assert current.merge(RemoteLog(start_offset=9)) == RemoteLog(
        start_offset=9, revision=2, end_offset=20, manifest="a"
    )
    assert current.merge(RemoteLog(revision=3, end_offset=30)) == RemoteLog(start_offset=5, revision=3, end_offset=30)


def test_every_changed_byte_of_a_listing_is_detected():
    data = encode_listing([extent(0), extent(10)])
    assert decode_listing("m", data) == (extent(0), extent(10))
    for position in range(len(data)):
        for harmed in (data[:position], data[:position] + bytes([data[position] ^ 1]) + data[position + 1 :]):
            with pytest.raises(RemoteDataDamaged):
                decode_listing("m", harmed)


@pytest.mark.parametrize(
    "document",
    [
        {"format": 2, "extents": [extent(0)]},
        {"format": 1, "extents": []},
        {"format": 1, "extents": [extent(0)._replace(name="../../other/" + NAME)]},
        {"format": 1, "extents": [extent(0)._replace(next_offset="10")]},
        [],
    ],
)
def test_a_listing_with_a_valid_checksum_is_still_validated(document):
    content = json.dumps(document).encode()
    with pytest.raises(RemoteDataDamaged, match="unknown format"):
        decode_listing("m", b"%s\n%08x\n" % (content, zlib.crc32(content)))


def test_every_changed_byte_of_a_segment_is_detected():
    builder = SegmentBuilder(5)
    first, second = batch(5, b"a", b"b"), batch(9, b"c")
    data = builder.add(first, [AbortedTransaction(1, 2)]) + builder.add(second, []) + builder.index()
    segment = builder.extent(NAME, age_timestamp_ms=0)
    assert (segment.base_offset, segment.next_offset, segment.size_bytes) == (5, 10, len(first + second))
    assert [block.batches for block in read_back(data, segment)] == [first, second]
    for position in range(len(data)):
        with pytest.raises(RemoteDataDamaged):
            read_back(data[:position] + bytes([data[position] ^ 1]) + data[position + 1 :], segment)


def test_a_read_within_a_block_lists_only_the_aborted_transactions_that_it_overlaps():
    identity = {"producer_id": 7, "producer_epoch": 0, "coordinator_epoch": 0, "timestamp_ms": 0}
    marker = build_control_batch(ControlType.ABORT, base_offset=1, first_offset=0, stable_offset=2, **identity)
    ended, later = AbortedTransaction(7, 0), AbortedTransaction(8, 3)
    builder = SegmentBuilder(0)
    data = builder.add(batch(0, b"a") + marker + batch(2, b"b") + batch(3, b"c"), [ended, later]) + builder.index()
    (block,) = read_back(data, builder.extent(NAME, age_timestamp_ms=0))
    assert block.aborted_between(0, 4) == [ended, later]
    assert block.aborted_between(1, 3) == [ended]
    assert block.aborted_between(2, 4) == [later]


def test_retention_stops_at_the_first_segment_that_it_keeps():
    segments = [extent(0, 100), extent(10, 900), extent(20, 100)]

    def expired(retention_ms=None, retention_bytes=None):
        limits = {"retention_ms": retention_ms, "retention_bytes": retention_bytes}
        return expired_offset(segments, size_bytes=350, now_ms=1_000, **limits)

    assert [expired(), expired(500), expired(50), expired(None, 150), expired(None, 151)] == [0, 10, 30, 20, 10]


@pytest.mark.parametrize(("newest_ms", "is_before"), [(None, False), (-1, True), (0, True), (5, False), (2**62, False)])
def test_the_largest_timestamp_is_stored_and_may_be_unknown(newest_ms, is_before):
    stored = remote_log_from_pb(remote_log_to_pb(RemoteLog(max_timestamp_ms=newest_ms)))
    assert (stored.max_timestamp_ms, stored.is_before(5)) == (newest_ms, is_before)
