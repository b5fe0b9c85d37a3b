"""Converts the entries and snapshots of the metadata log to and from protobuf.

One entry is one `MetadataBatch`, whose version is the cluster's feature level. A version above `FEATURE_LEVEL_MAX`, an
unknown record or invalid bytes raise `UnsupportedVersion` or `CorruptLog`, because skipping them would make this node's
metadata differ from that of the others. "No leader" is -1 on the wire and None in the model.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import groupby, islice
from typing import Any, Final, cast

from google.protobuf.message import DecodeError

from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN
from logcluster.core.metadata.image import EMPTY, MetadataDraft, MetadataImage
from logcluster.core.metadata.image_records import image_records
from logcluster.core.metadata.records import (
    BalanceRecord,
    BrokerChangeRecord,
    ClusterRecord,
    ConfigRecord,
    FeatureLevelRecord,
    GroupConfigRecord,
    MetadataRecord,
    NodeSettingRecord,
    NoOpRecord,
    PartitionChangeRecord,
    PartitionRecord,
    ProducerIdsRecord,
    RegisterBrokerRecord,
    RemoteLogRecord,
    RemoveTopicRecord,
    RightsRecord,
    TopicExpansionRecord,
    TopicRecord,
    UnregisterBrokerRecord,
)
from logcluster.model.errors import CorruptLog, UnsupportedVersion
from logcluster.model.ids import TopicId
from logcluster.model.steps import Steps
from logcluster.wire.balance_records import balance_record_from_pb, balance_record_to_pb
from logcluster.wire.external_addresses import external_from_pb, external_to_pb
from logcluster.wire.gen.logcluster.internal.v1 import records_pb2 as pb
from logcluster.wire.message_steps import cut
from logcluster.wire.move_records import assignment_from_pb, assignment_to_pb, move_from_pb, move_to_pb
from logcluster.wire.partition_changes import changes_from_pb, changes_to_pb, shared_by_changes
from logcluster.wire.remote_logs import remote_log_record_from_pb, remote_log_record_to_pb
from logcluster.wire.rights_records import RIGHTS_FROM_PB, rights_record_to_pb

PIECE_SIZE_BYTES: Final = 8 * 1024
"""Of entries and snapshots that are read in pieces: some hundred records, and some milliseconds."""
PIECE_RECORDS: Final = 250
"""The number of records in a piece when entries and snapshots are written."""


def encode_batch(records: Iterable[MetadataRecord], *, feature_level: int = FEATURE_LEVEL_MIN) -> bytes:
    """Write records as the payload of one entry of the metadata log.

    Args:
        feature_level: of the cluster once the records are applied.
    """
    batch = pb.MetadataBatch(version=feature_level, records=_written(records))
    return batch.SerializeToString()


def encode_batch_pieces(records: Iterable[MetadataRecord], *, feature_level: int) -> Iterator[bytes]:
    """As `encode_batch`, in pieces that make the payload together."""
    yield pb.MetadataBatch(version=feature_level).SerializeToString()
    rest = iter(records)
    while piece := _written(islice(rest, PIECE_RECORDS)):
        yield pb.MetadataBatch(records=piece).SerializeToString()


def _written(records: Iterable[MetadataRecord]) -> list[pb.MetadataRecord]:
    messages: list[pb.MetadataRecord] = []
    for shared, some in groupby(records, shared_by_changes):
        if shared is None:
            messages.extend(map(record_to_pb, some))
        else:
            messages.append(changes_to_pb(cast(list[PartitionChangeRecord], list(some))))
    return messages


def _read(messages: Iterable[pb.MetadataRecord]) -> Iterator[MetadataRecord]:
    for message in messages:
        if message.HasField("partition_changes"):
            yield from changes_from_pb(message.partition_changes)
        else:
            yield record_from_pb(message)


def decode_batch(payload: bytes, *, feature_level_max: int = FEATURE_LEVEL_MAX) -> tuple[MetadataRecord, ...]:
    """Read the payload of one entry.

    Args:
        feature_level_max: the newest level that the node knows.

    Raises:
        UnsupportedVersion: a newer node wrote it.
        CorruptLog: it is not a batch.
    """
    batch = pb.MetadataBatch()
    try:
        batch.ParseFromString(payload)
    except DecodeError as error:
        raise CorruptLog("an entry of the metadata log cannot be read") from error
    _check_version(batch.version, feature_level_max)
    return tuple(_read(batch.records))


def decode_batch_pieces(payload: bytes, *, feature_level_max: int) -> Iterator[tuple[MetadataRecord, ...]]:
    """As `decode_batch`, in pieces; raises the same, the version before anything else."""
    version = 0
    try:
        for piece in cut(payload, size_bytes=PIECE_SIZE_BYTES):
            batch = pb.MetadataBatch.FromString(piece)
            version = version or batch.version
            _check_version(version, feature_level_max)
            records = _read(batch.records)
            while some := tuple(islice(records, PIECE_RECORDS)):
                yield some
    except DecodeError as error:
        raise CorruptLog("an entry of the metadata log cannot be read") from error


def snapshot_to_pb(image: MetadataImage) -> pb.MetadataSnapshot:
    """Write a whole image; its offset and term travel beside it."""
    return pb.MetadataSnapshot(
        version=image.feature_level,
        records=_written(image_records(image)),
        deleted_topic_ids=list(image.deleted_topic_ids),
    )


def snapshot_from_pb(
    snapshot: pb.MetadataSnapshot, *, offset: int, term: int, feature_level_max: int = FEATURE_LEVEL_MAX
) -> MetadataImage:
    """Rebuild the image of a snapshot.

    Raises:
        UnsupportedVersion, CorruptLog: it cannot be read.
    """
    reader = SnapshotReader(feature_level_max=feature_level_max)
    reader.add(snapshot)
    return reader.finish(offset=offset, term=term)


class SnapshotReader:
    """Builds an image from a snapshot that arrives in pieces. Call `add` for each piece in order, then `finish`."""

    def __init__(self, *, feature_level_max: int = FEATURE_LEVEL_MAX) -> None:
        self._feature_level_max = feature_level_max
        self._version = 0
        self._draft = MetadataDraft(EMPTY, notes_changes=False)
        self._deleted: list[TopicId] = []

    def add(self, piece: pb.MetadataSnapshot) -> None:
        """Take the next piece; the first one has the version.

        Raises:
            UnsupportedVersion, CorruptLog: it cannot be read.
        """
        self._version = self._version or piece.version
        _check_version(self._version, self._feature_level_max)
        for record in piece.records:
            self._draft.apply(record_from_pb(record))
        self._deleted.extend(map(TopicId, piece.deleted_topic_ids))

    def finish(self, *, offset: int, term: int) -> MetadataImage:
        """The whole image; once."""
        return self._draft.build_snapshot(deleted_topic_ids=self._deleted, offset=offset, term=term)


def encode_snapshot(image: MetadataImage) -> bytes:
    """Write a whole image as bytes; see `snapshot_to_pb`."""
    return snapshot_to_pb(image).SerializeToString()


def encode_snapshot_pieces(image: MetadataImage) -> Iterator[bytes]:
    """As `encode_snapshot`, in pieces that make the payload together."""
    yield pb.MetadataSnapshot(version=image.feature_level).SerializeToString()
    rest = image_records(image)
    while piece := _written(islice(rest, PIECE_RECORDS)):
        yield pb.MetadataSnapshot(records=piece).SerializeToString()
    yield pb.MetadataSnapshot(deleted_topic_ids=list(image.deleted_topic_ids)).SerializeToString()


def decode_snapshot_pieces(
    payload: bytes, *, offset: int, term: int, feature_level_max: int = FEATURE_LEVEL_MAX
) -> Steps[MetadataImage]:
    """As `decode_snapshot`, in pieces: yields how many records each had, and returns the image."""
    reader = SnapshotReader(feature_level_max=feature_level_max)
    for snapshot in snapshot_pieces(payload):
        reader.add(snapshot)
        yield len(snapshot.records)
    return reader.finish(offset=offset, term=term)


def snapshot_pieces(payload: bytes) -> Iterator[pb.MetadataSnapshot]:
    """Cut what `encode_snapshot` wrote into snapshots that make the same one together.

    Raises:
        CorruptLog: it cannot be read.
    """
    try:
        for piece in cut(payload, size_bytes=PIECE_SIZE_BYTES):
            yield pb.MetadataSnapshot.FromString(piece)
    except DecodeError as error:
        raise CorruptLog("a snapshot of the metadata cannot be read") from error


def decode_snapshot(
    payload: bytes, *, offset: int, term: int, feature_level_max: int = FEATURE_LEVEL_MAX
) -> MetadataImage:
    """Read what `encode_snapshot` wrote.

    Raises:
        UnsupportedVersion, CorruptLog: it cannot be read.
    """
    snapshot = pb.MetadataSnapshot()
    try:
        snapshot.ParseFromString(payload)
    except DecodeError as error:
        raise CorruptLog("a snapshot of the metadata cannot be read") from error
    return snapshot_from_pb(snapshot, offset=offset, term=term, feature_level_max=feature_level_max)


def _check_version(version: int, feature_level_max: int) -> None:
    if version > feature_level_max:
        raise UnsupportedVersion(
            f"this version of logcluster is too old for its cluster: it supports feature level {feature_level_max}, "
            f"but the cluster is at level {version}",
            hint="upgrade this node to the version that the other nodes run",
            feature_level=version,
        )
    if version < 1:
        raise CorruptLog("the metadata has no version", version=version)


def _feature_level_from_pb(message: pb.FeatureLevelRecord) -> FeatureLevelRecord:
    """An image at an unknown level could not be written as a snapshot, whatever version its entry states."""
    _check_version(message.feature_level, FEATURE_LEVEL_MAX)
    return FeatureLevelRecord(feature_level=message.feature_level)


def _leader_to_pb(leader_id: int | None) -> int:
    return -1 if leader_id is None else leader_id


def _leader_from_pb(leader_id: int) -> int | None:
    return None if leader_id < 0 else leader_id


def record_to_pb(record: MetadataRecord) -> pb.MetadataRecord:
    """Convert one record to its message."""
    match record:
        case PartitionChangeRecord():
            return pb.MetadataRecord(
                partition_change=pb.PartitionChangeRecord(
                    topic_id=record.topic_id,
                    partition=record.partition,
                    in_sync_replicas=record.in_sync_replicas,
                    eligible_leader_replicas=record.eligible_leader_replicas,
                    leader_id=_leader_to_pb(record.leader_id),
                    leader_epoch=record.leader_epoch,
                    partition_epoch=record.partition_epoch,
                    recovering=record.recovering,
                    last_known_leaders=record.last_known_leaders,
                    reason=record.reason,
                    assignment=assignment_to_pb(record.assignment),
                )
            )
        case PartitionRecord():
            return pb.MetadataRecord(
                partition=pb.PartitionRecord(
                    topic_id=record.topic_id,
                    partition=record.partition,
                    replicas=record.replicas,
                    in_sync_replicas=record.in_sync_replicas,
                    eligible_leader_replicas=record.eligible_leader_replicas,
                    leader_id=_leader_to_pb(record.leader_id),
                    leader_epoch=record.leader_epoch,
                    partition_epoch=record.partition_epoch,
                    recovering=record.recovering,
                    last_known_leaders=record.last_known_leaders,
                    move=move_to_pb(record.move),
                    unclean_epoch=record.unclean_epoch,
                )
            )
        case NodeSettingRecord(node_id=node_id, key=key, value=value):
            return pb.MetadataRecord(node_setting=pb.NodeSettingRecord(node_id=node_id, key=key, value=value))
        case TopicExpansionRecord(topic_id=topic_id, leader_epochs=epochs):
            return pb.MetadataRecord(topic_expansion=pb.TopicExpansionRecord(topic_id=topic_id, leader_epochs=epochs))
        case RemoteLogRecord():
            return pb.MetadataRecord(remote_log=remote_log_record_to_pb(record))
        case BalanceRecord():
            return balance_record_to_pb(record)
        case RightsRecord():
            return rights_record_to_pb(record)
        case _:
            return _small_record_to_pb(record)


def _small_record_to_pb(record: MetadataRecord) -> pb.MetadataRecord:
    match record:
        case RegisterBrokerRecord():
            return pb.MetadataRecord(
                register_broker=pb.RegisterBrokerRecord(
                    broker_id=record.broker_id,
                    broker_epoch=record.broker_epoch,
                    incarnation_id=record.incarnation_id,
                    host=record.host,
                    grpc_port=record.grpc_port,
                    lane_port=record.lane_port,
                    http_port=record.http_port,
                    kafka_port=record.kafka_port,
                    gateway=record.is_gateway,
                    rack=record.rack,
                    fenced=record.fenced,
                    directory_id=record.directory_id,
                )
            )
        case UnregisterBrokerRecord(broker_id=broker_id, broker_epoch=broker_epoch):
            return pb.MetadataRecord(
                unregister_broker=pb.UnregisterBrokerRecord(broker_id=broker_id, broker_epoch=broker_epoch)
            )
        case BrokerChangeRecord():
            return pb.MetadataRecord(
                broker_change=pb.BrokerChangeRecord(
                    broker_id=record.broker_id,
                    broker_epoch=record.broker_epoch,
                    fenced=record.fenced,
                    in_controlled_shutdown=record.in_controlled_shutdown,
                    draining=record.draining,
                    drain_until_restart=record.drain_until_restart,
                    machine=record.machine,
                    external=None if record.external is None else external_to_pb(record.external),
                    impairment=record.impairment,
                )
            )
        case TopicRecord(name=name, topic_id=topic_id, owner=owner):
            return pb.MetadataRecord(topic=pb.TopicRecord(name=name, topic_id=topic_id, owner=owner))
        case RemoveTopicRecord(topic_id=topic_id):
            return pb.MetadataRecord(remove_topic=pb.RemoveTopicRecord(topic_id=topic_id))
        case ConfigRecord(topic=topic, key=key, value=value):
            return pb.MetadataRecord(config=pb.ConfigRecord(topic=topic, key=key, value=value))
        case GroupConfigRecord(group=group, key=key, value=value):
            return pb.MetadataRecord(group_config=pb.GroupConfigRecord(group=group, key=key, value=value))
        case ProducerIdsRecord():
            return pb.MetadataRecord(
                producer_ids=pb.ProducerIdsRecord(
                    broker_id=record.broker_id,
                    broker_epoch=record.broker_epoch,
                    next_producer_id=record.next_producer_id,
                )
            )
        case ClusterRecord(cluster_id=cluster_id, history_id=history_id):
            return pb.MetadataRecord(cluster=pb.ClusterRecord(cluster_id=cluster_id, history_id=history_id))
        case FeatureLevelRecord(feature_level=feature_level):
            return pb.MetadataRecord(feature_level=pb.FeatureLevelRecord(feature_level=feature_level))
        case NoOpRecord():
            return pb.MetadataRecord(no_op=pb.NoOpRecord())
        case _:
            raise UnsupportedVersion(f"{type(record).__name__} has no protobuf encoding")


def _partition_from_pb(message: pb.PartitionRecord) -> PartitionRecord:
    return PartitionRecord(
        topic_id=TopicId(message.topic_id),
        partition=message.partition,
        replicas=tuple(message.replicas),
        in_sync_replicas=tuple(message.in_sync_replicas),
        eligible_leader_replicas=tuple(message.eligible_leader_replicas),
        last_known_leaders=tuple(message.last_known_leaders),
        leader_id=_leader_from_pb(message.leader_id),
        leader_epoch=message.leader_epoch,
        partition_epoch=message.partition_epoch,
        recovering=message.recovering,
        move=move_from_pb(message),
        unclean_epoch=message.unclean_epoch,
    )


def _partition_change_from_pb(message: pb.PartitionChangeRecord) -> PartitionChangeRecord:
    return PartitionChangeRecord(
        topic_id=TopicId(message.topic_id),
        partition=message.partition,
        in_sync_replicas=tuple(message.in_sync_replicas),
        eligible_leader_replicas=tuple(message.eligible_leader_replicas),
        last_known_leaders=tuple(message.last_known_leaders),
        leader_id=_leader_from_pb(message.leader_id),
        leader_epoch=message.leader_epoch,
        partition_epoch=message.partition_epoch,
        recovering=message.recovering,
        reason=message.reason,
        assignment=assignment_from_pb(message),
    )


def _register_from_pb(message: pb.RegisterBrokerRecord) -> RegisterBrokerRecord:
    return RegisterBrokerRecord(
        broker_id=message.broker_id,
        broker_epoch=message.broker_epoch,
        incarnation_id=message.incarnation_id,
        directory_id=message.directory_id,
        host=message.host,
        grpc_port=message.grpc_port,
        lane_port=message.lane_port,
        http_port=message.http_port,
        kafka_port=message.kafka_port,
        is_gateway=message.gateway,
        rack=message.rack,
        fenced=message.fenced,
    )


def _broker_change_from_pb(message: pb.BrokerChangeRecord) -> BrokerChangeRecord:
    return BrokerChangeRecord(
        broker_id=message.broker_id,
        broker_epoch=message.broker_epoch,
        fenced=message.fenced if message.HasField("fenced") else None,
        in_controlled_shutdown=(message.in_controlled_shutdown if message.HasField("in_controlled_shutdown") else None),
        draining=message.draining if message.HasField("draining") else None,
        drain_until_restart=message.drain_until_restart if message.HasField("drain_until_restart") else None,
        machine=message.machine if message.HasField("machine") else None,
        external=external_from_pb(message.external) if message.HasField("external") else None,
        impairment=message.impairment if message.HasField("impairment") else None,
    )


_FROM_PB: Final[dict[str, Callable[[Any], MetadataRecord]]] = {
    "partition": _partition_from_pb,
    "partition_change": _partition_change_from_pb,
    "register_broker": _register_from_pb,
    "broker_change": _broker_change_from_pb,
    "unregister_broker": lambda message: UnregisterBrokerRecord(
        broker_id=message.broker_id, broker_epoch=message.broker_epoch
    ),
    "topic": lambda message: TopicRecord(name=message.name, topic_id=TopicId(message.topic_id), owner=message.owner),
    "remove_topic": lambda message: RemoveTopicRecord(topic_id=TopicId(message.topic_id)),
    "config": lambda message: ConfigRecord(
        topic=message.topic, key=message.key, value=message.value if message.HasField("value") else None
    ),
    "group_config": lambda message: GroupConfigRecord(
        group=message.group, key=message.key, value=message.value if message.HasField("value") else None
    ),
    "node_setting": lambda message: NodeSettingRecord(
        node_id=message.node_id if message.HasField("node_id") else None,
        key=message.key,
        value=message.value if message.HasField("value") else None,
    ),
    "producer_ids": lambda message: ProducerIdsRecord(
        broker_id=message.broker_id,
        broker_epoch=message.broker_epoch,
        next_producer_id=message.next_producer_id,
    ),
    "cluster": lambda message: ClusterRecord(cluster_id=message.cluster_id, history_id=message.history_id),
    "feature_level": _feature_level_from_pb,
    "no_op": lambda message: NoOpRecord(),
    "balance": balance_record_from_pb,
    "topic_expansion": lambda message: TopicExpansionRecord(
        topic_id=TopicId(message.topic_id), leader_epochs=tuple(message.leader_epochs)
    ),
    "remote_log": remote_log_record_from_pb,
    **RIGHTS_FROM_PB,
}


def record_from_pb(message: pb.MetadataRecord) -> MetadataRecord:
    """Convert one message to its record.

    Raises:
        CorruptLog: it holds no record, or one that this program does not know.
        UnsupportedVersion: it raises the cluster to a level that this program does not know.
    """
    kind = message.WhichOneof("record")
    if kind is None:
        raise CorruptLog("a metadata record has an unknown type", hint="upgrade this node")
    return _FROM_PB[kind](getattr(message, kind))
