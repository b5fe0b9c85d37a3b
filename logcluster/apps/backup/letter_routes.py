"""Checks that restored AMQP queues have somewhere to send their dead letters. Overdue ones are sent at once."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace

from logcluster.apps.backup.state import sections
from logcluster.apps.routing.entries import alternate_of, entries_of, key_of
from logcluster.client.admin.routing import RoutingAdmin
from logcluster.core.catalog.validation import matching_type
from logcluster.core.catalog.view import RoutingView
from logcluster.core.coordinators.queues.queue_state import queue_of
from logcluster.core.coordinators.queues.records import HistoryRecord
from logcluster.model.errors import BackupRefused
from logcluster.model.ids import TopicId
from logcluster.model.routing.entries import (
    CONSISTENT_HASH,
    Binding,
    Definitions,
    Exchange,
    NamedQueue,
    resource_name,
)
from logcluster.model.routing.holding import (
    all_queues,
    holding_queues,
    is_holding,
    queue_topics,
)
from logcluster.model.routing.letter_paths import queues_on
from logcluster.wire.queue_records import QueueRecordCodec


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
    present = await routing.definitions()
    routes, saved_routes = LetterRoutes(restored, present), LetterRoutes(saved)
    existing = {queue.topic for queue in (*restored.queues, *present.queues)}
    for queue in queues:
        reached, lacking = routes.receivers(queue), saved_routes.receivers(queue)
        if reached and not (lacking := [topic for topic in lacking if topic not in existing]):
            continue
        lack = f"does not lead to {', '.join(lacking)}" if reached else "leads to no queue"
        problem = (
            f"AMQP {key_of(queue)} cannot route its expired and rejected messages, because its dead-letter exchange "
            f"{queue.options.dead_letter_exchange!r} {lack} in this cluster"
        )
        if is_holding(queue.name):
            problem = (
                f"exchange {queue.options.dead_letter_exchange!r} cannot route its delayed messages, because it {lack}"
            )
        # ablation restore-needs-letter-route: False
        if lacking and queue.topic in filled_topics and not present.is_partial:
            raise BackupRefused(f"nothing was restored: {problem}", hint=_remedy(lacking, restored))
        warnings.append(problem)
    return warnings


async def check_owed_letters(
    routing: RoutingAdmin, read_section: sections.ReadSection, saved: Definitions, restored: Definitions
) -> list[str]:
    """Return a warning for each restored queue that owes dead letters to a queue that would not exist.

    Raises:
        BackupRefused: the backup has such a receiving queue.
    """
    warnings: list[str] = []
    present = await routing.definitions(with_bindings=False)
    for source, lacking in (await missing_targets(read_section, restored, present)).items():
        problem = f"{source} owes dead letters to {', '.join(sorted(lacking))}, which this cluster lacks"
        if (saved_lacking := lacking & queue_topics(saved)) and not present.is_partial:
            options = " ".join(f"--topic {topic}" for topic in sorted(saved_lacking))
            raise BackupRefused(
                f"nothing was restored: {problem}", hint=f"add `{options}`, or first declare the receiving queues"
            )
        warnings.append(problem)
    return warnings


async def missing_targets(
    read_section: sections.ReadSection, copied: Definitions, present: Definitions
) -> dict[str, set[str]]:
    """By topic, the queues that are neither copied nor present, although a copied queue owes them dead letters.

    The bindings do not show these routes, because a letter keeps the targets that it had when it was routed.
    """
    hosts = {queue.topic: queue.virtual_host for queue in all_queues(copied)}
    if not hosts:
        return {}
    existing = queue_topics(copied) | queue_topics(present)
    missing: dict[str, set[str]] = {}
    async for record in sections.read_records(read_section, sections.QUEUES, QueueRecordCodec()):
        if isinstance(record, HistoryRecord) and record.value and (source := queue_of(record.queue).group) in hosts:
            targets = {resource_name(hosts[source], queues_on(path)[-1]) for path in record.value.owed_to}
            for topic in targets - existing:
                missing.setdefault(source, set()).add(topic)
    return missing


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
