"""The list of topics."""

from __future__ import annotations

from starlette.responses import Response

from logcluster.apps.console.context import Context
from logcluster.apps.console.pages.topics.lookups import BROKER_TIMEOUT_MS
from logcluster.apps.console.pages.topics.partitions import STATES, topic_state, troubled_rows
from logcluster.apps.console.paging import listing
from logcluster.apps.console.routing import Routes
from logcluster.apps.overview.tiered_leaders import describe_leaders

routes = Routes()


@routes.get("/topics")
async def topics(ctx: Context) -> Response:
    observation = await ctx.monitor.latest()
    ctx.visit.queue_names = observation.snapshot.queue_directory.names
    with_internal = ctx.query.flag("internal")
    rows = [row for row in observation.view.topics if with_internal or not row.internal]
    facts, unreachable_ids = observation.snapshot.topics, observation.snapshot.unreachable_ids
    tiered = [facts[row.topic] for row in rows if facts[row.topic].is_tiered]
    leaders = await describe_leaders(ctx.client, tiered, wait_ms=BROKER_TIMEOUT_MS)
    troubled = {topic.name: troubled_rows(topic, leaders.replicas) for topic in tiered}

    def state_of(topic: str) -> str:
        of_store = (row.shown_state(unreachable_ids) for row in troubled.get(topic, ()))
        return min((topic_state(facts[topic], unreachable_ids), *of_store), key=STATES.index)

    page = listing(
        rows,
        ctx.query,
        text=lambda row: f"{row.topic} {ctx.visit.queue_title(row.topic)}",
        columns={
            "name": lambda row: row.topic,
            "partitions": lambda row: row.partitions,
            "records": lambda row: row.records,
            "size": lambda row: row.size_bytes,
            "rate": lambda row: row.records_per_second,
            "state": lambda row: (
                -row.offline_partitions - row.leader_unreachable_partitions,
                -len(troubled.get(row.topic, ())),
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
        state_of=state_of,
        troubled=troubled,
        history=ctx.history,
    )
