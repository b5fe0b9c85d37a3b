"""The hidden queue of a delayed-message exchange.

Messages wait as scheduled records of its topic. When one arrives there, it expires at once, and is routed through the
exchange like a dead letter.
"""

from __future__ import annotations

from typing import Final

from logcluster.model.routing.entries import (
    DELAYED_MESSAGE,
    RESOURCE_PREFIXES,
    Definitions,
    Exchange,
    NamedQueue,
    QueueOptions,
    resource_name,
)

HOLDING_SUFFIX: Final = ".__logcluster_delayed"


def is_holding(queue_name: str) -> bool:
    """Whether this is the name of a holding queue."""
    return queue_name.endswith(HOLDING_SUFFIX)


def is_holding_topic(topic: str) -> bool:
    """Whether this is the name of a holding queue's topic or group."""
    return topic.endswith(HOLDING_SUFFIX) and topic.startswith(RESOURCE_PREFIXES)


def holding_topic(exchange: Exchange) -> str:
    """Return the topic for which the messages of a delayed-message exchange are scheduled."""
    return resource_name(exchange.virtual_host, exchange.name) + HOLDING_SUFFIX


def holding_name(exchange: Exchange) -> str:
    """Return the name of an exchange's holding queue."""
    return holding_topic(exchange).partition(".")[2]


def holding_queue(exchange: Exchange) -> NamedQueue:
    """Return the declaration of an exchange's holding queue."""
    return NamedQueue(
        virtual_host=exchange.virtual_host,
        name=holding_name(exchange),
        arguments={"x-message-ttl": 0, "x-dead-letter-exchange": exchange.name},
        options=QueueOptions(message_ttl_ms=0, dead_letter_exchange=exchange.name),
    )


def holding_queues(definitions: Definitions) -> list[NamedQueue]:
    """Return the holding queues that some definitions imply."""
    return [holding_queue(exchange) for exchange in definitions.exchanges if exchange.type == DELAYED_MESSAGE]


def all_queues(definitions: Definitions) -> list[NamedQueue]:
    """Return the declared queues and the holding queues."""
    return [*definitions.queues, *holding_queues(definitions)]


def queue_topics(definitions: Definitions) -> set[str]:
    """Return the topics of the declared queues and the holding queues."""
    return {queue.topic for queue in all_queues(definitions)}


def governing_resource(topic: str) -> str:
    """Return the name whose ACLs apply to a topic or group. For a holding queue, that is its exchange."""
    return topic.removesuffix(HOLDING_SUFFIX) if is_holding_topic(topic) else topic
