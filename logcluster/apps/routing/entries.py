"""Treats all kinds of catalog entries alike. Pure."""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable
from typing import Literal, NamedTuple, TypeAlias

from logcluster.core.catalog.policies import policies_in_effect
from logcluster.model.routing.entries import (
    DEFAULT_VIRTUAL_HOST,
    DELAYED_MESSAGE,
    Binding,
    Definitions,
    Exchange,
    NamedQueue,
    Policy,
)
from logcluster.model.routing.holding import (
    holding_topic,
)
from logcluster.model.routing.table_json import table_to_json

CatalogEntry: TypeAlias = str | Exchange | NamedQueue | Binding | Policy
"""A string is the name of a virtual host."""
EntryKind: TypeAlias = Literal["vhost", "exchange", "queue", "binding", "policy", "operator_policy"]


class EntryKey(NamedTuple):
    """What identifies an entry. `name` is the source of a binding, and only bindings use the fields after it."""

    kind: EntryKind
    virtual_host: str
    name: str = ""
    destination_type: str = ""
    destination: str = ""
    routing_key: str = ""
    arguments_json: str = ""

    def __str__(self) -> str:
        if self.kind == "vhost":
            return f"virtual host {self.virtual_host!r}"
        text = f"{self.kind.replace('_', ' ')} {self.name!r}"
        if self.kind == "binding":
            text += f" -> {self.destination_type} {self.destination!r} with key {self.routing_key!r}"
            text += f" and arguments {self.arguments_json}" if self.arguments_json else ""
        return text + ("" if self.virtual_host == DEFAULT_VIRTUAL_HOST else f" in virtual host {self.virtual_host!r}")


def key_of(entry: CatalogEntry) -> EntryKey:
    if isinstance(entry, str):
        return EntryKey("vhost", entry)
    if isinstance(entry, Policy):
        return EntryKey("operator_policy" if entry.is_operator else "policy", entry.virtual_host, entry.name)
    if isinstance(entry, Binding):
        arguments = table_to_json(entry.arguments) if entry.arguments else ""
        return EntryKey(
            "binding",
            entry.virtual_host,
            entry.source,
            entry.destination_type,
            entry.destination,
            entry.routing_key,
            arguments,
        )
    return EntryKey("exchange" if isinstance(entry, Exchange) else "queue", entry.virtual_host, entry.name)


def ends_of(binding: Binding) -> tuple[EntryKey, EntryKey]:
    """Return the source and the destination."""
    host = binding.virtual_host
    return EntryKey("exchange", host, binding.source), EntryKey(binding.destination_type, host, binding.destination)


def arguments_digest(binding: Binding) -> str:
    """Stands for a binding's arguments in an address, for which they may be too long. Empty if there are none."""
    return hashlib.sha256(table_to_json(binding.arguments).encode()).hexdigest()[:16] if binding.arguments else ""


def entries_of(definitions: Definitions) -> list[CatalogEntry]:
    """Return the entries in an order in which they can be declared."""
    return [
        *definitions.virtual_hosts,
        *definitions.exchanges,
        *definitions.queues,
        *definitions.bindings,
        *definitions.policies,
    ]


def declarable(definitions: Definitions) -> Definitions:
    """Return sorted definitions without exclusive queues, which only a connection can declare."""
    queues = [one for one in definitions.queues if one.owner is None]
    kept = set(map(key_of, queues))
    bindings = [one for one in definitions.bindings if one.destination_type == "exchange" or ends_of(one)[1] in kept]
    return Definitions(
        virtual_hosts=tuple(sorted(definitions.virtual_hosts)),
        exchanges=tuple(sorted(definitions.exchanges, key=key_of)),
        queues=tuple(sorted(queues, key=key_of)),
        bindings=tuple(sorted(bindings, key=key_of)),
        policies=tuple(sorted(definitions.policies, key=key_of)),
    )


def alternate_of(exchange: Exchange) -> EntryKey | None:
    """Return the exchange that receives the messages which this one cannot route."""
    name = exchange.alternate
    return EntryKey("exchange", exchange.virtual_host, name) if isinstance(name, str) else None


def upstream_of(definitions: Definitions, queues: Iterable[EntryKey]) -> set[EntryKey]:
    """Return these queues, and every exchange from which a message can reach one of them."""
    sources: dict[EntryKey | None, list[EntryKey]] = {}
    for source, destination in map(ends_of, definitions.bindings):
        sources.setdefault(destination, []).append(source)
    for exchange in definitions.exchanges:
        sources.setdefault(alternate_of(exchange), []).append(key_of(exchange))
    found = list(queues)
    for key in found:
        found += sources.pop(key, ())
    return set(found)


def with_topics(definitions: Definitions, topics: Collection[str], *, with_all_exchanges: bool) -> Definitions:
    """Keep only the queues and delayed-message exchanges of these topics, and the bindings to them.

    Args:
        with_all_exchanges: Otherwise, only the exchanges that lead to those queues are kept, and their policies.
    """
    queues = tuple(queue for queue in definitions.queues if queue.topic in topics)
    delayed = [one for one in definitions.exchanges if one.type == DELAYED_MESSAGE and holding_topic(one) in topics]
    kept = upstream_of(definitions, [*map(key_of, queues), *map(key_of, delayed)])
    bindings = tuple(
        binding
        for binding in definitions.bindings
        if ends_of(binding)[1] in kept or (with_all_exchanges and binding.destination_type == "exchange")
    )
    exchanges = tuple(one for one in definitions.exchanges if with_all_exchanges or key_of(one) in kept)
    policies = definitions.policies
    hosts = {key.virtual_host for key in kept}
    return Definitions(
        virtual_hosts=tuple(host for host in definitions.virtual_hosts if with_all_exchanges or host in hosts),
        exchanges=exchanges,
        queues=queues,
        bindings=bindings,
        policies=policies if with_all_exchanges else policies_in_effect(policies, (*exchanges, *queues)),
    )
