"""`/api/vhosts`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from starlette.responses import Response

from logcluster.apps.console.fields import InvalidInput
from logcluster.apps.console.management.call import Call, Row, done, hosts_of, metadata_of
from logcluster.apps.console.management.lists import many, one
from logcluster.apps.console.management.queues import readings_of
from logcluster.apps.console.management.statistics import Reading, summary
from logcluster.apps.console.routing import Routes
from logcluster.core.catalog.policies import default_type_policy

if TYPE_CHECKING:
    from logcluster.client.admin.routing import DefinitionListing

routes = Routes()


async def _rows(call: Call, found: DefinitionListing, vhost: str | None) -> list[Row]:
    rows = {
        name: {"name": name, **metadata, "metadata": metadata, "tracing": False}
        for name, metadata in metadata_of(found, vhost).items()
    }
    readings = await readings_of(call, found.queues, "message", "consumers") or {}
    by_host: dict[str, list[Reading]] = {}
    for queue in found.queues:
        if queue.id in readings:
            by_host.setdefault(queue.virtual_host, []).append(readings[queue.id])
    return [row | summary(by_host[name]) if name in by_host else row for name, row in rows.items()]


@routes.get("/vhosts")
async def list_hosts(call: Call) -> Response:
    return await many(call, await _rows(call, await call.definitions(None), None))


@routes.get("/vhosts/{vhost}")
async def show_host(call: Call, vhost: str) -> Response:
    if vhost not in hosts_of(found := await call.definitions(vhost)):
        raise call.absent()
    return one(call, (await _rows(call, found, vhost))[0])


@routes.put("/vhosts/{vhost}")
async def create_host(call: Call, vhost: str) -> Response:
    body = call.body()
    for key in ("tracing", "protected_from_deletion"):
        if body.flag(key):
            raise InvalidInput(f"{key} is not supported")
    if (kind := body.text("default_queue_type", "")) not in ("", "undefined", "classic", "quorum"):
        raise InvalidInput("default_queue_type must be classic or quorum")
    found = await call.admin.routing.definitions(vhost, with_bindings=False)
    await call.admin.routing.create_virtual_host(vhost)
    if kind not in ("", "undefined", metadata_of(found, vhost)[vhost]["default_queue_type"]):
        await call.admin.routing.set_policy(default_type_policy(vhost, kind))
    return done(is_created=vhost not in hosts_of(found))


@routes.delete("/vhosts/{vhost}")
async def delete_host(call: Call, vhost: str) -> Response:
    await call.definitions(vhost)
    await call.admin.routing.delete_virtual_host(vhost)
    return done()
