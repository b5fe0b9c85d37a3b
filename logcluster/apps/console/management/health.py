"""The health checks. The console belongs to no node, so each of them concerns the whole cluster."""

from __future__ import annotations

from http import HTTPStatus
from typing import TYPE_CHECKING, Final

from starlette.responses import Response

from logcluster.apps.console.management.call import Call, hidden, node_name, respond
from logcluster.apps.console.routing import Routes
from logcluster.apps.overview.cluster_checks import VOTER_SILENCE_MS_MAX
from logcluster.model.errors import BrokerNotAvailable

if TYPE_CHECKING:
    from logcluster.client.metadata_cache import BrokerFacts

_PROTOCOLS: Final = ("amqp", "mqtt", "http", "kafka", "sqs", "grpc")

routes = Routes()


def _verdict(is_ok: bool, reason: str = "", **details: object) -> Response:
    if is_ok:
        return respond({"status": "ok"})
    return respond({"status": "failed", "reason": reason, **details}, HTTPStatus.SERVICE_UNAVAILABLE)


async def _brokers(call: Call) -> tuple[BrokerFacts, ...]:
    """The brokers, if their states are current and one of them is active."""
    cluster = await call.admin.describe_cluster()
    if cluster.is_stale or cluster.controller_id is None or not any(broker.is_active for broker in cluster.brokers):
        raise BrokerNotAvailable("the cluster has no active controller or broker", hint="run `logcluster doctor`")
    return cluster.brokers


@routes.get("/health/checks/is-in-service")
@routes.get("/health/checks/ready-to-serve-clients")
@routes.get("/healthchecks/node")
async def in_service(call: Call) -> Response:
    await _brokers(call)
    await call.definitions("/")
    return _verdict(True)


@routes.get("/health/checks/alarms")
@routes.get("/health/checks/local-alarms")
async def alarms(call: Call) -> Response:
    found = [{"node": node_name(one.broker_id), "resource": "disk"} for one in await _brokers(call) if one.is_disk_full]
    return _verdict(not found, "a broker's disk is full", alarms=found)


@routes.get("/health/checks/virtual-hosts")
@routes.get("/aliveness-test/{vhost}")
async def queues_respond(call: Call, vhost: str | None = None) -> Response:
    await _brokers(call)
    found = await call.definitions(vhost)
    if found.is_partial and not found.queues:
        raise hidden("no queue can be checked")
    await call.statistics.read(found.queues, with_rates=False)
    return _verdict(True)


@routes.get("/health/checks/node-is-quorum-critical")
async def quorum_critical(call: Call) -> Response:
    """Any node may be the next to stop, so none may be missing or behind."""
    behind = {broker.broker_id for broker in await _brokers(call) if not broker.is_active}
    for voter in (await call.admin.describe_quorum()).voters:
        if voter.disk_lost or (voter.last_contact_ms or 0) > VOTER_SILENCE_MS_MAX:
            behind.add(voter.node_id)
    if (await call.definitions(None)).is_partial:
        raise hidden("their replicas cannot be checked")
    for topic in (await call.admin.list_topics(include_internal=True)).values():
        for partition in topic.partitions:
            behind |= set(partition.replicas) - set(partition.in_sync_replicas)
    return _verdict(not behind, f"nodes {sorted(behind)} are down or have replicas out of sync", queues=[])


async def _listeners(call: Call) -> set[tuple[str, int]]:
    active = {broker.broker_id for broker in await _brokers(call) if broker.is_active}
    names = {f"listeners.{protocol}_port": protocol for protocol in _PROTOCOLS}
    return {
        (names[name], int(port.value))
        for name, setting in (await call.admin.describe_settings(names)).settings.items()
        for node_id, port in setting.nodes.items()
        if node_id in active and int(port.value)
    }


@routes.get("/health/checks/port-listener/{port:int}")
async def port_listener(call: Call, port: int) -> Response:
    ports = sorted({number for _, number in await _listeners(call)})
    return _verdict(port in ports, "No active listener", missing=port, ports=ports)


@routes.get("/health/checks/protocol-listener/{names}")
async def protocol_listener(call: Call, names: str) -> Response:
    protocols = sorted({protocol for protocol, _ in await _listeners(call)})
    missing = [name for name in names.lower().split(",") if name.removesuffix("091") not in protocols]
    return _verdict(not missing, "No active listener", missing=missing, protocols=protocols)
