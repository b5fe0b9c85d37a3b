"""Saves and restores the AMQP definitions: virtual hosts, exchanges, queues, bindings and policies.

A queue's messages and progress are its topic and that topic's queue state, which are restored like any other.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Final

from google.protobuf.message import DecodeError

from logcluster.apps.backup.manifest import StoredTopic
from logcluster.apps.backup.state import sections
from logcluster.apps.backup.state.policies import plan_policies
from logcluster.apps.backup.state.sections import ReadSection, WriteSection, encode_pairs, read_pairs
from logcluster.apps.routing.entries import (
    CatalogEntry,
    declarable,
    ends_of,
    entries_of,
    key_of,
    upstream_of,
    with_topics,
)
from logcluster.apps.routing.requests import change_policies, declare, in_order
from logcluster.client.admin.routing import RoutingAdmin
from logcluster.core.catalog.equivalence import check_same_routing
from logcluster.model.errors import (
    BackupDamaged,
    ExchangeNotFound,
    PreconditionFailed,
    QueueLocked,
    QueueNotFound,
    UnsupportedVersion,
)
from logcluster.model.routing.entries import (
    DEFAULT_VIRTUAL_HOST,
    RESOURCE_PREFIXES,
    Definitions,
)
from logcluster.model.routing.holding import (
    holding_queues,
    is_holding_topic,
)
from logcluster.wire.gen.logcluster.v1.routing_entries_pb2 import RoutingDefinitions
from logcluster.wire.routing_entries import definitions_from_proto
from logcluster.wire.routing_messages import definition_pages, joined

HIDDEN: Final = "ACLs hide AMQP definitions from the user, so they are not copied"
_PAGE_KEY: Final = b"page"
_WARNINGS_MAX: Final = 20
_COUNTED: Final = {
    "exchange": "amqp_exchanges",
    "queue": "amqp_queues",
    "binding": "amqp_bindings",
    "policy": "amqp_policies",
}


async def save_definitions(
    routing: RoutingAdmin,
    write_section: WriteSection,
    topic_ids: Mapping[str, bytes],
    warnings: list[str],
    *,
    is_whole_cluster: bool,
) -> dict[str, int]:
    """Write the definitions that belong to the topics of a cut, if there are any, and return their counts."""
    if not is_whole_cluster and not any(name.startswith(RESOURCE_PREFIXES) for name in topic_ids):
        return {}
    try:
        listing = await routing.definitions()
    except UnsupportedVersion:
        return {}
    if listing.is_partial:
        warnings.append(HIDDEN)
    # They are read after the cut, so a queue may be newer than the topic of its name.
    topics = {queue.topic for queue in listing.queues if queue.topic_id == topic_ids.get(queue.topic, b"")}
    topics.update(filter(is_holding_topic, topic_ids))
    saved = with_topics(declarable(listing), topics, with_all_exchanges=is_whole_cluster)
    warnings += omitted_delays(saved, topics)
    if entries_of(saved) in ([], [DEFAULT_VIRTUAL_HOST]):
        return {}

    async def parts() -> AsyncIterator[bytes]:
        for page in definition_pages(saved):
            yield encode_pairs([(_PAGE_KEY, page.SerializeToString())])

    await write_section(sections.DEFINITIONS, parts())
    return _counts(entries_of(saved))


def omitted_delays(definitions: Definitions, topics: Collection[str]) -> list[str]:
    """Return a warning for each delayed-message exchange whose topic is not among those that are copied."""
    return [
        f"the delayed messages of exchange {queue.options.dead_letter_exchange!r} are left out; they belong to the "
        f"topic {queue.topic}"
        for queue in holding_queues(definitions)
        if queue.topic not in topics
    ]


async def read_definitions(read_section: ReadSection) -> Definitions:
    pages = [value async for key, value in read_pairs(read_section, sections.DEFINITIONS) if key == _PAGE_KEY]
    try:
        return joined(definitions_from_proto(RoutingDefinitions.FromString(page)) for page in pages)
    except DecodeError as error:
        raise BackupDamaged(f"section {sections.DEFINITIONS!r} of the backup is malformed") from error


def as_plain_topic(topic: StoredTopic) -> StoredTopic:
    """A renamed topic belongs to no named queue, so it must not expire or delete records on behalf of one."""
    return topic._replace(config={key: text for key, text in topic.config.items() if not key.startswith("queue.")})


async def check_policies(routing: RoutingAdmin, definitions: Definitions) -> list[str]:
    """Return a warning if this cluster's policies would give restored queues other settings than they had."""
    with suppress(UnsupportedVersion):
        present = await routing.definitions(with_bindings=False)
        if queues := plan_policies(definitions, present, replaces=False).changed_queues:
            more = f" and {len(queues) - 1} more" if queues[1:] else ""
            return [
                f"the policies of this cluster give AMQP {key_of(queues[0])}{more} other limits or dead-lettering "
                "than in the backup; see `logcluster amqp policy ls`"
            ]
    return []


