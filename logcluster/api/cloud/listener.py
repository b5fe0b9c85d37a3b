"""The listener for the SQS and MNS APIs: accepts connections up to a limit, and passes each request to its API."""

from __future__ import annotations

import ssl
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from email.utils import formatdate
from functools import partial
from http import HTTPStatus
from random import Random
from typing import Final

from logcluster.api.client_ports import ClientPorts
from logcluster.api.cloud.connection import CHECK_INTERVAL_MS, CloudConnection
from logcluster.api.cloud.exchanges import Exchanges
from logcluster.api.cloud.ports import Api, Origin
from logcluster.broker.requests.quotas import Quotas
from logcluster.core.cloud.http import Request, Response
from logcluster.model.limits import KIB
from logcluster.rpc.certificates import Certificates
from logcluster.rpc.lane.network import LaneNetwork
from logcluster.rpc.lane.rounds import Rounds
from logcluster.rpc.request_budget import RequestBudget
from logcluster.runtime.clock import Clock
from logcluster.runtime.entropy import uuid_of
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.log_rate_limit import LogRateLimit
from logcluster.runtime.scope import TaskScope

READ_BYTES_MAX: Final = 64 * KIB
INCIDENTS_LOG_INTERVAL_MS: Final = 1_000

_STATUS_LINES: Final = {status.value: f"HTTP/1.1 {status.value} {status.phrase}\r\n" for status in HTTPStatus}
_MNS_RESOURCES: Final = frozenset({"queues", "topics"})

log = get_logger("sqs")


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeServices:
    """The node's services, as the listener uses them."""

    clock: Clock
    random: Random
    certificates: Certificates
    quotas: Quotas
    budget: RequestBudget
    is_isolated: Callable[[], bool] = bool


def api_name(request: Request) -> str:
    """Return `sqs` or `mns`."""
    headers = request.headers
    if "x-amz-target" in headers:
        return "sqs"
    if "x-mns-version" in headers or headers.get("authorization", "").startswith("MNS "):
        return "mns"
    return "mns" if request.path[1:].partition("/")[0] in _MNS_RESOURCES else "sqs"


class CloudListener:
    """Serves the SQS port and its external counterpart, which share all limits.

    Args:
        apis: by `api_name`. They must call the broker through the watchers of `exchanges`.

    Attributes:
        space: the read buffer, which all connections share.
        requests: the responses since the start, by API, action and status.
    """

    def __init__(
        self,
        apis: Mapping[str, Api],
        exchanges: Exchanges,
        services: NodeServices,
        *,
        network: LaneNetwork,
        ssl_context: ssl.SSLContext | None,
        connections_max: int,
    ) -> None:
        self.exchanges = exchanges
        self.services = services
        self.scope = TaskScope("sqs")
        self.space = memoryview(bytearray(READ_BYTES_MAX))
        self.requests: Counter[tuple[str, str, int]] = Counter()
        self.ports: ClientPorts[CloudConnection] = ClientPorts(
            clock=services.clock,
            network=network,
            ssl_context=ssl_context,
            connections_max=connections_max,
            rounds=Rounds(CHECK_INTERVAL_MS, CloudConnection.check),
            log_refusal=self._log_refusal,
        )
        self._apis = apis
        self._incidents = LogRateLimit(services.clock, INCIDENTS_LOG_INTERVAL_MS)
        self._incidents_total = 0
        self._date_s, self._date = -1, ""

    async def start(self, host: str, port: int, *, is_external: bool = False) -> int:
        """Listen, and return the port.

        Raises:
            OSError: the address cannot be bound.
        """
        return await self.ports.listen(partial(CloudConnection, self, is_external=is_external), host, port)

    async def stop(self, grace_ms: int) -> None:
        """Answer waiting receives without messages, wait up to `grace_ms` for other requests, and close.

        Cancellation: the listener stays stopping; call again with 0 to finish at once.
        """
        await self.ports.drain(grace_ms, finish=CloudConnection.shut_down, is_busy=lambda one: one.is_busy)
        for connection in self.ports:
            connection.abort()
            self.ports.remove(connection)
        await self.scope.close()

    def statistics(self) -> dict[str, int]:
        """Return the counts that every listener has, and the number of waiting receives."""
        return self.ports.statistics() | {
            "handlers_running": len(self.exchanges),
            "handlers_refused": 0,
            "incidents": self._incidents_total,
            "receives_waiting": sum(exchange.receiver is not None for exchange in self.exchanges.values()),
        }

    async def respond(self, request: Request, origin: Origin, certificate: bytes | None) -> Response:
        """Serve a complete request. The text of an unexpected error stays in the log."""
        if (refusal := self.services.certificates.refusal_of(certificate)) is not None:
            return self.refuse(request, origin, 403, refusal.message)
        # Any web page can make a browser submit a form, and a cluster without users would obey it.
        if request.headers.get("sec-fetch-site", "none") not in {"none", "same-origin"}:
            return self.refuse(request, origin, 403, "requests from the pages of other sites are refused")
        name, request_id = api_name(request), self._request_id()
        try:
            response = await self._apis[name].handle(request, origin, request_id)
        except Exception as error:
            self._incidents_total += 1
            if self._incidents.is_due():
                log.error("sqs_unexpected_error", request_id=request_id, error=repr(error), exc_info=error)
            response = self._apis[name].refuse(request, request_id, 500, "unexpected error; see the broker's log")
        self.requests[name, response.action, response.status] += 1
        return response

    def refuse(self, request: Request, origin: Origin, status: int, message: str) -> Response:
        """Return the error for a request that reaches no API. It is counted, and logged at a limited rate."""
        name = api_name(request)
        self.requests[name, "", status] += 1
        if self.ports.count_ending():
            log.warning(
                "sqs_request_refused",
                address=origin.caller.address,
                status=status,
                reason=message,
                refused_total=self.ports.ended_total,
            )
        return self._apis[name].refuse(request, self._request_id(), status, message)

    def head_of(self, response: Response, *, is_last: bool) -> bytes:
        """Return the status line and the headers."""
        now_s = self.services.clock.now_ms() // 1000
        if now_s != self._date_s:
            self._date_s, self._date = now_s, formatdate(now_s, usegmt=True)
        fields = "".join([f"{name}: {value}\r\n" for name, value in response.headers])
        if response.status != HTTPStatus.NO_CONTENT:
            fields += f"Content-Length: {len(response.body)}\r\n"
        connection = "close" if is_last else "keep-alive"
        head = f"{_STATUS_LINES[response.status]}{fields}Date: {self._date}\r\nConnection: {connection}\r\n\r\n"
        return head.encode("latin-1")

    def _request_id(self) -> str:
        return uuid_of(self.services.random.getrandbits(128))

    def _log_refusal(self) -> None:
        ports = self.ports
        log.warning("sqs_connections_refused", refused_total=ports.refused_total, connections_max=ports.connections_max)
