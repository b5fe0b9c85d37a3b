"""Tells the retained messages that a bridge repeats after connecting from its new ones.

mosquitto sends its state, its SUBSCRIBE and UNSUBSCRIBE packets, and then what it has queued and all its retained
messages, in any order and without a mark. Some builds have also queued a copy of them at every attempt to connect.
Packet IDs are consecutive, so those before the state's belong to queued messages.

A payload that differs from the cluster's may be new, so with QoS 1 or 2 it is always published.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from hashlib import blake2b
from typing import Final

from logcluster.core.mqtt.messages import Publication
from logcluster.core.mqtt.topics import is_bridge_state
from logcluster.protocols.mqtt.core.outgoing import PACKET_ID_MAX

TOPIC_BYTES: Final = 240
DIGEST_BYTES: Final = 100
GAP_MAX: Final = 8_192
"""The packet IDs that a bridge may skip between new messages, for example for its filters."""


def digest(data: bytes) -> int:
    return int.from_bytes(blake2b(data, digest_size=8).digest())


@dataclass(slots=True)
class _Topic:
    """`value` is the digest of the cluster's payload, and `sent` that of the last one from the bridge."""

    value: int | None = None
    sent: int | None = None
    is_replayed: bool = False
    had_queued_copy: bool = False
    is_superseded: bool = False


class Replay:
    """The beginning of one connection.

    Args:
        reserve: charges for memory, and returns whether there was room. Unknown topics are taken as they come.

    Attributes:
        is_active: set by each message that may belong to the replay or precede it.
        overruled: the topics for which subscribers have last got a payload that is not the retained one.
    """

    def __init__(self, reserve: Callable[[int], bool]) -> None:
        self.is_active = False
        self.overruled: dict[bytes, None] = {}
        self._reserve = reserve
        self._topics: dict[bytes, _Topic] = {}
        self._changed: set[int] = set()
        self._state_id = self._position = 0

    def _topic(self, name: bytes) -> _Topic | None:
        if name not in self._topics and self._reserve(TOPIC_BYTES + len(name)):
            self._topics[name] = _Topic()
        return self._topics.get(name)

    def add_value(self, name: bytes, payload: bytes) -> bool:
        """Note a retained message of the cluster, and return whether there was room."""
        if (topic := self._topic(name)) is not None and topic.value is None:
            topic.value = digest(payload)
        return topic is not None

    def add_changes(self, digests: Iterable[int]) -> None:
        """Note the topics with a change that the bridge did not have when it connected."""
        self._changed.update(one for one in digests if one not in self._changed and self._reserve(DIGEST_BYTES))

    def supersede(self, name: bytes) -> None:
        """Note that the bridge is being sent a newer value."""
        if (topic := self._topics.get(name)) is not None:
            topic.is_superseded = True

    def is_missing(self, name: bytes) -> bool:
        """Whether the bridge has neither sent a value for a topic nor is about to get one."""
        return self._topics[name].sent is None and digest(name) not in self._changed

    def judge(self, publication: Publication, packet_id: int) -> Publication | None:
        """Return what to publish: nothing for an echo, and without the retain flag what must not replace a value."""
        name = publication.topic
        if is_bridge_state(name):
            self._state_id = self._state_id or packet_id
            return publication
        is_queued = publication.qos > 0 and self._is_queued(packet_id)
        self.is_active |= is_queued
        if not publication.retain:
            return publication
        is_changed, unretained = digest(name) in self._changed, publication._replace(retain=False)
        if (topic := self._topic(name)) is None:
            return unretained if is_changed else publication
        value = digest(publication.payload)
        is_repeated, topic.sent = value == topic.sent, value
        if not is_queued and (topic.is_replayed or not publication.payload):
            topic.is_replayed = True
            if is_changed and is_repeated and value != topic.value:  # overlapping filters have a replay each
                return None
        else:
            is_overtaken, self.is_active = topic.is_replayed, True
            topic.is_replayed |= not is_queued
            if publication.payload and (is_repeated or value == topic.value):
                # Only one attempt to connect is certain. Further copies may come from a device that repeats itself.
                is_in_doubt = is_queued and topic.had_queued_copy
                topic.had_queued_copy |= is_queued
                if is_in_doubt and (value != topic.value or topic.is_superseded):
                    self.overruled[name] = None
                return unretained if is_in_doubt else None
            if (is_changed or is_overtaken) and not publication.qos:  # QoS 0 is never queued
                return None
            if is_changed or is_overtaken:
                self.overruled[name] = None
                return unretained
        topic.value = value
        self.overruled.pop(name, None)
        return publication

    def _is_queued(self, packet_id: int) -> bool:
        if not self._state_id:
            return False
        # Queued and new messages can alternate, and a new one can overtake a whole replay.
        position = (packet_id - self._state_id) % PACKET_ID_MAX
        if position > max(self._position, min(len(self._topics), PACKET_ID_MAX // 4)) + GAP_MAX:
            return True
        self._position = max(self._position, position)
        return False
