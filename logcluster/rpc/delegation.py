"""Lane calls that a node makes on behalf of a client. The receiver treats them as that client's own calls."""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import lru_cache, partial
from typing import Any, Final

from logcluster.model.caller import Caller
from logcluster.model.errors import InvalidRequest
from logcluster.model.ids import Endpoint

ON_BEHALF_OF_KEY: Final = "logcluster-caller-bin"


def encode_caller(caller: Caller) -> bytes:
    """Keep what ACLs, quotas and the audit log use. The result is never a node, and gets internal addresses."""
    fields = [caller.principal, caller.listener, caller.address, caller.client_id, *caller.roles]
    return json.dumps(fields, separators=(",", ":")).encode()


@lru_cache(maxsize=1_024)
def decode_caller(data: str | bytes) -> Caller:
    """Reverse `encode_caller`, or raise `InvalidRequest`."""
    try:
        principal, listener, address, client_id, *roles = map(str, json.loads(data))
    except ValueError, TypeError, RecursionError:
        raise InvalidRequest(f"the metadata entry {ON_BEHALF_OF_KEY} is malformed") from None
    return Caller(principal, listener, address, client_id, roles=tuple(roles))


class DelegatedChannel:
    """A view of a lane channel that adds the same metadata to every call."""

    def __init__(self, channel: Any, metadata: tuple[tuple[str, bytes], ...]) -> None:
        self._metadata = metadata
        self.unary_unary = partial(self._method, channel.unary_unary)
        self.unary_stream = partial(self._method, channel.unary_stream)
        self.stream_unary = partial(self._method, channel.stream_unary)
        self.stream_stream = partial(self._method, channel.stream_stream)

    def _method(self, define: Callable[..., Any], *definition: Any, **codecs: Any) -> Callable[..., Any]:
        method, metadata = define(*definition, **codecs), self._metadata
        # Not `partial`, whose metadata a call could replace. That call would run with the node's permissions.
        return lambda *request, **options: method(*request, metadata=metadata, **options)


class DelegatedChannels:
    """The channels of a node, as one of its clients uses them."""

    def __init__(self, channel_to: Callable[[Endpoint], Any], caller: Caller) -> None:
        self._channel_to = channel_to
        self._metadata = () if caller.is_node else ((ON_BEHALF_OF_KEY, encode_caller(caller)),)

    def channel(self, endpoint: Endpoint) -> Any:
        return DelegatedChannel(self._channel_to(endpoint), self._metadata)