async def restore_definitions(
    routing: RoutingAdmin, definitions: Definitions, warnings: list[str], *, replaces_policies: bool = False
) -> dict[str, int]:
    """Declare the entries, and return their counts. Each queue adopts its restored topic. It may be repeated."""
    restored: list[CatalogEntry] = []
    conflicts: list[str] = []

    async def restore(entry: CatalogEntry) -> None:
        try:
            await declare(routing, entry)
        except (PreconditionFailed, QueueLocked, ExchangeNotFound, QueueNotFound) as error:
            conflicts.append(f"AMQP {key_of(entry)} was not restored: {error.message}")
        else:
            restored.append(entry)

    async def restore_policies() -> None:
        plan = plan_policies(definitions, await routing.definitions(with_bindings=False), replaces=replaces_policies)
        reason = "it exists with other values, or matches other queues"
        conflicts.extend(f"AMQP {key_of(policy)} was not restored: {reason}" for policy in plan.skipped)
        try:
            await change_policies(routing, plan.stored, plan.deleted)
        except (PreconditionFailed, UnsupportedVersion) as error:
            conflicts.append(f"the AMQP policies were not restored: {error.message}")
        else:
            restored.extend(policy for policy in definitions.policies if policy not in plan.skipped)

    try:
        await in_order(definitions.virtual_hosts, restore)
        if definitions.policies or replaces_policies:  # first, so that the topics keep the settings that they had
            await restore_policies()
        await in_order(entries_of(replace(definitions, virtual_hosts=(), policies=())), restore)
    except UnsupportedVersion as error:
        conflicts.append(f"the AMQP definitions were not restored: {error.message}")
    warnings += conflicts[:_WARNINGS_MAX]
    if len(conflicts) > _WARNINGS_MAX:
        warnings.append(f"{len(conflicts) - _WARNINGS_MAX} more AMQP definitions were not restored")
    return _counts(restored)


async def delete_outdated_exchanges(routing: RoutingAdmin, definitions: Definitions) -> None:
    """Delete the exchanges that these definitions declare differently, unless they lead to other queues."""
    present = await routing.definitions()
    wanted = {key_of(exchange): exchange for exchange in definitions.exchanges}
    shared = upstream_of(present, set(map(key_of, present.queues)) - set(map(key_of, definitions.queues)))
    for exchange in present.exchanges:
        try:
            check_same_routing(wanted.get(key_of(exchange), exchange), exchange)
        except PreconditionFailed:
            if key_of(exchange) not in shared and not present.is_partial:
                await routing.delete_exchange(exchange.name, virtual_host=exchange.virtual_host)


async def delete_outdated_bindings(routing: RoutingAdmin, definitions: Definitions) -> None:
    """Delete the other bindings between these entries, which would keep messages from an alternate exchange."""
    present, wanted = await routing.definitions(), set(map(key_of, entries_of(definitions)))
    shared = upstream_of(present, set(map(key_of, present.queues)) - wanted)
    for binding in () if present.is_partial else present.bindings:
        source, destination = ends_of(binding)
        if key_of(binding) not in wanted and {source, destination} <= wanted and destination not in shared:
            await routing.unbind(binding)


def _counts(entries: list[CatalogEntry]) -> dict[str, int]:
    kinds: list[str] = [key_of(entry).kind.removeprefix("operator_") for entry in entries]
    return {name: kinds.count(kind) for kind, name in _COUNTED.items() if kind in kinds}
