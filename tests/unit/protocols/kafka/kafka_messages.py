"""Asks a handler of the listener for Kafka's clients as they do: by bytes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from logcluster.model.caller import Caller
from logcluster.protocols.kafka.codec.messages import MessageApi
from logcluster.protocols.kafka.requests import Request, Served

CALLER = Caller(principal="", listener="kafka", address="127.0.0.1", client_id="shop")


class Connection:
    """Over which requests come."""

    def __init__(self) -> None:
        self.on_end: tuple[Callable[[], None], ...] = ()
        self.slowed_ms = 0

    def slow(self, time_ms: int) -> None:
        self.slowed_ms = time_ms


async def ask(
    api: MessageApi, served: tuple[Served, ...], version: int, *, connection: Connection | None = None, **fields: Any
) -> Any:
    """What a client reads from the answer to a request of this version.

    Args:
        served: what the handler serves; this API is in it.
    """
    frame = api.request(**fields).encode(version=version)
    handler = next(one.handler for one in served if one.api == api.api)
    assert handler is not None
    answer = await handler(Request(api.api, version, 1, CALLER, frame, 0, connection))
    assert isinstance(answer, tuple)
    return api.response.decode(b"".join(answer), version=version)
