"""The list of the queues of all protocols."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from starlette.responses import Response

from logcluster.apps.console.context import Context
from logcluster.apps.console.pages.dead_letters.counts import counts_of
from logcluster.apps.console.pages.queues import diagnosis
from logcluster.apps.console.paging import listing
from logcluster.apps.console.routing import Routes
from logcluster.apps.overview.rows import QueueRow
from logcluster.apps.overview.snapshot import QueueSnapshot
from logcluster.apps.overview.view import queue_row
from logcluster.model.errors import NotFound
from logcluster.model.queue_names import QueueName
from logcluster.model.routing.entries import resource_name
from logcluster.runtime.fan_out import fan_out

_ROW_TIMEOUT_MS: Final = 500

routes: Final = Routes()


@routes.get("/queues")
async def all_queues(ctx: Context) -> Response:
    """List the queues."""
    observation = await ctx.monitor.latest()
    directory = observation.snapshot.queue_directory
    ctx.visit.queue_names = directory.names
    exclusive = [name for name in directory.names.values() if name.is_exclusive]
    rows = [
        *observation.view.queues,
        *(queue_row(one, QueueSnapshot(group=one.group, topics=()), 0, 0) for one in exclusive),
    ]
    protocol = ctx.query.choice("protocol", ["all", "native", "amqp", "sqs"])
    urgency = {row.group: place for place, row in enumerate(rows)}
    page = listing(
        (row for row in rows if protocol in ("all", row.protocol)),
        ctx.query,
        text=lambda row: " ".join((row.title, row.group, *row.topics)),
        columns={
            "group": lambda row: row.title,
            "state": lambda row: urgency[row.group],
            "depth": lambda row: row.depth,
            "in_flight": lambda row: row.in_flight,
            "delayed": lambda row: row.delayed,
            "oldest": lambda row: row.oldest_seconds,
            "in": lambda row: row.in_per_second,
            "out": lambda row: row.out_per_second,
            "workers": lambda row: row.workers,
            "dead_letters": lambda row: row.dead_letters,
        },
        default_sort="state",
    )
    current = await fan_out(
        lambda row: _current(ctx, row, directory.name_of(row.group)), page.rows, limit=len(page.rows) or 1
    )
    return ctx.render(
        "queues/list.html",
        observation=observation,
        page=replace(page, rows=current),
        protocol=protocol,
        protocols={row.protocol for row in rows},
        counts=counts_of(observation),
        depths={row.group: ctx.history.series("queue", row.group, "depth") for row in page.rows},
    )


async def _current(ctx: Context, row: QueueRow, name: QueueName) -> QueueRow:
    """Bring a row up to date where that is cheap. With many queues, the sample of each is minutes old."""
    admin = ctx.client.admin
    if name.protocol != "native":  # it has one partition
        described = await ctx.attempt(admin.queues.describe(name), timeout_ms=_ROW_TIMEOUT_MS)
        if described.value is not None:
            sample = QueueSnapshot(group=row.group, topics=row.topics, facts=described.value)
            current = queue_row(name, sample, row.dead_letters, ctx.clock.now_ms())
            row = replace(
                current,
                in_per_second=row.in_per_second,
                out_per_second=row.out_per_second,
                holds_dead_letters=row.holds_dead_letters,
            )
    # A pause shows as records that wait while none is in flight.
    if not row.depth or row.in_flight or name.is_exclusive:
        return replace(row, is_paused=False)
    policy = await ctx.attempt(admin.describe_group_config(row.group), timeout_ms=_ROW_TIMEOUT_MS)
    return replace(row, is_paused=diagnosis.is_paused(policy.value))


@routes.get("/amqp-queues")
async def amqp_queues(ctx: Context) -> Response:
    """Lead to the list, limited to AMQP queues."""
    return ctx.redirect(ctx.url("queues", protocol="amqp", q=ctx.query.text("q")))


@routes.get("/amqp-queues/{virtual_host}/{name}")
async def amqp_queue(ctx: Context, virtual_host: str, name: str) -> Response:
    """Lead to the page of an AMQP queue."""
    if not any(
        one.name == name for one in (await ctx.client.admin.routing.definitions(virtual_host, name=name)).queues
    ):
        raise NotFound(f"queue {name!r} does not exist in virtual host {virtual_host!r}")
    return ctx.redirect(ctx.url("queues", resource_name(virtual_host, name)))
