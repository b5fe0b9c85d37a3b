"""The overview of one topic: its figures, charts, readers and partitions."""

from __future__ import annotations

from starlette.responses import Response

from logcluster.apps.console.context import Context
from logcluster.apps.console.pages.topics.lookups import contents, stored_queue
from logcluster.apps.console.pages.topics.partitions import STATES, topic_state
from logcluster.apps.console.pages.topics.readers import observed_readers
from logcluster.apps.console.paging import listing, page_of
from logcluster.apps.console.routing import Routes
from logcluster.model.rights import AclOperation, ResourceType

READERS_PER_PAGE = 10

routes = Routes()


@routes.get("/topics/{topic}")
async def overview(ctx: Context, topic: str) -> Response:
    facts = await ctx.client.admin.describe_topic(topic)
    is_moving = any(partition.move is not None for partition in facts.partitions)
    async with ctx.sections() as scope:
        observing = scope.spawn(ctx.attempt(ctx.monitor.latest()), name="monitor")
        moving = scope.spawn(ctx.attempt(ctx.client.admin.list_moves([topic])), name="moves") if is_moving else None
        held = await contents(ctx, facts)
        observed = await observing
        moves = ((await moving).value or []) if moving else []
    readers = None if observed.value is None else observed_readers(observed.value, topic)
    # A broker that has just reported is back, whatever the latest sample says.
    reporting = {row.facts.leader_id for row in held.rows if row.log is not None}
    unreachable_ids = frozenset() if observed.value is None else observed.value.snapshot.unreachable_ids - reporting
    partitions = listing(
        held.rows,
        ctx.query,
        text=lambda row: f"{row.facts.partition:05}",
        columns={
            "partition": lambda row: row.facts.partition,
            "state": lambda row: STATES.index(row.shown_state(unreachable_ids)),
            "leader": lambda row: row.facts.leader_id,
            "records": lambda row: row.record_count,
            "size": lambda row: None if row.log is None else row.log.total_size_bytes,
        },
        default_sort="partition",
    )
    return ctx.render(
        "topics/overview.html",
        topic=topic,
        facts=facts,
        queue=await stored_queue(ctx, topic),
        state=topic_state(facts, unreachable_ids),
        state_of=lambda row: row.shown_state(unreachable_ids),
        troubled=[row for row in held.rows if row.problems],
        contents=held,
        partitions=partitions,
        moves={move.partition: move for move in moves},
        readers=readers,
        readers_error=observed.error,
        reader_page=page_of(readers.rows if readers else [], ctx.query, size=READERS_PER_PAGE, parameter="readers"),
        history=ctx.history,
        may_write=not (facts.is_internal or facts.is_read_only)
        and await ctx.may(AclOperation.WRITE, ResourceType.TOPIC, topic),
    )
