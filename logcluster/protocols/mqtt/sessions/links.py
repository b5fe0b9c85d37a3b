"""The listener's end of the links to the session shards. A link follows its shard from leader to leader."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from functools import partial

from logcluster.broker.peer_stream import PeerStream
from logcluster.core.metadata.image import MetadataDelta, MetadataImage
from logcluster.core.mqtt.reasons import MqttError, Reason
from logcluster.model.hashing import partition_of
from logcluster.model.ids import Endpoint
from logcluster.model.internal_topics import MQTT_SESSIONS_TOPIC
from logcluster.protocols.mqtt.core.readers import Delivery
from logcluster.protocols.mqtt.sessions import link_messages as wire
from logcluster.protocols.mqtt.sessions.environment import REQUEST_TIMEOUT_MS, MqttEnvironment
from logcluster.protocols.mqtt.sessions.frames import FrameQueue
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.internal.v1 import mqtt_pb2 as pb, mqtt_pb2_grpc

OnResponse = Callable[[wire.Response], None]


class Attachment(ABC):
    """One user of a link: a connection, or its membership of a shared subscription."""

    __slots__ = ("_last_number", "handle", "link", "pending")

    def __init__(self, link: Link, handle: int) -> None:
        self.link, self.handle = link, handle
        self.pending: dict[int, tuple[wire.SessionRequest, OnResponse]] = {}
        self._last_number = 0
        link.add(self)

    def next_number(self) -> int:
        self._last_number += 1
        return self._last_number

    def report_request(self) -> Callable[[], None]:
        """Return a function that asks for a call of `report`. It does not refer to this object, to avoid a cycle."""
        return partial(self.link.want_report, self.handle)

    def request(self, request: wire.SessionRequest, on_response: OnResponse) -> None:
        """Send an operation now, and on every later link until it has a response."""
        self.pending[request.number] = request, on_response
        self.link.send(request)

    def fail_pending(self, error: MqttError) -> None:
        pending, self.pending = self.pending, {}
        for number, (_, on_response) in pending.items():
            on_response(wire.Response(self.handle, number, error.reason, error.message))

    def on_open(self) -> None:
        """The link has a new stream, which knows nothing of this attachment."""
        for request, _ in self.pending.values():
            self.link.send(request)

    @abstractmethod
    def on_lost(self) -> None:
        """The stream has ended."""

    @abstractmethod
    def on_deliveries(self, deliveries: list[Delivery]) -> None:
        """The shard has sent entries of the inbox."""

    @abstractmethod
    def on_end(self, error: MqttError) -> None:
        """The shard has ended the connection, or has been out of reach for too long."""

    @abstractmethod
    def report(self) -> None:
        """The link is about to write, as `report_request` has asked."""


class Link:
    """The stream to one shard. It implements `StreamHandler`."""

    def __init__(self, environment: MqttEnvironment, index: int, scope: TaskScope) -> None:
        self.attachments: dict[int, Attachment] = {}
        self._environment, self._index, self._scope = environment, index, scope
        self._frames: FrameQueue | None = None
        self._reporting: dict[int, None] = {}
        self._stream: PeerStream[pb.AttachMqttListenerResponse] | None = None
        self._lost_ms = 0
        self._epoch: int | None = None
        self._stream_count = 0

    @property
    def is_open(self) -> bool:
        return self._frames is not None

    def add(self, attachment: Attachment) -> None:
        self.attachments[attachment.handle] = attachment
        if self._stream is None and not self._scope.is_closed:
            self._stream = PeerStream(self, self._connect, self._environment.clock)
            self._scope.spawn(self._run(self._stream), name=f"link-{self._index}")

    def send(self, operation: wire.Operation) -> None:
        """Send an operation if the link is open."""
        if self._frames is not None:
            self._frames.put(operation)

    def want_report(self, handle: int) -> None:
        if self._frames is not None:
            self._reporting[handle] = None
            self._frames.wake()

    def on_metadata(self) -> None:
        if self._stream is not None and self._epoch != self._leader_epoch():
            self._epoch = self._leader_epoch()
            self._stream.reconnect()

    def _leader_epoch(self) -> int | None:
        topic = self._environment.metadata.image.topic_by_name(MQTT_SESSIONS_TOPIC)
        return None if topic is None else topic.partitions[self._index].leader_epoch

    async def _run(self, stream: PeerStream[pb.AttachMqttListenerResponse]) -> None:
        self._epoch, self._lost_ms = self._leader_epoch(), self._environment.clock.monotonic_ms()
        try:
            await stream.run()
        finally:
            self._stream = None

    async def _connect(self) -> tuple[object, pb.AttachMqttListenerRequest]:
        environment = self._environment
        leader = await environment.locate(MQTT_SESSIONS_TOPIC, self._index)
        channel = environment.channels.channel(Endpoint(leader.host, leader.lane_port))
        self._stream_count += 1
        greeting = pb.AttachMqttListenerRequest(
            shard=self._index,
            broker_id=environment.broker_id,
            incarnation_id=environment.incarnation_id,
            link_number=self._stream_count,
        )
        return mqtt_pb2_grpc.MqttShardServiceStub(channel).AttachMqttListener(), greeting

    def is_needed(self) -> bool:
        return bool(self.attachments)

    def on_open(self, wake: Callable[[], None]) -> None:
        self._frames = FrameQueue(wake)
        for attachment in list(self.attachments.values()):
            attachment.on_open()

    def on_lost(self) -> None:
        now_ms = self._environment.clock.monotonic_ms()
        if self._frames is not None:
            self._frames, self._reporting, self._lost_ms = None, {}, now_ms
            for attachment in list(self.attachments.values()):
                attachment.on_lost()
        elif now_ms - self._lost_ms >= REQUEST_TIMEOUT_MS:
            self._lost_ms = now_ms
            error = MqttError(
                Reason.SERVER_UNAVAILABLE, f"partition {MQTT_SESSIONS_TOPIC}-{self._index} is unavailable"
            )
            for attachment in list(self.attachments.values()):
                attachment.on_end(error)

    def take_frame(self) -> pb.AttachMqttListenerRequest:
        assert self._frames is not None
        reporting, self._reporting = self._reporting, {}
        for handle in reporting:
            if handle in self.attachments:
                self.attachments[handle].report()
        return pb.AttachMqttListenerRequest(operations=self._frames.take())

    def on_frame(self, frame: pb.AttachMqttListenerResponse) -> None:
        for event in wire.decode_events(frame.events) if frame.events else ():
            attachment = self.attachments.get(event.handle)
            if attachment is None:
                continue
            if isinstance(event, wire.Deliver):
                attachment.on_deliveries(event.deliveries)
            elif isinstance(event, wire.End):
                attachment.on_end(MqttError(Reason(event.reason), event.message))
            elif (pending := attachment.pending.pop(event.number, None)) is not None:
                pending[1](event)


class Links:
    """The links of one listener. It must be subscribed to the metadata."""

    def __init__(self, environment: MqttEnvironment, scope: TaskScope) -> None:
        self._environment, self._scope = environment, scope
        self._links: dict[int, Link] = {}
        self._last_handle = 0

    @property
    def attachment_count(self) -> int:
        return sum(len(link.attachments) for link in self._links.values())

    def place(self, client_id: str) -> tuple[Link, int]:
        """Return the link to a session's shard, and a new handle. The sessions topic must exist."""
        index = partition_of(client_id, self._environment.shard_count(MQTT_SESSIONS_TOPIC))
        if index not in self._links:
            self._links[index] = Link(self._environment, index, self._scope)
        self._last_handle += 1
        return self._links[index], self._last_handle

    def on_metadata(self, image: MetadataImage, delta: MetadataDelta) -> None:
        for link in self._links.values():
            link.on_metadata()
