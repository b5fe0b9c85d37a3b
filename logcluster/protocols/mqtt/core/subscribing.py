"""The SUBSCRIBE requests that wait in a shard, and how far each has come with its retained messages."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from logcluster.core.mqtt.reasons import MqttError, Reason
from logcluster.core.mqtt.requests import SEND_IF_NEW, SEND_NEVER, SEND_ONLY, SEND_TO_BRIDGE, Subscription
from logcluster.core.mqtt.topics import SHARE_PREFIX
from logcluster.protocols.mqtt.core.filter_tree import FilterTree
from logcluster.protocols.mqtt.core.session import Session


@dataclass(slots=True, eq=False)
class Start:
    """Subscriptions that wait for their starting point.

    Attributes:
        session: returns their session, or None if they are no longer wanted.
        done: receives a reason code for each, and ends the journal's operation.
        codes: empty until the limits have been checked.
        unsent: by the index of a subscription, the topic at which its retained messages continue.
        begun: the indexes of the subscriptions that have had a page of them.
    """

    user: str
    subscriptions: list[Subscription]
    session: Callable[[], Session | None]
    done: Callable[[Session, list[int]], None]
    fail: Callable[[MqttError], None]
    takes_retained: bool = True
    codes: list[int] = field(default_factory=list)
    unsent: dict[int, bytes] = field(default_factory=dict)
    begun: dict[int, None] = field(default_factory=dict)
    sent_count: int = 0
    sent_bytes: int = 0

    def __post_init__(self) -> None:
        for index, one in enumerate(self.subscriptions if self.takes_retained else ()):
            if one.retain_handling != SEND_NEVER and not one.topic_filter.startswith(SHARE_PREFIX):
                self.unsent[index] = b""

    @property
    def subscribes(self) -> bool:
        return not any(one.retain_handling == SEND_ONLY for one in self.subscriptions)

    def admit(self, session: Session, codes: list[int]) -> None:
        """Take the reason codes, and decide which subscriptions get retained messages."""
        self.codes = codes
        earlier: set[bytes] = set()
        for index, one in enumerate(self.subscriptions):
            exists = one.topic_filter in session.subscriptions or one.topic_filter in earlier
            if codes[index] == Reason.QUOTA_EXCEEDED or (
                exists and one.retain_handling in (SEND_IF_NEW, SEND_TO_BRIDGE)
            ):
                self.unsent.pop(index, None)
            earlier.add(one.topic_filter)

    def refuse(self, subscription: Subscription) -> None:
        for index in self.begun:
            if self.subscriptions[index] is subscription:
                self.codes[index] = Reason.QUOTA_EXCEEDED
                self.unsent.pop(index, None)

    def refuse_unsent(self) -> None:
        while self.unsent:
            self.codes[self.unsent.popitem()[0]] = Reason.QUOTA_EXCEEDED


class Starts:
    """A queue in which the users take turns."""

    def __init__(self) -> None:
        self._queues: dict[str, deque[Start]] = {}
        self._watched: FilterTree[dict[Start, int]] = FilterTree()

    def __bool__(self) -> bool:
        return bool(self._queues)

    def add(self, start: Start, *, is_first: bool = False) -> None:
        queue = self._queues.setdefault(start.user, deque())
        (queue.appendleft if is_first else queue.append)(start)

    def take(self, filter_count: int) -> list[Start]:
        """Remove requests until they have this many filters."""
        taken = []
        while self._queues and filter_count > 0:
            queue = self._queues.pop(next(iter(self._queues)))
            taken.append(start := queue.popleft())
            filter_count -= len(start.subscriptions)
            if queue:
                self._queues[start.user] = queue
        return taken

    @property
    def is_watching(self) -> bool:
        return bool(self._watched.values)

    def watch(self, start: Start) -> None:
        """Include an unfinished request in `outdated_by`."""
        for index in start.begun:
            topic_filter = start.subscriptions[index].topic_filter
            if topic_filter not in self._watched.values:
                self._watched.put(topic_filter, {})
            self._watched.values[topic_filter].setdefault(start, index)

    def unwatch(self, start: Start) -> None:
        for index in start.begun:
            topic_filter = start.subscriptions[index].topic_filter
            if (starts := self._watched.values.get(topic_filter)) is not None:
                starts.pop(start, None)
                if not starts:
                    self._watched.remove(topic_filter)

    def outdated_by(self, topic: bytes) -> Iterator[tuple[Start, Subscription]]:
        """Yield the unfinished subscriptions whose pages have passed a topic."""
        for topic_filter in self._watched.match(topic):
            for start, index in self._watched.values[topic_filter].items():
                if index not in start.unsent or topic < start.unsent[index]:
                    yield start, start.subscriptions[index]
