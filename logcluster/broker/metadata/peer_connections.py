"""Opens connections to all brokers before they are needed.

When a leader fails, its followers switch to another broker, and brokers switch to another controller. Writes wait
in the meantime, so every round trip matters, including those of node authentication.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Protocol

import grpc

from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.model.errors import Overloaded
from logcluster.model.ids import Endpoint
from logcluster.runtime.scope import TaskScope


class Channels(Protocol):
    """Provides the channel to a peer; `ChannelPool` implements it."""

    def channel(self, endpoint: Endpoint) -> Any: ...


class PeerConnections:
    """A metadata publisher that connects to every registered broker, including this one. Call `close` when done."""

    def __init__(self, channels: Channels) -> None:
        self._channels = channels
        self._scope = TaskScope("acquaintances")
        self._unmet: dict[Endpoint, None] = {}
        self._is_meeting = False

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """See `MetadataPublisher`."""
        for broker_id in delta.changed_broker_ids:
            broker = image.brokers.get(broker_id)
            if broker is not None and not broker.is_fenced:
                self._unmet[Endpoint(broker.host, broker.lane_port)] = None
        if self._unmet and not self._is_meeting and not self._scope.is_closed:
            self._is_meeting = True
            self._scope.spawn(self._meet(), name="meet")

    async def _meet(self) -> None:
        """One after the other: in a large cluster all of them may be new at once."""
        while self._unmet:
            endpoint = next(iter(self._unmet))
            del self._unmet[endpoint]
            # Whoever needs the connection opens it then, and is told why it cannot be had.
            with suppress(grpc.aio.AioRpcError, Overloaded):
                await self._channels.channel(endpoint).connect()
        self._is_meeting = False

    async def close(self) -> None:
        """Open no more. Cancellation: call it again."""
        await self._scope.close()
