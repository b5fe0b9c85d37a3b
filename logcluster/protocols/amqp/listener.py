"""The AMQP listener: what its connections share, count and log."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from logcluster.broker.authentication.identity import Peer
from logcluster.broker.authentication.logins import Login
from logcluster.broker.requests.routing import RoutingRequests
from logcluster.model.limits import KIB, MIB
from logcluster.model.routing.entries import NamedQueue
from logcluster.protocols.amqp.errors import AmqpError, ReplyCode, amqp_error
from logcluster.protocols.amqp.handshake import Tuning
from logcluster.protocols.connections.listener import ClientListener, NodeServices, PortRules
from logcluster.rpc.lane.network import LaneProtocol
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.log_rate_limit import LogRateLimit

RULES: Final = PortRules(
    "amqp",
    "listeners.connections_max",
    read_bytes_max=256 * KIB,
    write_buffer_bytes=MIB,
    pushes=True,
    check_interval_ms=1_000,
    handshake_timeout_ms=10_000,
    revokes_at_once=True,
)

log = get_logger("amqp")


@dataclass(slots=True)
class Totals:
    """The listener's counts. The first two are current values, and the others count since the start."""

    channels: int = 0
    consumers: int = 0
    published: int = 0
    confirmed: int = 0
    nacked: int = 0
    dropped: int = 0
    returned: int = 0
    delivered: int = 0
    settled: Counter[str] = field(default_factory=Counter)
    errors: dict[int, int] = field(default_factory=lambda: dict.fromkeys(ReplyCode, 0))


class AmqpListener(ClientListener):
    """`offer` has the limits that new connections are offered."""

    def __init__(
        self,
        accept: Callable[..., LaneProtocol],
        services: NodeServices,
        requests: RoutingRequests,
        *,
        cluster_id: str,
        offer: Tuning,
        random_id: Callable[[], bytes],
        is_disk_full: Callable[[], bool],
        find_queue: Callable[[str, str], NamedQueue | None],
    ) -> None:
        super().__init__(accept, services, RULES)
        self.requests, self.cluster_id, self.offer = requests, cluster_id, offer
        self.random_id, self.is_disk_full = random_id, is_disk_full
        self.find_queue = find_queue
        self.consumer_timeout_ms = 0
        self.totals = Totals()
        self._timeouts = LogRateLimit(self.clock, RULES.check_interval_ms)

    def reportable(self, error: Exception) -> AmqpError:
        """Return what the client is told about an error. The text of an unexpected one stays in the log."""
        if (known := amqp_error(error)) is not None:
            return known
        if self.count_incident():
            log.error("amqp_unexpected_error", error=repr(error), exc_info=error)
        return AmqpError(ReplyCode.INTERNAL_ERROR, "unexpected error; see the broker's log")

    def log_ending(self, peer: Peer, login: Login | None, reason: str) -> None:
        """Log why a connection was closed, at a limited rate."""
        if self.count_ending():
            principal, total = "" if login is None else login.caller.principal, self.ended_total
            log.warning(
                "amqp_connection_ended", address=peer.address, principal=principal, reason=reason, ended_total=total
            )

    def log_timeout(self, principal: str, queue: NamedQueue, timeout_ms: int) -> None:
        if self._timeouts.is_due():
            log.warning(
                "amqp_consumer_timed_out",
                principal=principal,
                virtual_host=queue.virtual_host,
                queue=queue.name,
                timeout_ms=timeout_ms,
            )

    def log_refusal(self) -> None:
        log.warning("amqp_connections_refused", refused_total=self.refused_total, connections_max=self.connections_max)
