"""Sending dead letters back and discarding them: the preview, the start, and the progress with its receipt."""

from __future__ import annotations

import asyncio
from collections import Counter
from functools import partial
from typing import Final

from starlette.responses import Response

from logcluster.apps.console.context import Context
from logcluster.apps.console.fields import InvalidInput
from logcluster.apps.console.jobs import Job, JobRefused
from logcluster.apps.console.pages.dead_letters.plans import (
    Choice,
    Outlook,
    Plan,
    Settlement,
    Way,
    choose_many,
    choose_one,
    default_way,
    outlook_of_return,
    settle,
    subtract_deleted,
)
from logcluster.apps.console.pages.dead_letters.reading import read_letter
from logcluster.apps.console.pages.dead_letters.scans import Scan
from logcluster.apps.console.pages.dead_letters.user_state import find_source, missing_rights, state_of
from logcluster.apps.console.pages.queue_names import name_of
from logcluster.apps.console.routing import Routes
from logcluster.apps.console.visit import REFRESH_HEADER
from logcluster.client.admin.topic_readers import groups_reading, queued_topics
from logcluster.client.redrive.locations import targets_of
from logcluster.client.redrive.settlement import BATCH_RECORDS_MAX
from logcluster.client.redrive.targets import Compaction, find_compaction
from logcluster.model.errors import ProducerFenced
from logcluster.model.names import check_topic_name
from logcluster.model.rights import AclOperation, ResourceType

RATE_DEFAULT: Final = 100
RATE_MAX: Final = 1_000_000
_QUICK_JOB_MS: Final = 150

routes: Final = Routes()


@routes.get("/queues/{group}/dead-letters/send-back")
async def preview_redrive(ctx: Context, group: str) -> Response:
    """Show what a redrive would do."""
    return await _preview(ctx, group, to_purge=False)


@routes.get("/queues/{group}/dead-letters/discard")
async def preview_purge(ctx: Context, group: str) -> Response:
    """Show what a purge would do."""
    return await _preview(ctx, group, to_purge=True)


async def _preview(ctx: Context, group: str, *, to_purge: bool) -> Response:
    if ctx.is_read_only:
        raise InvalidInput("this console is read-only, so it cannot send back or discard dead letters", status=403)
    source = await find_source(ctx, group)
    if missing := await missing_rights(ctx, source, to_purge=to_purge):
        raise InvalidInput(
            f"you may read these dead letters, but not {'discard them' if to_purge else 'send them back'}",
            hint=f"ask an administrator for {', '.join(missing)}",
            status=403,
        )
    scan = source.scan
    if scan is not None and scan.is_ready and REFRESH_HEADER in ctx.request.headers:
        # A page that is waiting for the scan reloads itself when its refresh is redirected.
        return ctx.redirect(ctx.url("queues", group, "dead-letters", topic=source.topic))
    choice = await _choose(ctx, scan) if scan is not None and scan.is_ready else None
    if scan is None or choice is None or not choice.count:
        return ctx.render("dead_letters/no_preview.html", group=group, scan=scan, to_purge=to_purge)
    if to_purge:
        topics: Counter[str] = Counter()
        for origin, count in choice.origins.items():
            topics[origin.topic] += count
        plan = Plan(choice=choice, outlooks={"purge": Outlook(topics=topics)})
        return ctx.render("dead_letters/discard.html", group=group, scan=scan, plan=plan, id=state_of(ctx).keep(plan))
    to = await ctx.attempt(_destination(ctx, scan))
    if to.value is None:
        plan = Plan(choice=choice, outlooks=await _ways_back(ctx, scan, choice))
    else:
        outlook = Outlook(topics=Counter({to.value: choice.count}))
        plan = Plan(choice=choice, outlooks={"topic": outlook}, to=to.value)
    copies = plan.outlooks.get("everyone") or plan.outlooks["topic"]
    readers = await ctx.attempt(groups_reading(ctx.client.admin, copies.topics))
    compaction = await ctx.attempt(find_compaction(ctx.client.admin, copies.topics))
    return ctx.render(
        "dead_letters/send_back.html",
        status=to.status,
        group=group,
        scan=scan,
        plan=plan,
        id=state_of(ctx).keep(plan),
        default_way=default_way(plan.outlooks),
        is_of_named_queue=await _is_of_named_queue(ctx, scan),
        default_rate=RATE_DEFAULT,
        rate_max=RATE_MAX,
        readers=None if readers.value is None else sorted(set().union(*readers.value.values())),
        compaction=compaction.value or Compaction(unknown=tuple(copies.topics)),
        to_error=to.error,
    )


async def _choose(ctx: Context, scan: Scan) -> Choice | None:
    """The dead letters that the query names, or None if they are all settled."""
    if (offset := ctx.query.integer("offset")) is not None:
        partition = ctx.query.required_integer("partition")
        if scan.index.is_undecided(partition, offset) is False:
            return None
        return choose_one(scan, await read_letter(ctx.client, scan, partition, offset))
    if "partition" in ctx.query:
        raise InvalidInput("offset is required with partition", field="offset")
    if not (key := ctx.query.text("error")):
        return choose_many(scan, None)
    return choose_many(scan, scan.index.errors[key]) if key in scan.index.errors else None


