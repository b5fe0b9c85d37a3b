"""Changes the voters of the metadata quorum by repeating the request until the change is complete.

The same request reports the status of a change, and resumes it after a controller failover. The client therefore only
has to remember that a removal has started.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, Literal

from logcluster.client.retry import AfterUnknownOutcome
from logcluster.model.errors import InvalidRequest, NotFound, RequestTimedOut
from logcluster.model.ids import Endpoint
from logcluster.runtime.clock import Clock
from logcluster.wire.gen.logcluster.v1 import admin_pb2

VoterChange = Literal["add", "remove", "replace"]
Ask = Callable[[admin_pb2.ChangeVoterRequest], Awaitable[admin_pb2.ChangeVoterResponse]]

_CHANGES: Final = {
    "add": admin_pb2.VOTER_CHANGE_ADD,
    "remove": admin_pb2.VOTER_CHANGE_REMOVE,
    "replace": admin_pb2.VOTER_CHANGE_REPLACE,
}
_POLL_MS: Final = 100
_NODE_ID_MAX: Final = 2**31 - 1


async def change_voter(
    ask: Ask, change: VoterChange, node_id: int, *, address: str | None, wait: bool, timeout_ms: int, clock: Clock
) -> bool:
    """Make a change; False if it goes on and was not to be waited for.

    Raises:
        InvalidRequest: no node has such an id or address, or the quorum refuses.
        RequestTimedOut: it is not done in time, and goes on.
    """
    request = _request(change, node_id, address)
    deadline_ms = clock.monotonic_ms() + timeout_ms
    has_started = False
    while True:
        try:
            if (await ask(request)).done:
                return True
        except AfterUnknownOutcome as repeated:
            if change == "remove" and isinstance(repeated.error, NotFound):
                return True
            raise repeated.error from repeated
        except NotFound:
            if change == "remove" and has_started:
                return True
            raise
        has_started = True
        if not wait:
            return False
        if clock.monotonic_ms() >= deadline_ms:
            raise RequestTimedOut(
                f"node {node_id} is still catching up with the metadata log",
                hint="the change continues in the background; run the same command again to see its status",
                waiting_for="voter",
            )
        await clock.sleep_ms(_POLL_MS)


def _request(change: VoterChange, node_id: int, address: str | None) -> admin_pb2.ChangeVoterRequest:
    if not 0 <= node_id <= _NODE_ID_MAX:
        raise InvalidRequest(f"the node id must be from 0 to {_NODE_ID_MAX}, not {node_id}")
    request = admin_pb2.ChangeVoterRequest(change=_CHANGES[change], node_id=node_id)
    if address is not None:
        try:
            request.host, request.port = Endpoint.parse(address)
        except ValueError as error:
            raise InvalidRequest(str(error), hint="specify the lane port of the node, for example HOST:7071") from error
    return request
