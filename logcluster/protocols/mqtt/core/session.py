"""One session, and the index of all subscriptions of a shard."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from logcluster.core.mqtt.records import SessionRecord
from logcluster.core.mqtt.requests import NEVER_EXPIRES, SEND_TO_BRIDGE, Subscription
from logcluster.core.mqtt.topics import SHARE_PREFIX, split_share
from logcluster.core.relay.outbox import Identity
from logcluster.model.limits import MIB
from logcluster.protocols.mqtt.core.cursors import PartitionKey
from logcluster.protocols.mqtt.core.filter_tree import FilterTree, shrink
from logcluster.protocols.mqtt.core.forwarding import Staged
from logcluster.protocols.mqtt.core.inbox import Inbox
from logcluster.protocols.mqtt.core.readers import Reader

SHARE_ID_PREFIX: Final = SHARE_PREFIX.decode()
CACHE_BYTES_MAX: Final = 4 * MIB
"""Bounds a shard's cache of matches."""
CACHED_TOPIC_BYTES: Final = 80
CACHED_TARGET_BYTES: Final = 140
CACHED_MATCH_BYTES: Final = 16


@dataclass(slots=True)
class Backlog:
    """The messages that wait in the log for room in a session's inbox.

    Attributes:
        offsets: the next record to consider in each partition that has some.
        starts: by filter, where the subscriptions begin that are newer than the backlog.
    """

    offsets: dict[PartitionKey, int] = field(default_factory=dict)
    starts: dict[bytes, dict[PartitionKey, int]] = field(default_factory=dict)


class Session:
    """A client's session, or a shared subscription with its one filter.

    Attributes:
        author: see `WillAuthor`. Empty if it is not stored.
        reader: the owner's attachment, or None if there is no owner or its link is lost.
        inbox: None while it is empty and there is no owner, to save memory.
        packet_ids: of the QoS 2 messages from the client that await PUBREL, with those that are still staged.
        producer: the latest producer epoch that the owner may use for QoS 0 and 1.
        noted_ms: the time of its entry in the heap of deadlines.
    """

    __slots__ = (
        "author",
        "backlog",
        "id",
        "inbox",
        "noted_ms",
        "packet_ids",
        "producer",
        "reader",
        "record",
        "subscriptions",
    )

    def __init__(self, session_id: int, record: SessionRecord) -> None:
        self.id = session_id
        self.record = record
        self.subscriptions: dict[bytes, Subscription] = {}
        self.packet_ids: dict[int, Staged | None] = {}
        self.producer: Identity | None = None
        self.reader: Reader | None = None
        self.inbox: Inbox | None = None
        self.backlog: Backlog | None = None
        self.noted_ms: int | None = None
        self.author = ""

    @property
    def is_shared(self) -> bool:
        return self.record.client_id.startswith(SHARE_ID_PREFIX)

    @property
    def is_bridge(self) -> bool:
        return any(one.retain_handling == SEND_TO_BRIDGE for one in self.subscriptions.values())

    def survives_for(self, duration_ms: int) -> bool:
        """Whether no subscription, and so no queued message, would be lost this long after the connection's end."""
        return not self.subscriptions or self.record.expiry_s * 1000 >= duration_ms

    @property
    def expires_at_ms(self) -> int | None:
        record = self.record
        if record.owner is not None or record.expiry_s == NEVER_EXPIRES:
            return None
        return record.changed_at_ms + record.expiry_s * 1000

    @property
    def will_due_ms(self) -> int | None:
        record = self.record
        if record.owner is not None or record.will is None:
            return None
        return record.changed_at_ms + record.will_delay_s * 1000

    @property
    def deadline_ms(self) -> int | None:
        return min((due for due in (self.expires_at_ms, self.will_due_ms) if due is not None), default=None)


class Target(NamedTuple):
    """A session that gets one copy of a message, however many of its subscriptions match."""

    session: Session
    qos: int
    keeps_retain: bool
    identifiers: tuple[int, ...]
    for_own_messages: tuple[Subscription, ...] | None
    """The subscriptions without No Local, or None if that is all of them."""


