"""The types that all request handlers of the Kafka listener receive and return."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from typing import Any, Final, NamedTuple, Protocol, Self

from logcluster.model.caller import Caller
from logcluster.model.errors import LogClusterError
from logcluster.protocols.kafka.sequence_gaps import SequenceGaps
from logcluster.runtime.loop_budget import LoopBudget

Buffer = bytes | bytearray | memoryview
REQUEST_TIMEOUT_MS: Final = 20_000
"""For work whose request names no time; clients wait for 30 s by default."""


NEVER: Final = 2**15
"""In place of a version: there is none."""


class Api(NamedTuple):
    """A Kafka API and its supported versions.

    Attributes:
        version_min: the lowest advertised version; some clients infer features from it.
        flexible_from: the first version with tagged fields.
        served_from: lower versions are advertised only for compatibility with old clients.
        throttled_from: the first version whose response starts with the throttle time.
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
    """A client's connection, as seen by handlers whose state lives as long as the connection."""

    on_end: tuple[Callable[[], None], ...]
    """Called once it has ended."""
    gaps: SequenceGaps

    def age_ms(self) -> int:
        """Return how long it has been open."""
        ...

    def slow(self, time_ms: int) -> None:
        """Take up no requests for so long, and say so in the next answer."""
        ...


class Request(NamedTuple):
    """A received request; its body starts at `start`.

    Attributes:
        turns: the budget that all long-running work on this event loop shares.
        throttle_ms: how long the client is throttled because of this request.
        over_quota: the error for a Produce request that `Quotas.producing` rejected.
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
    """Closes the connection instead of responding, where the protocol has no other way to report an error."""

    reason: str


class Refusal(tuple[Buffer, ...]):
    """A response that contains only an error.

    Attributes:
        ends_connection: the connection is closed after the response.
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
    """An API and its handler. Exactly one of the two handlers is set.

    Attributes:
        begins_at_once: the handler rarely has to wait, so it usually needs no task; see `runtime.eager_task`.
    """

    api: Api
    handler: Handler | None = None
    direct: DirectHandler | None = None
    begins_at_once: bool = False


MessageHandler = Callable[[Any, Caller], Awaitable[Any]]
"""`handler(request, caller)` returns the answer; both are messages of `codec.messages`."""
RequestHandler = Callable[[Any, Request], Awaitable[Any]]
"""`handler(message, request)`: the same, for who has to know more of the request."""
