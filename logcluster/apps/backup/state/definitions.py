"""Saves and restores the AMQP definitions: virtual hosts, exchanges, queues, bindings and policies.

A queue's messages and progress are its topic and that topic's queue state, which are restored like any other.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator, Mapping
from dataclasses import replace
from typing import Final

from google.protobuf.message import DecodeError

from logcluster.apps.backup.expiry import listed
from logcluster.apps.backup.manifest import StoredTopic
from logcluster.apps.backup.omissions import Omission
from logcluster.apps.backup.state import sections
from logcluster.apps.backup.state.policies import PolicyPlan, former_policy, plan_policies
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
from logcluster.core.catalog.policies import has_former_exchange
from logcluster.model.errors import (
    BackupDamaged,
    ClusterAuthorizationFailed,
    ExchangeNotFound,
    PreconditionFailed,
    QueueLocked,
    QueueNotFound,
)
from logcluster.model.ids import TopicId
from logcluster.model.routing.entries import (
    DEFAULT_VIRTUAL_HOST,
    RESOURCE_PREFIXES,
    Definitions,
    Exchange,
    NamedQueue,
    Policy,
    QueueOptions,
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
_FORMER_POLICIES_MAX: Final = 20
"""At a time, because the patterns of a virtual host share a bound."""
_COUNTED: Final = {
    "exchange": "amqp_exchanges",
    "queue": "amqp_queues",
    "binding": "amqp_bindings",
    "policy": "amqp_policies",
}


class DeadLetterExchanges:
    """The dead-letter exchanges of the queues just before a cut.

    A queue loses the exchange of a removed policy once it owes no letters. The definitions are read after the cut, so
    they may lack an exchange to which the queue's state at the cut still owes letters.
    """

    def __init__(self, routing: RoutingAdmin) -> None:
        self._routing = routing
        self._options: dict[TopicId | None, QueueOptions] = {}

    async def read(self) -> None:
        listing = await self._routing.definitions(with_bindings=False)
        self._options = {queue.topic_id: queue.options for queue in listing.queues}

    def kept_in(self, queue: NamedQueue) -> NamedQueue:
        """Return the queue with the exchange that it had, if it has none now."""
        before = self._options.get(queue.topic_id)
        if before is None or queue.options.dead_letter_exchange is not None:
            return queue
        options = replace(
            queue.options,
            dead_letter_exchange=before.dead_letter_exchange,
            dead_letter_routing_key=before.dead_letter_routing_key,
        )
        return replace(queue, options=options)


async def save_definitions(
    routing: RoutingAdmin,
    write_section: WriteSection,
    topic_ids: Mapping[str, bytes],
    warnings: list[str],
    *,
    is_whole_cluster: bool,
    letter_exchanges: DeadLetterExchanges,
) -> dict[str, int]:
    """Write the definitions that belong to the topics of a cut, if there are any, and return their counts."""
    if not is_whole_cluster and not any(name.startswith(RESOURCE_PREFIXES) for name in topic_ids):
        return {}
    listing = await routing.definitions()
    if listing.is_partial:
        warnings.append(HIDDEN)
    # They are read after the cut, so a queue may be newer than the topic of its name.
    topics = {queue.topic for queue in listing.queues if queue.topic_id == topic_ids.get(queue.topic, b"")}
    topics.update(filter(is_holding_topic, topic_ids))
    saved = with_topics(declarable(listing), topics, with_all_exchanges=is_whole_cluster)
    saved = replace(saved, queues=tuple(map(letter_exchanges.kept_in, saved.queues)))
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
            conflicts.append(Omission(f"AMQP {key_of(entry)} was not restored: {error.message}"))
        else:
            restored.append(entry)

    async def store(policies: Collection[Policy], deleted: Collection[Policy]) -> bool:
        try:
            await change_policies(routing, policies, deleted)
        except (PreconditionFailed, ClusterAuthorizationFailed) as error:
            if replaces_policies:
                raise  # the promotion would open the queues without their policies
            conflicts.append(f"the AMQP policies were not restored: {error.message}")
            return False
        return True

    async def restore_policies() -> None:
        plan = plan_policies(definitions, await routing.definitions(with_bindings=False), replaces=replaces_policies)
        reason = "it exists with other values, or matches other queues"
        conflicts.extend(f"AMQP {key_of(policy)} was not restored: {reason}" for policy in plan.skipped)
        if await store(plan.stored, plan.deleted):
            restored.extend(policy for policy in definitions.policies if policy not in plan.skipped)
        if replaces_policies and await store(plan.overrides, ()):  # a forced promotion cannot be refused
            warnings.extend(_promotion_warnings(plan))

    await in_order(definitions.virtual_hosts, restore)
    if definitions.policies or replaces_policies:  # first, so that the topics keep the settings that they had
        await restore_policies()
    await _declare_owing(list(filter(has_former_exchange, definitions.queues)), restore, store)
    others = tuple(queue for queue in definitions.queues if not has_former_exchange(queue))
    rest = replace(definitions, virtual_hosts=(), policies=(), queues=others)
    await in_order(entries_of(rest), restore)
    warnings += _shortened(conflicts)
    return _counts(restored)


async def _declare_owing(
    queues: list[NamedQueue],
    restore: Callable[[CatalogEntry], Awaitable[None]],
    store: Callable[[Collection[Policy], Collection[Policy]], Awaitable[bool]],
) -> None:
    """Declare queues under temporary policies, whose exchanges they keep until they owe them no letters."""
    for start in range(0, len(queues), _FORMER_POLICIES_MAX):
        some = queues[start : start + _FORMER_POLICIES_MAX]
        policies = list(map(former_policy, some))
        is_stored = await store(policies, ())
        await in_order(some, restore)
        if is_stored:
            await store((), policies)


def _promotion_warnings(plan: PolicyPlan) -> Iterator[str]:
    if names := sorted({policy.name for policy in plan.overrides}):
        yield f"to lose no messages, these new AMQP policies keep the source's settings: {listed(names)}"
    protected = {key_of(risk.entry) for risk in plan.risks}
    if changed := [queue.topic for queue in plan.changed_queues if key_of(queue) not in protected]:
        yield f"this cluster's policies give AMQP queues other settings: {listed(changed)}"


def _shortened(conflicts: list[str]) -> Iterator[str]:
    yield from sorted(conflicts, key=lambda conflict: not isinstance(conflict, Omission))[:_WARNINGS_MAX]
    if len(conflicts) > _WARNINGS_MAX:
        yield f"{len(conflicts) - _WARNINGS_MAX} more AMQP definitions were not restored"


def differing_exchanges(definitions: Definitions, present: Definitions) -> Iterator[Exchange]:
    """Yield the present exchanges that these definitions declare differently."""
    wanted = {key_of(exchange): exchange for exchange in definitions.exchanges}
    for exchange in present.exchanges:
        try:
            check_same_routing(wanted.get(key_of(exchange), exchange), exchange)
        except PreconditionFailed:
            yield exchange


async def delete_outdated_exchanges(routing: RoutingAdmin, definitions: Definitions) -> None:
    """Delete the exchanges that these definitions declare differently, unless they lead to other queues."""
    present = await routing.definitions()
    shared = upstream_of(present, set(map(key_of, present.queues)) - set(map(key_of, definitions.queues)))
    for exchange in differing_exchanges(definitions, present):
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
