"""The operations that a listener sends to a session shard, and the events that it receives.

They are MessagePack arrays, because they embed the shard's stored records and there can be several for each message.
A `handle` identifies a connection, or its membership of a shared subscription, among those of a listener's process.
An operation with a `number` gets a `Response`, and is repeated on the next link until it has one.
"""

from __future__ import annotations

from typing import Final, TypeAlias

import msgspec

from logcluster.core.mqtt.records import LogMessage
from logcluster.core.mqtt.requests import Subscription
from logcluster.core.relay.outbox import Identity


class _Item(msgspec.Struct, array_like=True, gc=False):
    handle: int


class Connect(_Item, tag=1):
    """Start or take over a session."""

    number: int
    client_id: str
    principal: str
    clean_start: bool
    expiry_s: int
    window: int
    will: LogMessage | None
    will_delay_s: int
    producer: Identity
    will_author: str


class Resume(_Item, tag=2):
    """Continue a connection on a new link."""

    client_id: str
    window: int
    received_end: int


class Disconnect(_Item, tag=3):
    """End a connection. It needs no `Resume`. `is_in_doubt` says that one of its messages may yet be appended."""

    number: int
    client_id: str
    publishes_will: bool
    expiry_s: int | None
    is_in_doubt: bool
    is_outage: bool
    """The listener could not serve the client, which may be unable to come back in time."""


class Publish(_Item, tag=4):
    """A PUBLISH with QoS 2."""

    number: int
    packet_id: int
    message: LogMessage


class Release(_Item, tag=5):
    """A PUBREL."""

    number: int
    packet_id: int


class Subscribe(_Item, tag=6):
    """The valid and permitted filters of a SUBSCRIBE."""

    number: int
    subscriptions: list[Subscription]


class Unsubscribe(_Item, tag=7):
    """An UNSUBSCRIBE."""

    number: int
    topic_filters: list[bytes]


class Join(_Item, tag=8):
    """Read from a shared subscription, and create it if necessary. It is repeated on every link."""

    number: int
    topic_filter: bytes
    window: int
    principal: str
    packet_bytes_max: int = 0


class Leave(_Item, tag=9):
    """Stop reading from a shared subscription."""


class Settle(_Item, tag=10):
    """A `protocols.mqtt.core.outgoing.Report`."""

    received: list[int]
    finished: list[int]
    direct_bytes: int
    sent_bytes: int
    is_paused: bool
    denied_count: int = 0


class UseProducer(_Item, tag=11):
    """Store the producer epoch with which the connection will append."""

    number: int
    producer: Identity


class FindChanges(_Item, tag=12):
    """List the topics of the retained messages in the inbox, as digests in `codes`."""

    number: int


class Response(_Item, tag=1):
    """The result of an operation, which failed if `reason` is not 0.

    Attributes:
        codes: a reason code for each filter; for `Connect`, the Session Present flag.
        shared: for `Connect`, the session's shared subscriptions.
        topic_filters: for `Connect`, the filters of its other subscriptions.
    """

    number: int
    reason: int = 0
    message: str = ""
    codes: tuple[int, ...] = ()
    shared: tuple[Subscription, ...] = ()
    topic_filters: tuple[bytes, ...] = ()


class Deliver(_Item, tag=2):
    """Entries of an inbox; see `core.readers.Delivery`. An empty list asks the listener not to wait for SUBACK."""

    deliveries: list[tuple[int, bool, bytes | None]]


class End(_Item, tag=3):
    """The connection must be closed."""

    reason: int
    message: str


SessionRequest: TypeAlias = (
    Connect | Disconnect | Publish | Release | Subscribe | Unsubscribe | Join | UseProducer | FindChanges
)
Operation: TypeAlias = SessionRequest | Resume | Leave | Settle
Event: TypeAlias = Response | Deliver | End

encode_item: Final = msgspec.msgpack.Encoder().encode
decode_operations: Final = msgspec.msgpack.Decoder(list[Operation]).decode
decode_events: Final = msgspec.msgpack.Decoder(list[Event]).decode


def encode_frame(items: list[bytes]) -> bytes:
    """Join encoded items into an array."""
    return b"".join((b"\xdd", len(items).to_bytes(4), *items))
