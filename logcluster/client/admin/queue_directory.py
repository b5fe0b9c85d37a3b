"""The queues of all protocols, with their names. Performs no I/O."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from logcluster.client.admin.queue_descriptions import QueueListing
from logcluster.client.admin.routing import DefinitionListing
from logcluster.core.amqp.letter_queues import dead_letter_queues
from logcluster.model.cloud.queues import TOPIC_PREFIX
from logcluster.model.queue_names import QueueName, amqp_name, cloud_name, native_name


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueDirectory:
    """The result of `QueueAdmin.directory`. Each mapping is by group."""

    names: Mapping[str, QueueName] = field(default_factory=dict)
    """The queues that the caller may describe."""
    listings: Mapping[str, tuple[QueueListing, ...]] = field(default_factory=dict)
    """The topics and partitions of each queue. An exclusive AMQP queue has none."""
    dead_letter_queues: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """The groups of the queues in which an AMQP queue's dead letters can come to rest."""
    hidden_dead_letters: frozenset[str] = frozenset()
    """The AMQP queues whose dead letters may be in queues that are hidden from the caller."""
    amqp_error: str | None = None
    """Why the AMQP queues are unknown. Those that have been used then appear as native queues."""

    def name_of(self, group: str) -> QueueName:
        """Return the name of a group's queue. A group that is not listed has its own name.

        Args:
            group: The group name.
        """
        return self.names.get(group) or native_name(group)


def directory_of(
    listings: Iterable[QueueListing], amqp: DefinitionListing, amqp_error: str | None = None
) -> QueueDirectory:
    """Join the queues that have state with the AMQP queues, which have none until they are used."""
    by_group: dict[str, list[QueueListing]] = {}
    for listing in listings:
        by_group.setdefault(listing.group, []).append(listing)
    names = {
        group: cloud_name(group) if _is_cloud_queue(group, own) else native_name(group)
        for group, own in by_group.items()
    }
    for queue in amqp.queues:
        names[queue.topic] = name = amqp_name(queue)
        by_group.setdefault(name.group, [] if name.is_exclusive else [own_listing(name)])
    targets = dead_letter_queues(amqp)
    routed = {queue.topic for queue in amqp.queues if queue.options.dead_letter_exchange is not None}
    return QueueDirectory(
        names=dict(sorted(names.items())),
        listings={group: tuple(own) for group, own in by_group.items()},
        dead_letter_queues=targets,
        hidden_dead_letters=frozenset(routed - targets.keys() if amqp.is_partial else ()),
        amqp_error=amqp_error,
    )


def own_listing(name: QueueName) -> QueueListing:
    """Return the topic and partition of an AMQP or SQS queue."""
    return QueueListing(group=name.group, topic=name.group, partitions=(0,))


def _is_cloud_queue(group: str, listings: Iterable[QueueListing]) -> bool:
    return group.startswith(TOPIC_PREFIX) and any(listing.topic == group for listing in listings)