def merge(session: Session, subscriptions: Iterable[Subscription]) -> Target:
    """Combine the matching subscriptions of a session, of which there is at least one."""
    matching = tuple(subscriptions)
    local = tuple(one for one in matching if not one.no_local)
    return Target(
        session,
        max(one.qos for one in matching),
        any(one.retain_as_published for one in matching),
        tuple(one.identifier for one in matching if one.identifier),
        None if len(local) == len(matching) else local,
    )


class SubscriptionIndex:
    """Finds the sessions that subscribe to a topic.

    Attributes:
        memberships: for each shared subscription, the number of this shard's sessions that belong to it.
    """

    def __init__(self) -> None:
        self.memberships: dict[bytes, int] = {}
        self.count = 0
        self._tree: FilterTree[Session | dict[Session, None]] = FilterTree()
        """Most filters have one subscriber, which needs no dict."""
        self.cached: dict[bytes, tuple[Target, ...]] = {}
        """The results of `targets`, which callers may read first."""
        self._cached_bytes = 0

    @property
    def is_empty(self) -> bool:
        """Whether no message can match."""
        return not self._tree.values

    def add(self, session: Session, subscription: Subscription) -> None:
        """Add or replace a subscription."""
        topic_filter = subscription.topic_filter
        if topic_filter in session.subscriptions:
            self.remove(session, topic_filter)
        session.subscriptions[topic_filter] = subscription
        self.count += 1
        if topic_filter.startswith(SHARE_PREFIX):
            self.memberships[topic_filter] = self.memberships.get(topic_filter, 0) + 1
            return
        subscribers = self._tree.values.get(topic_filter)
        if isinstance(subscribers, dict):
            subscribers[session] = None
        else:
            self._tree.put(topic_filter, session if subscribers is None else {subscribers: None, session: None})
        self._forget_matches()

    def remove(self, session: Session, topic_filter: bytes) -> None:
        del session.subscriptions[topic_filter]
        self.count -= 1
        shrink(session.subscriptions)
        if topic_filter.startswith(SHARE_PREFIX):
            self.memberships[topic_filter] -= 1
            if not self.memberships[topic_filter]:
                del self.memberships[topic_filter]
            return
        subscribers = self._tree.values[topic_filter]
        if isinstance(subscribers, dict):
            del subscribers[session]
            shrink(subscribers)
            if len(subscribers) == 1:
                self._tree.put(topic_filter, next(iter(subscribers)))
        else:
            self._tree.remove(topic_filter)
        self._forget_matches()

    def _forget_matches(self) -> None:
        self.cached.clear()
        self._cached_bytes = 0

    def has_match(self, session: Session, topic: bytes) -> bool:
        return any(topic_filter in session.subscriptions for topic_filter in self._tree.match(topic))

    def targets(self, topic: bytes) -> tuple[Target, ...]:
        """Return the sessions that subscribe to a topic, in the order of their IDs."""
        matching: dict[Session, list[Subscription]] = {}
        size_bytes = CACHED_TOPIC_BYTES + len(topic)
        for topic_filter in self._tree.match(topic):
            subscribers = self._tree.values[topic_filter]
            for session in subscribers if isinstance(subscribers, dict) else (subscribers,):
                matching.setdefault(session, []).append(session.subscriptions[topic_filter])
                size_bytes += CACHED_MATCH_BYTES
        found = tuple([merge(one, matching[one]) for one in sorted(matching, key=lambda session: session.id)])
        if self._cached_bytes >= CACHE_BYTES_MAX:
            self._forget_matches()
        self.cached[topic] = found
        self._cached_bytes += size_bytes + CACHED_TARGET_BYTES * len(found)
        return found


def shared_subscription(client_id: str) -> Subscription:
    """Return the one subscription of a shared subscription's session. Its members apply their own options."""
    return Subscription(split_share(client_id.encode())[1], qos=1, retain_as_published=True)
