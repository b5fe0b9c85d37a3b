"""Validates cloud queues, and computes the result of a change. Every change may be repeated.

An error that concerns an attribute, the name or the tags names it in the fact `key`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any, Final, cast

from logcluster.core.catalog.cloud_entries import Alter, CloudEntry, StartMove, StoredMove, UpdateMove
from logcluster.model.abbreviation import abbreviated
from logcluster.model.cloud.queues import FIFO_SUFFIX, MESSAGE_SIZE_BYTES_MAX, TOPIC_PREFIX, CloudAttributes, MoveTask
from logcluster.model.errors import InvalidRequest, PreconditionFailed, QueueNotFound
from logcluster.model.limits import LEASE_MS_MAX, LEASE_WAIT_MS_MAX, TOPIC_NAME_LENGTH_MAX

NAME_LENGTH_MAX: Final = TOPIC_NAME_LENGTH_MAX - len(TOPIC_PREFIX)
TAGS_MAX: Final = 50
TAG_KEY_LENGTH_MAX: Final = 128
TAG_VALUE_LENGTH_MAX: Final = 256
PERMITTED_SOURCES_MAX: Final = 10
MOVES_KEPT_MAX: Final = 10

_NAME: Final = re.compile(r"[A-Za-z0-9_-]+(\.fifo)?")
_SURROGATE: Final = re.compile("[\ud800-\udfff]")
"""JSON can express these, but UTF-8 cannot."""
_INT32_MAX: Final = 2**31 - 1
_RANGES: Final = {
    "visibility_timeout_s": (0, LEASE_MS_MAX // 1000),
    "delay_s": (0, _INT32_MAX),
    "wait_s": (0, LEASE_WAIT_MS_MAX // 1000),
    "retention_s": (1, _INT32_MAX),
    "message_size_bytes_max": (1, MESSAGE_SIZE_BYTES_MAX),
}
"""What the broker can do. Each protocol has narrower ranges."""
_CHOICES: Final = {
    "deduplication_scope": ("queue", "messageGroup"),
    "throughput_limit": ("perQueue", "perMessageGroupId"),
}
_ONLY_FOR_FIFO: Final = ("is_content_deduplicated", "deduplication_scope", "throughput_limit")
_DEFAULTS: Final = CloudAttributes()


def is_valid_name(name: str) -> bool:
    return len(name) <= NAME_LENGTH_MAX and _NAME.fullmatch(name) is not None


def is_tag_key(key: str) -> bool:
    return 1 <= len(key) <= TAG_KEY_LENGTH_MAX and not _SURROGATE.search(key)


def not_found(name: str) -> QueueNotFound:
    return QueueNotFound(f"queue {abbreviated(name)!r} does not exist", hint="create the queue first")


def with_attributes(attributes: CloudAttributes, changes: Mapping[str, object]) -> CloudAttributes:
    return replace(attributes, **cast("Mapping[str, Any]", changes))


def check_entry(entry: CloudEntry) -> None:
    """Raises `InvalidRequest` unless the name, the attributes and the tags are valid and fit together."""
    if not is_valid_name(entry.name):
        raise InvalidRequest(
            f"a queue's name has 1 to {NAME_LENGTH_MAX} letters, digits, hyphens and underscores", key="name"
        )
    attributes = entry.attributes
    if attributes.is_fifo != entry.name.endswith(FIFO_SUFFIX):
        raise InvalidRequest(f"the name of a FIFO queue, and of no other, ends with {FIFO_SUFFIX}", key="is_fifo")
    for key, (minimum, maximum) in _RANGES.items():
        if not minimum <= getattr(attributes, key) <= maximum:
            raise InvalidRequest(f"{key} must be from {minimum} to {maximum}", key=key)
    for key, choices in _CHOICES.items():
        if getattr(attributes, key) not in choices:
            raise InvalidRequest(f"{key} must be {' or '.join(choices)}", key=key)
    for key in () if attributes.is_fifo else _ONLY_FOR_FIFO:
        if getattr(attributes, key) != getattr(_DEFAULTS, key):
            raise InvalidRequest(f"{key} is only for FIFO queues", key=key)
    if attributes.throughput_limit == "perMessageGroupId" and attributes.deduplication_scope != "messageGroup":
        raise InvalidRequest("a limit per message group requires de-duplication per group", key="throughput_limit")
    _check_redrive(entry)
    _check_redrive_permission(attributes)
    _check_tags(entry.tags)


def _check_redrive(entry: CloudEntry) -> None:
    if (redrive := entry.attributes.redrive) is None:
        return
    if not is_valid_name(redrive.queue):
        raise _no_target(redrive.queue)
    if redrive.queue == entry.name:
        raise InvalidRequest("a queue cannot be its own dead-letter queue", key="redrive")
    if redrive.queue.endswith(FIFO_SUFFIX) != entry.attributes.is_fifo:
        raise InvalidRequest("the dead-letter queue must be the same type of queue as its source", key="redrive")
    if not 1 <= redrive.receive_count_max <= _INT32_MAX:
        raise InvalidRequest(f"the maximum receive count must be from 1 to {_INT32_MAX}", key="redrive")


def _check_redrive_permission(attributes: CloudAttributes) -> None:
    if attributes.redrive_permission is None:
        return
    permission, queues = attributes.redrive_permission
    if str(permission) not in ("allowAll", "denyAll", "byQueue"):  # as a client has sent it
        problem = "the redrive permission must be allowAll, denyAll or byQueue"
    elif queues and permission != "byQueue":
        problem = "only the redrive permission byQueue has source queues"
    elif len(queues) > PERMITTED_SOURCES_MAX or not all(map(is_valid_name, queues)):
        problem = f"the redrive permission may name up to {PERMITTED_SOURCES_MAX} queues"
    else:
        return
    raise InvalidRequest(problem, key="redrive_permission")


def _check_tags(tags: Mapping[str, str]) -> None:
    if len(tags) > TAGS_MAX:
        raise InvalidRequest(f"a queue can have at most {TAGS_MAX} tags", key="tags")
    for key, value in tags.items():
        if not is_tag_key(key) or len(value) > TAG_VALUE_LENGTH_MAX or _SURROGATE.search(value):
            raise InvalidRequest(
                f"a tag's key has 1 to {TAG_KEY_LENGTH_MAX} characters, and its value up to {TAG_VALUE_LENGTH_MAX}",
                key="tags",
            )


def check_target(source: CloudEntry, target: CloudEntry | None) -> None:
    """Raises `InvalidRequest` unless the queue that a source's redrive policy names exists and accepts that source."""
    if (redrive := source.attributes.redrive) is None:
        return
    if target is None:
        raise _no_target(redrive.queue)
    permission, queues = target.attributes.redrive_permission or ("allowAll", ())
    if permission != "allowAll" and source.name not in queues:
        raise InvalidRequest(
            f"the redrive permission of {target.name!r} does not allow {source.name!r} to use it", key="redrive"
        )


