"""The interface between a node and its components: services, coordinators and protocol listeners.

To add a component, write one module with a subclass of `Component` and add it to `component_list.COMPONENTS`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar

from logcluster.model.invariants import InvariantViolation
from logcluster.node.status.report import NodeWarning
from logcluster.rpc.grpc_carrier import GrpcServer
from logcluster.rpc.lane.server import LaneServer

if TYPE_CHECKING:
    from logcluster.node.metrics.registry import NodeMetrics

DRAIN_GRACE_MS: Final = 1_000
"""How long a listener that is stopping waits for requests in progress."""

Servicer = TypeVar("Servicer")


@dataclass(frozen=True, slots=True)
class Listener:
    """A TCP port that the node opens at startup and closes at shutdown.

    Attributes:
        setting: the port's key in `[listeners]`, for the error message if the port cannot be bound.
        start: binds a host and a port.
        stop: closes the port, and waits at most the given number of milliseconds for requests in progress.
        start_external: after `start`, binds the port with the same key in `[external]`. `stop` closes both.
    """

    setting: str
    port: int
    start: Callable[[str, int], Awaitable[object]]
    stop: Callable[[int], Awaitable[None]]
    start_external: Callable[[str, int], Awaitable[object]] | None = None


@dataclass(frozen=True, slots=True)
class RpcServer:
    """The lane server or the gRPC server, as a place to register generated services."""

    transport: LaneServer | GrpcServer

    @property
    def lane(self) -> LaneServer | None:
        """The lane server, or None if this is the gRPC server."""
        return self.transport if isinstance(self.transport, LaneServer) else None

    @property
    def grpc(self) -> GrpcServer | None:
        """The gRPC server, or None if this is the lane server."""
        return None if isinstance(self.transport, LaneServer) else self.transport

    def add_public(self, register: Callable[[Servicer, Any], None], servicer: Servicer) -> None:
        """Register a service for clients; `register` is the generated `add_..._to_server` function."""
        register(servicer, self.transport)

    def add_internal(self, register: Callable[[Servicer, Any], None], servicer: Servicer) -> None:
        """Register a service that only nodes call. Such services are not available on the gRPC port."""
        if self.lane is not None:
            register(servicer, self.transport)


class Component(Protocol):
    """A part of a node. Every method has an empty default, so a subclass defines only those that it needs.

    The node builds all components, then calls each method below on all of them, in the order of the list.
    `end_waits` and `close` are called in reverse order. A constructor must not start tasks.
    """

    def add_services(self, server: RpcServer) -> None:
        """Register RPC services. Called once for each transport."""
        return

    def add_metrics(self, metrics: NodeMetrics) -> None:
        """Register metric sources. Called before any port is opened."""
        return

    def listeners(self) -> Sequence[Listener]:
        """Return the component's own ports. They are opened before `start` and closed before `close`."""
        return ()

    async def start(self) -> None:
        """Start background work. The replicas are loaded, but the broker has not joined the cluster yet."""
        return

    def health(self) -> Sequence[str]:
        """Return the reasons why the node must not report itself as ready. Called for every probe; must not block."""
        return ()

    def warnings(self) -> Sequence[NodeWarning]:
        """Return the problems that `doctor` and `cluster health` report, although the node is ready. Must not block."""
        return ()

    def begin_shutdown(self) -> None:
        """Send what waits to be batched. The broker is about to leave, and other brokers will then ignore it."""
        return

    def end_waits(self) -> None:
        """Complete all long polls, so that the listeners can stop without waiting for them."""
        return

    async def close(self) -> None:
        """Stop all tasks and release all resources. Also called if startup failed before `start`."""
        return


Found = TypeVar("Found", bound=Component)


class Components:
    """The components of one node, in the order in which they were built."""

    def __init__(self) -> None:
        self._by_type: dict[type[Component], Component] = {}

    def __iter__(self) -> Iterator[Component]:
        return iter(self._by_type.values())

    def add(self, component: Component) -> None:
        """Append a component. A node has at most one component of each class."""
        if type(component) in self._by_type:
            raise InvariantViolation("a component must be listed only once", component=type(component).__name__)
        self._by_type[type(component)] = component

    def find(self, kind: type[Found]) -> Found | None:
        """Return the component of this class, or None if the node does not have it (yet)."""
        component = self._by_type.get(kind)
        return component if isinstance(component, kind) else None

    def require(self, kind: type[Found]) -> Found:
        """Return the component of this class. In a constructor, only earlier entries of the list are available.

        Raises:
            InvariantViolation: the component has not been built.
        """
        component = self.find(kind)
        if component is None:
            raise InvariantViolation("a component must be listed before its dependents", component=kind.__name__)
        return component
