"""The pages that list recurring schedules and delayed records, and cancel a record."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from starlette.responses import Response

from logcluster.apps.console.context import Context, Outcome
from logcluster.apps.console.routing import Routes
from logcluster.client.admin.schedules import SchedulePage
from logcluster.client.schedules.calls import ScheduleId
from logcluster.model.internal_topics import SCHEDULE_TOPIC
from logcluster.model.rights import AclOperation, ResourceType
from logcluster.runtime.fan_out import fan_out

if TYPE_CHECKING:
    from logcluster.apps.console.failures import Failure
    from logcluster.client.metadata_cache import TopicFacts
    from logcluster.client.schedules.recurring import RecurringSchedule

RECORDS_PER_PAGE: Final = 25
"""A record can have 900 KiB."""
LIVE_PARTITIONS_MAX: Final = 16
"""Listing costs a request for each partition, so the page of a larger topic does not refresh itself."""
SCAN_PARTITIONS_MAX: Final = 200
SCAN_TIMEOUT_MS: Final = 5_000
TOPICS_AT_A_TIME: Final = 8
RECURRING_SHOWN: Final = 200
_NOTHING: Final = SchedulePage(records=(), count=0, next_after=None)

routes = Routes()


@dataclass(frozen=True, slots=True, kw_only=True)
class _TopicRow:
    topic: str
    count: int | None = None
    next_ms: int | None = None
    error: Failure | None = None


async def may_have_schedules(ctx: Context) -> bool:
    """False if no record was ever scheduled. It saves a request for each partition."""
    outcome = await ctx.attempt(ctx.client.admin.describe_replicas([SCHEDULE_TOPIC]), timeout_ms=500)
    return outcome.value != []


def topics_to_scan(topics: Iterable[TopicFacts], *, text: str, after: str) -> tuple[list[str], int, int]:
    """The next topics that fit one page's budget, the number of matching topics before them, and that of all."""
    wanted = text.casefold()
    matching = sorted(
        (topic.name, len(topic.partitions))
        for topic in topics
        if not topic.is_internal and wanted in topic.name.casefold()
    )
    rest = [one for one in matching if one[0] > after]
    chosen: list[str] = []
    budget = SCAN_PARTITIONS_MAX
    for name, partition_count in rest:
        budget -= partition_count
        if budget < 0 and chosen:
            break
        chosen.append(name)
    return chosen, len(matching) - len(rest), len(matching)


async def _matching_recurring(ctx: Context) -> list[RecurringSchedule]:
    wanted = ctx.query.text("q").casefold()
    schedules = await ctx.client.admin.schedules.list_recurring()
    return [one for one in schedules if wanted in one.topic.casefold() or wanted in one.name.casefold()]


@routes.get("/schedules")
async def all_schedules(ctx: Context) -> Response:
    """Brokers list delayed records only by partition, so a large cluster is searched a part at a time."""
    observation = await ctx.monitor.latest()
    ctx.visit.queue_names = observation.snapshot.queue_directory.names
    names, skipped, total = topics_to_scan(
        observation.snapshot.topics.values(), text=ctx.query.text("q"), after=ctx.query.text("after")
    )
    rows = {name: _TopicRow(topic=name) for name in names}

    async def scan(name: str) -> None:
        outcome = await ctx.attempt(ctx.client.admin.schedules.upcoming(name, limit=1), timeout_ms=SCAN_TIMEOUT_MS)
        page = outcome.value
        next_ms = page.records[0].deliver_at_ms if page and page.records else None
        rows[name] = _TopicRow(topic=name, count=page.count if page else None, next_ms=next_ms, error=outcome.error)

    if is_used := await may_have_schedules(ctx):
        await ctx.attempt(fan_out(scan, names, limit=TOPICS_AT_A_TIME), timeout_ms=SCAN_TIMEOUT_MS)
    recurring = await ctx.attempt(_matching_recurring(ctx), timeout_ms=SCAN_TIMEOUT_MS)
    return ctx.render(
        "schedules/topics.html",
        recurring=recurring,
        recurring_shown=RECURRING_SHOWN,
        observation=observation,
        rows=[row for row in rows.values() if is_used and row.count != 0],
        is_partial=is_used and len(names) < total,
        first=skipped + 1,
        last=skipped + len(names),
        total=total,
        next_after=names[-1] if skipped + len(names) < total else None,
    )


@routes.get("/topics/{topic}/schedules")
async def topic_schedules(ctx: Context, topic: str) -> Response:
    facts = await ctx.client.admin.describe_topic(topic)
    found = Outcome(_NOTHING)
    if not facts.is_internal and await may_have_schedules(ctx):
        after = ctx.query.text("after") or None
        call = ctx.client.admin.schedules.upcoming(topic, after=after, limit=RECORDS_PER_PAGE)
        found = await ctx.attempt(call, timeout_ms=SCAN_TIMEOUT_MS)
    await ctx.decode(found.value.records if found.value else ())
    return ctx.render(
        "schedules/records.html",
        recurring=await ctx.attempt(ctx.client.admin.schedules.list_recurring(topic), timeout_ms=SCAN_TIMEOUT_MS),
        recurring_shown=RECURRING_SHOWN,
        topic=topic,
        page=found.value,
        error=found.error,
        is_live=len(facts.partitions) <= LIVE_PARTITIONS_MAX,
        may_cancel=await ctx.may(AclOperation.WRITE, ResourceType.TOPIC, topic),
    )


@routes.get("/schedules/{schedule_id}")
async def one_schedule(ctx: Context, schedule_id: str) -> Response:
    record = await ctx.client.admin.schedules.describe(schedule_id)
    await ctx.decode([record], is_list=False)
    return ctx.render(
        "schedules/record.html",
        record=record,
        may_cancel=await ctx.may(AclOperation.WRITE, ResourceType.TOPIC, record.topic),
    )


@routes.post("/schedules/{schedule_id}")
async def cancel(ctx: Context, schedule_id: str) -> Response:
    await ctx.client.admin.schedules.cancel(schedule_id)
    page = ctx.url("topics", ScheduleId.parse(schedule_id).topic, "schedules")
    return ctx.redirect(page, notice="Cancelled the delayed record. It will not be delivered.")
