"""Metadata requests and responses. Responses can be large, so partitions are encoded separately and cached."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from functools import lru_cache
from struct import Struct, error as struct_error
from typing import Final, NamedTuple

from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.model.errors import LeaderNotAvailable
from logcluster.model.limits import PARTITIONS_PER_REQUEST_MAX
from logcluster.model.steps import Steps
from logcluster.protocols.kafka.brokers import NO_BROKER_ID, KafkaBroker
from logcluster.protocols.kafka.codec.costs import PARTS_PER_STEP, STEP_COST
from logcluster.protocols.kafka.codec.frames import FrameError
from logcluster.protocols.kafka.codec.primitives import INT16, INT32, UUID_SIZE_BYTES, Buffer, Reader, size, text
from logcluster.protocols.kafka.requests import Api, Request

METADATA: Final = Api(key=3, name="Metadata", version_min=0, version_max=13, flexible_from=9, throttled_from=3)
WITH_CREATION: Final = 4
WITH_OFFLINE_REPLICAS: Final = 5
LISTENER_NOT_FOUND: Final = 72
"""Kafka's error for a leader that has no address on the client's listener."""
WITH_LEADER_EPOCH: Final = 7
WITH_OPERATIONS: Final = 8
WITH_TOPIC_IDS: Final = 10
WITH_CLUSTER_OPERATIONS: Final = range(8, 11)
WITH_ERROR: Final = 13
LAYOUTS: Final = (METADATA.flexible_from, WITH_LEADER_EPOCH, WITH_OFFLINE_REPLICAS, 0)
"""The versions from which on partitions are written in another way."""
NO_TOPIC_ID: Final = bytes(UUID_SIZE_BYTES)
_FLAG: Final = Struct(">?")


class AskedTopic(NamedTuple):
    """A requested topic, identified by its name or, if that is None, by its id."""

    name: str | None
    topic_id: bytes = NO_TOPIC_ID


class MetadataRequest(NamedTuple):
    """A decoded Metadata request. `topics` is None for all topics."""

    topics: Sequence[AskedTopic] | None
    may_create: bool
    wants_cluster_operations: bool
    wants_topic_operations: bool


class TopicAnswer(NamedTuple):
    """The response for one topic. `partitions` holds the output of `encode_partitions`."""

    name: str | None
    topic_id: bytes
    error_code: int
    is_internal: bool
    operations: int
    partition_count: int = 0
    partitions: Sequence[bytes] = ()


def read_metadata(request: Request) -> Steps[MetadataRequest]:
    """Read a request.

    Raises:
        FrameError: it is none.
    """
    version = request.version
    try:
        reader = Reader(request.frame, request.start, is_flexible=request.is_flexible)
        count = reader.nullable_size()
        if count is not None and count > PARTITIONS_PER_REQUEST_MAX:
            raise ValueError(f"too many topics ({count})")
        topics: list[AskedTopic] = []
        for number in range(count or 0):
            if number % PARTS_PER_STEP == PARTS_PER_STEP - 1:
                yield STEP_COST
            topic_id = reader.uuid() if version >= WITH_TOPIC_IDS else NO_TOPIC_ID
            topics.append(AskedTopic(reader.text() if version >= WITH_TOPIC_IDS else reader.name(), topic_id))
            reader.end_of_part()
        may_create = version < WITH_CREATION or bool(reader.fields(_FLAG)[0])
        wants_cluster = version in WITH_CLUSTER_OPERATIONS and bool(reader.fields(_FLAG)[0])
        wants_topics = version >= WITH_OPERATIONS and bool(reader.fields(_FLAG)[0])
    except (IndexError, ValueError, struct_error) as error:
        raise FrameError(f"malformed Metadata request: {error}") from error
    is_for_all = count is None or (version == 0 and not count)
    return MetadataRequest(None if is_for_all else topics, may_create, wants_cluster, wants_topics)


def layout_of(version: int) -> int:
    """The first version whose partitions are written as those of this one."""
    return next(first for first in LAYOUTS if version >= first)


@lru_cache(maxsize=1024)
def _partition(layout: int, replicas: int, in_sync: int, offline: int) -> Struct:
    """One partition with so many brokers in each list; there are never so many that a length takes a second byte."""
    length, end = ("B", "x") if layout >= METADATA.flexible_from else ("i", "")
    epoch = "i" if layout >= WITH_LEADER_EPOCH else ""
    last = f"{length}{offline}i" if layout >= WITH_OFFLINE_REPLICAS else ""
    return Struct(f">hii{epoch}{length}{replicas}i{length}{in_sync}i{last}{end}")


def encode_partitions(
    partitions: Iterable[PartitionRegistration | None],
    online: Collection[int],
    *,
    layout: int,
    without_leader: int = LeaderNotAvailable.code,
    is_external: bool = False,
    leader_of: Callable[[PartitionRegistration], int | None] = lambda partition: partition.leader_id,
) -> bytes:
    """Partitions as a topic's answer has them.

    Args:
        online: brokers that are registered and not fenced.
        layout: see `layout_of`.
        without_leader: the error of partitions that have none.
        is_external: `online` has only the brokers with an external address, and other leaders are not named.
        leader_of: returns the leader to name.
    """
    extra = layout >= METADATA.flexible_from  # compact lengths are one more
    pieces: list[bytes] = []
    for partition in partitions:
        if partition is None:
            continue
        leader_id, replicas, in_sync = leader_of(partition), partition.replicas, partition.in_sync_replicas
        error = 0 if leader_id is not None else without_leader
        if is_external and leader_id is not None and leader_id not in online:
            leader_id, error = None, LISTENER_NOT_FOUND if layout >= WITH_LEADER_EPOCH else without_leader
        fields = [error, partition.partition, NO_BROKER_ID if leader_id is None else leader_id]
        if layout >= WITH_LEADER_EPOCH:
            fields.append(partition.leader_epoch)
        fields += (len(replicas) + extra, *replicas, len(in_sync) + extra, *in_sync)
        offline: Sequence[int] = ()
        if layout >= WITH_OFFLINE_REPLICAS:
            offline = [broker_id for broker_id in replicas if broker_id not in online]
            fields += (len(offline) + extra, *offline)
        pieces.append(_partition(layout, len(replicas), len(in_sync), len(offline)).pack(*fields))
    return b"".join(pieces)


def write_topic(topic: TopicAnswer, version: int) -> bytes:
    """One topic of an answer."""
    is_flexible = version >= METADATA.flexible_from
    # Old versions have no null; the name is missing only if somebody asks for an id that nobody has.
    name = topic.name if version > WITH_TOPIC_IDS + 1 else topic.name or ""
    parts = [INT16.pack(topic.error_code), text(name, is_flexible=is_flexible)]
    if version >= WITH_TOPIC_IDS:
        parts.append(topic.topic_id)
    if version >= 1:
        parts.append(_FLAG.pack(topic.is_internal))
    parts.append(size(topic.partition_count, is_flexible=is_flexible))
    parts += topic.partitions
    if version >= WITH_OPERATIONS:
        parts.append(INT32.pack(topic.operations))
    if is_flexible:
        parts.append(b"\x00")
    return b"".join(parts)


def write_metadata(
    topics: Sequence[bytes],
    version: int,
    *,
    brokers: Sequence[KafkaBroker],
    cluster_id: str,
    controller_id: int,
    operations: int,
) -> tuple[Buffer, ...]:
    """The body of an answer.

    Args:
        topics: as `write_topic` made them for this version.
        operations: what the client may do with the cluster.
    """
    is_flexible = version >= METADATA.flexible_from
    end_of_part = b"\x00" if is_flexible else b""
    head = [bytes(4)] if version >= 3 else []
    head.append(size(len(brokers), is_flexible=is_flexible))
    for broker in brokers:
        head += (INT32.pack(broker.broker_id), text(broker.host, is_flexible=is_flexible), INT32.pack(broker.port))
        if version >= 1:
            head.append(text(broker.rack, is_flexible=is_flexible))
        head.append(end_of_part)
    if version >= 2:
        head.append(text(cluster_id, is_flexible=is_flexible))
    if version >= 1:
        head.append(INT32.pack(controller_id))
    head.append(size(len(topics), is_flexible=is_flexible))
    tail = INT32.pack(operations) if version in WITH_CLUSTER_OPERATIONS else b""
    if version >= WITH_ERROR:
        tail += INT16.pack(0)
    return b"".join(head), b"".join(topics), tail + end_of_part
