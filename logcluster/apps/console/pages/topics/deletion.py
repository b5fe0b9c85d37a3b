"""Deletes a topic, after a preview of all that is lost with it."""

from __future__ import annotations

from starlette.responses import Response

from logcluster.apps.console.context import Context, Outcome
from logcluster.apps.console.fields import InvalidInput
from logcluster.apps.console.pages.schedules import may_have_schedules
from logcluster.apps.console.pages.topics.lookups import contents, recreated, stored_queue
from logcluster.apps.console.pages.topics.readers import current_readers
from logcluster.apps.console.routing import Routes
from logcluster.model.errors import UnknownTopicId
from logcluster.model.internal_topics import SCHEMAS_TOPIC, SCHEMAS_TOPIC_WARNING
from logcluster.model.names import DEAD_LETTER_TOPICS, INTERNAL_TOPIC_HINT, refuse_internal
from logcluster.model.rights import AclOperation, ResourceType

routes = Routes()


@routes.get("/topics/{topic}/delete")
async def preview(ctx: Context, topic: str) -> Response:
    return await _preview(ctx, topic, Outcome())


@routes.post("/topics/{topic}/delete")
async def delete(ctx: Context, topic: str) -> Response:
    outcome = await ctx.attempt(_delete(ctx, topic))
    if outcome.error is not None:
        return await _preview(ctx, topic, outcome)
    return ctx.redirect(ctx.url("topics"), notice=f"Deleted topic {topic}.")


async def _preview(ctx: Context, topic: str, outcome: Outcome[None]) -> Response:
    refuse_internal(topic, hint=INTERNAL_TOPIC_HINT)
    facts = await ctx.client.admin.describe_topic(topic)
    async with ctx.sections() as scope:
        readers = scope.spawn(current_readers(ctx, facts), name="readers")
        scheduled = scope.spawn(ctx.attempt(_scheduled_count(ctx, topic)), name="schedules")
        recurring = scope.spawn(ctx.attempt(ctx.client.admin.schedules.list_recurring(topic)), name="recurring")
        observing = scope.spawn(ctx.attempt(ctx.monitor.latest()), name="monitor")
        held = await contents(ctx, facts)
        observation = (await observing).value
        letters = () if observation is None else observation.snapshot.dead_letters or ()
        return ctx.render(
            "topics/delete.html",
            status=outcome.status,
            error=outcome.error,
            topic=topic,
            facts=facts,
            queue=await stored_queue(ctx, topic),
            contents=held,
            readers=await readers,
            scheduled_count=(await scheduled).value,
            recurring=(await recurring).value,
            holds_dead_letters=topic.startswith(DEAD_LETTER_TOPICS) or any(one.topic == topic for one in letters),
            warning=SCHEMAS_TOPIC_WARNING if topic == SCHEMAS_TOPIC else "",
            may_delete=await ctx.may(AclOperation.DELETE, ResourceType.TOPIC, topic),
        )


async def _scheduled_count(ctx: Context, topic: str) -> int:
    if not await may_have_schedules(ctx):
        return 0
    return (await ctx.client.admin.schedules.upcoming(topic, limit=0)).count


async def _delete(ctx: Context, topic: str) -> None:
    if ctx.form.text("name") != topic:
        raise InvalidInput("the name does not match, so nothing was deleted", field="name")
    try:
        topic_id = bytes.fromhex(ctx.form.required("topic_id"))
    except ValueError:
        raise InvalidInput("the form has an invalid topic id", hint="reload the page") from None
    try:
        await ctx.client.admin.delete_topic(topic, topic_id=topic_id)
    except UnknownTopicId as error:
        raise recreated(topic) from error
