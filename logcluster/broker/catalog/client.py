"""The catalog as listeners and the relay use it: local answers where possible, and requests to the coordinator."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from copy import copy
from typing import Final
from weakref import WeakValueDictionary

import grpc

from logcluster.broker.catalog.environment import CatalogEnvironment
from logcluster.broker.catalog.follower import CatalogFollower
from logcluster.broker.catalog.host import CatalogHost
from logcluster.broker.catalog.ports import CatalogView, QueueWatcher
from logcluster.broker.catalog.replica import CatalogReplica
from logcluster.broker.coordinators.internal_topic import CoordinatorAddress, InternalTopic
from logcluster.broker.peers import Peers, RetryPolicy
from logcluster.core.catalog import validation
from logcluster.core.catalog.cloud_entries import Alter, CloudChange, CloudEntry, Create, Delete
from logcluster.core.catalog.equivalence import check_access, check_same_exchange, check_same_queue, queue_type_of
from logcluster.core.catalog.leases import LEASE_MS
from logcluster.core.catalog.policies import DEFAULT_QUEUE_TYPE, default_type_policy, with_default_type
from logcluster.core.catalog.records import CATALOG_KEY, Entry, VirtualHost, key_of
from logcluster.core.catalog.rules import CATALOG_LIMIT
from logcluster.core.metadata.named_queues import check_not_standby
from logcluster.model.disk_space_level import RESERVE_LIMIT
from logcluster.model.errors import CoordinatorNotAvailable, LogClusterError, RequestTimedOut
from logcluster.model.routing.entries import (
    DEFAULT_VIRTUAL_HOST,
    DELAYED_MESSAGE,
    Binding,
    Exchange,
    NamedQueue,
    Owner,
    Policy,
)
from logcluster.model.routing.holding import (
    holding_queue,
    holding_topic,
)
from logcluster.runtime.scope import TaskScope
from logcluster.wire import cloud_queues, routing_entries as entries
from logcluster.wire.catalog_records import encode_entry, position_from_proto
from logcluster.wire.gen.logcluster.internal.v1 import catalog_pb2 as pb, catalog_pb2_grpc

TIMEOUT_MS: Final = 30_000
PAUSE_MS: Final = 500
RELEASED_OWNERS_MAX: Final = 10_000
USER_CHANGES_MAX: Final = 500
"""A user's further changes wait on this broker, so that they cannot fill the coordinator's queue."""
_RETRY: Final = RetryPolicy(backoff_ms=50, attempt_timeout_ms=LEASE_MS + 2_000)

Change = pb.ChangeCatalogRequest


class CatalogClient:
    """Implements `Catalog`; the port documents the methods."""

    def __init__(
        self, environment: CatalogEnvironment, *, topic: InternalTopic, host: CatalogHost, peers: Peers
    ) -> None:
        self._metadata, self._clock, self._pauses = environment.metadata, environment.clock, environment.pauses
        self._topic, self._host, self._peers = topic, host, peers
        self._replica = CatalogReplica(environment.turns)
        self._view = self._replica.view
        self.follower = CatalogFollower(environment, self._replica, self._poll)
        self._scope = TaskScope("catalog-client", on_fault=environment.on_fault)
        self._queue_counts: dict[Owner, int] = {}
        self._declaring: set[Owner] = set()
        self._released: dict[Owner, None] = {}
        """Recently closed connections. A declaration with an unknown outcome may take effect after the release."""
        self._to_release: dict[Owner, None] = {}
        self._pools = environment.pools
        self._user = ""
        self._changing: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()
        self.watch(self)

    def for_user(self, user: str) -> CatalogClient:
        client = copy(self)  # it shares all state, because no attribute is assigned after `__init__`
        client._user = user
        return client

    def creator_of(self, queue: NamedQueue) -> str:
        return self._replica.creator_of(key_of(queue))

    @property
    def view(self) -> CatalogView:
        return self._view

    @property
    def is_current(self) -> bool:
        return self.follower.is_current

    @property
    def is_loaded(self) -> bool:
        return self.follower.was_current or not self.exists

    @property
    def exists(self) -> bool:
        return self._topic.exists

    @property
    def lapse_count(self) -> int:
        return self.follower.lapse_count

    @property
    def is_recovering(self) -> bool:
        return self.follower.is_recovering

    def watch(self, watcher: QueueWatcher) -> None:
        self._replica.watchers.append(watcher)

    def watch_cloud_queues(self, notify: Callable[[CloudEntry], None]) -> None:
        self._replica.cloud_watchers.append(notify)

    async def close(self) -> None:
        await self._scope.close()
        await self.follower.close()

    async def ready(self) -> None:
        if self.follower.is_current:
            return
        if not self._topic.exists:
            await self._create()
        await self.follower.wait_until_current(TIMEOUT_MS)

    async def _create(self) -> None:
        """Create the catalog's topic. A new cluster needs a moment to register its brokers."""
        deadline_ms = self._clock.monotonic_ms() + TIMEOUT_MS
        while not self._topic.exists:
            try:
                await self._topic.ensure()
            except CoordinatorNotAvailable:
                if self._clock.monotonic_ms() >= deadline_ms:
                    raise
                await self._clock.sleep_ms(PAUSE_MS)

    async def create_virtual_host(self, name: str) -> None:
        validation.check_name("virtual host name", name)
        await self.ready()
        if name != DEFAULT_VIRTUAL_HOST and self._settled(VirtualHost(name)) is None:
            await self._change(Change(create_virtual_host=name))

    async def delete_virtual_host(self, name: str) -> None:
        validation.check_name("virtual host name", name)
        await self.ready()
        await self._change(Change(delete_virtual_host=name), is_destructive=True)

    async def declare_exchange(self, exchange: Exchange, owner: Owner | None = None) -> None:
        validation.check_exchange(exchange)
        await self.ready()
        if (current := validation.predeclared(exchange.virtual_host, exchange.name)) is not None:
            check_same_exchange(exchange, current)
            await self.create_virtual_host(exchange.virtual_host)
        elif isinstance(stored := self._settled(exchange), Exchange) and self._is_complete(stored):
            check_same_exchange(exchange, stored)
        else:
            if owner is not None and exchange.type == DELAYED_MESSAGE:
                check_not_standby(self._metadata.image, holding_topic(exchange))
            await self._change(Change(declare_exchange=entries.exchange_to_proto(exchange), author=exchange.author))

    def _is_complete(self, exchange: Exchange) -> bool:
        if exchange.type != DELAYED_MESSAGE:
            return True
        queue = self._settled(holding_queue(exchange))
        return isinstance(queue, NamedQueue) and queue.topic_id in self._metadata.image.topics

    async def delete_exchange(self, virtual_host: str, name: str, *, if_unused: bool = False) -> None:
        validation.check_exchange_name(virtual_host, name)
        await self.ready()
        named = Change.DeleteExchange(virtual_host=virtual_host, name=name, if_unused=if_unused)
        await self._change(Change(delete_exchange=named), is_destructive=True)

    async def declare_queue(self, queue: NamedQueue, owner: Owner | None) -> NamedQueue:
        validation.queue_options(queue)
        if queue.owner is not None:
            self._declaring.add(queue.owner)
            self._released.pop(queue.owner, None)
        await self.ready()
        if owner is not None:
            queue = self._with_default_type(queue)
        current = self._settled(queue)
        # Only the coordinator knows whether another owner is still alive.
        if (
            isinstance(current, NamedQueue)
            and current.owner in (None, queue.owner)
            and (current.topic_id is None or current.topic_id in self._metadata.image.topics)
        ):
            check_same_queue(queue, current)
            return current
        if owner is not None and queue.owner is None:  # a connection's durable queue
            check_not_standby(self._metadata.image, queue.topic)
        request = Change(declare_queue=entries.queue_to_proto(queue), author=queue.author)
        stored = entries.queue_from_proto((await self._change(request, owner)).queue)
        deadline_ms = self._clock.monotonic_ms() + TIMEOUT_MS
        while stored.topic_id in self._metadata.image.deleted_topic_ids:  # the coordinator's metadata is behind
            if self._clock.monotonic_ms() >= deadline_ms:
                raise CoordinatorNotAvailable(f"queue {queue.name!r} is still being deleted")
            await self._clock.sleep_ms(_RETRY.backoff_ms)
            stored = entries.queue_from_proto((await self._change(request, owner)).queue)
        known = self._view.queue(queue.virtual_host, queue.name)
        return known if known is not None and known.id == stored.id else stored

    def _with_default_type(self, queue: NamedQueue) -> NamedQueue:
        policy = self._view.entry(key_of(default_type_policy(queue.virtual_host, "")))
        existing = self._view.queue(queue.virtual_host, queue.name)
        if not isinstance(policy, Policy) or (existing is not None and queue_type_of(existing) == "classic"):
            return queue
        return with_default_type(queue, policy.definition.get(DEFAULT_QUEUE_TYPE))

    async def delete_queue(self, queue: NamedQueue, owner: Owner | None, *, leader_epoch: int | None = None) -> None:
        await self.ready()
        request = Change(delete_queue=entries.queue_to_proto(queue), queue_leader_epoch=leader_epoch)
        await self._change(request, owner, is_destructive=True)

    async def change_cloud_queue(self, entry: CloudEntry, change: CloudChange) -> CloudEntry:
        await self.ready()
        if isinstance(change, Create):
            check_not_standby(self._metadata.image, entry.topic)
        request = Change(cloud_queue=cloud_queues.change_to_proto(entry.name, entry.id, change))
        response = await self._change(request, is_destructive=isinstance(change, Alter | Delete))
        return cloud_queues.entry_from_proto(response.cloud_queue) if response.HasField("cloud_queue") else entry

    async def bind(self, binding: Binding, owner: Owner | None) -> None:
        validation.check_binding(binding)
        await self.ready()
        host, name = binding.virtual_host, binding.destination
        destination = self._view.queue(host, name) if binding.destination_type == "queue" else None
        if self._settled(binding) is not None and self._view.has_both_ends(binding):
            if destination is not None:
                check_access(destination, owner)
        else:
            await self._change(Change(bind=entries.binding_to_proto(binding), author=binding.author), owner)

    async def unbind(self, binding: Binding, owner: Owner | None) -> None:
        validation.check_binding(binding)
        await self.ready()
        await self._change(Change(unbind=entries.binding_to_proto(binding)), owner, is_destructive=True)

    async def change_policies(self, stored: Sequence[Policy], deleted: Sequence[Policy]) -> None:
        await self.ready()
        policies = Change.ChangePolicies(
            stored=map(entries.policy_to_proto, stored), deleted=map(entries.policy_to_proto, deleted)
        )
        await self._change(Change(policies=policies), is_destructive=True)

    async def take_over(self, entry: Exchange | NamedQueue | Binding, author: str) -> None:
        await self._change(Change(take_over=encode_entry(entry), author=author))

    async def release(self, owner: Owner) -> None:
        if owner in self._declaring:
            self._declaring.remove(owner)
            self._released[owner] = None
            if len(self._released) > RELEASED_OWNERS_MAX:
                del self._released[next(iter(self._released))]
        if owner in self._queue_counts:
            try:
                await self._change(Change(release=entries.owner_to_proto(owner)))
            except BaseException:
                self._release_later(owner)
                raise

    # -- light queues --------------------------------------------------------------------------------------------

    def queue_added(self, queue: NamedQueue) -> None:
        if queue.owner is not None:
            self._queue_counts[queue.owner] = self._queue_counts.get(queue.owner, 0) + 1
            if queue.owner in self._released:
                self._release_later(queue.owner)

    def queue_changed(self, queue: NamedQueue) -> None:
        """Its owner stays the same."""

    def queue_removed(self, queue: NamedQueue) -> None:
        if queue.owner is not None:
            self._queue_counts[queue.owner] -= 1
            if not self._queue_counts[queue.owner]:
                del self._queue_counts[queue.owner]

    def _release_later(self, owner: Owner) -> None:
        if owner not in self._to_release and not self._scope.is_closed:
            self._to_release[owner] = None
            self._scope.spawn(self._keep_releasing(owner), name="catalog-release")

    async def _keep_releasing(self, owner: Owner) -> None:
        while owner in self._queue_counts:
            try:
                await self._change(Change(release=entries.owner_to_proto(owner)))
            except LogClusterError:
                await self._clock.sleep_ms(PAUSE_MS)
        del self._to_release[owner]

    # -- the coordinator -----------------------------------------------------------------------------------------

    def _settled(self, entry: Entry) -> Entry | None:
        """Return the stored entry with the same key, if every broker has it."""
        key = key_of(entry)
        return self._view.entry(key) if self._replica.is_settled(key) else None

    async def _change(
        self, request: Change, owner: Owner | None = None, *, is_destructive: bool = False
    ) -> pb.ChangeCatalogResponse:
        is_late: Callable[[], bool] = self._pauses.watch() if is_destructive else bool
        if (asker := entries.owner_to_proto(owner)) is not None:
            request.owner.CopyFrom(asker)
        has_share = bool(self._user) and self._pools.has_shares()
        if has_share:
            request.user = self._user
        deadline_ms = self._clock.monotonic_ms() + TIMEOUT_MS
        slots = self._changing.setdefault(self._user, asyncio.Semaphore(USER_CHANGES_MAX)) if has_share else None
        try:
            async with slots or nullcontext():
                return await self._send(request, is_late, max(1, deadline_ms - self._clock.monotonic_ms()))
        except LogClusterError as error:
            if error.facts.get("limit") == CATALOG_LIMIT:
                self._pools.report(CATALOG_LIMIT, self._user)
            raise

    async def _send(self, request: Change, is_late: Callable[[], bool], timeout_ms: int) -> pb.ChangeCatalogResponse:
        request.leader_epoch = self._replica.position.leader_epoch

        async def locate() -> CoordinatorAddress:
            return self._topic.coordinator_of(CATALOG_KEY)

        async def remote(channel: grpc.aio.Channel, timeout_ms: int) -> pb.ChangeCatalogResponse:
            async with self.follower.requests.guard():
                return await _stub(channel).ChangeCatalog(request, timeout=timeout_ms / 1000)

        response = await self._peers.call(
            locate,
            local=lambda timeout_ms: self._host.change(request, timeout_ms),
            remote=remote,
            policy=_RETRY,
            is_retriable=lambda error: error.retriable and error.facts.get("limit") != RESERVE_LIMIT,
            is_late=is_late,
            timeout_ms=timeout_ms,
        )
        position = position_from_proto(response.position)
        if not await self.follower.progressed.until(lambda: self._replica.position >= position, LEASE_MS):
            raise RequestTimedOut("the catalog was changed, but this broker's copy has not caught up")
        self._replica.settle(position)
        return response

    async def _poll(self, request: pb.FollowCatalogRequest, timeout_ms: int) -> pb.FollowCatalogResponse:
        async def remote(channel: grpc.aio.Channel, timeout_ms: int) -> pb.FollowCatalogResponse:
            return await _stub(channel).FollowCatalog(request, timeout=timeout_ms / 1000)

        return await self._peers.call_once(
            self._topic.coordinator_of(CATALOG_KEY),
            local=lambda _: self._host.follow(request),
            remote=remote,
            timeout_ms=timeout_ms,
        )


def _stub(channel: grpc.aio.Channel) -> catalog_pb2_grpc.CatalogServiceAsyncStub:
    return catalog_pb2_grpc.CatalogServiceStub(channel)
