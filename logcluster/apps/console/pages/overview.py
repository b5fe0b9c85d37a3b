"""The first page: the cluster's health, its rates, and the groups, queues and topics that stand out."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final, NamedTuple

from logcluster.apps.console.pages.brokers import state_badge
from logcluster.apps.console.pages.findings import health_of
from logcluster.apps.console.pages.groups.labels import trend_badge
from logcluster.apps.console.pages.standby import standby_checks
from logcluster.apps.console.routing import Routes
from logcluster.apps.overview.refresh import is_denial
from logcluster.model.rights import AclOperation, ResourceType

if TYPE_CHECKING:
    from starlette.responses import Response

    from logcluster.apps.console.context import Context
    from logcluster.apps.overview.rows import QueueRow, View

ROWS_MAX: Final = 5

routes = Routes()


class Backlog(NamedTuple):
    """A group that has a queue, dead letters or both."""

    group: str
    queue: QueueRow | None
    dead_letters: int | None


def backlogs(view: View) -> list[Backlog]:
    """Return the queues that need an operator first, then the groups with the most dead letters, then the deepest."""
    rows = [Backlog(queue.group, queue, queue.dead_letters) for queue in view.queues]
    queued = {queue.group for queue in view.queues}
    others: Counter[str] = Counter()
    for listing in view.dead_letters or ():
        if listing.group not in queued:
            others[listing.group] += listing.undecided_count
    rows += [Backlog(group, None, count) for group, count in others.items()]
    return sorted(rows, key=lambda row: (not (row.queue and row.queue.needs_operator), -(row.dead_letters or 0)))


@routes.get("/")
async def overview(ctx: Context) -> Response:
    observation = await ctx.monitor.latest()
    view, ctx.visit.queue_names = observation.view, observation.snapshot.queue_directory.names
    topics = [topic for topic in view.topics if not topic.internal]
    is_first_run = not topics and observation.snapshot.rights.sees_all
    standby = [] if observation.error else await standby_checks(ctx, view)
    return ctx.render(
        "overview/page.html",
        observation=observation,
        view=view,
        rights=observation.snapshot.rights,
        standby=standby,
        health=health_of([*observation.checks, *standby], view),
        state_badge=state_badge,
        trend_badge=trend_badge,
        series=ctx.history.series,
        topic_count=len(topics),
        partition_count=sum(topic.partitions for topic in topics),
        topics=topics[:ROWS_MAX],
        groups=view.groups[:ROWS_MAX],
        is_lag_partial=any(group.lags is None and not is_denial(group.error) for group in observation.snapshot.groups)
        or any(group.is_lower_bound for group in view.groups),
        backlogs=backlogs(view)[:ROWS_MAX],
        brokers=sorted(view.brokers, key=lambda one: one.is_up)[:ROWS_MAX],
        is_first_run=is_first_run,
        may_create=is_first_run and await ctx.may(AclOperation.CREATE, ResourceType.CLUSTER),
        bootstrap=next((str(one.facts.grpc_endpoint) for one in observation.snapshot.brokers.values()), ""),
    )