async def _destination(ctx: Context, scan: Scan) -> str | None:
    """The other topic to which the user wants to send the dead letters, if any."""
    if not (to := ctx.query.text("to")):
        return None
    named = await ctx.client.admin.queues.find(to)
    if len(named) == 1 and to not in await ctx.client.admin.list_topics():
        to = named[0].group
    check_topic_name(to)
    if to == scan.topic:
        raise InvalidInput(f"{to!r} is the topic that holds these dead letters", hint="choose another", field="to")
    if (await ctx.client.admin.describe_topic(to)).is_internal:
        raise InvalidInput(f"topic {to!r} is internal", hint="choose another", field="to")
    if not await ctx.may(AclOperation.WRITE, ResourceType.TOPIC, to):
        raise InvalidInput(f"you may not write to topic {to!r}", field="to", status=403)
    return to


async def _ways_back(ctx: Context, scan: Scan, choice: Choice) -> dict[Way, Outlook]:
    async def to_requeue(topic: str) -> str | None:
        if not await ctx.may(AclOperation.ALTER_CONFIGS, ResourceType.GROUP, choice.group):
            return "you lack the alter-configs permission on the group"
        may_read = await ctx.may(AclOperation.READ, ResourceType.TOPIC, topic)
        return None if may_read else f"you lack the read permission on topic {topic!r}"

    async def to_copy(topic: str) -> str | None:
        may_write = await ctx.may(AclOperation.WRITE, ResourceType.TOPIC, topic)
        return None if may_write else f"you lack the write permission on topic {topic!r}"

    outlooks: dict[Way, Outlook] = {}
    admin, source = ctx.client.admin, scan.holder or scan.topic
    if not await _is_of_named_queue(ctx, scan) and await queued_topics(admin, choice.group, allow_partial=True):
        targets = await targets_of(admin, choice.group, source, only_group=True)
        outlooks["group"] = await outlook_of_return(targets, choice, missing_right=to_requeue)
        await subtract_deleted(ctx.client, ctx.clock, scan, choice, outlooks["group"])
    outlooks["everyone"] = await outlook_of_return(
        await targets_of(admin, choice.group, source), choice, missing_right=to_copy
    )
    return outlooks


async def _is_of_named_queue(ctx: Context, scan: Scan) -> bool:
    """Whether the dead letters are those of AMQP or SQS queues, to which they can only return as copies."""
    return scan.holder is not None and (await name_of(ctx, scan.index.group)).protocol != "native"


@routes.post("/dead-letters/jobs/{job_id}")
async def start(ctx: Context, job_id: str) -> Response:
    """Carry out a preview, unless that has been done."""
    state = state_of(ctx)
    job = state.jobs.get(job_id)
    if job is None:
        plan = state.plans.get(job_id)
        if plan is None:
            raise InvalidInput(
                "this preview has expired, so nothing was started",
                hint="open the dead letters and review them again",
                status=409,
            )
        way = next((way for way, one in plan.outlooks.items() if way == ctx.form.text("way") and one.count), None)
        if way is None:
            raise InvalidInput("choose where to send the dead letters", hint="go back to the preview", field="way")
        rate = ctx.form.integer("rate", low=1, high=RATE_MAX)
        settlement = Settlement(plan=plan, way=way, rate=rate, allow_loss="allow_loss" in ctx.form)
        try:
            job = state.jobs.start(job_id, settlement, partial(settle, ctx.client), resource=plan.choice.topic)
        except JobRefused as refusal:
            raise InvalidInput(f"nothing was started. {refusal}", status=409) from refusal
        del state.plans[job_id]
    await _wait_briefly(job)
    return ctx.redirect(ctx.url("dead-letters", "jobs", job_id))


@routes.get("/dead-letters/jobs/{job_id}")
async def progress(ctx: Context, job_id: str) -> Response:
    """Show the progress of a job, and its receipt when it has ended."""
    job = _job(ctx, job_id)
    await name_of(ctx, job.subject.plan.choice.group)
    return ctx.render(
        "dead_letters/job.html",
        job=job,
        is_fenced=isinstance(job.error, ProducerFenced),
        batch_count=min(BATCH_RECORDS_MAX, job.subject.rate or BATCH_RECORDS_MAX, job.subject.remaining_count),
    )


@routes.post("/dead-letters/jobs/{job_id}/stop")
async def stop(ctx: Context, job_id: str) -> Response:
    """End a job after its current transaction."""
    job = _job(ctx, job_id)
    job.is_stopping = True
    await _wait_briefly(job)
    return ctx.redirect(ctx.url("dead-letters", "jobs", job_id))


def _job(ctx: Context, job_id: str) -> Job[Settlement]:
    job = state_of(ctx).jobs.get(job_id)
    if job is None:
        raise InvalidInput(
            "you have no such job",
            hint="only the user who started a job can see it, and only until the console restarts",
            status=404,
        )
    return job


async def _wait_briefly(job: Job[Settlement]) -> None:
    """Let a small job end, so that the next page is its receipt."""
    try:
        async with asyncio.timeout(_QUICK_JOB_MS / 1000):
            await job.ended.wait()
    except TimeoutError:
        return
