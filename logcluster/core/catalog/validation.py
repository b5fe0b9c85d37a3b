"""Validates the names and arguments of entries. Every function raises `PreconditionFailed` or `ReservedName`."""

from __future__ import annotations

from collections.abc import Mapping
from decimal import Decimal
from typing import Final, cast, get_args

from logcluster.core.catalog.cloud_entries import CloudEntry
from logcluster.model.errors import PreconditionFailed, ReservedName
from logcluster.model.json_limits import json_excess
from logcluster.model.limits import TOPIC_NAME_LENGTH_MAX
from logcluster.model.routing.entries import (
    CONSISTENT_HASH,
    DEFAULT_EXCHANGE,
    DELAYED_MESSAGE,
    DELAYED_TYPE,
    NO_OPTIONS,
    RESERVED_PREFIX,
    Binding,
    Exchange,
    ExchangeType,
    FieldValue,
    NamedQueue,
    Overflow,
    QueueOptions,
    Table,
)
from logcluster.model.routing.holding import (
    HOLDING_SUFFIX,
    holding_topic,
    is_holding,
)
from logcluster.model.routing.table_json import table_from_json, table_to_json

NAME_SIZE_BYTES_MAX: Final = 255
ARGUMENTS_SIZE_BYTES_MAX: Final = 16 * 1024
"""The limit for one entry's arguments, as JSON."""
ARGUMENTS_DEPTH_MAX: Final = 16
ARGUMENTS_VALUES_MAX: Final = ARGUMENTS_SIZE_BYTES_MAX // 2
"""More values cannot fit, so they are refused before they are decoded."""
DURATION_MS_MAX: Final = 315_360_000_000
"""Ten years, as in RabbitMQ."""
INT64_MAX: Final = 2**63 - 1

ALTERNATE_EXCHANGE: Final = "alternate-exchange"
HASH_HEADER: Final = "hash-header"
HASH_PROPERTY: Final = "hash-property"
UNDEFINED_QUEUE_TYPE: Final = "undefined"
"""Appears in definitions that RabbitMQ exports, and means classic."""
MATCH_MODES: Final = ("all", "any", "all-with-x", "any-with-x")
PREDECLARED: Final[Mapping[str, ExchangeType]] = {
    DEFAULT_EXCHANGE: "direct",
    "amq.direct": "direct",
    "amq.fanout": "fanout",
    "amq.headers": "headers",
    "amq.match": "headers",
    "amq.topic": "topic",
}
_MATCHING_TYPES: Final = tuple(kind for kind in get_args(ExchangeType) if kind != DELAYED_MESSAGE)
UNSUPPORTED_ARGUMENTS: Final = frozenset(
    {
        "x-max-age",
        "x-message-deduplication",
        "x-stream-filter-size-bytes",
        "x-stream-max-segment-size-bytes",
    }
)
"""Arguments that change what RabbitMQ or one of its plugins does. Ignoring them would mislead the application."""
_HINT: Final = "correct the name or the argument, and try again"


def describe(entry: Exchange | NamedQueue) -> str:
    """Name an entry as RabbitMQ's errors do, because some clients match their text."""
    if isinstance(entry, CloudEntry):
        return f"queue '{entry.name}'"
    return describe_name("exchange" if isinstance(entry, Exchange) else "queue", entry.virtual_host, entry.name)


def describe_name(kind: str, virtual_host: str, name: str) -> str:
    return f"{kind} '{name}' in vhost '{virtual_host}'"


def predeclared(virtual_host: str, name: str) -> Exchange | None:
    """Return the exchange of this name that every virtual host has, if there is one."""
    kind = PREDECLARED.get(name)
    return None if kind is None else Exchange(virtual_host=virtual_host, name=name, type=kind)


def check_name(what: str, name: str, *, may_be_empty: bool = False) -> None:
    """Check that a name is UTF-8 text of at most `NAME_SIZE_BYTES_MAX` bytes."""
    try:
        size_bytes = len(name.encode())
    except UnicodeEncodeError:
        raise PreconditionFailed(f"the {what} {name!a} is not valid UTF-8", hint=_HINT) from None
    if size_bytes > NAME_SIZE_BYTES_MAX:
        raise PreconditionFailed(f"the {what} has {size_bytes} bytes; the limit is {NAME_SIZE_BYTES_MAX}", hint=_HINT)
    if not name and not may_be_empty:
        raise PreconditionFailed(f"the {what} must not be empty", hint=_HINT)


def check_exchange_name(virtual_host: str, name: str) -> None:
    check_name("virtual host name", virtual_host)
    if name == DEFAULT_EXCHANGE:
        raise ReservedName("operation not permitted on the default exchange")
    check_name("exchange name", name)