def _no_target(name: str) -> InvalidRequest:
    return InvalidRequest(f"the dead-letter queue {abbreviated(name)!r} does not exist", key="redrive")


def check_same_attributes(wanted: CloudEntry, given: Iterable[str], current: CloudEntry) -> None:
    """Raises `PreconditionFailed` if an existing queue differs in one of the given attributes."""
    for key in given:
        if getattr(wanted.attributes, key) != getattr(current.attributes, key):
            raise PreconditionFailed(
                f"queue {current.name!r} already exists with another value of {key}",
                hint="change the attributes of the existing queue, or choose another name",
                key=key,
            )


def changed(entry: CloudEntry, change: Alter | StartMove | UpdateMove) -> CloudEntry:
    """Return the entry after a change. It equals `entry` if the change has been made already."""
    match change:
        case Alter():
            return _altered(entry, change)
        case StartMove():
            return _with_new_move(entry, change.move)
        case UpdateMove():
            return _with_progress(entry, change.task)


def _altered(entry: CloudEntry, change: Alter) -> CloudEntry:
    attributes = with_attributes(entry.attributes, change.attributes)
    tags = {key: value for key, value in {**entry.tags, **change.tags}.items() if value is not None}
    # A message sets `has_priorities`, so that does not count as a modification.
    is_modified = replace(attributes, has_priorities=entry.attributes.has_priorities) != entry.attributes
    modified_ms = max(entry.modified_ms, change.time_ms) if is_modified else entry.modified_ms
    author = change.author if "redrive" in change.attributes else entry.author
    after = replace(entry, author=author, attributes=attributes, tags=tags, modified_ms=modified_ms)
    check_entry(after)
    return after


def _with_new_move(entry: CloudEntry, move: StoredMove) -> CloudEntry:
    if any(other.task.handle == move.task.handle for other in entry.moves):
        return entry
    if entry.active_move is not None:
        raise PreconditionFailed(
            f"a task is already moving the messages of queue {entry.name!r}", hint="wait for it, or cancel it"
        )
    return replace(entry, moves=(move, *entry.moves)[:MOVES_KEPT_MAX])


def _with_progress(entry: CloudEntry, reported: MoveTask) -> CloudEntry:
    """A task that has ended never changes, and one that is being cancelled never runs again."""
    move = entry.active_move
    if move is None or move.task.handle != reported.handle:
        return entry
    task = replace(
        move.task,
        status=move.task.status if reported.status == "RUNNING" else reported.status,
        moved_count=max(move.task.moved_count, reported.moved_count),
        failure_reason=reported.failure_reason,
    )
    move = move._replace(task=task)
    return replace(entry, moves=(move if move.is_active else StoredMove(task), *entry.moves[1:]))
