"""The leader's side of all links: passes each operation to its queue, and notices brokers that are gone."""

from __future__ import annotations

from collections.abc import Iterable

from logcluster.broker.relay.consuming.environment import Environment
from logcluster.broker.relay.consuming.lifetimes import Lifetimes
from logcluster.broker.relay.consuming.messages import Event, Operation
from logcluster.broker.relay.consuming.roll_call import RollCall
from logcluster.broker.relay.consuming.served_queue import ServedQueue
from logcluster.broker.relay.consuming.subscribers import Listener, Subscriber
from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.model.errors import BrokerNotAvailable
from logcluster.model.ids import TopicId
from logcluster.model.probes import probe


class Leader:
    """The queues that this broker serves, and the links of the other brokers."""

    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        self.lifetimes = Lifetimes(environment, self._check_lifetime)
        self._roll_call = RollCall(environment)
        self._queues: dict[TopicId, ServedQueue] = {}
        self._listeners: dict[Listener, None] = {}
        self.is_over = False

    def end(self) -> None:
        """The broker is shutting down: end all links. Idempotent."""
        self.is_over = True
        self.lifetimes.end()
        for queue in list(self._queues.values()):
            queue.end(is_shutdown=True)
        for listener in list(self._listeners):
            listener.abort()

    def add(self, listener: Listener) -> None:
        """Accept the link of another broker.

        Raises:
            BrokerNotAvailable: this broker is shutting down.
        """
        if self.is_over:
            raise BrokerNotAvailable("the broker is shutting down")
        self._listeners[listener] = None

    def remove(self, listener: Listener, *, is_dead: bool = False) -> None:
        """A link has ended. Unless its broker is dead, that broker has a moment to attach again."""
        self._listeners.pop(listener, None)
        for subscriber in list(listener.subscribers.values()):
            subscriber.queue.detach(subscriber, is_dead=is_dead)

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """Follow leaderships, and drop the consumers of fenced brokers, whose links may be silent but open."""
        broker_id = self._environment.broker_id
        if any(one.leader_id == broker_id and one.leader_epoch for one in delta.changed_partitions):
            self._roll_call.invalidate()
        if delta.changed_broker_ids:
            self._roll_call.follow_brokers()
        self.lifetimes.on_metadata(delta)
        if self._queues:
            changed = [one.topic_id for one in delta.changed_partitions]
            for topic_id in changed + [one.topic_id for one in delta.removed_topics]:
                if topic_id in self._queues:
                    self._queues[topic_id].on_metadata(image)
        for listener in list(self._listeners) if delta.changed_broker_ids else ():
            listener_id, incarnation_id = listener.process
            broker = image.brokers.get(listener_id)
            is_dead = broker is None or broker.is_fenced or broker.incarnation_id != incarnation_id
            if is_dead and listener_id in delta.changed_broker_ids:
                probe("relay.consume.listener_fenced")
                self.remove(listener, is_dead=True)
                listener.abort()

    def take(self, listener: Listener, operations: Iterable[Operation]) -> None:
        """Handle a frame of a link."""
        for operation in operations:
            subscriber = listener.subscribers.get(operation.handle)
            if subscriber is not None:
                if operation.kind == Operation.KIND_DETACH:
                    subscriber.queue.detach(subscriber)
                else:
                    subscriber.queue.post(subscriber, operation)
            elif operation.kind == Operation.KIND_PING:
                listener.outbox.put(Event(kind=Event.KIND_PONG, sequence=operation.sequence))
            elif operation.kind == Operation.KIND_ATTACH and not self.is_over:
                queue = self._serve(TopicId(operation.topic_id), operation.leader_epoch)
                subscriber = listener.subscribers[operation.handle] = Subscriber(listener, operation.handle, queue)
                queue.post(subscriber, operation)

    def consumer_count_of(self, topic_id: TopicId) -> int | None:
        """Count the consumers and workers of a queue; None if it is not served here."""
        queue = self._queues.get(topic_id)
        return None if queue is None else queue.consumer_count()

    def _serve(self, topic_id: TopicId, leader_epoch: int) -> ServedQueue:
        queue = self._queues.get(topic_id)
        if queue is None:
            queue = self._queues[topic_id] = ServedQueue(
                topic_id, leader_epoch, self._environment, self.lifetimes, self._roll_call, on_end=self._forget
            )
        return queue

    def _forget(self, queue: ServedQueue) -> None:
        del self._queues[queue.topic_id]

    def _check_lifetime(self, topic_id: TopicId, leader_epoch: int) -> None:
        self._serve(topic_id, leader_epoch).check_lifetime()
