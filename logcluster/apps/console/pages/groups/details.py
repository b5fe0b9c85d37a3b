"""One consumer group: why it lags, its partitions, members and events."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final
from weakref import WeakKeyDictionary

from starlette.responses import Response

from logcluster.apps.console.context import Context, Outcome
from logcluster.apps.console.pages.groups.labels import state_badge
from logcluster.apps.console.pages.groups.resets import may_reset
from logcluster.apps.console.pages.messages.record import require_record
from logcluster.apps.console.paging import page_of
from logcluster.apps.console.routing import Routes
from logcluster.apps.overview.group_names import name_of_member, partitions_text
from logcluster.apps.overview.lag_causes import RATE_WINDOW_MS, diagnose
from logcluster.apps.overview.lag_evidence import Place, join_times, measured, sample_of
from logcluster.apps.overview.lag_findings import Cause, event_reason
from logcluster.apps.overview.lag_samples import AGE_MS_MAX, RecentSamples, observed_samples
from logcluster.client.admin.lag import total_lag
from logcluster.model.errors import GroupIdNotFound
from logcluster.model.rights import AclOperation, ResourceType
from logcluster.runtime.fan_out import fan_out

if TYPE_CHECKING:
    from logcluster.apps.console.access.viewer import Viewer
    from logcluster.apps.overview.monitor import Observation
    from logcluster.client.admin.group_progress import GroupProgress, PartitionProgress
    from logcluster.client.admin.lag import LagSample
    from logcluster.client.records import ConsumerRecord

MONITOR_WAIT_MS: Final = 300
"""The monitor only adds to this page, which must not wait for its first sample."""
EVENTS_PER_PAGE: Final = 10
MEMBERS_PER_PAGE: Final = 20
_SORT_KEYS: Final = ("partition", "-partition", "-lag", "lag", "-behind", "behind")

routes = Routes()
_recent: Final[WeakKeyDictionary[Viewer, RecentSamples]] = WeakKeyDictionary()


@routes.get("/groups/{group}")
async def details(ctx: Context, group: str) -> Response:
    admin, sort = ctx.client.admin, ctx.query.choice("sort", _SORT_KEYS)
    observation = (await ctx.attempt(ctx.monitor.latest(), timeout_ms=MONITOR_WAIT_MS)).value
    is_queue = observation is not None and any(row.group == group for row in observation.view.queues)
    async with ctx.sections() as scope:
        events_task = scope.spawn(ctx.attempt(admin.groups.events(group)), name="events")
        settings_task = scope.spawn(_changed_settings(ctx, group), name="settings")
        try:
            progress = await admin.groups.progress(group)
        except GroupIdNotFound:
            if is_queue:
                return ctx.redirect(ctx.url("queues", group))
            raise
        history, config = await events_task, await settings_task
    events = history.value or []
    earlier = _earlier_samples(ctx, group, progress, observation)
    causes = diagnose(progress, events, earlier)
    rates = measured(progress, events, earlier, window_ms_min=RATE_WINDOW_MS)
    topics = {place.topic for cause in causes for place in (*cause.records[:1], cause.previous) if place is not None}
    unreadable = {topic for topic in topics if not await ctx.may(AclOperation.READ, ResourceType.TOPIC, topic)}
    stuck = [cause.records[0] for cause in causes if cause.is_blocking and cause.level == "problem"]
    facts = progress.facts
    dead_letters = () if observation is None else observation.view.dead_letters or ()
    return ctx.render(
        "groups/group.html",
        group=group,
        facts=facts,
        progress=progress,
        badge=state_badge(facts.state),
        total=total_lag(item.lag for item in progress.partitions),
        trend=None if rates is None else rates[0].trend,
        causes=causes,
        records=await _previews(ctx, causes, unreadable),
        unreadable=unreadable,
        suspects={(place.topic, place.partition) for place in stuck},
        partitions=page_of(_sorted(progress.partitions, sort), ctx.query, sort=sort),
        members=page_of(facts.members, ctx.query, size=MEMBERS_PER_PAGE, parameter="members"),
        names={one.member_id: name_of_member(one) for one in facts.members},
        joined=join_times(progress, events),
        events=page_of(events[::-1], ctx.query, size=EVENTS_PER_PAGE, parameter="events"),
        events_error=history.error,
        rebalance=next((event for event in reversed(events) if event.kind == "rebalanced"), None),
        config=config,
        series=lambda measure: ctx.history.series("group", group, measure),
        is_queue=is_queue,
        dead_letters=sum(one.undecided_count for one in dead_letters if one.group == group),
        may_reset=await may_reset(ctx, group),
        may_delete=await ctx.may(AclOperation.DELETE, ResourceType.GROUP, group),
        event_reason=event_reason,
        partitions_text=partitions_text,
    )


def _earlier_samples(
    ctx: Context, group: str, progress: GroupProgress, observation: Observation | None
) -> list[LagSample]:
    samples = _recent.setdefault(ctx.viewer, RecentSamples()).add(group, sample_of(progress))
    if observation is not None and progress.time_ms - observation.time_ms <= AGE_MS_MAX:
        samples += observed_samples(observation, group, ctx.history.series("group", group, "records_out"))
    return sorted(samples, key=lambda sample: sample.at_ms)


async def _previews(
    ctx: Context, causes: Sequence[Cause], unreadable: set[str]
) -> dict[Place, Outcome[ConsumerRecord]]:
    """The records of the first finding that has any."""
    cause = next((cause for cause in causes if cause.records), None)
    places = [] if cause is None else [place for place in (cause.records[0], cause.previous) if place is not None]
    places = [place for place in places if place.topic not in unreadable]
    records = await fan_out(lambda place: ctx.attempt(require_record(ctx, *place)), places, limit=len(places))
    return dict(zip(places, records, strict=True))


async def _changed_settings(ctx: Context, group: str) -> Outcome[dict[str, str]] | None:
    """The settings that differ from their defaults, or None if the user may not see them."""
    if not await ctx.may(AclOperation.DESCRIBE_CONFIGS, ResourceType.GROUP, group):
        return None
    found = await ctx.attempt(ctx.client.admin.describe_group_config(group))
    return Outcome({key: one.value for key, one in (found.value or {}).items() if not one.is_default}, found.error)


def _sorted(partitions: Sequence[PartitionProgress], sort: str) -> Sequence[PartitionProgress]:
    sign = -1 if sort.startswith("-") else 1
    if sort.endswith("partition"):
        return partitions[::sign]

    def key(item: PartitionProgress) -> tuple[bool, float]:
        value = item.lag.records if sort.endswith("lag") else item.lag.seconds
        return value is None, sign * (value or 0)

    return sorted(partitions, key=key)
