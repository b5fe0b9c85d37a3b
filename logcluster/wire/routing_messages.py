"""Converts what `RoutingService` returns besides single entries: pages of definitions, counts and connections."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import fields
from itertools import chain
from typing import Any, Final

from logcluster.model.routing.entries import ConnectionDescription, Definitions, QueueCounts, QueueTotals
from logcluster.wire.gen.logcluster.v1 import routing_entries_pb2 as entries_pb, routing_pb2 as pb
from logcluster.wire.routing_entries import binding_to_proto, exchange_to_proto, policy_to_proto, queue_to_proto

PAGE_ENTRIES_MAX: Final = 1_000
PAGE_SIZE_BYTES: Final = 512 << 10
"""A page is closed at this size. Its last entry may take it further."""
QUEUES_PER_COUNT_MAX: Final = 1_000
_TOTALS_FIELDS: Final = tuple(field.name for field in fields(QueueTotals))
_CONNECTION_FIELDS: Final = tuple(field.name for field in fields(ConnectionDescription))


def definition_pages(definitions: Definitions) -> Iterator[entries_pb.RoutingDefinitions]:
    """Split definitions into at least one message, each of bounded size. They are converted as they are taken."""
    kinds: tuple[tuple[str, Callable[[Any], Any]], ...] = (
        ("virtual_hosts", str),
        ("exchanges", exchange_to_proto),
        ("queues", queue_to_proto),
        ("bindings", binding_to_proto),
        ("policies", policy_to_proto),
    )
    page, count, size_bytes = entries_pb.RoutingDefinitions(), 0, 0
    for kind, to_proto in kinds:
        for item in map(to_proto, getattr(definitions, kind)):
            if count == PAGE_ENTRIES_MAX or size_bytes >= PAGE_SIZE_BYTES:
                yield page
                page, count, size_bytes = entries_pb.RoutingDefinitions(), 0, 0
            getattr(page, kind).append(item)
            count += 1
            size_bytes += len(item) if isinstance(item, str) else item.ByteSize()
    yield page


def joined(pages: Iterable[Definitions]) -> Definitions:
    """Return the entries of all pages."""
    pages = list(pages)
    return Definitions(
        virtual_hosts=tuple(chain.from_iterable(page.virtual_hosts for page in pages)),
        exchanges=tuple(chain.from_iterable(page.exchanges for page in pages)),
        queues=tuple(chain.from_iterable(page.queues for page in pages)),
        bindings=tuple(chain.from_iterable(page.bindings for page in pages)),
        policies=tuple(chain.from_iterable(page.policies for page in pages)),
    )


def connection_to_proto(connection: ConnectionDescription) -> pb.ListenerConnection:
    values: dict[str, Any] = {name: _sendable(getattr(connection, name)) for name in _CONNECTION_FIELDS}
    return pb.ListenerConnection(**values)


def connection_from_proto(message: pb.ListenerConnection) -> ConnectionDescription:
    values: dict[str, Any] = {name: getattr(message, name) for name in _CONNECTION_FIELDS}
    values["queues"] = tuple(message.queues)
    return ConnectionDescription(**values)


def _sendable(value: object) -> object:
    """A client can name its connection with bytes that are not UTF-8, which must not break the whole list."""
    if isinstance(value, tuple):
        return [_sendable(item) for item in value]
    return value.encode(errors="backslashreplace").decode() if isinstance(value, str) else value


def counts_to_proto(counts: QueueCounts) -> pb.QueueCount:
    """Convert a queue's counts."""
    totals = counts.totals
    return pb.QueueCount(
        ready_count=counts.ready_count,
        unacknowledged_count=counts.unacknowledged_count,
        consumer_count=counts.consumer_count,
        totals=None if totals is None else pb.QueueTotals(**{name: getattr(totals, name) for name in _TOTALS_FIELDS}),
    )


def counts_from_proto(message: Any) -> QueueCounts:
    """Convert a `QueueCount`, or a leader's event with the same fields."""
    totals = {name: getattr(message.totals, name) for name in _TOTALS_FIELDS}
    return QueueCounts(
        ready_count=message.ready_count,
        unacknowledged_count=message.unacknowledged_count,
        consumer_count=message.consumer_count,
        totals=QueueTotals(**totals) if message.HasField("totals") else None,
    )