def check_exchange(exchange: Exchange) -> None:
    """Check a declaration. A predeclared exchange may be declared again."""
    check_exchange_name(exchange.virtual_host, exchange.name)
    if exchange.name.startswith(RESERVED_PREFIX) and exchange.name not in PREDECLARED:
        raise ReservedName(f"exchange name '{exchange.name}' contains reserved prefix '{RESERVED_PREFIX}*'")
    if exchange.type not in get_args(ExchangeType):
        raise PreconditionFailed(f"unknown exchange type {exchange.type!r}", hint=_HINT)
    _check_arguments(exchange)
    arguments = _Arguments(exchange, exchange.arguments)
    arguments.name(ALTERNATE_EXCHANGE)
    _check_not_holding(exchange)
    if exchange.type == DELAYED_MESSAGE:
        if arguments.choice(DELAYED_TYPE, _MATCHING_TYPES) is None:
            raise arguments.invalid(DELAYED_TYPE, f"it is required, and must be {' or '.join(_MATCHING_TYPES)}")
        if len(holding_topic(exchange)) > TOPIC_NAME_LENGTH_MAX:
            raise PreconditionFailed("the name is too long for a delayed-message exchange", hint=_HINT)
    if matching_type(exchange) == CONSISTENT_HASH:
        hashed_property = arguments.choice(HASH_PROPERTY, ("correlation_id", "message_id", "timestamp"))
        if arguments.name(HASH_HEADER) is not None and hashed_property is not None:
            raise arguments.invalid(HASH_HEADER, f"it cannot be combined with {HASH_PROPERTY}")


def matching_type(exchange: Exchange) -> ExchangeType:
    """Return the type by which a valid exchange matches its bindings."""
    return cast(ExchangeType, exchange.arguments[DELAYED_TYPE]) if exchange.type == DELAYED_MESSAGE else exchange.type


def _check_not_holding(entry: Exchange | NamedQueue) -> None:
    if is_holding("." + entry.name):
        raise ReservedName(f"the name of {describe(entry)} has the reserved suffix '{HOLDING_SUFFIX}'")


def check_binding(binding: Binding) -> None:
    check_exchange_name(binding.virtual_host, binding.source)
    if binding.destination_type == "exchange":
        check_exchange_name(binding.virtual_host, binding.destination)
    else:
        check_name("queue name", binding.destination)
    check_name("routing key", binding.routing_key, may_be_empty=True)
    _check_table(binding.arguments)


def weight_of(binding: Binding) -> int:
    """Return the weight of a binding to a consistent-hash exchange, or 0 if it is invalid."""
    digits = binding.routing_key.removeprefix("+")
    return int(digits) if digits.isascii() and digits.isdigit() else 0


def check_binding_to(source: Exchange, binding: Binding) -> None:
    """Check what the type of an exchange requires of its bindings."""
    if matching_type(source) == CONSISTENT_HASH and not weight_of(binding):
        raise PreconditionFailed(
            f"the binding key must be an integer greater than 0, not {binding.routing_key!r}",
            hint="the key is the binding's weight in a consistent-hash exchange; use 1 for equal shares",
        )
    mode = binding.arguments.get("x-match", "all")
    if matching_type(source) == "headers" and mode not in MATCH_MODES:
        raise PreconditionFailed(f"invalid x-match value {mode!r}; expected {', '.join(MATCH_MODES)}", hint=_HINT)


def queue_options(queue: NamedQueue) -> QueueOptions:
    """Check a declaration, and return the meaning of its arguments."""
    check_name("virtual host name", queue.virtual_host)
    check_name("queue name", queue.name)
    _check_not_holding(queue)
    _check_arguments(queue)
    return options_of(queue, queue.arguments)


