"""`Consuming` for queues that are topics. It keeps every queue that this broker uses attached to its leader."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from functools import partial
from itertools import count

from logcluster.broker.metadata.pauses import late_request
from logcluster.broker.peer_stream import PeerStream
from logcluster.broker.queues.open_transactions import await_transactions
from logcluster.broker.relay.consuming.attachment import Attachment, DurableHolder
from logcluster.broker.relay.consuming.environment import Environment
from logcluster.broker.relay.consuming.leader import Leader
from logcluster.broker.relay.consuming.link import Link
from logcluster.broker.relay.consuming.messages import Operation
from logcluster.broker.relay.consuming.roll_call import ROLL_CALL_MS
from logcluster.broker.relay.consuming.subscribers import Listener
from logcluster.broker.relay.ports import Consumer, ConsumerOptions, Dependents, Fetcher, Receiver
from logcluster.core.metadata.image import MetadataDelta, MetadataImage, TopicImage
from logcluster.core.metadata.standby_topics import check_writable, standby_source_of
from logcluster.model.errors import BrokerNotAvailable, LogClusterError, PreconditionFailed, QueueNotFound
from logcluster.model.ids import Endpoint, TopicId
from logcluster.model.routing.entries import NamedQueue, QueueCounts
from logcluster.runtime.turn_end import TurnEnd
from logcluster.wire.gen.logcluster.internal.v1 import consuming_pb2 as pb, consuming_pb2_grpc
from logcluster.wire.routing_messages import counts_from_proto


class DurableConsuming:
    """Both sides of consuming on one broker. It starts no task or timer until a queue needs one.

    Attributes:
        leader: serves the queues that this broker leads.
    """

    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        self.leader = Leader(environment)
        self._attachments: dict[TopicId, Attachment] = {}
        self._links: dict[int, Link] = {}
        self._numbers = count(1)
        self._is_closed = False
        self._gathers = True

    def start(self) -> None:
        """Follow the metadata and the catalog."""
        self._environment.loader.subscribe(self)
        self._environment.catalog.watch(self)
        self._environment.queues.environment.on_worker_left = self.leader.lifetimes.on_worker_left
        self._environment.queues.environment.on_lease_request = self.leader.lifetimes.on_lease_request
        self._environment.queues.environment.consumer_count_of = self.leader.consumer_count_of

    def stop_gathering(self) -> None:
        """Send acknowledgements at once from now on. Leaders requeue the messages of a broker that has left."""
        self._gathers = False
        for link in self._links.values():
            link.stop_gathering()

    async def close(self) -> None:
        """End all consumers and requests."""
        self._is_closed = True
        self.leader.end()
        for topic_id in list(self._attachments):
            self._end(topic_id, BrokerNotAvailable("the broker is shutting down"))
        await self._environment.scope.close()

    # Consuming.

    async def consume(self, queue: NamedQueue, receiver: Receiver, options: ConsumerOptions) -> Consumer:
        """See `Consuming.consume`."""
        check_writable(self._topic(queue))
        attachment = self._attachment(queue)
        holder = DurableHolder(attachment, next(self._numbers), options)
        attachment.holders[holder.id] = holder
        operation = Operation(
            kind=Operation.KIND_CONSUME,
            holder_id=holder.id,
            is_exclusive=options.is_exclusive,
            priority=options.priority,
        )
        try:
            await attachment.call(attachment.request(operation))
            if holder.error is not None:  # it has ended already, and the listener does not know it yet
                raise holder.error
        except BaseException:
            holder.close()
            raise
        holder.receiver = receiver
        return holder

    def fetcher(self, queue: NamedQueue) -> Fetcher:
        """See `Consuming.fetcher`."""
        check_writable(self._topic(queue))
        attachment = self._attachment(queue)
        holder = DurableHolder(attachment, next(self._numbers))
        attachment.holders[holder.id] = holder
        return holder

    async def count(self, queue: NamedQueue, *, is_use: bool = False) -> QueueCounts:
        """See `Consuming.count`. The paused queue of a standby has nothing to deliver."""
        if standby_source_of(self._topic(queue)):
            return QueueCounts(ready_count=0, unacknowledged_count=0, consumer_count=0)
        attachment = self._attachment(queue)
        event = await attachment.call(attachment.request(Operation(kind=Operation.KIND_COUNT, is_use=is_use)))
        return counts_from_proto(event)

    async def dependents(self, queue: NamedQueue, *, checks_brokers: bool) -> Dependents:
        """See `Consuming.dependents`."""
        counts_letters = queue.options.dead_letter_exchange is not None
        if not (counts_letters or checks_brokers) or standby_source_of(self._topic(queue)):
            return Dependents()
        attachment = self._attachment(queue)
        operation = Operation(kind=Operation.KIND_COUNT, counts_letters=counts_letters, checks_brokers=checks_brokers)
        event = await attachment.call(attachment.request(operation))
        return Dependents(event.letter_count, event.may_have_consumers)

    async def await_transactions(self, queue: NamedQueue, *, refusal: str) -> None:
        """See `Consuming.await_transactions`. The leader does not wait, because that would hold up the consumers."""

        async def offsets() -> tuple[int, int]:
            attachment = self._attachment(queue)
            event = await attachment.call(attachment.request(Operation(kind=Operation.KIND_COUNT)))
            return event.last_stable_offset, event.high_watermark

        if not standby_source_of(self._topic(queue)):
            await await_transactions(offsets, self._environment.clock, refusal=refusal)

    async def delete_if(self, queue: NamedQueue, *, empty: bool, unused: bool) -> None:
        """See `Consuming.delete_if`."""
        if not standby_source_of(self._topic(queue)):
            attachment = self._attachment(queue)
            request = attachment.request(Operation(kind=Operation.KIND_DELETE, if_empty=empty, if_unused=unused))
            request.is_late = self._environment.pauses.watch()
            with contextlib.suppress(QueueNotFound):
                await attachment.call(request)

    async def purge(self, queue: NamedQueue) -> int:
        """See `Consuming.purge`."""
        check_writable(self._topic(queue))
        is_late = self._environment.pauses.watch()
        # A purge is sent only once, so this also serves to find a leader that responds.
        await self.await_transactions(queue, refusal="nothing was purged")
        if is_late():
            raise late_request(PreconditionFailed)
        attachment = self._attachment(queue)
        request = attachment.request(Operation(kind=Operation.KIND_PURGE))
        request.is_late = is_late
        return (await attachment.call(request)).ready_count

    def _topic(self, queue: NamedQueue) -> TopicImage | None:
        return self._environment.loader.image.topic_by_name(queue.topic)

    # Attachments.

    def _attachment(self, queue: NamedQueue) -> Attachment:
        """Return the queue's attachment. That of a deleted queue fails every request."""
        topic_id = queue.topic_id
        assert topic_id is not None
        attachment = self._attachments.get(topic_id)
        if attachment is None:
            attachment = Attachment(topic_id, self._numbers, self._forget, is_failing=self._is_failing)
            image = self._environment.loader.image
            if self._is_closed:
                attachment.end(BrokerNotAvailable("the broker is shutting down"))
            elif self._environment.catalog.view.queue_of_topic(topic_id) is None or topic_id in image.deleted_topic_ids:
                attachment.end(_deleted(queue.name))
            else:
                self._attachments[topic_id] = attachment
                self._follow(attachment, image)
        return attachment

    def _is_failing(self) -> bool:
        environment = self._environment
        return self.leader.is_over or environment.may_be_fenced() or environment.catalog.is_recovering

    def _forget(self, attachment: Attachment) -> None:
        if self._attachments.get(attachment.topic_id) is attachment:
            del self._attachments[attachment.topic_id]

    def _end(self, topic_id: TopicId, error: LogClusterError) -> None:
        attachment = self._attachments.pop(topic_id, None)
        if attachment is not None:
            attachment.end(error)

    def _follow(self, attachment: Attachment, image: MetadataImage) -> None:
        partition = image.partition(attachment.topic_id, 0)
        if partition is None or partition.leader_id is None or partition.leader_id not in image.brokers:
            attachment.move(None, -1)
        else:
            attachment.move(self._link(partition.leader_id), partition.leader_epoch)

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """Attach to new leaders at once."""
        self.leader.on_metadata(image, delta)
        if not self._attachments:
            return
        for partition in delta.changed_partitions:
            if (attachment := self._attachments.get(partition.topic_id)) is not None:
                self._follow(attachment, image)
        for topic in delta.removed_topics:
            attachment = self._attachments.get(topic.topic_id)
            queue = self._environment.catalog.view.queue_of_topic(topic.topic_id)
            # The last consumer of an auto-delete queue waits until the queue has left the catalog too.
            if attachment is not None and queue is not None and not (queue.is_auto_delete and attachment.is_leaving):
                self._end(topic.topic_id, _deleted(queue.name))

    def queue_added(self, queue: NamedQueue) -> None:
        """See `QueueWatcher`."""
        self.leader.lifetimes.add(queue)

    def queue_changed(self, queue: NamedQueue) -> None:
        """See `QueueWatcher`."""
        self.leader.lifetimes.change(queue)

    def queue_removed(self, queue: NamedQueue) -> None:
        """See `QueueWatcher`."""
        if queue.topic_id is not None:
            self.leader.lifetimes.remove(queue.topic_id)
            self._end(queue.topic_id, _deleted(queue.name))

    # Links.

    def _link(self, leader_id: int) -> Link:
        link = self._links.get(leader_id)
        if link is None:
            link = self._links[leader_id] = Link(gathers=self._gathers)
            if leader_id == self._environment.broker_id:
                self._open_local(link)
            else:
                self._environment.scope.spawn(self._run_link(leader_id, link), name=f"link-{leader_id}")
        return link

    def _open_local(self, link: Link) -> None:
        environment = self._environment
        to_listener = _OncePerTurn(environment.turn_end, lambda: link.on_events(listener.take_events()))
        listener = Listener(environment.broker_id, environment.incarnation_id, to_listener, abort=lambda: None)
        link.on_open(_OncePerTurn(environment.turn_end, lambda: self.leader.take(listener, link.take_operations())))

    async def _run_link(self, leader_id: int, link: Link) -> None:
        try:
            await PeerStream(link, partial(self._connect, leader_id), self._environment.clock).run()
        finally:
            del self._links[leader_id]

    async def _connect(self, broker_id: int) -> tuple[object, pb.LinkRequest]:
        environment = self._environment
        broker = environment.loader.image.brokers.get(broker_id)
        if broker is None:
            raise BrokerNotAvailable(broker_id=broker_id)
        channel = environment.channels.channel(Endpoint(broker.host, broker.lane_port))
        greeting = pb.LinkRequest(broker_id=environment.broker_id, incarnation_id=environment.incarnation_id)
        return consuming_pb2_grpc.ConsumeServiceStub(channel).Link(), greeting

    async def await_attachments(self, leader_id: int, metadata_offset: int) -> None:
        """Return when a leader has received the attachments to the queues that it leads as of that offset."""
        loader = self._environment.loader
        await loader.wait_until(lambda image: image.offset >= metadata_offset, timeout_ms=ROLL_CALL_MS)
        link = self._links.get(leader_id)
        if link is not None and link.users:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(ROLL_CALL_MS / 1000):
                    await link.ping()
                    await link.ping()  # covers the attachments that the leader had ended before the first one


class _OncePerTurn:
    """Runs a function at the end of each turn in which this object was called."""

    def __init__(self, turn_end: TurnEnd, function: Callable[[], None]) -> None:
        self._turn_end = turn_end
        self._function = function
        self._is_due = False

    def __call__(self) -> None:
        if not self._is_due:
            self._is_due = True
            self._turn_end.add(self._run)

    def _run(self) -> None:
        self._is_due = False
        self._function()


def _deleted(name: str) -> QueueNotFound:
    return QueueNotFound(f"queue {name!r} was deleted", hint="declare the queue again")
