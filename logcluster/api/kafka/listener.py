"""The Kafka listener: accepts connections up to a limit, and closes them when the node stops."""

from __future__ import annotations

import ssl as ssl_module
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from logcluster.api.client_ports import ClientPorts
from logcluster.api.kafka.api_versions import ApiVersions
from logcluster.api.kafka.codec.frames import SPACE_SIZE_BYTES, FrameError
from logcluster.api.kafka.connection import SILENT_ROUNDS_MAX, KafkaConnection
from logcluster.api.kafka.requests import Served
from logcluster.api.kafka.sasl import SaslRequests
from logcluster.api.kafka.session import Authentication, Session
from logcluster.broker.authentication.identity import Identity, Peer
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.quotas import Quotas
from logcluster.model.caller import Caller
from logcluster.model.errors import LogClusterError
from logcluster.model.limits import CLIENT_CONNECTIONS_MAX
from logcluster.rpc.certificates import Certificates
from logcluster.rpc.interceptors import CallMeasure, CallMeasures
from logcluster.rpc.lane.network import LaneNetwork, TcpNetwork
from logcluster.rpc.lane.rounds import Rounds
from logcluster.rpc.request_budget import RequestBudget
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.scope import TaskScope

IDLE_MS_MAX: Final = 10 * 60 * 1000
"""As Kafka's `connections.max.idle.ms`; its clients know that, and connect again."""

log = get_logger("kafka")


