"""The replication streams of this broker, one per leader broker, each created on first use."""

from __future__ import annotations

from collections.abc import Callable, Iterable

import grpc

from logcluster.broker.metadata.controller_client import Channels
from logcluster.broker.replication.stream import ReplicaStream, StreamHost
from logcluster.core.metadata.image import MetadataImage
from logcluster.model.ids import Endpoint
from logcluster.runtime.clock import Clock
from logcluster.runtime.scope import TaskScope


class LeaderStreams:
    """The table of streams to leader brokers."""

    def __init__(
        self,
        host: StreamHost,
        *,
        image: Callable[[], MetadataImage],
        channels: Channels,
        clock: Clock,
        scope: TaskScope,
    ) -> None:
        self._host = host
        self._image = image
        self._channels = channels
        self._clock = clock
        self._scope = scope
        self._by_leader: dict[int, ReplicaStream] = {}

    def to(self, leader_id: int) -> ReplicaStream:
        """Return the stream to this leader, and start it on first use."""
        stream = self._by_leader.get(leader_id)
        if stream is None:
            stream = ReplicaStream(
                leader_id,
                host=self._host,
                open_channel=self._open_channel,
                clock=self._clock,
                scope=self._scope,
            )
            self._by_leader[leader_id] = stream
            self._scope.spawn(stream.run(), name=f"replica-stream-{leader_id}")
        return stream

    def _open_channel(self, broker_id: int) -> grpc.aio.Channel | None:
        registration = self._image().brokers.get(broker_id)
        if registration is None:
            return None
        return self._channels.channel(Endpoint(registration.host, registration.lane_port))

    def on_registrations(self, broker_ids: Iterable[int]) -> None:
        """Close the streams to those of these brokers that have a new broker epoch."""
        for broker_id in broker_ids:
            stream = self._by_leader.get(broker_id)
            if stream is not None:
                stream.on_leader_registration(self._host.known_broker_epoch(broker_id))

    def on_disk_space_change(self) -> None:
        """Send the new disk space level to all leaders."""
        for stream in self._by_leader.values():
            stream.on_disk_space_change()
