"""Where bindings, alternate exchanges and dead-letter exchanges pass messages on to."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Protocol

from logcluster.core.catalog.records import Entry, is_marker
from logcluster.core.catalog.validation import ALTERNATE_EXCHANGE
from logcluster.model.routing.entries import ANY_QUEUE, DEFAULT_EXCHANGE, Binding, Exchange, NamedQueue, resource_name


class Graph(Protocol):
    """The entries of a view, or of the coordinator."""

    def entry(self, key: bytes, /) -> Entry | None: ...

    def exchange(self, virtual_host: str, name: str, /) -> Exchange | None: ...

    def queue(self, virtual_host: str, name: str, /) -> NamedQueue | None: ...

    def queues_in(self, virtual_host: str, /) -> Iterable[NamedQueue]: ...

    def bindings_from(self, exchange: Exchange, /) -> Iterable[Binding]: ...


def declared_ends(entry: Binding | Exchange | NamedQueue) -> tuple[str, ...]:
    """Return the resource names of the source and the destination, or nothing if the declaration passes nothing on."""
    arguments = entry.arguments
    if isinstance(entry, Binding):
        source, destination = entry.source, entry.destination
        if is_marker(entry):
            return source, destination
    elif isinstance(entry, Exchange) and isinstance(name := arguments.get(ALTERNATE_EXCHANGE), str):
        source, destination = entry.name, name or ANY_QUEUE
    elif isinstance(entry, NamedQueue) and isinstance(name := arguments.get("x-dead-letter-exchange"), str):
        key = arguments.get("x-dead-letter-routing-key")
        source, destination = entry.name, name or (key if isinstance(key, str) else ANY_QUEUE)
    else:
        return ()
    return resource_name(entry.virtual_host, source), resource_name(entry.virtual_host, destination)


def destination_of(graph: Graph, entry: Binding | Exchange | NamedQueue) -> NamedQueue | Exchange | None:
    """Return a binding's destination, an exchange's alternate, or the target of a queue's dead letters."""
    host = entry.virtual_host
    if isinstance(entry, Binding):
        if entry.destination_type == "queue":
            return graph.queue(host, entry.destination)
        return graph.exchange(host, entry.destination)
    if isinstance(entry, Exchange):
        return graph.exchange(host, entry.alternate) if entry.alternate else None
    name, key = entry.options.dead_letter_exchange, entry.options.dead_letter_routing_key
    if name == DEFAULT_EXCHANGE and key is not None:
        return graph.queue(host, key)
    return None if name is None else graph.exchange(host, name)
