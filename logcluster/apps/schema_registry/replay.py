"""Turns the records of the topic into states, and notices a topic that the registry must not use. Pure."""

from __future__ import annotations

from typing import Final

from logcluster.apps.schema_registry.errors import StoreUnusable
from logcluster.apps.schema_registry.records import Record, Schema, Version, decode
from logcluster.apps.schema_registry.state import State
from logcluster.model.internal_topics import SCHEMAS_TOPIC

LOSS_ADVICE: Final = 'restore it, and see "Restoring an older backup" in the reference of the schema registry'


def unusable(reason: str) -> StoreUnusable:
    """The error for a topic that needs an operator."""
    return StoreUnusable(f"The registry cannot use the topic {SCHEMAS_TOPIC}: {reason}.")


class Replay:
    """One pass over one topic.

    Attributes:
        position: The offset of the next record.
    """

    def __init__(self, topic_id: bytes, position: int) -> None:
        self.topic_id = topic_id
        self.position = position
        self._first_offset: int | None = None
        self._needs_origin = position > 0
        self._state = State()
        self._pending: dict[bytes, Record] = {}
        self._unreadable: dict[bytes, str] = {}

    def add(self, offset: int, key: bytes | None, value: bytes | None) -> None:
        """Take a committed record. A later record with the same key replaces one that cannot be read."""
        key = key or b""
        self._unreadable.pop(key, None)
        try:
            record = decode(key, value)
        except ValueError as error:
            self._unreadable[key] = f"the record at offset {offset} {error}"
        else:
            if record is not None:
                self._pending[key] = record
                self._first_offset = offset if self._first_offset is None else self._first_offset

    def survives(self, start_offset: int) -> bool:
        """Whether a topic that starts at this offset still has all that this pass has read and will read."""
        return start_offset <= (self.position if self._first_offset is None else self._first_offset)

    def state(self) -> State:
        """The state after all records. Only the end of a compacted topic is consistent, so call it only there.

        Raises:
            StoreUnusable: Records are unreadable or missing.
        """
        if self._unreadable:
            raise unusable(next(iter(self._unreadable.values())))
        records = self._pending.values()
        state = self._state.applied(records) if records else self._state
        if not state.has_origin and (records or self._needs_origin):
            raise unusable("its first records were deleted; restore it from a backup")
        changed = [record.id for record in records if isinstance(record, Schema)]
        for schema_id in changed + [record.schema_id for record in records if isinstance(record, Version)]:
            if schema_id in state.uses and not state.has_schema(schema_id):
                raise unusable(f"the schema with id {schema_id} is missing; restore the topic from a backup")
        self._state, self._pending = state, {}
        return state


def check_continues(earlier: State, later: State) -> None:
    """Refuse a topic that was read anew and lacks an id that clients may have put into records."""
    for schema in earlier.schemas.values():
        found = later.schemas.get(schema.id)
        if found is None or found.fingerprint != schema.fingerprint:
            raise unusable(f"it was replaced, and no longer has the schema with id {schema.id}; {LOSS_ADVICE}")
