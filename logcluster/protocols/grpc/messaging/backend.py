"""What the calls of `MessagingService` share: admission, metadata, and the way to the other brokers."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Final, TypeVar

from grpc.aio import AioRpcError

from logcluster.broker.forwarding import relayed
from logcluster.broker.metadata.loader import MetadataLoader
from logcluster.broker.peers import Peers
from logcluster.broker.requests.access import Access, Operation
from logcluster.core.metadata.image import MetadataDelta, MetadataImage, TopicImage
from logcluster.core.rights.pools import Pool
from logcluster.model.caller import Caller
from logcluster.model.errors import (
    BrokerNotAvailable,
    Disconnected,
    LogClusterError,
    UnknownTopicOrPartition,
)
from logcluster.model.ids import TopicId
from logcluster.model.names import check_topic_name
from logcluster.rpc.channels import ChannelPool
from logcluster.rpc.delegation import DelegatedChannels
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.entropy import Entropy
from logcluster.runtime.loop_budget import LoopBudget
from logcluster.runtime.scope import TaskScope
from logcluster.wire.status import error_from_rpc

Response = TypeVar("Response")

TOPIC_WAIT_MS: Final = 2_000
"""A topic may just have been created through another broker."""
LARGE_BATCHES_MAX: Final = 2


@dataclass(slots=True, kw_only=True)
class Backend:
    """The cluster, as the entry broker's calls see it."""

    broker_id: int
    loader: MetadataLoader
    access: Access
    connections: ChannelPool
    """Separate from those for replication, which clients must not delay. Use them through `channels`."""
    may_be_fenced: Callable[[], bool]
    """Whether the metadata may be outdated. A client whose call makes no progress should then try another broker."""
    pool: Pool
    scope: TaskScope
    """For work that outlives its call."""
    clock: Clock
    entropy: Entropy
    disk: DiskExecutor
    turns: LoopBudget
    is_stopping: bool = False
    large_batches: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(LARGE_BATCHES_MAX))
    """Held while a large batch is decompressed, because its size is unknown and cannot be charged to the pool."""
    _waits: dict[asyncio.Timeout, Callable[[MetadataImage], bool]] = field(default_factory=dict)

    def image(self) -> MetadataImage:
        return self.loader.image

    def admit(self, caller: Caller) -> None:
        """Raise unless this broker can serve the caller now."""
        self.access.check(caller, Operation.CONNECT)
        if self.is_stopping:
            raise BrokerNotAvailable("the broker is shutting down")

    def check_current(self) -> None:
        """Send the client to another broker, instead of refusing it because of metadata that may be outdated."""
        if self.may_be_fenced():
            raise BrokerNotAvailable("the broker has no contact with the controller")

    async def topic(self, caller: Caller, operation: Operation, name: str) -> TopicImage:
        """Authorize an operation, and return its topic. Cancellation: atomic."""
        self.access.check(caller, operation, name)
        if self.image().topic_by_name(name) is None:
            check_topic_name(name)
            await self.loader.wait_until(lambda image: image.topic_by_name(name) is not None, timeout_ms=TOPIC_WAIT_MS)
        topic = self.image().topic_by_name(name)
        if topic is None:
            self.check_current()
            raise UnknownTopicOrPartition(
                f"topic {name!r} does not exist", hint=f"create it: `logcluster topic create {name}`", topic=name
            )
        return topic

    def relayed(self, error: LogClusterError, topic_id: TopicId) -> LogClusterError:
        """Return another broker's error for the client, which would give up on a topic that is only new there."""
        topic = self.image().topics.get(topic_id)
        return error if topic is None else relayed(error, topic.name)

    async def catch_up(self, offset: int) -> None:
        """Wait for metadata that another broker had. A current broker goes on without it, as after a restore."""
        if not await self.loader.wait_until(lambda image: image.offset >= offset, timeout_ms=TOPIC_WAIT_MS):
            self.check_current()

    async def next_image(self, known: MetadataImage, *, timeout_ms: int) -> None:
        """Pause before a retry, until the metadata changes."""
        await self.loader.wait_until(lambda image: image is not known, timeout_ms=timeout_ms)

    async def response(self, call: Awaitable[Response], *, unless: Callable[[MetadataImage], bool]) -> Response:
        """Await an RPC. Raise `Disconnected` once the metadata shows that its receiver, which may hang, is replaced."""
        timeout = asyncio.timeout(0 if unless(self.image()) else None)
        try:
            async with timeout:
                self._waits[timeout] = unless
                return await call
        except AioRpcError as error:
            raise error_from_rpc(error) from None
        except TimeoutError:
            raise Disconnected("the leader changed during the request") from None
        finally:
            del self._waits[timeout]

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """See `MetadataPublisher`."""
        for timeout, is_obsolete in self._waits.items():
            if not timeout.expired() and is_obsolete(image):
                timeout.reschedule(0)

    def channels(self, caller: Caller) -> DelegatedChannels:
        """Return channels whose calls have the caller's permissions and quotas. They serve only public RPCs."""
        return DelegatedChannels(self.connections.channel, caller)

    def peers(self, caller: Caller) -> Peers:
        return Peers(self.channels(caller), broker_id=self.broker_id, clock=self.clock)
