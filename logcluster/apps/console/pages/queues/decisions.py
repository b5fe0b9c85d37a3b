"""An operator's actions on a queue: pausing it, and deciding about one unfinished record."""

from __future__ import annotations

from typing import Final

from starlette.responses import Response

from logcluster.apps.console.context import Context, Outcome
from logcluster.apps.console.fields import InvalidInput
from logcluster.apps.console.pages.queue_names import name_of
from logcluster.apps.console.pages.queues.diagnosis import PAUSED
from logcluster.apps.console.routing import Routes
from logcluster.client.admin.queue_descriptions import Decision, QueuedRecord
from logcluster.model.errors import InvalidRecordState
from logcluster.model.names import check_topic_name
from logcluster.model.rights import AclOperation, ResourceType

_PARTITION_MAX: Final = 2**31 - 1
_RESULTS: Final[dict[Decision, str]] = {
    "retry": "will be delivered again now",
    "dead-letter": "is being moved to the dead letters",
    "drop": "was dropped",
}

routes: Final = Routes()


@routes.post("/queues/{group}/pause")
async def pause(ctx: Context, group: str) -> Response:
    """Stop delivering records."""
    await ctx.client.admin.alter_group_config(group, set={PAUSED: True})
    return ctx.redirect(ctx.url("queues", group), notice="Paused the queue.")


@routes.post("/queues/{group}/resume")
async def resume(ctx: Context, group: str) -> Response:
    """Deliver records again."""
    await ctx.client.admin.alter_group_config(group, unset=[PAUSED])
    return ctx.redirect(ctx.url("queues", group), notice="Resumed the queue.")


@routes.get("/queues/{group}/records/{topic}/{partition:int}/{offset:int}")
async def record(ctx: Context, group: str, topic: str, partition: int, offset: int) -> Response:
    """Show an unfinished record, and the decision that the query asks to confirm."""
    return await _render(ctx, group, topic, partition, offset, Outcome())


@routes.post("/queues/{group}/records/{topic}/{partition:int}/{offset:int}")
async def decide(ctx: Context, group: str, topic: str, partition: int, offset: int) -> Response:
    """Retry, dead-letter or drop the record."""
    decision = _decision(ctx)
    if decision is None:
        raise InvalidInput("choose whether to retry, dead-letter or drop the record", field="decision")
    _check_place(topic, partition)
    outcome = await ctx.attempt(ctx.client.admin.queues.decide(group, topic, partition, offset, decision=decision))
    if isinstance(outcome.error, InvalidRecordState):
        message = "nothing was changed: a worker holds the record, or it is finished or being dead-lettered"
        outcome = Outcome(error=InvalidInput(message, hint="its current state is shown below", status=409))
    if outcome.error is not None:
        return await _render(ctx, group, topic, partition, offset, outcome)
    await name_of(ctx, group)
    notice = f"The record at offset {offset} of {ctx.visit.place(topic, partition)} {_RESULTS[decision]}."
    return ctx.redirect(ctx.url("queues", group), notice=notice)


def _decision(ctx: Context) -> Decision | None:
    chosen = ctx.query.choice("decision", ["none", *_RESULTS])
    return next((decision for decision in _RESULTS if decision == chosen), None)


def _check_place(topic: str, partition: int) -> None:
    check_topic_name(topic)
    if partition > _PARTITION_MAX:
        raise InvalidInput(f"topic {topic!r} has no partition {partition}", status=404)


async def _render(
    ctx: Context, group: str, topic: str, partition: int, offset: int, outcome: Outcome[None]
) -> Response:
    decision = _decision(ctx)
    _check_place(topic, partition)
    await name_of(ctx, group)
    found = await ctx.client.admin.queues.peek(group, topic, partition=partition, from_offset=offset, limit=1)
    queued: QueuedRecord | None = next((one for one in found if one.record.offset == offset), None)
    await ctx.decode([queued.record] if queued else [], is_list=False)
    return ctx.render(
        "queues/record.html",
        status=outcome.status,
        group=group,
        topic=topic,
        partition=partition,
        offset=offset,
        queued=queued,
        decision=decision,
        error=outcome.error,
        may_decide=await ctx.may(AclOperation.ALTER_CONFIGS, ResourceType.GROUP, group),
    )
