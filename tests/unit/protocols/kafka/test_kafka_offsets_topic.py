"""The batches that Kafka clients receive from `__consumer_offsets`."""

import pytest

from logcluster.core.coordinators.groups.records import OffsetRecord
from logcluster.core.metadata.image import EMPTY
from logcluster.core.metadata.records import TopicRecord
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.internal_topics import BARRIER_KEY, GROUP_TOPIC
from logcluster.model.steps import run_all
from logcluster.protocols.kafka.internal_topics import OffsetTopicNames, in_kafka_format
from logcluster.record.batch import decode_records
from logcluster.record.builder import build_batch
from logcluster.record.compression import Compression
from logcluster.record.header import iterate_headers, stamp
from logcluster.wire.group_records import GroupRecordCodec

FILLER = b"\0\2\0\0"


@pytest.mark.parametrize("codec", [Compression.NONE, Compression.LZ4])
def test_records_keep_their_offsets_and_the_last_offset_has_one(codec):
    deletion = OffsetRecord(group="g" * 200, partition=TopicIdPartition(TopicId(b"t" * 16), 0), value=None)
    kept, other = (1, *GroupRecordCodec().encode(deletion), []), (1, BARRIER_KEY, b"", [])
    stored = b"".join(
        stamp(build_batch(records, compression=codec), base_offset=offset, leader_epoch=4)
        for offset, records in ((0, [other]), (1, [other, kept] * 100), (201, [other] * 3))
    )
    converted = run_all(in_kafka_format(GROUP_TOPIC, stored, lambda *_: "orders"))
    (_, first), (position, last) = iterate_headers(converted)
    assert [record.offset for record in decode_records(converted[:position])] == list(range(2, 201, 2))
    assert (first.codec, first.leader_epoch) == (codec, 4)
    assert last.next_offset == 204
    assert [(one.offset, one.key, one.value) for one in decode_records(converted[position:])] == [(203, FILLER, None)]
    for records, count in (([kept, other], 2), ([other, kept], 1)):
        found = decode_records(run_all(in_kafka_format(GROUP_TOPIC, build_batch(records), lambda *_: "orders")))
        assert (found[-1].offset, len(found)) == (1, count)


def test_a_deleted_topic_has_only_tombstones_until_its_name_is_reused():
    ids = [TopicId(letter * 16) for letter in (b"a", b"b")]
    old, new = (EMPTY.apply([TopicRecord(name="t", topic_id=one)], offset=1, term=1)[0] for one in ids)
    names = OffsetTopicNames(iter([old, EMPTY, EMPTY, new]).__next__)
    assert [names(ids[0], is_deletion) for is_deletion in (False, False, True, True)] == ["t", None, "t", None]
