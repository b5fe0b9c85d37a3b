"""The MQTT listener: what its connections share, count and log."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from logcluster.broker.authentication.logins import Login
from logcluster.config.sections import MqttSection
from logcluster.core.mqtt.codec.packets import FAILURE
from logcluster.core.mqtt.reasons import MqttError, Reason, mqtt_error
from logcluster.model.caller import Caller
from logcluster.model.errors import LogClusterError
from logcluster.model.limits import KIB
from logcluster.protocols.connections.listener import ClientListener, NodeServices, PortRules
from logcluster.protocols.mqtt.listener.scheduler import Scheduler
from logcluster.protocols.mqtt.ports import Sessions
from logcluster.rpc.lane.network import LaneProtocol
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.log_rate_limit import LogRateLimit

DROPS_LOG_INTERVAL_MS: Final = 10_000
CHECK_INTERVAL_MS: Final = 500
CONNECT_TIMEOUT_MS: Final = 10_000
RULES: Final = PortRules(
    "mqtt",
    "mqtt.connections_max",
    read_bytes_max=64 * KIB,
    write_buffer_bytes=64 * KIB,
    pushes=True,
    check_interval_ms=CHECK_INTERVAL_MS,
    handshake_timeout_ms=CONNECT_TIMEOUT_MS,
)

log = get_logger("mqtt")


@dataclass(slots=True)
class Totals:
    """The listener's counts since the start.

    Attributes:
        refused: messages with QoS 1 or 2 that got a negative acknowledgement or ended their connection.
        dropped: messages with QoS 0 that were refused, or may not have been stored.
        oversized: messages that were not delivered because of the client's maximum packet size.
        errors: connections that were refused or closed, by reason.
    """

    published: int = 0
    acknowledged: int = 0
    refused: int = 0
    dropped: int = 0
    delivered: int = 0
    oversized: int = 0
    errors: dict[Reason, int] = field(default_factory=lambda: {reason: 0 for reason in Reason if reason >= FAILURE})


class MqttListener(ClientListener):
    """`settings` has the current values. A connection keeps the limits that it was told."""

    def __init__(
        self,
        accept: Callable[..., LaneProtocol],
        services: NodeServices,
        sessions: Sessions,
        settings: MqttSection,
        random_id: Callable[[], bytes],
    ) -> None:
        super().__init__(accept, services, RULES)
        self.sessions, self.settings, self.random_id = sessions, settings, random_id
        self.scheduler = Scheduler(self.turns)
        self.totals = Totals()
        self._drops = LogRateLimit(self.clock, DROPS_LOG_INTERVAL_MS)

    def log_refusal(self) -> None:
        log.warning("mqtt_connections_refused", refused_total=self.refused_total, connections_max=self.connections_max)

    def log_ending(self, address: str, login: Login | None, error: MqttError) -> None:
        """Count a connection that is refused or closed, and log it at a limited rate."""
        self.totals.errors[error.reason] += 1
        if self.count_ending():
            log.warning(
                "mqtt_connection_ended",
                address=address,
                principal="" if login is None else login.caller.principal,
                client_id="" if login is None else login.caller.client_id,
                code=error.reason.name.lower(),
                reason=error.message,
                ended_total=self.ended_total,
            )

    def reportable(self, error: Exception) -> MqttError:
        """Return what the client is told about an error. The text of an unexpected one stays in the log."""
        if isinstance(error, MqttError | LogClusterError):
            return mqtt_error(error)
        if self.count_incident():
            log.error("mqtt_unexpected_error", error=repr(error), exc_info=error)
        return MqttError(Reason.UNSPECIFIED_ERROR, "unexpected error; see the broker's log")

    def count_dropped(self, caller: Caller, count: int, error: MqttError) -> None:
        """Count messages with QoS 0 that failed. Their publisher cannot be told, so they are logged."""
        self.totals.dropped += count
        if self._drops.is_due():
            log.warning(
                "mqtt_publishes_dropped",
                principal=caller.principal,
                client_id=caller.client_id,
                reason=error.message,
                dropped_total=self.totals.dropped,
            )
