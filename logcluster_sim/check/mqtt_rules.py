"""Judges the book against the log, which is read at the end and decides what was stored and in which order."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Container, Iterable, Iterator, Sequence
from itertools import combinations, pairwise
from typing import Final, TypeAlias

from logcluster.core.mqtt.topics import matches, split_share
from logcluster_sim.check.mqtt_book import NEVER, Book, Delivery, Message, Session, Subscription

Violations: TypeAlias = Iterator[tuple[str, str]]

PENDING: Final = frozenset({"mqtt-lost", "mqtt-share-lost", "mqtt-will-lost", "mqtt-not-stored", "mqtt-retained-stale"})
"""The violations that more time may resolve."""


def _is_shared(subscription: Subscription) -> bool:
    return split_share(subscription.topic_filter)[0] is not None


def _covers(subscription: Subscription, topic: bytes) -> bool:
    return matches(split_share(subscription.topic_filter)[1], topic)


def _must_precede(earlier: Message, later: Message) -> bool:
    """Whether two messages of one publisher and topic must be stored in the order in which they were sent."""
    if earlier.acknowledged < later.sent:
        return True
    if earlier.content.qos == later.content.qos == 2:
        return earlier.session is later.session
    # A broker may fail to store one message of a connection and still store the next.
    return earlier.acknowledged < NEVER and len(earlier.connections) == 1 and earlier.connections == later.connections


def repeat_anomaly(deliveries: Sequence[Delivery], copies: int) -> str | None:
    """Name the rule, if any, that a session's deliveries of one message violate, given its copies in the log."""
    if len(deliveries) <= copies:
        return None
    per_connection = Counter(one.connection for one in deliveries)
    if sum(one.qos != 1 for one in deliveries) > copies or max(per_connection.values()) > copies:
        return "mqtt-repeated"
    return "mqtt-unmarked-repeat" if sum(not one.is_repeat for one in deliveries) > copies else None


