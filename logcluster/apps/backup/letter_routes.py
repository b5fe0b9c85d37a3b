"""Checks that restored AMQP queues have somewhere to send their dead letters. Overdue ones are sent at once."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress

from logcluster.apps.routing.entries import EntryKey, ends_of, key_of
from logcluster.client.admin.routing import RoutingAdmin
from logcluster.core.catalog.matchers import DirectMatcher, TopicMatcher
from logcluster.core.catalog.validation import PREDECLARED
from logcluster.model.errors import BackupRefused, UnsupportedVersion
from logcluster.model.routing.entries import Binding, Definitions, NamedQueue


async def check_letter_routes(
    routing: RoutingAdmin, saved: Definitions, restored: Definitions, filled_topics: Collection[str]
) -> list[str]:
    """Return a warning for each restored queue whose dead letters would reach no queue.

    Raises:
        BackupRefused: such a queue has records, and the backup has the queues that its dead letters went to.
    """
    queues = [queue for queue in restored.queues if _first_hop(queue) and not _receivers(queue, restored)]
    if not queues:
        return []
    warnings: list[str] = []
    with suppress(UnsupportedVersion):
        present = await routing.definitions()
        for queue in queues:
            if _receivers(queue, restored, present):
                continue
            problem = (
                f"AMQP {key_of(queue)} drops expired and rejected messages, because its dead-letter exchange "
                f"{queue.options.dead_letter_exchange!r} leads to no queue in this cluster"
            )
            lacking = _receivers(queue, saved)
            if lacking and queue.topic in filled_topics and not present.is_partial:
                options = " ".join(f"--topic {topic}" for topic in lacking)
                raise BackupRefused(
                    f"nothing was restored: {problem}",
                    hint=f"add `{options}`, or first declare the exchange and its queue, and bind them",
                )
            warnings.append(problem)
    return warnings


def _first_hop(queue: NamedQueue) -> EntryKey | None:
    """None if the queue has no dead-letter exchange, or each message names its own destination."""
    exchange, key = queue.options.dead_letter_exchange, queue.options.dead_letter_routing_key
    if exchange:
        return EntryKey("exchange", queue.virtual_host, exchange)
    return None if exchange is None or key is None else EntryKey("queue", queue.virtual_host, key)


def _receivers(queue: NamedQueue, *definitions: Definitions) -> list[str]:
    """The topics of the queues that the dead letters can reach."""
    key = queue.options.dead_letter_routing_key
    exchanges = [one for some in definitions for one in some.exchanges if one.virtual_host == queue.virtual_host]
    types = {**PREDECLARED, **{one.name: one.type for one in exchanges}}
    edges = [
        ends_of(one) for some in definitions for one in some.bindings if _may_match(one, types.get(one.source), key)
    ]
    edges += [
        (key_of(one), EntryKey("exchange", one.virtual_host, alternate))
        for one in exchanges
        if isinstance(alternate := one.arguments.get("alternate-exchange"), str)
    ]
    reached = {_first_hop(queue)}
    while more := {destination for source, destination in edges if source in reached} - reached:
        reached |= more
    return sorted({one.topic for some in definitions for one in some.queues if key_of(one) in reached})


def _may_match(binding: Binding, exchange_type: str | None, routing_key: str | None) -> bool:
    if routing_key is None or exchange_type not in ("direct", "topic"):
        return True
    matcher = DirectMatcher() if exchange_type == "direct" else TopicMatcher()
    matcher.add(b"", binding)
    return binding in matcher.match([routing_key], dict)
