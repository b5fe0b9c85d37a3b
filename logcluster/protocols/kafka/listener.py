"""The Kafka listener: the APIs that it serves, and who may call them."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from logcluster.broker.requests.access import Access, Operation
from logcluster.model.caller import Caller
from logcluster.model.errors import LogClusterError
from logcluster.model.limits import MIB
from logcluster.protocols.connections.listener import ClientListener, NodeServices, PortRules
from logcluster.protocols.kafka.api_versions import ApiVersions
from logcluster.protocols.kafka.codec.frames import SPACE_SIZE_BYTES, FrameError
from logcluster.protocols.kafka.requests import Served
from logcluster.protocols.kafka.sasl import SaslRequests
from logcluster.protocols.kafka.session import Authentication, Session
from logcluster.rpc.interceptors import CallMeasure, CallMeasures
from logcluster.rpc.lane.network import LaneProtocol
from logcluster.runtime.event_log import get_logger

RULES: Final = PortRules(
    "kafka",
    "listeners.connections_max",
    read_bytes_max=SPACE_SIZE_BYTES,
    write_buffer_bytes=MIB,
    accepts_when_starting=True,  # older clients take a close at ApiVersions for an old broker
    check_interval_ms=2_000,
    handshake_timeout_ms=600_000,
    revokes_at_once=True,
)
"""Kafka needs no handshake. The timeout applies to any idle connection, as Kafka's `connections.max.idle.ms` does."""

log = get_logger("kafka")


class KafkaListener(ClientListener):
    """Serves the Kafka port and its external counterpart, which share all limits.

    Args:
        served: the APIs other than ApiVersions, with their handlers.
        cluster_id: the id of this broker's cluster; clients that expect another one get an error.
        authentication: authenticates SASL clients; None disables SASL.
    """

    def __init__(
        self,
        accept: Callable[..., LaneProtocol],
        services: NodeServices,
        served: Iterable[Served],
        *,
        cluster_id: str,
        broker_id: int,
        access: Access,
        authentication: Authentication | None = None,
    ) -> None:
        super().__init__(accept, services, RULES)
        self.served = {one.api.key: one for one in served}
        self.authentication = authentication
        self._access = access
        if authentication is not None:
            self.served |= {one.api.key: one for one in SaslRequests(authentication, clock=self.clock).served()}
        versions = ApiVersions(
            (one.api for one in self.served.values()),
            cluster_id=cluster_id,
            broker_id=broker_id,
        )
        self.served[versions.served().api.key] = versions.served()
        self.measures: dict[int, CallMeasure] = {}
        """By the number of the API; see `measure_with`."""

    def measure_with(self, measures: CallMeasures) -> None:
        """Count and time requests from now on."""
        for key, served in self.served.items():
            self.measures[key] = measures.measure_of(served.api.name, is_stream=False)

    def log_refusal(self) -> None:
        log.warning("kafka_connections_refused", refused_total=self.refused_total, connections_max=self.connections_max)

    def lets_in(self, caller: Caller) -> bool:
        """Whether the caller may do anything here."""
        try:
            return self._access.may(caller, Operation.CONNECT)
        except LogClusterError:
            return False  # nobody knows yet

    def check_session(self, session: Session, caller: Caller) -> None:
        """Return if the client may send requests other than those that authenticate it.

        Raises:
            FrameError: it may not. As on Kafka's SASL listeners, the connection ends: a Metadata response has no error
                message, and would look like an empty cluster.
        """
        if session.identity is not None and session.has_ended(self.clock.now_ms()):
            raise FrameError("the SASL session has expired; the client must re-authenticate")
        if caller.is_external and (refusal := self._access.external_refusal(caller, Operation.CONNECT)) is not None:
            raise FrameError(refusal.message)

    def tell_hung_up(self, caller: Caller, reason: str) -> None:
        """Say why a connection was ended; whoever floods the port does not flood the log."""
        if self.count_ending():
            log.warning(
                "kafka_connection_ended",
                address=caller.address,
                client_id=caller.client_id,
                reason=reason,
                ended_total=self.ended_total,
            )
