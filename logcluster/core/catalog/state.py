"""The coordinator's decoded entries, with the indexes that its rules need."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Iterator
from typing import TypeAlias

from logcluster.core.catalog.cloud_entries import CLOUD_VIRTUAL_HOST, CloudEntry
from logcluster.core.catalog.lockouts import Lockouts
from logcluster.core.catalog.policies import PolicySet, has_former_exchange
from logcluster.core.catalog.records import (
    MARKER_VIRTUAL_HOST,
    Entry,
    TopicRemoval,
    VirtualHost,
    exchange_key,
    is_marker,
    is_pending,
    key_of,
    queue_key,
)
from logcluster.core.catalog.sizes import memory_of, size_of
from logcluster.core.catalog.validation import predeclared
from logcluster.core.rights.pools import Account, Pool
from logcluster.model.routing.entries import Binding, Exchange, NamedQueue, Owner, Policy
from logcluster.model.routing.holding import is_holding

Keys: TypeAlias = dict[bytes, None]
"""An ordered set of entry keys."""


def source_key(binding: Binding) -> bytes:
    return exchange_key(binding.virtual_host, binding.source)


def destination_key(binding: Binding) -> bytes:
    key = queue_key if binding.destination_type == "queue" else exchange_key
    return key(binding.virtual_host, binding.destination)


class CatalogState:
    """All entries by key.

    Attributes:
        creators: the user who is charged for each entry, by its key. Not every entry has one.
        topic_counts: how many queues with a topic each creator has.
        account: has those charges after `open_account`.
        members: the other entries of each virtual host, by the host's key.
        policies: those of each virtual host that has any, by the host's name.
        outgoing: the bindings of each exchange, by the exchange's key.
        incoming: the bindings to each queue or exchange, by its key.
        owned: the light queues of each connection.
        by_topic: the queues that are not light.
        pending: those of them that wait for their topics.
        draining: those that still have the dead-letter exchange of a former policy.
        removals: the topics to delete.
        unchecked: the topics of the queues whose settings may differ from their entries. The state only adds.
        lockouts: what the authors of revoked links must not read.
    """

    def __init__(self) -> None:
        self.entries: dict[bytes, Entry] = {}
        self.size_bytes = self.memory_bytes = 0
        self.creators: dict[bytes, str] = {}
        self.account: Account | None = None
        self.topic_counts: Counter[str] = Counter()
        self._loaded_bytes: Counter[str] = Counter()
        self.members: dict[bytes, Keys] = {}
        self.policies: dict[str, PolicySet] = {}
        self.outgoing: dict[bytes, Keys] = {}
        self.incoming: dict[bytes, Keys] = {}
        self.owned: dict[Owner, Keys] = {}
        self.by_topic: dict[str, NamedQueue] = {}
        self.pending: dict[str, NamedQueue] = {}
        self.draining: dict[str, NamedQueue] = {}
        self.removals: dict[str, TopicRemoval] = {}
        self.unchecked: dict[str, None] = {}
        self.lockouts = Lockouts(self)

    @property
    def marker_keys(self) -> Keys:
        return self.members.get(key_of(VirtualHost(MARKER_VIRTUAL_HOST)), {})

    def entry(self, key: bytes) -> Entry | None:
        return self.entries.get(key)

    def bindings_from(self, exchange: Exchange) -> Iterator[Binding]:
        entries = map(self.entries.get, self.outgoing.get(key_of(exchange), ()))
        return (entry for entry in entries if isinstance(entry, Binding))

    def exchange(self, virtual_host: str, name: str) -> Exchange | None:
        entry = self.entries.get(exchange_key(virtual_host, name))
        return entry if isinstance(entry, Exchange) else predeclared(virtual_host, name)

    def queue(self, virtual_host: str, name: str) -> NamedQueue | None:
        """Return a queue, even if it is pending."""
        entry = self.entries.get(queue_key(virtual_host, name))
        return entry if isinstance(entry, NamedQueue) else None

    def queues_in(self, virtual_host: str) -> Iterator[NamedQueue]:
        entries = map(self.entries.get, self.members.get(key_of(VirtualHost(virtual_host)), ()))
        return (entry for entry in entries if isinstance(entry, NamedQueue) and not is_holding(entry.name))

    def cloud_queue(self, name: str) -> CloudEntry | None:
        """Return a cloud queue, unless it is pending."""
        entry = self.entries.get(queue_key(CLOUD_VIRTUAL_HOST, name))
        return entry if isinstance(entry, CloudEntry) and not is_pending(entry) else None

    def dead_letter_queue(self, source: CloudEntry) -> CloudEntry | None:
        """Return the target of a redrive policy, if it exists."""
        redrive = source.attributes.redrive
        return None if redrive is None else self.cloud_queue(redrive.queue)

    def open_account(self, pool: Pool) -> Account:
        """Charge the loaded entries and all later changes to a pool. The caller must close the account."""
        self.account = pool.account()
        while self._loaded_bytes:
            self.account.add(*self._loaded_bytes.popitem())
        return self.account

    def _count(self, entry: Entry, creator: str, sign: int) -> None:
        memory_bytes = sign * memory_of(entry)
        self.size_bytes += sign * size_of(entry)
        self.memory_bytes += memory_bytes
        if creator and isinstance(entry, NamedQueue) and entry.owner is None:
            self.topic_counts[creator] += sign
        if creator and self.account is not None:
            self.account.add(creator, memory_bytes)
        elif creator:
            self._loaded_bytes[creator] += memory_bytes

    def put(self, key: bytes, entry: Entry, creator: str = "") -> None:
        """Add or replace an entry. One that has a creator keeps it."""
        creator = self.creators.get(key, creator)
        if key in self.entries:
            self._take(key)
        self.entries[key] = entry
        if creator:
            self.creators[key] = sys.intern(creator)
        self._count(entry, creator, 1)
        self.lockouts.add(key, entry)
        if isinstance(entry, Exchange | NamedQueue | Binding | Policy):
            self.members.setdefault(key_of(VirtualHost(entry.virtual_host)), {})[key] = None
        match entry:
            case Binding():
                self.outgoing.setdefault(source_key(entry), {})[key] = None
                self.incoming.setdefault(destination_key(entry), {})[key] = None
            case NamedQueue(owner=Owner() as owner):
                self.owned.setdefault(owner, {})[key] = None
            case NamedQueue():
                self._index_topic(entry)
            case Policy():
                self.policies.setdefault(entry.virtual_host, PolicySet()).add(entry)
            case TopicRemoval():
                self.removals[entry.topic] = entry

    def _index_topic(self, entry: NamedQueue) -> None:
        self.by_topic[entry.topic] = entry
        if has_former_exchange(entry):
            self.draining[entry.topic] = entry
        if is_pending(entry):
            self.pending[entry.topic] = entry
        else:
            self.unchecked[entry.topic] = None

    def remove(self, key: bytes) -> Entry:
        """Remove an entry, but not the entries that refer to it."""
        return self._take(key)

    def _take(self, key: bytes) -> Entry:
        entry = self.entries.pop(key)
        self._count(entry, self.creators.pop(key, ""), -1)
        self.lockouts.remove(key, entry)
        if isinstance(entry, Exchange | NamedQueue | Binding | Policy):
            _discard(self.members, key_of(VirtualHost(entry.virtual_host)), key)
        match entry:
            case Binding():
                _discard(self.outgoing, source_key(entry), key)
                _discard(self.incoming, destination_key(entry), key)
            case NamedQueue(owner=Owner() as owner):
                _discard(self.owned, owner, key)
            case NamedQueue():
                del self.by_topic[entry.topic]
                self.draining.pop(entry.topic, None)
                self.pending.pop(entry.topic, None)
            case Policy():
                self.policies[entry.virtual_host].remove(entry)
                if not self.policies[entry.virtual_host]:
                    del self.policies[entry.virtual_host]
            case TopicRemoval():
                del self.removals[entry.topic]
        return entry

    def dependents(self, key: bytes) -> Keys | None:
        """Return some of the entries that refer to an entry, or None if there are none."""
        return self.members.get(key) or self.outgoing.get(key) or self.incoming.get(key)

    def missing_parents(self, entry: Entry) -> list[bytes]:
        """Return the keys that an entry refers to, but that do not exist."""
        if not isinstance(entry, Exchange | NamedQueue | Binding | Policy) or isinstance(entry, CloudEntry):
            return []
        if is_marker(entry):
            return []
        host = entry.virtual_host
        parents = [key_of(VirtualHost(host))]
        if isinstance(entry, Binding):
            if predeclared(host, entry.source) is None:
                parents.append(source_key(entry))
            if entry.destination_type == "queue" or predeclared(host, entry.destination) is None:
                parents.append(destination_key(entry))
        return [key for key in parents if key not in self.entries]


def _discard[Name](index: dict[Name, Keys], name: Name, key: bytes) -> None:
    keys = index[name]
    del keys[key]
    if not keys:
        del index[name]
