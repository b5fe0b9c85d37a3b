"""Converts cloud queues, their entries in the catalog and their changes to and from protobuf messages."""

from __future__ import annotations

from dataclasses import asdict, replace
from typing import Any, Final, cast

from logcluster.core.catalog.cloud_entries import (
    ATTRIBUTE_NAMES,
    Alter,
    CloudChange,
    CloudEntry,
    Create,
    Delete,
    StartMove,
    StoredMove,
    UpdateMove,
)
from logcluster.core.catalog.cloud_rules import with_attributes
from logcluster.core.catalog.records import with_author
from logcluster.model.cloud.queues import CloudAttributes, MoveTask, Redrive, RedrivePermission
from logcluster.model.errors import InvalidRequest
from logcluster.model.ids import TopicId
from logcluster.wire.gen.logcluster.internal.v1 import catalog_pb2 as pb
from logcluster.wire.gen.logcluster.v1.cloud_queues_pb2 import CloudQueueAttributes, CloudQueueDefinition

_SCALAR_NAMES: Final = tuple(name for name in ATTRIBUTE_NAMES if name not in ("redrive", "redrive_permission"))


def _attributes_to_proto(attributes: CloudAttributes) -> CloudQueueAttributes:
    redrive, permission = attributes.redrive, attributes.redrive_permission
    return CloudQueueAttributes(
        redrive=None if redrive is None else CloudQueueAttributes.Redrive(**redrive._asdict()),
        redrive_permission=permission and CloudQueueAttributes.RedrivePermission(**permission._asdict()),
        **{name: getattr(attributes, name) for name in _SCALAR_NAMES},
    )


def _attributes_from_proto(message: CloudQueueAttributes) -> CloudAttributes:
    redrive = Redrive(message.redrive.queue, message.redrive.receive_count_max)
    allowed = message.redrive_permission
    permission = RedrivePermission(cast(Any, allowed.permission), tuple(allowed.queues))
    return CloudAttributes(
        redrive=redrive if message.HasField("redrive") else None,
        redrive_permission=permission if message.HasField("redrive_permission") else None,
        **{name: getattr(message, name) for name in _SCALAR_NAMES},
    )


def definition_to_proto(queue: CloudEntry) -> CloudQueueDefinition:
    return CloudQueueDefinition(
        name=queue.name,
        attributes=_attributes_to_proto(queue.attributes),
        tags=queue.tags,
        created_ms=queue.created_ms,
        modified_ms=queue.modified_ms,
        topic_id=queue.topic_id or b"",
    )


def definition_from_proto(message: CloudQueueDefinition) -> CloudEntry:
    """Return an entry without an ID and without move tasks. It has not been validated."""
    return CloudEntry(
        name=message.name,
        attributes=_attributes_from_proto(message.attributes),
        tags=dict(sorted(message.tags.items())),
        created_ms=message.created_ms,
        modified_ms=message.modified_ms,
        topic_id=TopicId(message.topic_id) if message.topic_id else None,
    )


def _move_to_proto(move: StoredMove) -> pb.CatalogMoveTask:
    return pb.CatalogMoveTask(destination_ids=move.destination_ids, author=move.author, **asdict(move.task))


def _move_from_proto(message: pb.CatalogMoveTask) -> StoredMove:
    task = MoveTask(
        handle=message.handle,
        source=message.source,
        destination=message.destination or None,
        rate_max=message.rate_max or None,
        status=cast(Any, message.status),
        moved_count=message.moved_count,
        total_count=message.total_count,
        started_ms=message.started_ms,
        failure_reason=message.failure_reason,
    )
    return StoredMove(task, tuple(message.destination_ids), message.author)


def entry_to_proto(entry: CloudEntry) -> pb.CatalogCloudQueue:
    return pb.CatalogCloudQueue(
        definition=definition_to_proto(entry), id=entry.id, moves=map(_move_to_proto, entry.moves)
    )


def entry_from_proto(message: pb.CatalogCloudQueue) -> CloudEntry:
    moves = tuple(map(_move_from_proto, message.moves))
    return replace(definition_from_proto(message.definition), id=message.id, moves=moves)


def change_to_proto(name: str, queue_id: int, change: CloudChange) -> pb.CloudQueueChange:
    message = pb.CloudQueueChange(name=name, id=queue_id)
    match change:
        case Create():
            message.create.definition.CopyFrom(definition_to_proto(change.entry))
            message.create.given.extend(change.given)
            message.create.is_restored = change.is_restored
            message.create.author = change.entry.author
        case Alter():
            attributes = with_attributes(CloudAttributes(), change.attributes)
            message.alter.attributes.CopyFrom(_attributes_to_proto(attributes))
            message.alter.given.extend(change.attributes)
            message.alter.set_tags.update({key: value for key, value in change.tags.items() if value is not None})
            message.alter.removed_tags.extend(key for key, value in change.tags.items() if value is None)
            message.alter.time_ms = change.time_ms
            message.alter.author = change.author
        case Delete():
            message.delete = True
        case StartMove():
            message.start_move.CopyFrom(_move_to_proto(change.move))
        case UpdateMove():
            message.update_move.CopyFrom(_move_to_proto(StoredMove(change.task)))
    return message


def change_from_proto(message: pb.CloudQueueChange) -> CloudChange:
    """Raises `InvalidRequest` for a change or an attribute of a newer version."""
    if {*message.create.given, *message.alter.given} <= set(ATTRIBUTE_NAMES):
        match message.WhichOneof("change"):
            case "create":
                create = message.create
                entry = with_author(definition_from_proto(create.definition), create.author)
                return Create(entry, tuple(create.given), create.is_restored)
            case "alter":
                alter, attributes = message.alter, _attributes_from_proto(message.alter.attributes)
                tags = {**alter.set_tags, **dict.fromkeys(alter.removed_tags)}
                return Alter(
                    {name: getattr(attributes, name) for name in alter.given}, tags, alter.time_ms, alter.author
                )
            case "delete":
                return Delete()
            case "start_move":
                return StartMove(_move_from_proto(message.start_move))
            case "update_move":
                return UpdateMove(_move_from_proto(message.update_move).task)
    raise InvalidRequest("the request contains a change of a cloud queue that this broker does not know")
