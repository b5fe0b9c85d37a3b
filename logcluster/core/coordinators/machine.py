"""The interface of a coordinator: entities built from records, and handlers that return records and a response.

The runtime (`broker/coordinators`) passes a handler the entity that its request concerns. The handler reads it, and
returns records and a response. The runtime appends the records to the shard's partition, replays them into the entity
if the append succeeded, and sends the response when they are committed. The same `replay` rebuilds an entity from the
store, which keeps the newest value of every key. An entity in memory therefore always equals the result of its records.

A coordinator must follow these rules. A handler changes nothing. Time and randomness are arguments. The effect of a
record depends only on the record and the entity, not on time. State that is not in records (sessions, connections)
belongs to one leadership, and `on_loaded` resets it. Source: Kafka's coordinator runtime (KIP-848).

A new kind implements `Entity.replay`, `Coordinator.topic` and `new_entity`, `RecordCodec.encode` and `decode`, and its
handlers. Everything else has a default. There is an example in docs/protocol/coordinators.md.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from logcluster.core.rights.pools import Pool
from logcluster.model.errors import CorruptMessage


@dataclass(frozen=True, slots=True, kw_only=True)
class Result[Record, Response]:
    """The decision of a handler.

    Args:
        records: appended together, in this order; empty for a query.
        response: sent to the caller when these records and all earlier ones are committed.
        wake: members to prompt for a heartbeat when the records are committed.
        on_appended: called after the records were appended and replayed, to change unrecorded state such as deadlines.
            It is not called if the append was rejected.
    """

    records: tuple[Record, ...] = ()
    response: Response
    wake: tuple[str, ...] = ()
    on_appended: Callable[[], None] | None = None


class Entity[Record](ABC):
    """An object whose state is a set of records under one name: a group, a transactional id or a queue."""

    @abstractmethod
    def replay(self, record: Record) -> None:
        """Take over what a record says; the only way in which recorded state changes."""

    @property
    def key_count(self) -> int:
        """How large it is, in keys, for the bound of the cache."""
        return 1

    @property
    def memory_bytes(self) -> int:
        """An estimate of its memory; 0 if `key_count` is a good measure, and the coordinator has no pool."""
        return 0

    @property
    def owner(self) -> str:
        """The user who keeps it in memory, and whose share of `Coordinator.pool` it takes; empty if there is none."""
        return ""

    def on_loaded(self, now_ms: int) -> None:  # noqa: B027 - optional
        """All its records are replayed out of storage: begin sessions and deadlines at `now_ms` (monotonic)."""

    def next_deadline_ms(self) -> int | None:
        """When `Coordinator.expire` has something to do (monotonic); None: never by itself."""
        return None

    def is_at_rest(self) -> bool:
        """Nothing of it lives outside of its records, so that it may be forgotten and read again."""
        return self.next_deadline_ms() is None

    def check(self) -> None:  # noqa: B027 - optional
        """Check everything that must hold.

        Raises:
            InvariantViolation: something does not.
        """


class Coordinator[AnyEntity, Record](ABC):
    """One kind of coordinator. There is one object per broker, with no state except settings and metadata.

    Attributes:
        topic: the internal topic whose partitions are its shards.
        follows_metadata: whether `on_metadata_changed` is called. Each call takes a place in the request queue.
        stamps_ages: whether requests use `wall_ms` only to start ages. It is then the latest clock in case of doubt.
        pool: the runtime counts the entities that have an owner in it, and the handlers check it.
    """

    topic: str
    follows_metadata = True
    stamps_ages = False
    pool: Pool | None = None

    @abstractmethod
    def new_entity(self, key: str) -> AnyEntity:
        """An entity without records."""

    def shard_key(self, key: str) -> str:
        """What decides the shard of the entity `key`: entities with the same one are coordinated by one broker."""
        return key

    def expire(self, entity: AnyEntity, now_ms: int, wall_ms: int) -> Result[Record, None]:
        """What time has brought about; called when `next_deadline_ms` has come."""
        return Result(response=None)

    def on_metadata_changed(self, entity: AnyEntity, now_ms: int, wall_ms: int) -> Result[Record, None]:
        """Topics or partitions have changed; called for every entity in memory that is not at rest."""
        return Result(response=None)


_FIRST: Final = b"g"
"""Groups were the first kind. A key never begins with a zero byte: that is a barrier, which says nothing."""
_END_OF_NAME: Final = b"\x00"


class RecordCodec[Record](ABC):
    """Encodes a coordinator's records. A key is `prefix(entity)` followed by the part that identifies the record.

    All records of an entity are therefore adjacent in the store. The runtime ensures that entity names contain no zero
    byte.
    """

    @abstractmethod
    def encode(self, record: Record) -> tuple[bytes, bytes | None]:
        """Key and value; the value is None for a record that removes its key."""

    @abstractmethod
    def decode(self, key: bytes, value: bytes | None) -> Record | None:
        """The record, or None for a kind that a newer version wrote and that may be left out.

        Raises:
            CorruptMessage: the bytes are no record of this coordinator.
        """

    def prefix(self, entity: str) -> bytes:
        """What all keys of an entity begin with, and no others."""
        return _FIRST + entity.encode() + _END_OF_NAME

    def entity_of(self, key: bytes) -> str:
        """The entity that a key belongs to.

        Raises:
            CorruptMessage: the bytes are no key of a coordinator.
        """
        return self.split(key)[0]

    def split(self, key: bytes) -> tuple[str, bytes]:
        """The entity that a key belongs to, and what comes after its prefix.

        Raises:
            CorruptMessage: the bytes are no key of a coordinator.
        """
        name, separator, rest = key.partition(_END_OF_NAME)
        if not name.startswith(_FIRST) or not separator:
            raise CorruptMessage("invalid key in a coordinator record", size_bytes=len(key))
        try:
            return name[len(_FIRST) :].decode(), rest
        except UnicodeDecodeError as error:
            raise CorruptMessage("the name in the key of a coordinator record is not valid UTF-8") from error

    def loaded_prefix(self, entity: str) -> bytes:
        """What the keys begin with that are read when the entity comes into memory.

        By default all of them. An entity that may have more than memory holds names a part; the rest is its host's to
        read.
        """
        return self.prefix(entity)

    def live_marks(self, entity: str) -> tuple[bytes, ...]:
        """What keys begin with whose presence means that the entity is in memory from the beginning of a leadership on.

        By default all entities are. Where most of them are at rest, name the records of those that are not: a seek for
        each finds out, without reading all of the entity.
        """
        return (self.prefix(entity),)
