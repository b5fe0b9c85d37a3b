"""The batches that Kafka clients receive from `__consumer_offsets`."""

import pytest

from logcluster.api.kafka.internal_topics import in_kafka_format
from logcluster.core.coordinators.groups.records import OffsetRecord
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.internal_topics import BARRIER_KEY, GROUP_TOPIC
from logcluster.model.steps import run_all
from logcluster.record.batch import decode_records
from logcluster.record.builder import build_batch
from logcluster.record.compression import Compression
from logcluster.record.header import iterate_headers, stamp
from logcluster.wire.group_records import GroupRecordCodec


@pytest.mark.parametrize("codec", [Compression.NONE, Compression.LZ4])
def test_records_keep_their_offsets_and_an_empty_batch_marks_the_end(codec):
    deletion = OffsetRecord(group="g" * 200, partition=TopicIdPartition(TopicId(b"t" * 16), 0), value=None)
    kept, other = (1, *GroupRecordCodec().encode(deletion), []), (1, BARRIER_KEY, b"", [])
    stored = b"".join(
        stamp(build_batch(records, compression=codec), base_offset=offset, leader_epoch=4)
        for offset, records in ((0, [other]), (1, [other, kept] * 100), (201, [other] * 3))
    )
    converted = run_all(in_kafka_format(GROUP_TOPIC, stored, lambda _: "orders"))
    (_, first), (position, last) = iterate_headers(converted)
    assert [record.offset for record in decode_records(converted[:position])] == list(range(2, 201, 2))
    assert (first.codec, first.leader_epoch) == (codec, 4)
    assert (last.base_offset, last.next_offset, last.record_count) == (203, 204, 0)
