"""The list of topics."""

from __future__ import annotations

from functools import partial

from starlette.responses import Response

from logcluster.apps.console.context import Context
from logcluster.apps.console.pages.topics.partitions import topic_state
from logcluster.apps.console.paging import listing
from logcluster.apps.console.routing import Routes

routes = Routes()


@routes.get("/topics")
async def topics(ctx: Context) -> Response:
    observation = await ctx.monitor.latest()
    with_internal = ctx.query.flag("internal")
    rows = [row for row in observation.view.topics if with_internal or not row.internal]
    page = listing(
        rows,
        ctx.query,
        text=lambda row: row.topic,
        columns={
            "name": lambda row: row.topic,
            "partitions": lambda row: row.partitions,
            "records": lambda row: row.records,
            "size": lambda row: row.size_bytes,
            "rate": lambda row: row.records_per_second,
            "state": lambda row: (
                -row.offline_partitions - row.leader_unreachable_partitions,
                -row.under_replicated_partitions,
            ),
        },
        default_sort="name",
    )
    return ctx.render(
        "topics/list.html",
        observation=observation,
        page=page,
        topic_count=len(rows),
        with_internal=with_internal,
        state_of=partial(topic_state, unreachable_ids=observation.snapshot.unreachable_ids),
        history=ctx.history,
    )
