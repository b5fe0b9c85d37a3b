"""`/api/queues`."""

from __future__ import annotations

from collections.abc import Sequence

from starlette.responses import Response

from logcluster.apps.console.management.call import Call, Row, done, node_name, not_found
from logcluster.apps.console.management.lists import columns_of, many, one, wants
from logcluster.apps.console.management.statistics import Reading, summary
from logcluster.apps.console.routing import Routes
from logcluster.apps.routing.export import queue_fields
from logcluster.apps.routing.requests import declare_as_client
from logcluster.core.catalog.equivalence import queue_type_of
from logcluster.model.routing.entries import AppliedPolicy, NamedQueue
from logcluster.model.routing.table_json import table_to_plain

routes = Routes()


async def readings_of(call: Call, queues: Sequence[NamedQueue], *fields: str) -> dict[int, Reading] | None:
    """Sample the queues, unless the request needs none of the fields with these prefixes."""
    query, is_brief = call.query, call.query.flag("disable_stats")
    if not wants(query, *fields) or (is_brief and not query.flag("enable_queue_totals")):
        return None
    names = [query.text("sort"), *(path[0] for path in columns_of(query))]
    with_rates = wants(query, "message_stats", "queue_totals") or any("_details" in name for name in names)
    return await call.statistics.read(queues, with_rates=with_rates and not is_brief)


def _row(queue: NamedQueue) -> Row:
    policy = queue.policy or AppliedPolicy()
    return {
        **queue_fields(queue),
        "type": queue_type_of(queue),
        "exclusive": queue.owner is not None,
        "policy": policy.name or None,
        "operator_policy": policy.operator_name or None,
        "effective_policy_definition": table_to_plain(policy.definition),
    }


async def _counted(call: Call, queues: Sequence[NamedQueue], rows: list[Row]) -> list[Row]:
    if (readings := await readings_of(call, queues, "message", "consumers", "node", "state")) is None:
        return rows
    return [
        {**row, **summary([reading]), "node": node_name(reading.latest.broker_id), "state": "running"}
        for queue, row in zip(queues, rows, strict=True)
        if (reading := readings.get(queue.id))
    ]


async def _find(call: Call, vhost: str, name: str) -> NamedQueue | None:
    return next((queue for queue in (await call.definitions(vhost, name=name)).queues if queue.name == name), None)


@routes.get("/queues/{vhost}")
@routes.get("/queues/detailed")
@routes.get("/queues")
async def list_queues(call: Call, vhost: str | None = None) -> Response:
    queues = {(queue.virtual_host, queue.name): queue for queue in (await call.definitions(vhost)).queues}

    async def complete(rows: list[Row]) -> list[Row]:
        return await _counted(call, [queues[row["vhost"], row["name"]] for row in rows], rows)

    return await many(call, map(_row, queues.values()), complete)


@routes.get("/queues/{vhost}/{name}")
async def show_queue(call: Call, vhost: str, name: str) -> Response:
    if (queue := await _find(call, vhost, name)) is None or not (rows := await _counted(call, [queue], [_row(queue)])):
        raise not_found()
    return one(call, rows[0])


@routes.put("/queues/{vhost}/{name}")
async def declare_queue(call: Call, vhost: str, name: str) -> Response:
    body = call.body()
    queue = NamedQueue(
        virtual_host=vhost,
        name=name,
        is_durable=body.flag("durable"),
        is_auto_delete=body.flag("auto_delete"),
        arguments=body.table("arguments"),
    )
    found = await call.definitions(vhost, name=name)
    return done(is_created=await declare_as_client(call.admin.routing, queue, found))


@routes.delete("/queues/{vhost}/{name}")
async def delete_queue(call: Call, vhost: str, name: str) -> Response:
    if await _find(call, vhost, name) is None:
        raise not_found()
    if_empty, if_unused = call.query.flag("if-empty"), call.query.flag("if-unused")
    await call.admin.routing.delete_queue(name, virtual_host=vhost, if_empty=if_empty, if_unused=if_unused)
    return done()


@routes.delete("/queues/{vhost}/{name}/contents")
async def purge_queue(call: Call, vhost: str, name: str) -> Response:
    if await _find(call, vhost, name) is None:
        raise not_found()
    await call.admin.routing.purge_queue(name, virtual_host=vhost)
    return done()
