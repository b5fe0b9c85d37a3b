"""Decides where a message move task sends each message, and how fast."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from logcluster.core.catalog.cloud_entries import CloudEntry, StoredMove
from logcluster.core.cloud.records import Headers, redriven
from logcluster.model.abbreviation import abbreviated
from logcluster.model.cloud.queues import MoveTask
from logcluster.model.header_names import MESSAGE_ID_HEADER
from logcluster.model.ids import TopicId
from logcluster.model.limits import MIB
from logcluster.model.routing.messages import Message

BATCH_COUNT_MAX: Final = 500
SHIPMENT_SIZE_BYTES_MAX: Final = 2 * MIB
"""A larger message is appended alone."""
_DEDUPLICATION_ID_SIZE_BYTES_MAX: Final = 128
_HEADER_OVERHEAD_BYTES: Final = 10


class Letter(NamedTuple):
    """A record of the source."""

    offset: int
    key: bytes | None
    value: bytes | None
    headers: Headers


class Shipment(NamedTuple):
    """Consecutive messages for one queue."""

    destination: CloudEntry
    messages: list[Message]


class Plan(NamedTuple):
    """The shipments for the first letters of a batch. `obstacle` says why the next letter cannot be moved."""

    shipments: list[Shipment]
    obstacle: str = ""


def handle_of(source: str, unique_id: bytes) -> str:
    """A handle names its source, whose entry has the task."""
    return f"{unique_id.hex()}.{source}"


def source_of(handle: str) -> str:
    return handle.partition(".")[2]


def batch_count(task: MoveTask, moved_count: int) -> int:
    """The number of messages to lease next: at most those of one second."""
    return max(1, min(BATCH_COUNT_MAX, task.total_count - moved_count, task.rate_max or BATCH_COUNT_MAX))


def duration_ms(task: MoveTask, count: int) -> int:
    """The time that the rate limit requires for so many messages."""
    return 0 if task.rate_max is None else -(-1000 * count // task.rate_max)


def plan(move: StoredMove, source_id: TopicId, letters: Iterable[Letter], queues: Mapping[str, CloudEntry]) -> Plan:
    """Plan a batch in order. It stops at a letter that cannot be moved, which later ones of its group must not pass."""
    shipments: list[Shipment] = []
    size_bytes = 0
    for letter in letters:
        origin, message = redriven(letter.key, letter.value, letter.headers)
        name = move.task.destination or origin
        if name is None:
            return Plan(shipments, "A message does not say which queue it came from. Give the task a destination.")
        destination = queues.get(name)
        if destination is None or not _may_receive(move, destination):
            return Plan(shipments, _refusal(move.task, name))
        message_id = _message_id(source_id, letter, is_fifo=destination.attributes.is_fifo)
        message = message._replace(headers=[*message.headers, (MESSAGE_ID_HEADER, message_id)])
        size_bytes += (added_bytes := _size_of(message))
        if not shipments or shipments[-1].destination is not destination or size_bytes > SHIPMENT_SIZE_BYTES_MAX:
            shipments.append(Shipment(destination, []))
            size_bytes = added_bytes
        shipments[-1].messages.append(message)
    return Plan(shipments)


def _may_receive(move: StoredMove, queue: CloudEntry) -> bool:
    """Any writer of the source may have made up the header that names a message's origin."""
    task = move.task
    return queue.id in move.destination_ids and (
        task.destination is not None or queue.attributes.redrives_to(task.source)
    )


def _refusal(task: MoveTask, name: str) -> str:
    """It does not tell whether the queue exists, which may be hidden from the reader."""
    if task.destination is not None:
        return f"The destination {name} has been deleted."
    return (
        f"A message came from {abbreviated(name)!a}, which does not exist, does not use {task.source} as its "
        "dead-letter queue, or may not be written to by the user who started the task. Correct this, or "
        "delete the message, or start a task with a DestinationArn."
    )


def _message_id(source_id: TopicId, letter: Letter, *, is_fifo: bool) -> bytes:
    """The same for every attempt, and unlike the IDs of SQS clients."""
    return b"move %b %d %b" % (source_id.hex().encode(), letter.offset, shown_id(letter.headers) if is_fifo else b"")


def shown_id(headers: Headers) -> bytes:
    """Return the de-duplication ID that a receiver sees, which is the part of the message ID after the last space."""
    return (dict(headers).get(MESSAGE_ID_HEADER) or b"").rpartition(b" ")[2][:_DEDUPLICATION_ID_SIZE_BYTES_MAX]


def _size_of(message: Message) -> int:
    headers = sum(len(name.encode()) + len(value or b"") + _HEADER_OVERHEAD_BYTES for name, value in message.headers)
    return len(message.key or b"") + len(message.value) + headers
