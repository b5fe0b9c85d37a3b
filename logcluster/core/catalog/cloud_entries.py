"""The catalog's entries for cloud queues, and the changes that brokers request for them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from typing import Final, NamedTuple, TypeAlias

from logcluster.model.cloud.queues import TOPIC_PREFIX, CloudAttributes, CloudQueue, MoveTask
from logcluster.model.ids import TopicId
from logcluster.model.routing.entries import NamedQueue

CLOUD_VIRTUAL_HOST: Final = ""
"""No request can declare an entry in a host with this name, and the host itself has no entry."""
ATTRIBUTE_NAMES: Final = tuple(attribute.name for attribute in fields(CloudAttributes))


class StoredMove(NamedTuple):
    """A move task. While it runs, it may write to the queues with the IDs `destination_ids`."""

    task: MoveTask
    destination_ids: tuple[int, ...] = ()
    author: str = ""

    @property
    def is_active(self) -> bool:
        return self.task.status in ("RUNNING", "CANCELLING")


@dataclass(frozen=True, slots=True, kw_only=True)
class CloudEntry(NamedQueue):
    """A cloud queue. Unlike other entries, it can be altered, which keeps its ID."""

    virtual_host: str = CLOUD_VIRTUAL_HOST
    attributes: CloudAttributes
    tags: Mapping[str, str] = field(default_factory=dict)
    created_ms: int = 0
    modified_ms: int = 0
    moves: tuple[StoredMove, ...] = ()
    """The newest first. Only that one can be active."""
    author: str = ""
    """Who set the redrive policy."""

    @property
    def topic(self) -> str:
        return TOPIC_PREFIX + self.name

    @property
    def active_move(self) -> StoredMove | None:
        return self.moves[0] if self.moves and self.moves[0].is_active else None

    def described(self) -> CloudQueue:
        """Return the queue as the APIs see it. A pending queue has an empty topic ID."""
        return CloudQueue(
            name=self.name,
            topic=self.topic,
            topic_id=self.topic_id or TopicId(b""),
            attributes=self.attributes,
            tags=self.tags,
            created_ms=self.created_ms,
            modified_ms=self.modified_ms,
        )


class Create(NamedTuple):
    """Creates a queue, or checks that the existing one has the attributes named in `given`.

    The redrive policy of a restored queue is not compared with its target, which may be restored later or not at all.
    """

    entry: CloudEntry
    given: tuple[str, ...]
    is_restored: bool = False


class Alter(NamedTuple):
    """Merges attributes and tags. A tag whose value is None is removed."""

    attributes: Mapping[str, object] = {}
    tags: Mapping[str, str | None] = {}
    time_ms: int = 0
    author: str = ""
    """Applies if the attributes include the redrive policy."""


class Delete(NamedTuple):
    """Deletes a queue with its topic."""


class StartMove(NamedTuple):
    """Adds a task, unless another one is active."""

    move: StoredMove


class UpdateMove(NamedTuple):
    """Advances the status and the count of the task with the same handle."""

    task: MoveTask


CloudChange: TypeAlias = Create | Alter | Delete | StartMove | UpdateMove
