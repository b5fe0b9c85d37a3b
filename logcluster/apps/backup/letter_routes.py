"""Checks that restored AMQP queues have somewhere to send their dead letters. Overdue ones are sent at once."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace

from logcluster.apps.routing.entries import alternate_of, entries_of, key_of
from logcluster.client.admin.routing import RoutingAdmin
from logcluster.core.catalog.validation import matching_type
from logcluster.core.catalog.view import RoutingView
from logcluster.model.errors import BackupRefused, UnsupportedVersion
from logcluster.model.ids import TopicId
from logcluster.model.routing.entries import (
    CONSISTENT_HASH,
    Binding,
    Definitions,
    Exchange,
    NamedQueue,
)
from logcluster.model.routing.holding import (
    holding_queues,
    is_holding,
)


async def check_letter_routes(
    routing: RoutingAdmin, saved: Definitions, restored: Definitions, filled_topics: Collection[str]
) -> list[str]:
    """Return a warning for each restored queue whose dead letters would miss a queue of the backup, or all queues.

    Raises:
        BackupRefused: such a queue has records, and the backup has the queues that its dead letters went to.
    """
    queues = [queue for queue in restored.queues if _has_route(queue)]
    queues += [queue for queue in holding_queues(restored) if queue.topic in filled_topics]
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
            if is_holding(queue.name):
                problem = (
                    f"exchange {queue.options.dead_letter_exchange!r} drops its delayed messages, because it {lack}"
                )
            if lacking and queue.topic in filled_topics and not present.is_partial:
                raise BackupRefused(f"nothing was restored: {problem}", hint=_remedy(lacking, restored))
            warnings.append(problem)
    return warnings


def _remedy(lacking: list[str], restored: Definitions) -> str:
    selected = {queue.topic for queue in restored.queues}
    if options := " ".join(f"--topic {topic}" for topic in lacking if topic not in selected):
        return f"add `{options}`, or first declare the exchange as in the backup, and bind its queue"
    return "an exchange on that route differs from the one in the backup; delete it first"


def _has_route(queue: NamedQueue) -> bool:
    """False if the queue has no dead-letter exchange, or each message names its own destination."""
    exchange, key = queue.options.dead_letter_exchange, queue.options.dead_letter_routing_key
    return bool(exchange) or (exchange is not None and key is not None)


class LetterRoutes:
    """Where dead letters can go by the union of some definitions. The last version of an exchange counts."""

    def __init__(self, *definitions: Definitions) -> None:
        self._with_key = _PossibleRoutes(definitions, ("headers", CONSISTENT_HASH))
        self._without_key = _PossibleRoutes(definitions, ("headers", CONSISTENT_HASH, "direct", "topic"))

    def receivers(self, queue: NamedQueue) -> list[str]:
        """The topics of the queues that a queue's dead letters can reach."""
        key = queue.options.dead_letter_routing_key
        view = self._without_key if key is None else self._with_key
        exchange = view.exchange(queue.virtual_host, queue.options.dead_letter_exchange or "")
        if exchange is None or not _has_route(queue):
            return []
        return sorted(one.topic for one in view.route(exchange, [key or ""], dict))


class _PossibleRoutes(RoutingView):
    """The catalog's routing, except that an exchange whose choice depends on the message takes all its routes."""

    def __init__(self, definitions: Collection[Definitions], undecided_types: Collection[str]) -> None:
        super().__init__()
        self._undecided_types = undecided_types
        entries = {key_of(entry): entry for some in definitions for entry in entries_of(some)}
        for number, entry in enumerate(entries.values()):
            if isinstance(entry, NamedQueue):  # without a topic ID, it would count as pending
                self.add(b"%d" % number, replace(entry, topic_id=TopicId(bytes(16))))
            elif not isinstance(entry, str):
                self.add(b"%d" % number, entry)
            if (
                isinstance(entry, Exchange)
                and matching_type(entry) in undecided_types
                and (other := alternate_of(entry))
            ):
                binding = Binding(
                    virtual_host=entry.virtual_host,
                    source=entry.name,
                    destination=other.name,
                    destination_type="exchange",
                )
                if other.name:
                    self.add(b"alternate %d" % number, binding)

    def exchange(self, virtual_host: str, name: str) -> Exchange | None:
        found = super().exchange(virtual_host, name)
        return replace(found, type="fanout") if found and matching_type(found) in self._undecided_types else found