def options_of(queue: NamedQueue, table: Table) -> QueueOptions:
    """Return the meaning of these arguments for a queue."""
    if not table:
        return NO_OPTIONS
    arguments = _Arguments(queue, table)
    if table.get("x-queue-type") != UNDEFINED_QUEUE_TYPE:
        arguments.choice("x-queue-type", ("classic", "quorum"))
    arguments.choice("x-dead-letter-strategy", ("at-most-once", "at-least-once"))
    delivery_limit = arguments.integer("x-delivery-limit", -INT64_MAX, INT64_MAX)
    options = QueueOptions(
        message_ttl_ms=arguments.integer("x-message-ttl", 0, DURATION_MS_MAX),
        expires_ms=arguments.integer("x-expires", 1, DURATION_MS_MAX),
        dead_letter_exchange=arguments.name("x-dead-letter-exchange"),
        dead_letter_routing_key=arguments.name("x-dead-letter-routing-key"),
        length_max=arguments.integer("x-max-length", 0, INT64_MAX),
        size_bytes_max=arguments.integer("x-max-length-bytes", 0, INT64_MAX),
        overflow=cast(Overflow, arguments.choice("x-overflow", get_args(Overflow)) or "drop-head"),
        priority_max=arguments.integer("x-max-priority", 0, 255) or 0,
        is_single_active_consumer=arguments.flag("x-single-active-consumer"),
        delivery_limit=None if delivery_limit is None or delivery_limit < 0 else delivery_limit,
        consumer_timeout_ms=arguments.integer("x-consumer-timeout", 0, INT64_MAX),
    )
    if options.dead_letter_routing_key is not None and options.dead_letter_exchange is None:
        raise arguments.invalid("x-dead-letter-routing-key", "it requires x-dead-letter-exchange")
    return options


def _check_arguments(entry: Exchange | NamedQueue) -> None:
    _check_table(entry.arguments)
    if keys := UNSUPPORTED_ARGUMENTS.intersection(entry.arguments):
        raise _Arguments(entry, {}).invalid(min(keys), "this broker does not support it")


class _Arguments:
    """Reads the arguments of one entry. An absent argument is None."""

    def __init__(self, entry: Exchange | NamedQueue, table: Table) -> None:
        self._entry = entry
        self._table = table

    def invalid(self, key: str, reason: str) -> PreconditionFailed:
        return PreconditionFailed(f"invalid arg '{key}' for {describe(self._entry)}: {reason}", hint=_HINT)

    def integer(self, key: str, minimum: int, maximum: int) -> int | None:
        if key not in self._table:
            return None
        value = self._table[key]
        if not isinstance(value, int) or isinstance(value, bool) or not minimum <= value <= maximum:
            raise self.invalid(key, f"expected an integer from {minimum} to {maximum}, not {value!r}")
        return value

    def name(self, key: str) -> str | None:
        if key not in self._table:
            return None
        value = self._table[key]
        if not isinstance(value, str):
            raise self.invalid(key, f"expected a string, not {value!r}")
        check_name(f"value of {key}", value, may_be_empty=True)
        return value

    def choice(self, key: str, choices: tuple[str, ...]) -> str | None:
        value = self.name(key)
        if value is not None and value not in choices:
            raise self.invalid(key, f"expected {' or '.join(choices)}, not {value!r}")
        return value

    def flag(self, key: str) -> bool:
        value = self._table.get(key, False)
        if not isinstance(value, bool):
            raise self.invalid(key, f"expected a boolean, not {value!r}")
        return value


def arguments_from_json(text: str, *, size_bytes_max: int = ARGUMENTS_SIZE_BYTES_MAX) -> dict[str, FieldValue]:
    """As `table_from_json`, but without parsing what cannot be valid. The exact limits apply to the parsed table."""
    # A tag can double the depth.
    if excess := json_excess(text, values_max=size_bytes_max // 2, depth_max=2 * ARGUMENTS_DEPTH_MAX + 1):
        raise PreconditionFailed(
            f"the arguments have {excess}; the limit is {size_bytes_max} bytes as JSON, "
            f"nested at most {ARGUMENTS_DEPTH_MAX} deep",
            hint=_HINT,
        )
    return table_from_json(text)


def _check_table(table: Table) -> None:
    if not table:
        return
    _check_value(dict(table), 0)
    size_bytes = len(table_to_json(table))
    if size_bytes > ARGUMENTS_SIZE_BYTES_MAX:
        raise PreconditionFailed(
            f"the arguments have {size_bytes} bytes as JSON; the limit is {ARGUMENTS_SIZE_BYTES_MAX}", hint=_HINT
        )


def _check_value(value: FieldValue, depth: int) -> None:
    if isinstance(value, dict | list):
        if depth == ARGUMENTS_DEPTH_MAX:
            raise PreconditionFailed(f"the arguments are nested more than {ARGUMENTS_DEPTH_MAX} deep", hint=_HINT)
        for item in value.values() if isinstance(value, dict) else value:
            _check_value(item, depth + 1)
    elif isinstance(value, Decimal) and not value.is_finite():
        raise PreconditionFailed(f"the decimal {value} in the arguments is not finite", hint=_HINT)
    elif isinstance(value, int) and not -(2**63) <= value < 2**64:
        raise PreconditionFailed("an integer in the arguments has more than 64 bits", hint=_HINT)
