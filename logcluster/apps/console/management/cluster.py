"""`/api/overview`, `/api/nodes`, and the identities of the cluster and the user."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Final, get_args

from starlette.responses import Response

from logcluster import __version__
from logcluster.apps.console.management.call import Call, Row, hidden, node_name, not_found
from logcluster.apps.console.management.connections import read_connections
from logcluster.apps.console.management.exchanges import exchanges_of
from logcluster.apps.console.management.lists import many, one, wants
from logcluster.apps.console.management.queues import readings_of
from logcluster.apps.console.management.statistics import summary
from logcluster.apps.console.routing import Routes
from logcluster.model.errors import ClusterAuthorizationFailed, LogClusterError
from logcluster.model.routing.entries import ExchangeType
from logcluster.runtime.fan_out import fan_out

if TYPE_CHECKING:
    from logcluster.client.metadata_cache import BrokerFacts

RABBITMQ_VERSION: Final = "4.0.0"
"""Tools choose their requests by this."""
VERSIONS: Final = {"rabbitmq_version": RABBITMQ_VERSION, "product_name": "logcluster", "product_version": __version__}
NODE_TIMEOUT_MS: Final = 3_000
_ERLANG_FIGURES: Final = ("run_queue", "processors", "fd_total", "proc_total", "mem_limit", "disk_free_limit")
"""These have no equivalent, but rabbitmqadmin 2 rejects a node without them."""

routes = Routes()


@routes.get("/whoami")
async def whoami(call: Call) -> Response:
    is_administrator = call.caller.is_super or not call.caller.rights_apply
    return one(call, {"name": call.caller.principal, "tags": ["administrator" if is_administrator else "management"]})


@routes.get("/cluster-name")
async def cluster_name(call: Call) -> Response:
    return one(call, {"name": (await call.admin.describe_cluster()).cluster_id})


@routes.get("/overview")
async def overview(call: Call) -> Response:
    cluster, found = await call.admin.describe_cluster(), await call.definitions(None)
    objects = {"queues": len(found.queues), "exchanges": len(exchanges_of(found))}
    row: Row = {
        **VERSIONS,
        "management_version": RABBITMQ_VERSION,
        "erlang_version": "",
        "erlang_full_version": "",
        "cluster_name": cluster.cluster_id,
        "node": next((node_name(broker.broker_id) for broker in cluster.brokers if broker.is_active), ""),
        "rates_mode": "basic",
        "default_queue_type": "classic",
        "exchange_types": [{"name": name, "description": "", "enabled": True} for name in get_args(ExchangeType)],
        "object_totals": objects,
    }
    readings = await readings_of(call, found.queues, "queue_totals", "object_totals", "message_stats")
    if readings is not None:
        if call.is_partial and not readings:
            raise hidden("the totals are unknown")
        row["queue_totals"] = totals = summary(readings.values())
        row["message_stats"], objects["consumers"] = totals.pop("message_stats"), totals.pop("consumers")
    if wants(call.query, "object_totals"):
        try:
            connections = await read_connections(call)
            objects |= {"connections": len(connections), "channels": sum(each.channel_count for each in connections)}
        except ClusterAuthorizationFailed:
            call.is_partial = True
    return one(call, row)


async def _node(call: Call, broker: BrokerFacts) -> Row:
    row: Row = {"name": node_name(broker.broker_id), "type": "disc", "running": False}
    status = None
    try:
        with suppress(TimeoutError):
            async with asyncio.timeout(NODE_TIMEOUT_MS / 1000):
                status = await call.admin.node_status(broker.broker_id)
    except LogClusterError as error:
        if not error.retriable:
            raise
    if status is None:
        return row
    if status.HasField("disk_available_bytes"):
        row["disk_free"] = status.disk_available_bytes
    return {
        **row,
        **dict.fromkeys(_ERLANG_FIGURES, 0),
        "running": broker.is_active and status.state == "active",
        "uptime": status.uptime_ms,
        "os_pid": str(status.pid),
        "mem_used": status.resident_size_bytes,
        "mem_alarm": False,
        "disk_free_alarm": broker.is_disk_full,
        "being_drained": broker.is_decommissioning or broker.state == "shutting-down",
        "partitions": [],
        "rates_mode": "basic",
        "enabled_plugins": [],
        "applications": [],
    }


@routes.get("/nodes")
async def list_nodes(call: Call) -> Response:
    return await many(
        call, await fan_out(lambda broker: _node(call, broker), await call.admin.list_brokers(), limit=32)
    )


@routes.get("/nodes/{name}")
async def show_node(call: Call, name: str) -> Response:
    for broker in await call.admin.list_brokers():
        if node_name(broker.broker_id) == name:
            return one(call, await _node(call, broker))
    raise not_found()
