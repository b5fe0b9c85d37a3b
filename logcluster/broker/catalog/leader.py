"""Serves the catalog during one leadership of its partition."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import TypeVar

from logcluster.broker.catalog.environment import ENTRY_COST, CatalogEnvironment
from logcluster.broker.catalog.feed import Feed
from logcluster.broker.catalog.policy_changes import PolicyChanges
from logcluster.broker.catalog.reaper import Reaper
from logcluster.broker.catalog.topics import QueueTopics
from logcluster.broker.catalog.writer import Writer
from logcluster.broker.coordinators.journaled import Committer
from logcluster.core.catalog.cloud_entries import Alter, CloudEntry, Create, Delete
from logcluster.core.catalog.records import StoredCatalog, TopicRemoval, is_pending, with_author
from logcluster.core.catalog.rules import CatalogRules
from logcluster.core.catalog.state import CatalogState
from logcluster.core.controller.user_shares import LIMIT, UserShare
from logcluster.core.metadata.image import MetadataDelta
from logcluster.model.cloud.queues import TOPIC_PREFIX, CloudAttributes
from logcluster.model.errors import (
    CoordinatorNotAvailable,
    InvalidRequest,
    NotCoordinator,
    Overloaded,
    PreconditionFailed,
)
from logcluster.model.internal_topics import CATALOG_TOPIC
from logcluster.model.principals import UserIndex
from logcluster.model.routing.entries import DELAYED_MESSAGE, Exchange, NamedQueue, Owner
from logcluster.model.routing.holding import (
    holding_queue,
    holding_topic,
)
from logcluster.runtime.scope import TaskScope
from logcluster.wire import cloud_queues, routing_entries as entries
from logcluster.wire.catalog_records import decode_creator, decode_entry, position_to_proto
from logcluster.wire.gen.logcluster.internal.v1 import catalog_pb2 as pb

Outcome = TypeVar("Outcome")
Queue = TypeVar("Queue", bound=NamedQueue)


async def load_rules(environment: CatalogEnvironment, stored: StoredCatalog, sequence: int) -> CatalogRules:
    """Decode the stored entries, a few in each turn."""
    rules = CatalogRules(CatalogState(), sequence)
    for key, value in stored.values.items():
        await environment.turns.begin(ENTRY_COST + len(value) // 16)
        if (entry := decode_entry(value)) is not None:
            rules.state.put(key, entry, decode_creator(value))
    for entry in rules.state.entries.values():
        await environment.turns.begin(ENTRY_COST // 3)
        rules.find_orphans((entry,))
    return rules


class CatalogLeader:
    """Turns requests into decisions of the rules, and waits for their effects."""

    def __init__(self, environment: CatalogEnvironment, committer: Committer, rules: CatalogRules, feed: Feed) -> None:
        self.feed = feed
        self._metadata = environment.metadata
        self._pools, self._replicas_per_user_max = environment.pools, environment.replicas_per_user_max
        self._account = rules.state.open_account(environment.pools["definitions"])
        self._committer = committer
        self._writer = Writer(environment, committer, rules, feed)
        self._topics = QueueTopics(environment, self._writer, feed)
        self._policies = PolicyChanges(environment, self._writer, self._topics, feed)
        self._reaper = Reaper(environment, self._writer)
        self._tasks: list[asyncio.Task[None]] = []
        self._author_has_read = environment.author_has_read
        self._follow_rights()

    @property
    def problem(self) -> str | None:
        """Why changes are delayed, if that is known."""
        error = self._committer.problem or self._topics.problem
        return None if error is None else error.message

    def start(self, scope: TaskScope) -> None:
        self._tasks = [
            scope.spawn(self._writer.run(), name="catalog-writer"),
            scope.spawn(self._topics.run(), name="catalog-topics"),
            scope.spawn(self._reaper.run(), name="catalog-reaper"),
            scope.spawn(self._reaper.remove_markers(), name="catalog-markers"),
            scope.spawn(self._policies.run(), name="catalog-policies"),
        ]

    def stop(self) -> None:
        """Cancel all work at once, so that nothing that was decided here is written under a later leadership."""
        self.feed.close()
        self._account.close()
        for task in self._tasks:
            task.cancel()

    def _follow_rights(self) -> None:
        self._rights = self._metadata.image.rights
        self._writer.state.lockouts.decide_by(self._author_has_read)

    def on_metadata(self, delta: MetadataDelta) -> None:
        if self._metadata.image.rights is not self._rights:
            self._follow_rights()
        self._reaper.on_metadata(delta)
        self._topics.on_metadata(delta)
        if delta.changed_broker_ids:
            self.feed.follow_brokers()

    def _admit(self, request: pb.ChangeCatalogRequest) -> None:
        if request.leader_epoch > self.feed.position.leader_epoch:
            raise NotCoordinator("the catalog has a newer coordinator")
        try:
            self._writer.check_room()
        except Overloaded:
            self._pools.report("catalog_pending_changes", request.user)
            raise
        if not _is_deletion(request):
            self._committer.check_room()

    async def change(self, request: pb.ChangeCatalogRequest) -> pb.ChangeCatalogResponse:
        """Make a change, and return when it is settled. Cancellation: it may be made."""
        self._admit(request)
        owner = entries.owner_from_proto(request.owner) if request.HasField("owner") else None
        queue: NamedQueue | None = None
        cloud_queue: CloudEntry | None = None
        match request.WhichOneof("change"):
            case "declare_queue":
                wanted = with_author(entries.queue_from_proto(request.declare_queue), request.author)
                queue = await self._declare_queue(
                    wanted, request.user, lambda rules: rules.declare_queue(wanted, request.user)
                )
                await self._topics.configured([queue.topic] if queue.policy else [])
            case "declare_exchange":
                exchange = with_author(entries.exchange_from_proto(request.declare_exchange), request.author)
                await self._declare_exchange(exchange, request.user)
            case "policies":
                await self._policies.change(request.policies)
            case "cloud_queue":
                cloud_queue = await self._change_cloud_queue(request.cloud_queue, request.user)
            case "delete_queue":
                epoch = request.queue_leader_epoch if request.HasField("queue_leader_epoch") else None
                await self._delete_queue(entries.queue_from_proto(request.delete_queue), owner, epoch)
            case "delete_virtual_host":
                await self._delete_virtual_host(request.delete_virtual_host)
            case "take_over":
                entry = decode_entry(request.take_over)
                await self._writer.submit(lambda rules: rules.take_over(entry, request.author))
            case "release":
                release = partial(CatalogRules.release, owner=entries.owner_from_proto(request.release))
                while not await self._writer.submit(release):
                    pass
            case _:
                await self._writer.submit(_simple_decision(request, owner))
        position = self.feed.position
        # ablation bind-barrier: skip
        await self.feed.settle(position.sequence)
        return pb.ChangeCatalogResponse(
            position=position_to_proto(position),
            queue=None if queue is None else entries.queue_to_proto(queue),
            cloud_queue=None if cloud_queue is None else cloud_queues.entry_to_proto(cloud_queue),
        )

    async def _change_cloud_queue(self, request: pb.CloudQueueChange, user: str) -> CloudEntry | None:
        name, change, state = request.name, cloud_queues.change_from_proto(request), self._writer.state
        entry: CloudEntry | None = None
        if isinstance(change, Create):
            entry = await self._declare_queue(change.entry, user, lambda rules: rules.create_cloud_queue(change, user))
        elif isinstance(change, Delete):
            await self._delete_queue(CloudEntry(name=name, id=request.id, attributes=CloudAttributes()), None)
        else:
            if (current := state.cloud_queue(name)) is not None:
                self._reaper.check_topic(current)
            entry = await self._writer.submit(lambda rules: rules.change_cloud_queue(name, request.id, change, user))
        if isinstance(change, Create | Alter):
            await self._topics.configured([TOPIC_PREFIX + name])
        return entry

    async def _declare_exchange(self, exchange: Exchange, user: str) -> None:
        def declare_delayed(rules: CatalogRules) -> NamedQueue:
            rules.declare_exchange(exchange, user)
            return rules.state.by_topic[holding_topic(exchange)]

        if exchange.type == DELAYED_MESSAGE:
            await self._declare_queue(holding_queue(exchange), user, declare_delayed)
        else:
            await self._writer.submit(lambda rules: rules.declare_exchange(exchange, user))

    async def _declare_queue(self, wanted: Queue, user: str, store: Callable[[CatalogRules], Queue]) -> Queue:
        def declare(rules: CatalogRules) -> Queue | None:
            if wanted.owner is not None and not self._is_live(wanted.owner):
                raise CoordinatorNotAvailable(f"broker {wanted.owner.broker_id} is fenced or has restarted")
            current = rules.state.queue(wanted.virtual_host, wanted.name)
            if current is not None and (self._reaper.has_lost_topic(current) or current is abandoned):
                rules.delete_queue(current, None)
                return None
            if user and current is None and wanted.owner is None:
                self._check_replicas(user)
            return store(rules)

        # A client of a failed broker can declare its exclusive queue again without waiting for the reaper.
        abandoned = self._writer.state.queue(wanted.virtual_host, wanted.name)
        if abandoned is None or abandoned.owner is None or not await self._reaper.has_ended(abandoned.owner):
            abandoned = None
        while True:
            queue = await self._decide(wanted.topic, declare, lambda found: found is not None and is_pending(found))
            if queue is not None and not is_pending(queue):
                return queue

    def _check_replicas(self, name: str) -> None:
        """The controller takes a queue's topic for the cluster's own, so its limit for each user is applied here."""
        image, share = self._metadata.image, UserShare(name, self._replicas_per_user_max())
        catalog = image.topic_by_name(CATALOG_TOPIC)  # it is normally replicated like the queues
        factor = 1 if catalog is None else len(catalog.partitions[0].replicas)
        if (self._writer.state.topic_counts[name] + 1) * factor > share.remaining(image):
            user = UserIndex().find(image.rights.users, name)
            if user is None or not user.is_super:
                self._pools.report(LIMIT, name)
                raise share.refusal()

    async def _delete_queue(self, queue: NamedQueue, owner: Owner | None, leader_epoch: int | None = None) -> None:
        def delete(rules: CatalogRules) -> bool:
            rules.delete_queue(queue, owner)
            return queue.topic in rules.state.removals

        if leader_epoch is not None:
            await self._delete_topic(queue, leader_epoch)
        while await self._decide(queue.topic, delete, bool):
            pass

    async def _delete_topic(self, queue: NamedQueue, leader_epoch: int) -> None:
        """The topic goes first, because only the controller can order its deletion with an election."""
        current = self._writer.state.queue(queue.virtual_host, queue.name)
        if current is not None and current.id == queue.id and current.topic_id is not None:
            if current.options.expires_ms != queue.options.expires_ms:
                raise PreconditionFailed(f"a policy has changed the expiry of queue '{queue.name}'", hint="")
            await self._topics.delete([TopicRemoval(current.topic, current.topic_id)], leader_epoch_max=leader_epoch)

    async def _delete_virtual_host(self, name: str) -> None:
        await self._writer.submit(lambda rules: rules.delete_virtual_host(name))
        removals = self._writer.state.removals
        for removal in list(removals.values()):
            while removals.get(removal.topic) is removal:
                await self._writer.committed.wait()

    async def _decide(
        self, topic: str, decide: Callable[[CatalogRules], Outcome], needs_topic: Callable[[Outcome], bool]
    ) -> Outcome:
        """Run a decision. If its outcome depends on a topic, also wait for the next change of that topic."""
        changed = self._topics.watch(topic)
        try:
            outcome = await self._writer.submit(decide)
            if needs_topic(outcome):
                await changed
            return outcome
        finally:
            self._topics.unwatch(topic, changed)

    def _is_live(self, owner: Owner) -> bool:
        broker = self._reaper.broker_of(owner)
        return broker is not None and not broker.is_fenced


def _is_deletion(request: pb.ChangeCatalogRequest) -> bool:
    match request.WhichOneof("change"):
        case "cloud_queue":
            return isinstance(cloud_queues.change_from_proto(request.cloud_queue), Delete)
        case "policies":
            return not request.policies.stored
        case kind:
            return kind in {"delete_virtual_host", "delete_exchange", "delete_queue", "unbind", "release"}


def _simple_decision(request: pb.ChangeCatalogRequest, owner: Owner | None) -> Callable[[CatalogRules], None]:
    match request.WhichOneof("change"):
        case "create_virtual_host":
            return lambda rules: rules.create_virtual_host(request.create_virtual_host, request.user)
        case "delete_exchange":
            named = request.delete_exchange
            return lambda rules: rules.delete_exchange(named.virtual_host, named.name, if_unused=named.if_unused)
        case "bind":
            return lambda rules: rules.bind(
                with_author(entries.binding_from_proto(request.bind), request.author), owner, request.user
            )
        case "unbind":
            return lambda rules: rules.unbind(entries.binding_from_proto(request.unbind), owner)
    raise InvalidRequest("the request contains no change that this broker knows")
