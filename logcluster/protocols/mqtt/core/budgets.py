"""What a shard's state costs, and the pools that it is charged to. The sizes approximate CPython's memory use."""

from __future__ import annotations

from collections.abc import Callable
from sys import maxsize
from typing import Final, NamedTuple

from logcluster.core.mqtt.reasons import mqtt_error
from logcluster.core.mqtt.records import LogMessage, SessionRecord
from logcluster.core.mqtt.topics import SHARE_PREFIX, has_wildcard
from logcluster.core.rights.pools import Account, Pool
from logcluster.model.errors import LimitExceeded

SESSION_BYTES: Final = 1_500
"""Includes an inbox, which must not be refused when a message arrives."""
SUBSCRIPTION_BYTES: Final = 260
WILDCARD_BYTES: Final = 300
MEMBER_BYTES: Final = 1_500
"""A shared subscription's reader, and its attachment in the listener."""
MESSAGE_BYTES: Final = 700
HEADER_BYTES: Final = 150
PACKET_ID_BYTES: Final = 200


class Limits(NamedTuple):
    """The settings of the same names, for one shard."""

    sessions_max: int
    subscriptions_max: int
    queued_messages_max: int
    queued_bytes_max: int

    def fill(self, count: int, size_bytes: int) -> float:
        """Return the fraction of an inbox that these messages take up."""
        return max(count / self.queued_messages_max, size_bytes / self.queued_bytes_max)


NO_LIMITS: Final = Limits(maxsize, maxsize, maxsize, maxsize)


class Budgets(NamedTuple):
    """A shard's accounts with the `mqtt_*` pools. `report` logs and counts a user's refusal by another limit."""

    sessions: Account
    qos2: Account
    deliveries: Account
    windows: Account
    queued: Account
    has_shares: Callable[[], bool]
    report: Callable[[str, str], None]

    def close(self) -> None:
        for account in (self.sessions, self.qos2, self.deliveries, self.windows, self.queued):
            account.close()


def check_room(pool: Pool | Account, user: str, size_bytes: int) -> None:
    """Like `Pool.check`, but raise `MqttError`."""
    try:
        pool.check(user, size_bytes)
    except LimitExceeded as error:
        raise mqtt_error(error) from None


def session_bytes(record: SessionRecord) -> int:
    return SESSION_BYTES + _text_bytes(record.client_id) + message_bytes(record.will)


def subscription_bytes(topic_filter: bytes) -> int:
    if topic_filter.startswith(SHARE_PREFIX):
        return SUBSCRIPTION_BYTES + MEMBER_BYTES + 2 * len(topic_filter)
    if has_wildcard(topic_filter):
        return SUBSCRIPTION_BYTES + WILDCARD_BYTES + 2 * len(topic_filter)
    return SUBSCRIPTION_BYTES + len(topic_filter)


def message_bytes(message: LogMessage | None) -> int:
    if message is None:
        return 0
    size_bytes = MESSAGE_BYTES + len(message.key) + len(message.value)
    for name, value in message.headers:
        size_bytes += HEADER_BYTES + _text_bytes(name) + len(value or b"")
    return size_bytes


def _text_bytes(text: str) -> int:
    # `getsizeof` changes when a string caches its UTF-8 form, and a release must equal its charge.
    return len(text) if text.isascii() else 8 * len(text)
