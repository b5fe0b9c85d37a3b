"""Enforces the connection rate quota. A connection above it stays open, but its calls are rejected for a while.

A connection is counted once, at its first call. Nodes and authentication calls are not counted.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Awaitable, Callable
from typing import Any, Final

from logcluster.model.caller import Caller
from logcluster.model.errors import Overloaded
from logcluster.rpc.callers import caller_of
from logcluster.rpc.interceptors import Behaviour, Handler, behaviour_of, replace_behaviour
from logcluster.runtime.clock import Clock

Connected = Callable[[str], int]
"""Told the address of another connection; returns for how many ms it is not to be served yet, or raises `Overloaded`:
ask again later."""
EXEMPT: Final = ("/logcluster.v1.AuthenticationService/", "/grpc.")
"""How methods begin that everybody may call at once: nodes prove what they are, and probes ask for health."""
PEERS_MAX: Final = 20_000


class Admission:
    """The admission state of one connection."""

    __slots__ = ("_served_from_ms",)

    def __init__(self) -> None:
        self._served_from_ms: int | None = None

    def check(self, address: str, connected: Connected, now_ms: int) -> None:
        """Return if it is, from now on.

        Raises:
            Overloaded: not yet; `retry_after_ms` says when.
        """
        if self._served_from_ms is None:
            self._served_from_ms = now_ms + connected(address)
        wait_ms = self._served_from_ms - now_ms
        if wait_ms > 0:
            raise Overloaded(
                f"{address} has exceeded its connection rate quota; this connection is delayed for {wait_ms} ms",
                hint="reuse connections; run `logcluster quota ls` to see the quotas",
                retry_after_ms=wait_ms,
            )


class GrpcAdmission:
    """The interceptor for gRPC, which does not expose connections; it identifies them by their source port."""

    def __init__(self, connected: Connected, *, clock: Clock) -> None:
        self._connected = connected
        self._clock = clock
        self._peers: OrderedDict[str, Admission | None] = OrderedDict()
        """None: is served."""

    def intercept(self, method: str, handler: Handler) -> Handler:
        if method.startswith(EXEMPT):
            return handler
        behaviour: Behaviour = behaviour_of(handler)

        def run(request: Any, context: Any) -> Awaitable[Any]:
            peer = context.peer()
            if self._peers.get(peer, self) is not None:
                self._admit(peer, caller_of(context))
            answer: Awaitable[Any] = behaviour(request, context)
            return answer

        return replace_behaviour(handler, run)

    def _admit(self, peer: str, caller: Caller) -> None:
        admission = self._peers.setdefault(peer, Admission())
        if admission is not None and not caller.is_node:
            admission.check(caller.address, self._connected, self._clock.monotonic_ms())
        self._peers[peer] = None
        if len(self._peers) > PEERS_MAX:
            self._peers.popitem(last=False)
