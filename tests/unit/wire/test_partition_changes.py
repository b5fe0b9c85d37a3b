"""Changes of many partitions are one record of the metadata log where every node can read it."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given, strategies as st

from logcluster.core.metadata.records import MetadataRecord, NoOpRecord, PartitionChangeRecord
from logcluster.model.errors import CorruptLog
from logcluster.model.ids import TopicId
from logcluster.wire.gen.logcluster.internal.v1 import records_pb2
from logcluster.wire.records import PIECE_RECORDS, decode_batch, decode_batch_pieces, encode_batch, record_to_pb

members = st.lists(st.integers(0, 2**31 - 1), max_size=4, unique=True).map(tuple)
numbers = st.integers(0, 2**31 - 1)
changes = st.builds(
    PartitionChangeRecord,
    topic_id=st.sampled_from([TopicId(b"a" * 16), TopicId(b"b" * 16)]),
    partition=numbers,
    in_sync_replicas=members,
    eligible_leader_replicas=st.just(()) | members,
    last_known_leaders=st.just(()) | members,
    leader_id=st.none() | numbers,
    leader_epoch=numbers,
    partition_epoch=numbers,
    recovering=st.booleans(),
    reason=st.sampled_from(["broker 1 fenced", "broker 2 is back"]),
)


def change(partition: int, **options: Any) -> PartitionChangeRecord:
    facts = {"in_sync_replicas": (2, 3), "leader_id": 2, "leader_epoch": 1, "partition_epoch": 5, "recovering": False}
    facts |= {"eligible_leader_replicas": (), "last_known_leaders": (), "reason": "test", **options}
    return PartitionChangeRecord(topic_id=TopicId(b"t" * 16), partition=partition, **facts)


def kinds(payload: bytes) -> list[str | None]:
    return [record.WhichOneof("record") for record in records_pb2.MetadataBatch.FromString(payload).records]


@given(records=st.lists(changes | st.just(NoOpRecord())), feature_level=st.integers(1, 2))
def test_what_is_read_is_what_was_written(records: list[MetadataRecord], feature_level: int) -> None:
    payload = encode_batch(records, feature_level=feature_level)
    assert decode_batch(payload) == tuple(records)
    pieces = decode_batch_pieces(payload, feature_level_max=feature_level)
    assert [record for piece in pieces for record in piece] == records


def test_a_record_for_each_change_is_read_as_the_first_release_wrote_it() -> None:
    records = tuple(change(partition) for partition in range(3))
    payload = records_pb2.MetadataBatch(version=1, records=map(record_to_pb, records)).SerializeToString()
    assert kinds(payload) == ["partition_change"] * 3
    assert decode_batch(payload) == records


def test_a_change_that_needs_more_fields_has_a_record_of_its_own() -> None:
    for more in ({"leader_id": None}, {"recovering": True}, {"eligible_leader_replicas": (4,)}):
        records = [change(0), change(1), change(2, **more), change(3)]
        payload = encode_batch(records)
        assert kinds(payload) == ["partition_changes", "partition_change", "partition_changes"]
        assert decode_batch(payload) == tuple(records)


def test_however_many_changes_are_in_a_record_few_are_read_at_a_time() -> None:
    records = tuple(change(partition) for partition in range(3 * PIECE_RECORDS))
    pieces = list(decode_batch_pieces(encode_batch(records, feature_level=2), feature_level_max=2))
    assert sum(pieces, ()) == records
    assert max(map(len, pieces)) == PIECE_RECORDS


@pytest.mark.parametrize(
    "broken",
    [
        {"partitions": [1]},
        {"leader_epochs": []},
        {"in_sync_counts": [2, 1]},
        {"in_sync_counts": [5, -1]},
        {"in_sync_replicas": [2, 3, 2]},
    ],
)
def test_fields_that_do_not_fit_together_are_refused(broken: dict[str, list[int]]) -> None:
    batch = records_pb2.MetadataBatch.FromString(encode_batch([change(0), change(1)], feature_level=2))
    for name, values in broken.items():
        batch.records[0].partition_changes.ClearField(name)  # type: ignore[arg-type]  # a literal each
        getattr(batch.records[0].partition_changes, name).extend(values)
    with pytest.raises(CorruptLog, match="different lengths"):
        decode_batch(batch.SerializeToString())
