"""The listener for the SQS and MNS APIs: passes each request to its API."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from email.utils import formatdate
from http import HTTPStatus
from random import Random
from typing import Final

from logcluster.model.ids import uuid_of
from logcluster.model.limits import KIB
from logcluster.protocols.connections.listener import ClientListener, NodeServices, PortRules
from logcluster.protocols.sqs.core.http import Request, Response
from logcluster.protocols.sqs.listener.exchanges import Exchanges
from logcluster.protocols.sqs.listener.ports import Api, Origin
from logcluster.rpc.lane.network import LaneProtocol
from logcluster.runtime.event_log import get_logger

CHECK_INTERVAL_MS: Final = 1_000
REQUEST_TIMEOUT_MS: Final = 10_000
"""For a request to arrive, or a response to be taken."""
RULES: Final = PortRules(
    "sqs",
    "sqs.connections_max",
    read_bytes_max=64 * KIB,
    write_buffer_bytes=16 * KIB,
    check_interval_ms=CHECK_INTERVAL_MS,
    handshake_timeout_ms=REQUEST_TIMEOUT_MS,
    accepts_when_starting=True,
    accepts_when_isolated=True,
)

_STATUS_LINES: Final = {status.value: f"HTTP/1.1 {status.value} {status.phrase}\r\n" for status in HTTPStatus}
_MNS_RESOURCES: Final = frozenset({"queues", "topics"})

log = get_logger("sqs")


def api_name(request: Request) -> str:
    """Return `sqs` or `mns`."""
    headers = request.headers
    if "x-amz-target" in headers:
        return "sqs"
    if "x-mns-version" in headers or headers.get("authorization", "").startswith("MNS "):
        return "mns"
    return "mns" if request.path[1:].partition("/")[0] in _MNS_RESOURCES else "sqs"


class CloudListener(ClientListener):
    """Serves the SQS port and its external counterpart, which share all limits.

    Args:
        apis: by `api_name`. They must call the broker through the watchers of `exchanges`.

    Attributes:
        requests: the responses since the start, by API, action and status.
    """

    def __init__(
        self,
        accept: Callable[..., LaneProtocol],
        services: NodeServices,
        apis: Mapping[str, Api],
        exchanges: Exchanges,
        random: Random,
    ) -> None:
        super().__init__(accept, services, RULES)
        self.exchanges = exchanges
        self.requests: Counter[tuple[str, str, int]] = Counter()
        self._apis = apis
        self._random = random
        self._date_s, self._date = -1, ""

    def statistics(self) -> dict[str, int]:
        waiting = sum(exchange.receiver is not None for exchange in self.exchanges.values())
        return super().statistics() | {"receives_waiting": waiting}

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
            if self.count_incident():
                log.error("sqs_unexpected_error", request_id=request_id, error=repr(error), exc_info=error)
            response = self._apis[name].refuse(request, request_id, 500, "unexpected error; see the broker's log")
        self.requests[name, response.action, response.status] += 1
        return response

    def refuse(self, request: Request, origin: Origin, status: int, message: str) -> Response:
        """Return the error for a request that reaches no API. It is counted, and logged at a limited rate."""
        name = api_name(request)
        self.requests[name, "", status] += 1
        if self.count_ending():
            log.warning(
                "sqs_request_refused",
                address=origin.caller.address,
                status=status,
                reason=message,
                refused_total=self.ended_total,
            )
        return self._apis[name].refuse(request, self._request_id(), status, message)

    def head_of(self, response: Response, *, is_last: bool) -> bytes:
        """Return the status line and the headers."""
        now_s = self.clock.now_ms() // 1000
        if now_s != self._date_s:
            self._date_s, self._date = now_s, formatdate(now_s, usegmt=True)
        fields = "".join([f"{name}: {value}\r\n" for name, value in response.headers])
        if response.status != HTTPStatus.NO_CONTENT:
            fields += f"Content-Length: {len(response.body)}\r\n"
        connection = "close" if is_last else "keep-alive"
        head = f"{_STATUS_LINES[response.status]}{fields}Date: {self._date}\r\nConnection: {connection}\r\n\r\n"
        return head.encode("latin-1")

    def _request_id(self) -> str:
        return uuid_of(self._random.getrandbits(128))

    def log_refusal(self) -> None:
        log.warning("sqs_connections_refused", refused_total=self.refused_total, connections_max=self.connections_max)
