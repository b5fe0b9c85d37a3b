"""Appends the QoS 0 and 1 messages of a listener's connections, with producer epochs that their shards can fence.

All connections share the epochs, so that they share batches. A connection uses an epoch only after its shard has stored
it, or a later one, with the session. When a partition refuses the epoch, the listener takes the next one, and repeats
the refused messages of the connections that still have their sessions.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Final, TypeAlias

from logcluster.broker.relay.carriers import Carrier, LogPartition
from logcluster.broker.relay.ports import Confirmation
from logcluster.broker.relay.publishing import Publisher
from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.core.mqtt.messages import QOS_HEADER
from logcluster.core.mqtt.reasons import MqttError, Reason
from logcluster.core.relay.outbox import EPOCH_MAX, Identity
from logcluster.core.rights.pools import Pool
from logcluster.model.errors import LogClusterError
from logcluster.model.probes import probe
from logcluster.model.routing.messages import Message
from logcluster.protocols.mqtt.ports import Outcome
from logcluster.protocols.mqtt.sessions.connection import SessionAttachment
from logcluster.protocols.mqtt.sessions.environment import MqttEnvironment
from logcluster.runtime.scope import TaskScope

LAST_EPOCH: Final = EPOCH_MAX - 1
"""The marker that fences an epoch has the next one."""

_Item: TypeAlias = tuple[SessionAttachment, LogPartition, Message, str]


class _Group:
    """Messages that share an outcome."""

    __slots__ = ("items", "outcome")

    def __init__(self) -> None:
        self.items: list[_Item] = []
        self.outcome: Outcome = asyncio.get_running_loop().create_future()


class FencedPublisher:
    """Implements `Epochs`. It must be subscribed to the metadata."""

    def __init__(self, environment: MqttEnvironment, carrier: Carrier, pool: Pool, scope: TaskScope) -> None:
        self._environment, self._carrier, self._scope = environment, carrier, scope
        self._pool = pool
        self._identity: Identity | None = None
        """What a connection's shard must have stored before it publishes."""
        self._publisher: Publisher | None = None
        self._unconfirmed: dict[Confirmation, _Group] = {}
        self._backlogs: dict[SessionAttachment, _Group] = {}
        """The messages of the connections that wait for their shard to store the epoch."""
        self._opening = asyncio.Lock()

    @property
    def pending_bytes(self) -> int:
        return 0 if self._publisher is None else self._publisher.pending_bytes

    def is_congested(self, sender: SessionAttachment, target: LogPartition) -> bool:
        return sender in self._backlogs or (self._publisher is not None and self._publisher.is_congested(target))

    async def flush(self) -> None:
        """Wait for the outcomes of the messages so far. Cancellation: atomic."""
        if outcomes := [group.outcome for group in (*self._unconfirmed.values(), *self._backlogs.values())]:
            await asyncio.wait(outcomes)

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        if self._publisher is not None:
            self._publisher.on_metadata(image, delta)

    async def identity(self) -> Identity:
        """Return what a shard must store before a connection publishes.

        Raises:
            LogClusterError: there is no producer ID.
        """
        environment = self._environment
        async with self._opening:
            if self._publisher is None:
                self._identity = Identity(await environment.take_producer_id(), 0)
                self._publisher = Publisher(
                    self._carrier,
                    metadata=environment.metadata,
                    pool=self._pool,
                    epochs=self,
                    clock=environment.clock,
                    turn_end=environment.turn_end,
                    scope=self._scope,
                )
        return self.current()

    def publish(self, sender: SessionAttachment, target: LogPartition, message: Message, user: str) -> Outcome:
        """Append a message. A successful outcome does not apply to a connection that `is_cut_off`."""
        if self._publisher is None or sender.producer is not self._identity or sender in self._backlogs:
            group = self._backlog_of(sender)
        else:
            confirmation = self._publisher.publish(target, message, user)
            group = self._unconfirmed.get(confirmation) or self._watch(confirmation)
        group.items.append((sender, target, message, user))
        return group.outcome

    def _watch(self, confirmation: Confirmation) -> _Group:
        group = self._unconfirmed[confirmation] = _Group()
        confirmation.add_done_callback(self._on_confirmed)
        return group

    def _on_confirmed(self, confirmation: Confirmation) -> None:
        if (group := self._unconfirmed.pop(confirmation, None)) is None:
            return
        if (error := confirmation.result()) is not None and not error.definite:
            for sender, *_ in group.items:
                sender.is_in_doubt = True
        group.outcome.set_result(error)

    def current(self) -> Identity:
        assert self._identity is not None
        return self._identity

    def on_spent(self, identity: Identity, unstored: Iterable[Confirmation]) -> None:
        """Move the messages to the front of their backlogs."""
        probe("mqtt.publish.next_epoch")
        repeated: dict[SessionAttachment, list[_Item]] = {}
        for confirmation in unstored:
            group = self._unconfirmed.pop(confirmation)
            for item in group.items:
                repeated.setdefault(item[0], []).append(item)
            outcomes = dict.fromkeys(self._backlog_of(item[0]).outcome for item in group.items)
            _succeed_after(list(outcomes), group.outcome)
        for sender, items in repeated.items():
            self._backlogs[sender].items[:0] = items
        if identity == self._identity and identity.epoch < LAST_EPOCH:
            self._identity = identity._replace(epoch=identity.epoch + 1)
        elif identity == self._identity:
            self.close()

    def on_given_up(self, failed: Iterable[Confirmation], error: LogClusterError) -> None:
        """End the connections that must resend messages, before they can publish later ones."""
        for confirmation in failed:
            for sender, _, message, _ in self._unconfirmed[confirmation].items:
                sender.is_in_doubt = True
                if not sender.has_ended and (QOS_HEADER, b"0") not in message.headers:
                    sender.on_end(MqttError(Reason.SERVER_UNAVAILABLE, error.message))

    def _backlog_of(self, sender: SessionAttachment) -> _Group:
        if sender not in self._backlogs:
            self._backlogs[sender] = _Group()
            if not self._scope.is_closed:
                self._scope.spawn(self._catch_up(sender), name="catch-up")
        return self._backlogs[sender]

    async def _catch_up(self, sender: SessionAttachment) -> None:
        error: LogClusterError | MqttError | None = None
        try:
            while self._publisher is None or sender.producer is not self._identity:
                await sender.use_producer(await self.identity())
        except (LogClusterError, MqttError) as failure:
            error = failure.with_traceback(None)
        backlog = self._backlogs.pop(sender)
        if error is None:
            for outcome in dict.fromkeys([self.publish(*item) for item in backlog.items]):
                error = await asyncio.shield(outcome) or error
        if error is not None:  # some of the messages may be stored, so none is refused
            error = MqttError(Reason.SERVER_UNAVAILABLE, error.message)
            sender.is_cut_off = True
            sender.on_end(error)
        backlog.outcome.set_result(error)

    def close(self) -> None:
        """Fail the unconfirmed messages. Later ones take a new producer ID."""
        publisher, self._publisher = self._publisher, None
        if publisher is not None:
            publisher.close()


def _succeed_after(outcomes: list[Outcome], joint: Outcome) -> None:
    if outcomes:
        outcomes.pop().add_done_callback(lambda _: _succeed_after(outcomes, joint))
    else:
        joint.set_result(None)
