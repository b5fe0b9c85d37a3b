"""What the connections of a listener share."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from logcluster.api.mqtt.scheduler import Scheduler
from logcluster.broker.authentication.logins import ClientLogins
from logcluster.broker.mqtt.ports import Sessions
from logcluster.broker.requests.quotas import Quotas
from logcluster.config.sections import MqttSection
from logcluster.core.mqtt.codec.packets import FAILURE
from logcluster.core.mqtt.reasons import MqttError, Reason, mqtt_error
from logcluster.model.caller import Caller
from logcluster.model.errors import LogClusterError
from logcluster.rpc.request_budget import RequestBudget
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.log_rate_limit import LogRateLimit
from logcluster.runtime.scope import TaskScope

DROPS_LOG_INTERVAL_MS: Final = 10_000
INCIDENTS_LOG_INTERVAL_MS: Final = 1_000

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
    incidents: int = 0
    errors: dict[Reason, int] = field(default_factory=lambda: {reason: 0 for reason in Reason if reason >= FAILURE})


@dataclass(slots=True, kw_only=True)
class ListenerContext:
    """The node's services, as the listener uses them.

    Attributes:
        settings: the current values. A connection keeps the limits that it was told.
        rights_version: increases whenever users, ACLs or blocked certificates change.
    """

    sessions: Sessions
    logins: ClientLogins
    settings: MqttSection
    clock: Clock
    scheduler: Scheduler
    scope: TaskScope
    quotas: Quotas
    budget: RequestBudget
    random_id: Callable[[], bytes]
    is_isolated: Callable[[], bool] = lambda: False
    totals: Totals = field(default_factory=Totals)
    rights_version: int = 0
    _drops: LogRateLimit = field(init=False)
    _incidents: LogRateLimit = field(init=False)

    def __post_init__(self) -> None:
        self._drops = LogRateLimit(self.clock, DROPS_LOG_INTERVAL_MS)
        self._incidents = LogRateLimit(self.clock, INCIDENTS_LOG_INTERVAL_MS)

    def reportable(self, error: Exception) -> MqttError:
        """Return what the client is told about an error. The text of an unexpected one stays in the log."""
        if isinstance(error, MqttError | LogClusterError):
            return mqtt_error(error)
        self.totals.incidents += 1
        if self._incidents.is_due():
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
