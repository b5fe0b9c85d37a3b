"""Compares a declaration with the existing entry. The errors have RabbitMQ's wording, which some clients match."""

from __future__ import annotations

from typing import Final

from logcluster.core.catalog.validation import ALTERNATE_EXCHANGE, HASH_HEADER, HASH_PROPERTY, describe
from logcluster.model.errors import PreconditionFailed, QueueLocked
from logcluster.model.routing.entries import DELAYED_TYPE, Exchange, FieldValue, NamedQueue, Owner

_QUEUE_ARGUMENTS: Final = (
    "x-expires",
    "x-message-ttl",
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-dead-letter-strategy",
    "x-max-length",
    "x-max-length-bytes",
    "x-max-priority",
    "x-overflow",
    "x-single-active-consumer",
    "x-delivery-limit",
)


def check_same_exchange(received: Exchange, current: Exchange) -> None:
    """Raises `PreconditionFailed` if the declaration differs in a flag, the type or the alternate exchange."""
    _check_property(current, "type", received.type, current.type)
    _check_property(current, "durable", received.is_durable, current.is_durable)
    _check_property(current, "auto_delete", received.is_auto_delete, current.is_auto_delete)
    _check_property(current, "internal", received.is_internal, current.is_internal)
    _check_argument(received, current, ALTERNATE_EXCHANGE)


def check_same_routing(received: Exchange, current: Exchange) -> None:
    """As `check_same_exchange`, but also compare the arguments that RabbitMQ ignores in a repeated declaration."""
    check_same_exchange(received, current)
    for key in (DELAYED_TYPE, HASH_HEADER, HASH_PROPERTY) if current.type.startswith("x-") else ():
        _check_argument(received, current, key)


def check_same_queue(received: NamedQueue, current: NamedQueue) -> None:
    """Check a repeated declaration.

    Raises:
        QueueLocked: the owners differ, or only one of the two is exclusive.
        PreconditionFailed: a flag or a known argument differs.
    """
    if received.owner != current.owner:
        raise _locked(current)
    if current.owner is None:
        _check_property(current, "durable", received.is_durable, current.is_durable)
    _check_property(current, "auto_delete", received.is_auto_delete, current.is_auto_delete)
    if received.arguments or current.arguments:
        for key in _QUEUE_ARGUMENTS:
            _check_argument(received, current, key)
        _check_property(current, "x-queue-type", queue_type_of(received), queue_type_of(current))


def check_access(queue: NamedQueue, owner: Owner | None) -> None:
    """Raises `QueueLocked` if the queue is exclusive to another connection. An operator has access to every queue."""
    if owner is not None and queue.owner is not None and queue.owner != owner:
        raise _locked(queue)


def _locked(queue: NamedQueue) -> QueueLocked:
    return QueueLocked(
        f"cannot obtain exclusive access to locked {describe(queue)}: it belongs to another connection, or its "
        "exclusive property differs from the original declaration"
    )


def _check_property(entry: Exchange | NamedQueue, name: str, received: FieldValue, current: FieldValue) -> None:
    if received != current:
        raise _inequivalent(entry, name, _quoted(received), _quoted(current))


def queue_type_of(queue: NamedQueue) -> str:
    return "quorum" if queue.arguments.get("x-queue-type") == "quorum" else "classic"


def _check_argument(received: Exchange | NamedQueue, current: Exchange | NamedQueue, key: str) -> None:
    new, old = received.arguments.get(key), current.arguments.get(key)
    if new != old:
        show = _typed if new is None or old is None else _quoted
        raise _inequivalent(current, key, show(new), show(old))


def _typed(value: FieldValue) -> str:
    kind = "longstr" if isinstance(value, str) else "bool" if isinstance(value, bool) else "signedint"
    return "none" if value is None else f"the value {_quoted(value)} of type '{kind}'"


def _quoted(value: FieldValue) -> str:
    return f"'{str(value).lower() if isinstance(value, bool) else value!s}'"


def _inequivalent(entry: Exchange | NamedQueue, name: str, received: str, current: str) -> PreconditionFailed:
    return PreconditionFailed(
        f"inequivalent arg '{name}' for {describe(entry)}: received {received} but current is {current}"
    )