class Judge:
    """Applies all rules that need the whole run.

    Args:
        log: the number of each record's message, in the order of each partition.
        owed: if set, only these messages must arrive. A will can be published after the subscribers have left.
    """

    def __init__(self, book: Book, log: Iterable[int], *, owed: Container[int] | None = None) -> None:
        self._owed_numbers = owed
        self._book = book
        self._positions: defaultdict[int, list[int]] = defaultdict(list)
        self._stored: defaultdict[bytes, list[Message]] = defaultdict(list)
        for position, number in enumerate(log):
            if not self._positions[number]:
                self._stored[book.messages[number].content.topic].append(book.messages[number])
            self._positions[number].append(position)

    def violations(self) -> Violations:
        for message in self._book.messages.values():
            yield from self._storage(message)
        yield from self._log_order()
        yield from self._shares()
        for session in self._book.sessions:
            strays = [found for delivery in session.deliveries for found in self._origin(session, delivery)]
            yield from strays
            if any(name == "mqtt-stray" for name, _ in strays) or any(map(_is_shared, session.subscriptions)):
                continue
            yield from self._repeats(session)
            yield from self._delivery_order(session)
            yield from self._retained(session)
            for subscription in session.subscriptions:
                yield from self._losses(session, subscription)
                yield from self._missing_retained(session, subscription)

    def _copies(self, message: Message) -> list[int]:
        return self._positions[message.content.number]

    def _topic(self, delivery: Delivery) -> bytes:
        return self._book.messages[delivery.number].content.topic

    # The log.

    def _storage(self, message: Message) -> Violations:
        copies = len(self._copies(message))
        if copies > (len(message.connections) if message.content.qos == 1 and message.fate is None else 1):
            yield "mqtt-stored-twice", f"{message} is stored {copies} times; sent on connections {message.connections}"
        if not copies and message.acknowledged < NEVER:
            yield "mqtt-not-stored", f"{message} was acknowledged"
        if copies and message.is_refused and len(message.connections) == 1:
            yield "mqtt-refused-stored", f"{message} was refused"
        if not copies and message.fate == "published":
            yield "mqtt-will-lost", f"{message} is not in the log"
        if copies and message.fate == "discarded":
            yield "mqtt-will-unfounded", f"{message} is in the log"

    def _log_order(self) -> Violations:
        streams: defaultdict[tuple[str, bytes], list[Message]] = defaultdict(list)
        for topic, stored in self._stored.items():
            for message in stored:
                if message.fate is None:
                    streams[message.session.client_id, topic].append(message)
        for stream in streams.values():
            for first, second in combinations(stream, 2):
                if second.sent < first.sent and _must_precede(second, first):
                    yield "mqtt-order", f"{first} is stored before {second}"
                for old, new in ((first, second), (second, first)):
                    if old.connections[-1] < new.connections[0] and self._copies(old)[-1] > self._copies(new)[0]:
                        yield "mqtt-stale-write", f"{old} of connections {old.connections} is stored after {new}"

    # Deliveries.

    def _origin(self, session: Session, delivery: Delivery) -> Violations:
        message = self._book.messages[delivery.number]
        what = f"{session.client_id} received {message}"
        if delivery.tick < message.alive:
            yield "mqtt-will-unfounded", f"{what}, and the will's connection continued to use its session"
        possible = [
            one
            for one in session.subscriptions
            if _covers(one, message.content.topic)
            and one.identifiers[0] < delivery.tick
            and message.sent < one.left
            and delivery.qos <= min(one.qos, message.content.qos)
        ]
        if not self._copies(message):
            yield "mqtt-stray", f"{what}, which is not in the log"
        elif not possible or (delivery.is_retained and (not message.content.retain or _is_shared(possible[0]))):
            yield "mqtt-stray", f"{what} as {delivery}, which no subscription explains"
        elif not delivery.is_retained and all(
            message.settled < one.identifiers[0] and not _is_shared(one) for one in possible
        ):
            yield "mqtt-before-subscribe", f"{what}, acknowledged at {message.settled}, for {possible}"

    def _repeats(self, session: Session) -> Violations:
        live: defaultdict[int, list[Delivery]] = defaultdict(list)
        for delivery in session.deliveries:
            if not delivery.is_retained:
                live[delivery.number].append(delivery)
        for number, deliveries in live.items():
            if name := repeat_anomaly(deliveries, len(self._positions[number])):
                yield name, f"{session.client_id} received {self._book.messages[number]} as {deliveries}"

    def _delivery_order(self, session: Session) -> Violations:
        streams: defaultdict[tuple[bytes, bool], dict[int, int]] = defaultdict(dict)
        for delivery in session.deliveries:
            positions = self._positions[delivery.number]
            if not delivery.is_retained and len(positions) == 1:
                streams[self._topic(delivery), delivery.qos > 0].setdefault(delivery.number, positions[0])
        for stream in streams.values():
            for first, second in pairwise(stream):
                if stream[first] > stream[second]:
                    messages = self._book.messages
                    yield "mqtt-order", f"{session.client_id} received {messages[first]} before {messages[second]}"

    def _owed(self, subscription: Subscription) -> Iterator[Message]:
        """Yield the stored messages of QoS 1 or 2 that were sent after the SUBACK."""
        for topic, stored in self._stored.items():
            if subscription.qos and _covers(subscription, topic):
                for message in stored:
                    if self._owed_numbers is not None and message.content.number not in self._owed_numbers:
                        continue
                    if message.content.qos and message.content.payload and message.sent > subscription.granted:
                        yield message

    def _losses(self, session: Session, subscription: Subscription) -> Violations:
        """A subscription that ends may lose its last messages, but it has no gaps."""
        live = [one for one in session.deliveries if one.qos and not one.is_retained]
        is_lasting = session.is_lasting and subscription.leaving == NEVER
        arrived = session.handled if is_lasting else {one.number for one in live}
        reached: dict[bytes, int] = {}
        for delivery in live:
            if delivery.tick < subscription.leaving:
                topic = self._topic(delivery)
                reached[topic] = max(reached.get(topic, 0), self._positions[delivery.number][0])
        for message in self._owed(subscription):
            is_due = is_lasting or self._copies(message)[0] < reached.get(message.content.topic, 0)
            if is_due and message.content.number not in arrived:
                yield "mqtt-lost", f"{session.client_id} did not receive {message} for {subscription}"

    def _shares(self) -> Violations:
        handled: defaultdict[bytes, set[int]] = defaultdict(set)
        lasting: list[Subscription] = []
        unrepeatable: Counter[int] = Counter()
        for session in self._book.sessions:
            for subscription in filter(_is_shared, session.subscriptions):
                handled[subscription.topic_filter] |= session.handled
                if session.is_lasting and subscription.leaving == NEVER:
                    lasting.append(subscription)
                unrepeatable.update(one.number for one in session.deliveries if not one.qos)
        for number, count in unrepeatable.items():
            if count > len(self._positions[number]) > 0:
                yield "mqtt-repeated", f"a shared subscription delivered {self._book.messages[number]} {count} times"
        for subscription in lasting:
            for message in self._owed(subscription):
                if message.content.number not in handled[subscription.topic_filter]:
                    yield "mqtt-share-lost", f"no member of {subscription.topic_filter.decode()} handled {message}"

    # Retained messages.

    def _newest_retained(self, topic: bytes, before: int) -> Message | None:
        """Return the last message in the log that was retained and acknowledged before a tick."""
        known = (one for one in reversed(self._stored[topic]) if one.content.retain and one.acknowledged < before)
        return next(known, None)

    def _retained(self, session: Session) -> Violations:
        live: defaultdict[bytes, list[Delivery]] = defaultdict(list)
        for delivery in session.deliveries:
            message, topic = self._book.messages[delivery.number], self._topic(delivery)
            if not delivery.is_retained:
                live[topic].append(delivery)
                continue
            what, position = f"{session.client_id} received {message} as retained", self._copies(message)[-1]
            # MQTT 3.1.1 does not say which SUBSCRIBE a message answers, so the earliest is assumed.
            asked = delivery.identifiers or [one.identifiers[0] for one in session.subscriptions if _covers(one, topic)]
            newest = self._newest_retained(topic, min(asked))
            if newest is not None and position < self._copies(newest)[0]:
                yield "mqtt-retained-stale", f"{what}, although {newest} had been acknowledged"
            for earlier in () if delivery.is_repeat else live[topic]:
                other = self._book.messages[earlier.number]
                supersedes = other.content.retain or set(earlier.identifiers) & set(delivery.identifiers)
                if supersedes and position < self._copies(other)[0]:
                    yield "mqtt-retained-late", f"{what}, after {other}"

    def _missing_retained(self, session: Session, subscription: Subscription) -> Violations:
        if not (session.is_lasting and subscription.qos and subscription.granted < NEVER):
            return
        asked = subscription.identifiers[0]
        for topic, stored in self._stored.items():
            newest = self._newest_retained(topic, asked) if _covers(subscription, topic) else None
            if newest is None:
                continue
            start = self._copies(newest)[0]
            candidates = [one.content for one in stored if one.content.retain and self._copies(one)[-1] >= start]
            if all(one.qos and one.payload for one in candidates):
                numbers = {one.number for one in candidates}
                if not any(one.number in numbers and one.tick > asked for one in session.deliveries):
                    yield "mqtt-retained-stale", f"{session.client_id} did not receive {newest} for {subscription}"
