"""What a handler of this listener gets and gives, whatever the request is about."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from typing import Any, Final, NamedTuple, Protocol, Self

from logcluster.model.caller import Caller
from logcluster.model.errors import LogClusterError
from logcluster.runtime.loop_budget import LoopBudget

Buffer = bytes | bytearray | memoryview
REQUEST_TIMEOUT_MS: Final = 20_000
"""For work whose request names no time; clients wait for 30 s by default."""


NEVER: Final = 2**15
"""In place of a version: there is none."""


class Api(NamedTuple):
    """One kind of request, and the versions of it that are served.

    Attributes:
        version_min: the lowest that is advertised; some clients go by it.
        flexible_from: the first version with tagged fields.
        served_from: versions below are advertised only for the sake of old clients.
        throttled_from: the first version whose answer begins with the time for which the client is slowed.
    """

    key: int
    name: str
    version_min: int
    version_max: int
    flexible_from: int
    served_from: int = 0
    throttled_from: int = NEVER

    def serves(self, version: int) -> bool:
        """Is this version answered?"""
        return max(self.version_min, self.served_from) <= version <= self.version_max


class Presence(Protocol):
    """A client's connection, to those whose work lasts as long as it."""

    on_end: tuple[Callable[[], None], ...]
    """Called once it has ended."""

    def slow(self, time_ms: int) -> None:
        """Take up no requests for so long, and say so in the next answer."""
        ...


class Request(NamedTuple):
    """A request as it came; its body begins at `start`.

    Attributes:
        turns: shared by all long work on this event loop.
        throttle_ms: for how long the client is slowed because of this request.
        over_quota: the error for a Produce request that `Quotas.producing` refused.
    """

    api: Api
    version: int
    correlation_id: int
    caller: Caller
    frame: bytes | bytearray
    start: int
    presence: Presence | None = None
    """Of who asks; None: nobody will stay."""
    turns: LoopBudget = LoopBudget()
    throttle_ms: int = 0
    over_quota: LogClusterError | None = None

    @property
    def is_flexible(self) -> bool:
        """Does it have tagged fields?"""
        return self.version >= self.api.flexible_from


def slow_down(request: Request, error: LogClusterError) -> None:
    """Have the client wait for as long as an error says that another try makes no sense."""
    retry_after_ms = error.facts.get("retry_after_ms")
    if request.presence is not None and isinstance(retry_after_ms, int):
        request.presence.slow(retry_after_ms)


class HangUp(NamedTuple):
    """Instead of an answer: the connection ends, because the protocol has no other way to say so."""

    reason: str


class Refusal(tuple[Buffer, ...]):
    """An answer that says nothing but why there is no other.

    Attributes:
        ends_connection: nothing can follow on this connection.
    """

    error: LogClusterError
    ends_connection: bool

    def __new__(cls, parts: Iterable[Buffer], error: LogClusterError, *, ends_connection: bool = False) -> Self:
        refusal = super().__new__(cls, parts)
        refusal.error = error
        refusal.ends_connection = ends_connection
        return refusal


Answer = Sequence[Buffer] | HangUp | None
"""The parts of an answer's body; None: the client wants none."""
Handler = Callable[[Request], Coroutine[Any, Any, Answer]]
"""Raises FrameError when it cannot read the request."""
DirectHandler = Callable[[Request, Callable[[Answer], None]], Handler | None]
"""`handler(request, answer)`: calls `answer` once, now or later. Needs no task, and the next request need not wait.

For a request that takes long it may return who answers it instead; the next request waits for that.
"""


class Served(NamedTuple):
    """An API and who answers it: one of the two handlers.

    Attributes:
        begins_at_once: the handler mostly has nothing to wait for, and then needs no task; see `runtime.begun`.
    """

    api: Api
    handler: Handler | None = None
    direct: DirectHandler | None = None
    begins_at_once: bool = False


MessageHandler = Callable[[Any, Caller], Awaitable[Any]]
"""`handler(request, caller)` returns the answer; both are messages of `codec.messages`."""
RequestHandler = Callable[[Any, Request], Awaitable[Any]]
"""`handler(message, request)`: the same, for who has to know more of the request."""
