"""Entries and snapshots of the metadata log."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final

from chaos.fuzz.target import Target
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX
from logcluster.core.metadata.image import EMPTY
from logcluster.core.metadata.image_records import image_records
from logcluster.core.metadata.records import (
    BrokerChangeRecord,
    ClusterRecord,
    ConfigRecord,
    MetadataRecord,
    PartitionRecord,
    ProducerIdsRecord,
    RemoveTopicRecord,
    TopicRecord,
)
from logcluster.model.errors import CorruptLog, UnsupportedVersion
from logcluster.model.ids import TopicId
from logcluster.model.invariants import InvariantViolation
from logcluster.wire.records import (
    decode_batch,
    decode_batch_pieces,
    decode_snapshot,
    decode_snapshot_pieces,
    encode_batch,
    encode_snapshot,
)

REFUSALS: Final = (CorruptLog, UnsupportedVersion)
_TOPIC_ID: Final = TopicId(b"0123456789abcdef")


def _read(read: Callable[[], Any]) -> Any:
    """None: refused. Records that contradict one another stop the node, by an invariant."""
    try:
        return read()
    except (*REFUSALS, InvariantViolation):
        return None


def read_entry(data: bytes) -> None:
    """At once and in pieces; in pieces, fields of a form that protobuf has given up are refused."""
    whole = _read(lambda: decode_batch(data))
    pieces = _read(lambda: list(decode_batch_pieces(data, feature_level_max=FEATURE_LEVEL_MAX)))
    if pieces is not None:
        assert whole == tuple(record for piece in pieces for record in piece), (
            "stepwise decoding must produce the same records"
        )
    if whole is not None:
        again = encode_batch(whole, feature_level=FEATURE_LEVEL_MAX)
        assert decode_batch(again) == whole, "a decoded entry must be encodable"


def read_snapshot(data: bytes) -> None:
    """As `read_entry`."""

    def in_pieces() -> Any:
        steps = decode_snapshot_pieces(data, offset=5, term=1)
        while True:
            try:
                next(steps)
            except StopIteration as done:
                return done.value

    whole, pieces = _read(lambda: decode_snapshot(data, offset=5, term=1)), _read(in_pieces)
    if pieces is not None:
        assert whole is not None, "stepwise decoding must be equally strict"
        assert list(image_records(whole)) == list(image_records(pieces)), (
            "stepwise decoding must produce the same image"
        )


def _records() -> list[MetadataRecord]:
    return [
        ClusterRecord(cluster_id="shop"),
        TopicRecord(name="orders", topic_id=_TOPIC_ID),
        PartitionRecord(
            topic_id=_TOPIC_ID,
            partition=0,
            replicas=(1, 2),
            in_sync_replicas=(1, 2),
            leader_id=1,
            leader_epoch=1,
            partition_epoch=1,
        ),
        ConfigRecord(topic="orders", key="retention.ms", value="1000"),
    ]


def _entries() -> Iterator[bytes]:
    yield encode_batch(_records())
    yield encode_batch(
        [BrokerChangeRecord(broker_id=1, broker_epoch=2, fenced=True), RemoveTopicRecord(topic_id=_TOPIC_ID)]
    )
    yield encode_batch([ProducerIdsRecord(broker_id=1, broker_epoch=2, next_producer_id=1_000)])


def _snapshots() -> Iterator[bytes]:
    yield encode_snapshot(EMPTY)
    yield encode_batch(_records())  # the records have the same place in both


TARGETS: Final = (
    Target("metadata", "entries of the metadata log", read_entry, _entries),
    Target("snapshot", "snapshots of the metadata", read_snapshot, _snapshots),
)
