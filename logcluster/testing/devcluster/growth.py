"""Decides which nodes a dev cluster has: when it is created, when it starts again, and when brokers are added."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from logcluster.model.errors import InvalidRequest, LogClusterError, NotFound, NotReady
from logcluster.runtime.entropy import SystemEntropy
from logcluster.testing.devcluster.cluster import READY_TIMEOUT_MS, NodeProcesses, check_ports
from logcluster.testing.devcluster.layout import (
    CONTROLLERS_MAX,
    NodePlan,
    dev_ports,
    machine_name,
    plan_added_node,
    plan_nodes,
    port_is_free,
)
from logcluster.testing.devcluster.processes import ProcessState
from logcluster.testing.devcluster.state import DevCluster

NODES_DEFAULT: Final = 3
HOST: Final = "127.0.0.1"


def open_or_create(
    directory: Path, *, nodes: int | None, port: int, machines: int | None = None, racks: Sequence[str] | None = None
) -> DevCluster:
    """Return the stopped cluster of a directory, or a new one. Options that are None stay as they were.

    Brokers that `add_brokers` added always remain, so the command that created a cluster also starts it again. Its
    applications may have outlived the brokers.

    Raises:
        InvalidRequest: It runs, it was created with other ports or a different number of nodes, or a port is taken.
    """
    applications = {}
    try:
        old = DevCluster.load(directory)
    except NotFound:
        cluster_id = SystemEntropy().random_id().hex()
        plans = plan_nodes(directory, dev_ports(port, nodes or NODES_DEFAULT), host=HOST)
    else:
        cluster_id, plans = old.cluster_id, _plans_for_restart(old, nodes, port)
        applications = {name: one.identity for name, one in old.applications.items() if one.identity}
        if machines is None and len(plans) > len(old.plans):
            machines = old.machines
    if machines:
        plans = [replace(plan, machine=machine_name(plan.node_id % machines)) for plan in plans]
    if racks:
        plans = [replace(plan, rack=racks[plan.node_id % len(racks)]) for plan in plans]
    processes = NodeProcesses(plans)
    check_ports(processes.members)
    return DevCluster(directory, cluster_id=cluster_id, processes=processes, applications=applications)


def _plans_for_restart(old: DevCluster, nodes: int | None, port: int) -> list[NodePlan]:
    if running := _running(old):
        raise InvalidRequest(
            f"the cluster in {old.directory} is already running (broker {', '.join(map(str, running))})",
            hint="show it with `logcluster dev status`, stop it with `logcluster dev down`, or use another --data",
        )
    plans = old.plans
    nodes = len(plans) if nodes is None else nodes
    created = [plan for plan in plans if not (plan.is_standby or plan.is_gateway)]
    needs_more_voters = nodes > len(plans) and len(created) < CONTROLLERS_MAX
    if port != old.first_port or nodes < len(created) or needs_more_voters:
        raise InvalidRequest(
            f"{old.directory} contains a cluster of {len(plans)} nodes starting at port {old.first_port}, not "
            f"{nodes} starting at port {port}",
            hint="use the same -n and --port, delete it with `logcluster dev down --purge`, or use another --data",
        )
    for node_id in range(_next_id(old), _next_id(old) + nodes - len(plans)):
        plans.append(replace(plan_added_node(plans, node_id, dev_ports(port, node_id + 1)[-1]), is_standby=False))
    return plans


async def add_brokers(
    cluster: DevCluster,
    count: int = 1,
    *,
    rack: str | None = None,
    first_id: int | None = None,
    is_gateway: bool = False,
    overrides: Sequence[str] = (),
    timeout_ms: int = READY_TIMEOUT_MS,
) -> list[int]:
    """Start more brokers in a running cluster, wait until they are ready, and return their IDs.

    A broker that exits before it has created its data directory is not added.

    Args:
        rack: See `plan_added_node`.
        first_id: The ID of the first new broker. Defaults to the next unused ID.
        is_gateway: Whether the new brokers host no replicas and cannot become voters.
        overrides: `section.key=value`, applied after the overrides that the cluster was started with.

    Raises:
        NotReady: The cluster is stopped, or a new broker exited.
        InvalidRequest: An ID or a port is taken. Nothing was added.
        RequestTimedOut: A broker was not ready in time. It keeps running.
    """
    processes = cluster.processes
    if not _running(cluster):
        raise NotReady(
            f"the cluster in {cluster.directory} is not running",
            hint=f"start it with `logcluster dev up --port {cluster.first_port} --detach`",
        )
    added = _plan_brokers(cluster, count, rack, _next_id(cluster) if first_id is None else first_id)
    if is_gateway:
        added = [replace(plan, is_standby=False, is_gateway=True) for plan in added]
    node_ids = [plan.node_id for plan in added]
    try:
        for plan in added:
            processes.add(plan, cluster_id=cluster.cluster_id)
        processes.spawn_noted(node_ids, note=cluster.save, overrides=[*cluster.overrides, *overrides])
        await processes.wait_ready(node_ids, timeout_ms=timeout_ms)
    except (InvalidRequest, NotReady) as error:
        await _give_up(cluster, added, error)
        raise
    return node_ids


def _plan_brokers(cluster: DevCluster, count: int, rack: str | None, first_id: int) -> list[NodePlan]:
    if first_id < _next_id(cluster):
        raise InvalidRequest(
            f"the ID of a new broker must be at least {_next_id(cluster)}, but got {first_id}",
            hint="omit --id to use the next unused ID",
        )
    added: list[NodePlan] = []
    for node_id in range(first_id, first_id + count):
        try:
            ports = dev_ports(cluster.first_port, node_id + 1)[-1]
        except InvalidRequest:
            message = f"the ports of broker {node_id} would be above 65535"
            raise InvalidRequest(message, hint="choose a lower --id, or create the cluster on a lower port") from None
        plan = plan_added_node([*cluster.plans, *added], node_id, ports, rack=rack)
        taken = [str(port) for port in (*ports, ports.kafka) if not port_is_free(plan.host, port)]
        if taken:
            raise InvalidRequest(
                f"broker {node_id} needs port {', '.join(taken)} of {plan.host}, which another process uses",
                hint=f"stop that process, or use the next ports with `logcluster dev add --id {node_id + 1}`",
                ports=", ".join(taken),
            )
        added.append(plan)
    return added


async def _give_up(cluster: DevCluster, added: list[NodePlan], error: LogClusterError) -> None:
    """Stop the new brokers. One that has a data directory may have registered, so it stays part of the cluster."""
    processes = cluster.processes
    added = [plan for plan in added if plan.node_id in processes.plans]
    await processes.stop([plan.node_id for plan in added], timeout_ms=3_000)
    kept = [plan.node_id for plan in added if plan.data_directory.exists()]
    for plan in added:
        if plan.node_id not in kept:
            processes.discard(plan.node_id)
    cluster.save()
    error.hint = f"{error.hint}; try again with `logcluster dev start {kept[0]}`" if kept else "no broker was added"


def _running(cluster: DevCluster) -> list[int]:
    return [plan.node_id for plan in cluster.plans if cluster.processes.state(plan.node_id) is not ProcessState.STOPPED]


def _next_id(cluster: DevCluster) -> int:
    return max(cluster.processes.plans) + 1
