"""The ports of a node: the lane, gRPC and HTTP servers that every node has, and the listeners of its components."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial

from logcluster.model.errors import InvalidConfig
from logcluster.model.limits import NEWCOMERS_MAX, NODE_CONNECTIONS_MAX
from logcluster.node.component import DRAIN_GRACE_MS, Listener, RpcServer
from logcluster.node.context import NodeContext
from logcluster.node.metrics.node_sources import lane_source, server_source
from logcluster.node.metrics.registry import NodeMetrics
from logcluster.node.metrics.requests import MeasuringInterceptor, RequestMeasures
from logcluster.node.services.authentication_service import judge_grpc_calls
from logcluster.node.services.operations import guard
from logcluster.node.status.health import PUBLIC_SERVICES
from logcluster.node.status.http_gate import HttpGate
from logcluster.node.status.observer import NodeObserver
from logcluster.rpc.admission import GrpcAdmission
from logcluster.rpc.grpc_carrier import GrpcServer, build_grpc_server
from logcluster.rpc.http import HttpEndpoint
from logcluster.rpc.interceptors import Boundary
from logcluster.rpc.lane.network import LaneOptions
from logcluster.rpc.lane.server import LaneServer


class NodeListeners:
    """Builds the node's own servers, and opens all ports.

    Args:
        lane_only: omit the gRPC and HTTP servers, which need real sockets.
    """

    def __init__(self, context: NodeContext, *, observer: NodeObserver, metrics: NodeMetrics, lane_only: bool) -> None:
        self._context = context
        judge_grpc_calls(context.security.grpc_callers, context.authentication.authenticator)
        self.lane = _lane_server(context, metrics)
        self.grpc = None if lane_only else _grpc_server(context, metrics)
        self._http = None if lane_only else _http_server(context, observer, metrics)
        context.authentication.on_first_user(self.lane.rights_changed)

    @property
    def rpc_servers(self) -> list[RpcServer]:
        """The servers on which components register their services."""
        return [RpcServer(server) for server in (self.lane, self.grpc) if server is not None]

    async def open(self, stack: AsyncExitStack) -> None:
        """Open every port, the lane last; `stack` closes them in reverse order.

        Raises:
            InvalidConfig: a port cannot be bound.
        """
        section, http, grpc, lane = self._context.config.listeners, self._http, self.grpc, self.lane
        listeners: list[Listener] = []
        if http is not None:
            listeners.append(Listener("http_port", section.http_port, http.start, lambda _grace_ms: http.stop()))
        if grpc is not None:
            listeners.append(Listener("grpc_port", section.grpc_port, grpc.start, grpc.stop, grpc.start_external))
        for component in self._context.components:
            listeners += component.listeners()
        listeners.append(
            Listener("lane_port", section.lane_port, lane.start, lane.stop, partial(lane.start, is_external=True))
        )
        external_ports = self._context.config.external_ports
        for listener in listeners:
            key = listener.setting
            await _bind(listener.start, section.host, listener.port, f"listeners.{key}")
            stack.push_async_callback(listener.stop, DRAIN_GRACE_MS)
            if listener.start_external is not None and key in external_ports:
                await _bind(listener.start_external, section.host, external_ports[key], f"external.{key}")


async def _bind(start: Callable[[str, int], Awaitable[object]], host: str, port: int, setting: str) -> None:
    try:
        await start(host, port)
    except (OSError, RuntimeError) as error:
        raise InvalidConfig(
            f"cannot listen on {host}:{port} ({setting}): {error}",
            hint="stop the process that uses the port, or choose another port",
            port=port,
        ) from error


def _boundary(context: NodeContext) -> Boundary:
    boundary = Boundary(turns=context.turns, shares=context.quotas)
    boundary.set_request_bytes_max(context.request_budget.size_bytes_max)
    context.settings.watch(lambda current: current.listeners.request_bytes_max, boundary.set_request_bytes_max)
    return boundary


def _lane_server(context: NodeContext, metrics: NodeMetrics) -> LaneServer:
    config, security = context.config, context.security
    lane = LaneServer(
        clock=context.clock,
        boundary=_boundary(context),
        connected=context.quotas.connected,
        guard=guard(context.access),
        ssl=security.tls.server_context if security.tls else None,
        name=f"{'broker' if config.is_broker else 'controller'} {config.node.id}",
        options=LaneOptions(
            connections_max=config.listeners.connections_max,
            node_connections_max=min(NODE_CONNECTIONS_MAX, context.open_files.reserved_connections // 3),
            newcomers_max=min(NEWCOMERS_MAX, context.open_files.reserved_connections // 3),
            turn_end=context.turn_end,
        ),
        shared=context.shared_connections,
        network=security.network,
        certificates=security.certificates,
        budget=context.request_budget,
    )
    context.settings.watch(lambda current: current.listeners.connections_max, lane.set_connections_max)
    pools = context.pools
    lane.buffers, lane.has_shares, lane.on_limit = pools["connection_buffers"], pools.has_shares, pools.report
    metrics.add(server_source({"lane": lane}))
    metrics.add(lane_source(lane))
    if metrics.is_measuring:
        # Set before any service is registered, because each method is bound to its measure only once.
        lane.measures = measures = RequestMeasures("lane")
        metrics.add(measures.collect)
    return lane


def _grpc_server(context: NodeContext, metrics: NodeMetrics) -> GrpcServer:
    config, security, measures = context.config, context.security, RequestMeasures("grpc")
    server = build_grpc_server(
        clock=context.clock,
        interceptors=(
            *((MeasuringInterceptor(measures),) if metrics.is_measuring else ()),
            GrpcAdmission(context.quotas.connected, clock=context.clock),
        ),
        boundary=_boundary(context),
        credentials=security.tls.grpc_credentials() if security.tls else None,
        reflected_services=PUBLIC_SERVICES,
        connections_max=context.open_files.grpc_max,
        shared=context.shared_connections,
        plain_callers=security.plain_callers,
        budget=context.request_budget,
        callers=security.grpc_callers,
        limits_unauthenticated=config.limits_unauthenticated_grpc,
    )
    pools, shares = context.pools, server.shares
    shares.buffers, shares.has_shares, shares.on_limit = pools["connection_buffers"], pools.has_shares, pools.report
    metrics.add(server_source({"grpc": server}))
    if metrics.is_measuring:
        metrics.add(measures.collect)
    return server


def _http_server(context: NodeContext, observer: NodeObserver, metrics: NodeMetrics) -> HttpEndpoint:
    config, security = context.config, context.security
    probes = observer.pages(context.status.readiness)
    return HttpEndpoint(
        {**probes, "/metrics": metrics.answer},
        gate=HttpGate(
            context.authentication.authenticator,
            access=context.access,
            certificates=security.certificates,
            may_have_users=config.demands_proof_of_nodes,
        ),
        open_paths={*probes, "/metrics"} if config.security.open_metrics else probes,
        ssl=security.tls.http_context() if security.tls and config.tls.http else None,
        connections_max=context.open_files.reserved_connections // 6,
        network=security.network,
    )
