"""Checks that restored AMQP queues have somewhere to send their dead letters. Overdue ones are sent at once."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress

from logcluster.apps.routing.entries import EntryKey, alternate_of, ends_of, key_of
from logcluster.client.admin.routing import RoutingAdmin
from logcluster.core.catalog.matchers import DirectMatcher, Matcher, TopicMatcher
from logcluster.core.catalog.validation import predeclared
from logcluster.model.errors import BackupRefused, UnsupportedVersion
from logcluster.model.routing.entries import Binding, Definitions, NamedQueue


async def check_letter_routes(
    routing: RoutingAdmin, saved: Definitions, restored: Definitions, filled_topics: Collection[str]
) -> list[str]:
    """Return a warning for each restored queue whose dead letters would miss a queue of the backup, or all queues.

    Raises:
        BackupRefused: such a queue has records, and the backup has the queues that its dead letters went to.
    """
    queues = [queue for queue in restored.queues if _first_hop(queue)]
    if not queues:
        return []
    warnings: list[str] = []
    with suppress(UnsupportedVersion):
        present = await routing.definitions()
        routes, saved_routes = LetterRoutes(restored, present), LetterRoutes(saved)
        existing = {queue.topic for queue in (*restored.queues, *present.queues)}
        for queue in queues:
            reached, lacking = routes.receivers(queue), saved_routes.receivers(queue)
            if reached and not (lacking := [topic for topic in lacking if topic not in existing]):
                continue
            lack = f"does not lead to {', '.join(lacking)}" if reached else "leads to no queue"
            problem = (
                f"AMQP {key_of(queue)} drops expired and rejected messages, because its dead-letter exchange "
                f"{queue.options.dead_letter_exchange!r} {lack} in this cluster"
            )
            if lacking and queue.topic in filled_topics and not present.is_partial:
                options = " ".join(f"--topic {topic}" for topic in lacking)
                raise BackupRefused(
                    f"nothing was restored: {problem}",
                    hint=f"add `{options}`, or first declare the exchange as in the backup, and bind its queue",
                )
            warnings.append(problem)
    return warnings


def _first_hop(queue: NamedQueue) -> EntryKey | None:
    """None if the queue has no dead-letter exchange, or each message names its own destination."""
    exchange, key = queue.options.dead_letter_exchange, queue.options.dead_letter_routing_key
    if exchange:
        return EntryKey("exchange", queue.virtual_host, exchange)
    return None if exchange is None or key is None else EntryKey("queue", queue.virtual_host, key)


class LetterRoutes:
    """Where dead letters can go by the union of some definitions. The last version of an exchange counts."""

    def __init__(self, *definitions: Definitions) -> None:
        self._topics = {key_of(queue): queue.topic for some in definitions for queue in some.queues}
        self._exchanges = {key_of(exchange): exchange for some in definitions for exchange in some.exchanges}
        self._bindings: dict[EntryKey, list[Binding]] = {}
        self._matchers: dict[EntryKey, Matcher] = {}
        for number, binding in enumerate(binding for some in definitions for binding in some.bindings):
            source = ends_of(binding)[0]
            self._bindings.setdefault(source, []).append(binding)
            exchange = self._exchanges.get(source) or predeclared(binding.virtual_host, binding.source)
            if exchange is not None and exchange.type in ("direct", "topic"):
                new = DirectMatcher() if exchange.type == "direct" else TopicMatcher()
                self._matchers.setdefault(source, new).add(b"%d" % number, binding)

    def receivers(self, queue: NamedQueue) -> list[str]:
        """The topics of the queues that a queue's dead letters can reach."""
        reached: set[EntryKey] = set()
        hops = set() if (first := _first_hop(queue)) is None else {first}
        while hops:
            reached |= hops
            hops = {
                one for hop in hops for one in self._next_hops(hop, queue.options.dead_letter_routing_key)
            } - reached
        return sorted(self._topics[key] for key in reached if key in self._topics)

    def _next_hops(self, source: EntryKey, routing_key: str | None) -> Iterator[EntryKey]:
        bindings: Iterable[Binding] = self._bindings.get(source, ())
        if routing_key is not None and source in self._matchers:
            bindings = self._matchers[source].match([routing_key], dict)
        yield from (ends_of(binding)[1] for binding in bindings)
        exchange = self._exchanges.get(source)
        if exchange is not None and (alternate := alternate_of(exchange)) is not None:
            yield alternate
