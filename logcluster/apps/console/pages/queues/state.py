"""The page of a queue of any protocol."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from starlette.responses import Response

from logcluster.apps.console.charts import ending_with
from logcluster.apps.console.context import Context, Outcome
from logcluster.apps.console.failures import Failure, is_denial
from logcluster.apps.console.pages.dead_letters.browsing import kind_of
from logcluster.apps.console.pages.dead_letters.user_state import find_source
from logcluster.apps.console.pages.queue_names import name_of
from logcluster.apps.console.pages.queues import diagnosis
from logcluster.apps.console.pages.queues.removal import may_remove
from logcluster.apps.console.paging import Page, page_of
from logcluster.apps.console.routing import Routes
from logcluster.apps.routing.entries import key_of
from logcluster.client.admin.queue_descriptions import QueuedRecord, QueueFacts
from logcluster.model.errors import QueueNotFound
from logcluster.model.queue_names import QueueName
from logcluster.model.rights import AclOperation, ResourceType
from logcluster.model.routing.entries import Binding, NamedQueue

PARTITIONS_PEEKED_MAX: Final = 4
RECORDS_SHOWN_MAX: Final = 10
ROWS_PER_PAGE: Final = 12
DESCRIBE_TIMEOUT_MS: Final = 9_000
"""Longer than the client waits for a broker, so that the other brokers' partitions are shown."""
_SERIES: Final = ("depth", "in_flight", "dead_letters", "records_in", "records_out")

routes: Final = Routes()


@routes.get("/queues/{group}")
async def one_queue(ctx: Context, group: str) -> Response:
    """Show the state of a queue. The name of an AMQP or SQS queue leads to its group."""
    # Asking the monitor also makes it sample often enough for the charts.
    admin, name = ctx.client.admin, await name_of(ctx, group)
    if name.is_exclusive:
        return await _exclusive(ctx, name)
    async with ctx.sections() as scope:
        policy_task = scope.spawn(ctx.attempt(admin.describe_group_config(group)), name="policy")
        source_task = scope.spawn(ctx.attempt(find_source(ctx, group, wait_ms=50)), name="dead-letters")
        declared_task = scope.spawn(ctx.attempt(_declared(ctx, name)), name="declaration")
        described = await ctx.attempt(admin.queues.describe(name), timeout_ms=DESCRIBE_TIMEOUT_MS)
        if (facts := described.value) is None:
            assert described.error is not None
            return await _redirect_or_raise(ctx, group, described.error)
        records = await _peek(ctx, facts)
        policy, source, declared = await policy_task, await source_task, await declared_task
    paused = diagnosis.is_paused(policy.value)
    scan = None if source.value is None else source.value.scan
    is_holder = scan is not None and scan.topic == group and 0 < facts.depth <= scan.index.count
    findings = diagnosis.diagnose(facts, paused=paused, needs_consumers=not is_holder)
    return ctx.render(
        "queues/queue.html",
        group=group,
        name=name,
        facts=facts,
        declared=declared,
        topics=sorted({one.topic for one in facts.partitions} | {one.topic for one in facts.failures}),
        findings=findings,
        badge=("Holds dead letters", "warning") if is_holder and not findings else diagnosis.status(facts, findings),
        is_holder=is_holder,
        paused=paused,
        policy=policy,
        policy_summary=policy.value and diagnosis.policy_summary(policy.value),
        source=source,
        records=records,
        partitions=page_of(diagnosis.by_urgency(facts), ctx.query, size=ROWS_PER_PAGE, parameter="partitions"),
        workers=page_of(facts.sessions, ctx.query, size=ROWS_PER_PAGE, parameter="workers"),
        may_decide=await ctx.may(AclOperation.ALTER_CONFIGS, ResourceType.GROUP, group),
        may_delete=await may_remove(ctx, name, "delete"),
        may_send=name.protocol != "native" and await ctx.may(AclOperation.WRITE, ResourceType.TOPIC, group),
        now_ms=ctx.clock.now_ms(),
        ending_with=ending_with,
        series={key: ctx.history.series("queue", group, key) for key in _SERIES},
    )


async def _redirect_or_raise(ctx: Context, group: str, error: Failure) -> Response:
    if isinstance(error, QueueNotFound) and await kind_of(ctx, group) == "group":
        return ctx.redirect(ctx.url("groups", group))
    if isinstance(error, QueueNotFound) or is_denial(error):
        found = (await ctx.attempt(ctx.client.admin.queues.find(group))).value or ()
        if others := [name.group for name in found if name.group != group]:
            return ctx.redirect(ctx.url("queues", *others) if len(others) == 1 else ctx.url("queues", q=group))
    raise error


async def _exclusive(ctx: Context, name: QueueName) -> Response:
    facts = await ctx.client.admin.queues.describe(name)
    badge = diagnosis.status(facts, diagnosis.diagnose(facts, paused=False))
    declared = await ctx.attempt(_declared(ctx, name))
    return ctx.render("queues/exclusive.html", name=name, facts=facts, badge=badge, declared=declared)


@dataclass(frozen=True, slots=True)
class Declared:
    """An AMQP queue's entry, and the bindings to it."""

    queue: NamedQueue
    sources: Page[Binding]
    is_partial: bool


async def _declared(ctx: Context, name: QueueName) -> Declared | None:
    if name.virtual_host is None:
        return None
    found = await ctx.client.admin.routing.definitions(name.virtual_host, name=name.name)
    queue = next((one for one in found.queues if one.name == name.name), None)
    bindings = [one for one in found.bindings if (one.destination_type, one.destination) == ("queue", name.name)]
    sources = page_of(sorted(bindings, key=key_of), ctx.query, parameter="sources")
    return None if queue is None else Declared(queue, sources, found.is_partial)


@dataclass(frozen=True, slots=True)
class Peeked:
    """Some unfinished records: those that have failed, and the others."""

    failing: Sequence[QueuedRecord]
    upcoming: Sequence[QueuedRecord]
    error: Failure | None


async def _peek(ctx: Context, facts: QueueFacts) -> Peeked:
    places = [(one.topic, one.partition, 0) for one in diagnosis.worth_peeking(facts, PARTITIONS_PEEKED_MAX)]
    # Records before a blocked one may still be unfinished, and could push it off the list.
    places += [(one.topic, one.partition, one.blocked_offset or 0) for one in facts.blocked[:PARTITIONS_PEEKED_MAX]]
    peek = ctx.client.admin.queues.peek
    async with ctx.sections() as scope:
        tasks = [
            scope.spawn(
                ctx.attempt(peek(facts.group, topic, partition=partition, from_offset=start, limit=RECORDS_SHOWN_MAX)),
                name="peek",
            )
            for topic, partition, start in dict.fromkeys(places)
        ]
        outcomes: list[Outcome[list[QueuedRecord]]] = [await task for task in tasks]
    distinct = {one.record[:3]: one for outcome in outcomes for one in outcome.value or ()}
    failing: list[QueuedRecord] = []
    upcoming: list[QueuedRecord] = []
    for one in sorted(distinct.values(), key=lambda one: (one.state != "blocked", one.record.timestamp_ms)):
        (failing if one.failure_count or one.state in ("blocked", "archiving") else upcoming).append(one)
    error = next((outcome.error for outcome in outcomes if outcome.error is not None), None)
    await ctx.decode(one.record for one in (*failing[:RECORDS_SHOWN_MAX], *upcoming[:RECORDS_SHOWN_MAX]))
    return Peeked(failing[:RECORDS_SHOWN_MAX], upcoming[:RECORDS_SHOWN_MAX], error)
