"""What the MQTT devices did and saw. `mqtt_rules` judges it against the log.

Events are ordered by ticks of one counter, because many happen in the same virtual millisecond.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import count
from typing import Final, Literal, NamedTuple

ANOMALIES: Final = {
    "mqtt-not-stored": "a message that was acknowledged is in the log",
    "mqtt-stored-twice": "the log has a message of QoS 0 or 2 at most once, and one of QoS 1 at most once per attempt",
    "mqtt-refused-stored": "a message that was refused with a reason code is not in the log",
    "mqtt-order": "the log has the messages of one publisher and topic in order, and subscribers receive that order",
    "mqtt-stale-write": "no message of a connection follows, in its topic, one of the same client's later connection",
    "mqtt-lost": "a subscription receives every message of QoS 1 or 2 that was published after its SUBACK",
    "mqtt-share-lost": "a member of a shared subscription acknowledges every message of QoS 1 or 2",
    "mqtt-repeated": "a delivery of QoS 0 or 2 happens once, and one of QoS 1 is repeated only after a reconnect",
    "mqtt-unmarked-repeat": "a repeated delivery has the DUP flag",
    "mqtt-stray": "a delivery is in the log, matches a subscription of its time, and has no higher QoS than either",
    "mqtt-before-subscribe": "a message that was acknowledged before SUBSCRIBE was sent arrives only as retained",
    "mqtt-session-present": "a persistent session is always present, and a clean one never",
    "mqtt-will-lost": "the will of a connection that is lost and not resumed is published",
    "mqtt-will-unfounded": "no will is published for a connection that works, is resumed in time or has disconnected",
    "mqtt-retained-stale": "a subscription receives a retained message no older than the last acknowledged one",
    "mqtt-retained-late": "a retained message does not follow a newer live one",
    "mqtt-beyond-receive-maximum": "a device has no more unacknowledged deliveries than its receive maximum",
    "mqtt-not-taken-over": "a broker closes a connection whose session another connection has taken over",
    "mqtt-protocol": "packets are well formed, and acknowledgements are expected and in order",
    "mqtt-leak": "inboxes are empty when everything is acknowledged, and nothing remains of a session that has ended",
    "mqtt-stuck": "after the faults, every device connects and every exchange completes",
}
"""The rule that each finding violates."""
REPORTS_PER_ANOMALY_MAX: Final = 3
NEVER: Final = math.inf

Fate = Literal["published", "discarded", "either"]


class Content(NamedTuple):
    """What a PUBLISH or a will carries. The number is also a user property, which identifies an empty payload."""

    number: int
    topic: bytes
    payload: bytes
    qos: int
    retain: bool


@dataclass(slots=True, eq=False)
class Message:
    """A publication or a will.

    Attributes:
        connections: the number of the connection of each attempt.
        fate: what must become of a will. None for a publication.
        alive: for a will, the tick of the last request that its connection got an answer to from the session.
    """

    content: Content
    session: Session
    sent: int
    connections: list[int] = field(default_factory=list)
    acknowledged: float = NEVER
    is_refused: bool = False
    fate: Fate | None = None
    alive: int = 0

    @property
    def settled(self) -> float:
        """The tick after which no copy can reach the log. An earlier attempt with QoS 1 may arrive at any time."""
        return self.acknowledged if self.content.qos == 2 or len(self.connections) == 1 else NEVER

    def __str__(self) -> str:
        content, kind = self.content, "message" if self.fate is None else "will"
        return f"{kind} {content.number} of {self.session.client_id} (QoS {content.qos}, {content.topic.decode()})"


@dataclass(slots=True, eq=False)
class Subscription:
    """A filter, from the first attempt to subscribe to the UNSUBACK.

    Attributes:
        identifiers: the tick of each attempt, which is also its subscription identifier.
    """

    topic_filter: bytes
    qos: int
    identifiers: list[int] = field(default_factory=list)
    granted: float = NEVER
    leaving: float = NEVER
    left: float = NEVER


class Delivery(NamedTuple):
    """A PUBLISH that a device passed to its application."""

    number: int
    tick: int
    connection: int
    qos: int
    is_retained: bool
    is_repeat: bool
    identifiers: tuple[int, ...]


@dataclass(slots=True, eq=False)
class Session:
    """A session as its device knows it.

    Attributes:
        is_lasting: it lasts to the end of the run, so everything must arrive.
        handled: the messages for which it has sent PUBACK or PUBREC.
    """

    client_id: str
    is_lasting: bool
    subscriptions: list[Subscription] = field(default_factory=list)
    deliveries: list[Delivery] = field(default_factory=list)
    handled: set[int] = field(default_factory=set)


class Book:
    """All messages and sessions of a run."""

    def __init__(self, find: Callable[[str, str], None]) -> None:
        self.messages: dict[int, Message] = {}
        self.sessions: list[Session] = []
        self._ticks = count(1)
        self._find = find
        self._reported: Counter[str] = Counter()

    def tick(self) -> int:
        return next(self._ticks)

    def report(self, name: str, detail: str) -> None:
        assert name in ANOMALIES
        self._reported[name] += 1
        if self._reported[name] <= REPORTS_PER_ANOMALY_MAX:
            self._find(name, detail)

    def session(self, client_id: str, *, is_lasting: bool) -> Session:
        self.sessions.append(Session(client_id, is_lasting))
        return self.sessions[-1]

    def message(self, session: Session, topic: bytes, qos: int, *, retain: bool, size_bytes: int) -> Message:
        """Make a message whose payload is its number, or is empty if the size is 0."""
        number = self.tick()
        payload = (b"%d" % number).ljust(size_bytes) if size_bytes else b""
        self.messages[number] = Message(Content(number, topic, payload, qos, retain), session, number)
        return self.messages[number]
