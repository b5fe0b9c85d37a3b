"""Dead letters that are messages of an AMQP or SQS queue: their history, and the copy that goes back. No I/O."""

from __future__ import annotations

from hashlib import blake2b
from typing import Final

from logcluster.client.records import ConsumerRecord
from logcluster.core.amqp.dead_letters import death_of, revived
from logcluster.core.amqp.messages import EXCHANGE_HEADER
from logcluster.core.cloud.moves import shown_id
from logcluster.core.cloud.records import redriven
from logcluster.model.cloud.queues import FIFO_SUFFIX, TOPIC_PREFIX
from logcluster.model.routing.entries import is_resource_name, sibling_resource_name
from logcluster.model.routing.messages import Message
from logcluster.record.dead_letters import (
    REDRIVE_COUNT_HEADER,
    LetterHistory,
    read_history,
    redrive_count,
    redriven_headers,
)

UNKNOWN_OFFSET: Final = -1
_REASONS: Final = {"maxlen": "overflow", "delivery_limit": "failed"}


def history_of(record: ConsumerRecord) -> LetterHistory:
    """Return the history of any message. Its `topic` and `group` are empty if it does not say where it came from."""
    if (history := read_history(record.headers)) is not None:
        return history
    origin = reason = ""
    if is_resource_name(record.topic) and (death := death_of(_message(record))) is not None:
        origin, reason = sibling_resource_name(record.topic, death.queue), _REASONS.get(death.reason, death.reason)
    return LetterHistory(origin, 0, UNKNOWN_OFFSET, 0, origin, reason, "", 0, 0, 0, record.timestamp_ms)


def key_of(record: ConsumerRecord) -> bytes | None:
    """Return the key with which any dead letter was published. A dead-letter exchange may have replaced it."""
    if is_resource_name(record.topic) and (death := death_of(_message(record))) is not None:
        return death.routing_key.encode()
    return record.key


def redrives_of(record: ConsumerRecord) -> int:
    """Return how often a message has been redriven."""
    death = None if read_history(record.headers) else death_of(_message(record))
    return redrive_count(record.headers) if death is None else death.redrive_count


def copy_of(record: ConsumerRecord, destination: str) -> Message:
    """Return the message as it was before it failed, with one more redrive."""
    if read_history(record.headers) is None and (message := revived(_message(record))) is not None:
        return message
    if not destination.startswith(TOPIC_PREFIX):
        return _message(record)._replace(headers=redriven_headers(record.headers))
    _, message = redriven(record.key, record.value, record.headers)
    return message._replace(headers=[*message.headers, (REDRIVE_COUNT_HEADER, b"%d" % (redrives_of(record) + 1))])


def route_of(record: ConsumerRecord, destination: str) -> str | None:
    """Return the name in ACLs of the exchange or queue to which the copy of an AMQP message claims to be published."""
    if not is_resource_name(destination):
        return None
    if read_history(record.headers):
        if (exchange := dict(record.headers).get(EXCHANGE_HEADER)) is None:
            return None
        resource = sibling_resource_name(destination, (exchange or record.key or b"").decode(errors="replace"))
        return None if resource == destination else resource
    death = death_of(_message(record))
    if death is None or (not death.exchange and death.routing_key == death.queue):
        return None  # without its key, it appears as published to its new queue, which is as good
    return sibling_resource_name(destination, death.exchange or death.routing_key)


def copy_id(topic_id: bytes, record: ConsumerRecord, destination: str) -> str:
    """Return a message ID that is the same in every attempt to redrive a message.

    A writer of the destination who could guess it could make the copy look like a duplicate.
    """
    digest = blake2b(b"%b %d %d " % (topic_id, record.offset, record.timestamp_ms), digest_size=16)
    digest.update(record.value or b"")
    shown = shown_id(record.headers) if is_fifo(destination) else b""
    return f"redrive {digest.hexdigest()} {shown.decode(errors='ignore')}"


def is_fifo(topic: str) -> bool:
    """Whether a topic has the name of a FIFO queue."""
    return topic.startswith(TOPIC_PREFIX) and topic.endswith(FIFO_SUFFIX)


def _message(record: ConsumerRecord) -> Message:
    return Message(record.key, record.value or b"", record.headers)