class KafkaListener:
    """Serves the Kafka port and its external counterpart, which share all limits.

    Args:
        served: the APIs other than ApiVersions, with their handlers.
        cluster_id: the id of this broker's cluster; clients that expect another one get an error.
        certificates: maps certificates to users, and rejects blocked ones.
        authentication: authenticates SASL clients; None disables SASL.
        access: authorizes callers.
        quotas: decides for how long clients are throttled; by default they never are.
        has_transactions: see `ApiVersions`.
        is_replaced: connections are refused while it returns True; see `Isolation.is_replaced`.
        ssl: the server context, or None for plaintext.
        connections_max: further connections are closed immediately.
        idle_ms_max: a connection that is idle for this long is closed.
        turns: the budget that all long-running work on this event loop shares.
        network: TCP by default; the simulator passes its own.
        scope: owns the tasks of requests and their follow-up work; it closes with the listener.
        budget: memory for requests, shared with the node's other listeners.
    """

    def __init__(  # noqa: PLR0913 - everything that a port has
        self,
        served: Iterable[Served],
        *,
        clock: Clock,
        cluster_id: str,
        broker_id: int,
        certificates: Certificates | None = None,
        authentication: Authentication | None = None,
        access: Access,
        quotas: Quotas | None = None,
        has_transactions: Callable[[], bool] = lambda: False,
        is_replaced: Callable[[], bool] = lambda: False,
        ssl: ssl_module.SSLContext | None = None,
        connections_max: int = CLIENT_CONNECTIONS_MAX,
        idle_ms_max: int = IDLE_MS_MAX,
        turns: LoopBudget | None = None,
        network: LaneNetwork | None = None,
        scope: TaskScope | None = None,
        budget: RequestBudget | None = None,
    ) -> None:
        self.budget = budget or RequestBudget()
        self.served = {one.api.key: one for one in served}
        self.certificates = certificates or Certificates()
        self.certificates.on_blocked(self._look_again)
        self._authentication = authentication
        self._access = access
        self._is_replaced = is_replaced
        self.quotas = quotas or Quotas(clock=clock)
        if authentication is not None:
            self.served |= {one.api.key: one for one in SaslRequests(authentication, clock=clock).served()}
            authentication.on_change(self._look_again)
        versions = ApiVersions(
            (one.api for one in self.served.values()),
            cluster_id=cluster_id,
            broker_id=broker_id,
            has_transactions=has_transactions,
        )
        self.served[versions.served().api.key] = versions.served()
        self.turns = turns or LoopBudget()
        self.scope = scope or TaskScope("kafka")
        self.measures: dict[int, CallMeasure] = {}
        """By the number of the API; see `measure_with`."""
        self.incidents = 0
        """Requests that met an unexpected error."""
        self._clock = clock
        self.ports: ClientPorts[KafkaConnection] = ClientPorts(
            clock=clock,
            network=network or TcpNetwork(),
            ssl_context=ssl,
            connections_max=connections_max,
            rounds=Rounds(idle_ms_max // SILENT_ROUNDS_MAX, KafkaConnection.look),
            log_refusal=self._log_refusal,
        )
        self._space = memoryview(bytearray(SPACE_SIZE_BYTES))

    def measure_with(self, measures: CallMeasures) -> None:
        """Count and time requests from now on."""
        for key, served in self.served.items():
            self.measures[key] = measures.measure_of(served.api.name, is_stream=False)

    async def start(self, host: str, port: int, *, is_external: bool = False) -> int:
        """Listen; returns the port bound.

        Args:
            is_external: marks the callers of this port; see `Caller.is_external`.

        Raises:
            OSError: the address cannot be bound.
        """
        accept = partial(KafkaConnection, self, self._space, is_external=is_external)
        return await self.ports.listen(accept, host, port)

    async def stop(self, grace_ms: int) -> None:
        """Take no more connections and requests, wait up to `grace_ms` for what is being answered, and close.

        Cancellation: the listener stays stopping; call again with 0 to finish at once.
        """
        await self.ports.drain(grace_ms, finish=KafkaConnection.finish, is_busy=lambda one: bool(one.open_count))
        self.close_connections()
        await self.scope.close()

    def close_connections(self) -> None:
        """Disconnect all clients. That ends their requests, and makes them refresh their metadata."""
        for connection in self.ports:
            connection.close()

    def statistics(self) -> dict[str, int]:
        """Counts since the start, and what is open now."""
        return {
            **self.ports.statistics(),
            "handlers_running": self.scope.task_count,
            "handlers_refused": 0,
            "incidents": self.incidents,
        }

    # -- what connections use ------------------------------------------------------------------------------------

    def connection_opened(self, connection: KafkaConnection) -> None:
        """Take a connection in, if there is a place for it."""
        if not self.ports.admit(connection) or self._is_replaced():
            connection.close()

    def _log_refusal(self) -> None:
        refused, limit = self.ports.refused_total, self.ports.connections_max
        log.warning("kafka_connections_refused", refused_total=refused, connections_max=limit)

    def connection_closed(self, connection: KafkaConnection) -> None:
        """Forget a connection."""
        self.ports.remove(connection)

    def lets_in(self, caller: Caller) -> bool:
        """Whether the caller may do anything here."""
        try:
            return self._access.may(caller, Operation.CONNECT)
        except LogClusterError:
            return False  # nobody knows yet

    def caller(self, identity: Identity, peer: Peer, client_id: str) -> Caller:
        """As whom somebody calls who has authenticated."""
        assert self._authentication is not None, "authentication requires an authenticator"
        return self._authentication.caller(identity, peer, client_id)

    def check_session(self, session: Session, caller: Caller) -> None:
        """Return if the client may send requests other than those that authenticate it.

        Raises:
            FrameError: it may not. As on Kafka's SASL listeners, the connection ends: a Metadata response has no error
                message, and would look like an empty cluster.
        """
        if session.identity is not None and session.has_ended(self._clock.now_ms()):
            raise FrameError("the SASL session has expired; the client must re-authenticate")
        if caller.is_external and (refusal := self._access.external_refusal(caller, Operation.CONNECT)) is not None:
            raise FrameError(refusal.message)

    def _look_again(self) -> None:
        """Rights have changed: end connections of those who are shut out."""
        for connection in self.ports:
            session = connection.session
            refusal = self.certificates.refusal_of(session.certificate)
            if refusal is not None:
                connection.hang_up(refusal.message)
            elif session.identity is not None and not self._is_current(session.identity):
                connection.hang_up("the user's credentials have changed or were revoked")

    def _is_current(self, identity: Identity) -> bool:
        return self._authentication is None or self._authentication.is_current(identity)

    def tell_hung_up(self, caller: Caller, reason: str) -> None:
        """Say why a connection was ended; whoever floods the port does not flood the log."""
        if self.ports.count_ending():
            log.warning(
                "kafka_connection_ended",
                address=caller.address,
                client_id=caller.client_id,
                reason=reason,
                ended_total=self.ports.ended_total,
            )
