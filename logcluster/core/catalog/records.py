"""What the catalog stores: entries under keys, and the coordinator that keeps their encoded values."""

from __future__ import annotations

import hashlib
import sys
from dataclasses import dataclass, replace
from typing import Final, NamedTuple, TypeAlias, TypeGuard, TypeVar

from logcluster.core.coordinators.machine import Coordinator, Entity
from logcluster.model.ids import TopicId
from logcluster.model.internal_topics import CATALOG_TOPIC
from logcluster.model.routing.entries import Binding, Exchange, NamedQueue, Policy
from logcluster.model.routing.table_json import table_to_json

CATALOG_KEY: Final = "catalog"
"""The name of the coordinator's only entity."""
MARKER_VIRTUAL_HOST: Final = "lockouts".ljust(256, "_")
"""The bindings in it are the markers of `lockouts`. The name is too long for a client to use."""
MARKER_KEY_PREFIX: Final = b"l"


@dataclass(frozen=True, slots=True)
class VirtualHost:
    """A namespace of exchanges and queues."""

    name: str


@dataclass(frozen=True, slots=True)
class TopicRemoval:
    """The topic of a deleted queue, until it has been deleted too. The ID is None if the queue never became ready."""

    topic: str
    topic_id: TopicId | None


Entry: TypeAlias = VirtualHost | Exchange | NamedQueue | Binding | Policy | TopicRemoval
Authored = TypeVar("Authored", bound=Exchange | NamedQueue | Binding)


class Position(NamedTuple):
    """A point in the history of the catalog. Later points compare greater."""

    leader_epoch: int
    sequence: int


NO_POSITION: Final = Position(-1, 0)


class Record(NamedTuple):
    """The key of an entry and its encoded value, or None if the entry was removed."""

    key: bytes
    value: bytes | None


def key_of(entry: Entry) -> bytes:
    """Return the key of an entry. Exchanges and queues sort before bindings."""
    match entry:
        case VirtualHost():
            return b"h" + entry.name.encode()
        case Exchange():
            return exchange_key(entry.virtual_host, entry.name)
        case NamedQueue():
            return queue_key(entry.virtual_host, entry.name)
        case Policy():
            return (b"o" if entry.is_operator else b"p") + _sized(entry.virtual_host) + _encoded(entry.name)
        case TopicRemoval():
            return removal_key(entry.topic)
        case Binding():
            names = (entry.virtual_host, entry.source, entry.destination_type, entry.destination, entry.routing_key)
            text = b"".join(map(_sized, names)) + table_to_json(entry.arguments).encode()
            if is_marker(entry):
                return MARKER_KEY_PREFIX + hashlib.sha256(text + entry.author.encode()).digest()[:20]
            return b"r" + hashlib.sha256(text).digest()[:20]


def with_author[Authored: Exchange | NamedQueue | Binding](entry: Authored, author: str) -> Authored:
    return entry if entry.author == author else replace(entry, author=sys.intern(author))


def exchange_key(virtual_host: str, name: str) -> bytes:
    return b"e" + _sized(virtual_host) + _encoded(name)


def queue_key(virtual_host: str, name: str) -> bytes:
    return b"q" + _sized(virtual_host) + _encoded(name)


def removal_key(topic: str) -> bytes:
    return b"t" + topic.encode()


def is_pending(queue: NamedQueue) -> bool:
    """Whether a queue still waits for its topic."""
    return queue.owner is None and queue.topic_id is None


def is_marker(entry: Entry | None) -> TypeGuard[Binding]:
    return isinstance(entry, Binding) and entry.virtual_host == MARKER_VIRTUAL_HOST


def _encoded(name: str) -> bytes:
    return name.encode("utf-8", "surrogatepass")


def _sized(name: str) -> bytes:
    encoded = _encoded(name)
    return b"%d:%b" % (len(encoded), encoded)


class StoredCatalog(Entity[Record]):
    """The encoded entries. A leader decodes them in steps, because all of them would take too long for one turn."""

    def __init__(self) -> None:
        self.values: dict[bytes, bytes] = {}

    def replay(self, record: Record) -> None:
        if record.value is None:
            self.values.pop(record.key, None)
        else:
            self.values[record.key] = record.value

    def is_at_rest(self) -> bool:
        return False


class CatalogCoordinator(Coordinator[StoredCatalog, Record]):
    """Stores the catalog as one entity. The decisions are in `rules`."""

    topic = CATALOG_TOPIC
    follows_metadata = False

    def new_entity(self, key: str) -> StoredCatalog:
        return StoredCatalog()
