"""`CreateTopic` and `DescribeTopic`."""

from __future__ import annotations

from contextlib import suppress
from typing import cast

from logcluster.broker.requests.access import Operation
from logcluster.broker.requests.admin import AdminRequests
from logcluster.core.controller.requests import CreateTopics, NewTopic, TopicResult
from logcluster.core.metadata.image import MetadataImage, TopicImage
from logcluster.model.caller import Caller
from logcluster.model.errors import RequestTimedOut, TopicAlreadyExists, TopicAuthorizationFailed
from logcluster.protocols.grpc.messaging.backend import Backend
from logcluster.protocols.grpc.messaging.send_responses import working_ms
from logcluster.wire.gen.logcluster.v1 import messaging_pb2 as pb


class Topics:
    """Serves these calls for all clients."""

    def __init__(self, backend: Backend, admin: AdminRequests) -> None:
        self._backend, self._admin = backend, admin

    async def create(self, caller: Caller, request: pb.CreateTopicRequest, *, timeout_ms: int) -> pb.TopicInfo:
        """Return when every partition has a leader. Cancellation: the topic may be created."""
        backend, name = self._backend, request.name
        backend.admit(caller)
        deadline_ms = backend.clock.monotonic_ms() + working_ms(timeout_ms)
        new = NewTopic(
            name=name,
            partitions=request.partitions,
            replication_factor=request.replication_factor,
            config=dict(request.config),
        )
        (result,) = cast(
            tuple[TopicResult, ...], await self._admin.repeating().change(caller, CreateTopics(topics=(new,)))
        )
        if isinstance(result.error, TopicAlreadyExists) and (request.exist_ok or request.is_retry):
            backend.access.check(caller, Operation.DESCRIBE_TOPIC, name)
        elif result.error is not None:
            raise result.error

        def ready_in(image: MetadataImage) -> TopicImage | None:
            topic = image.topic_by_name(name)
            if topic is None or result.topic_id not in (None, topic.topic_id):
                return None
            return topic if all(partition.leader_id is not None for partition in topic.partitions.values()) else None

        remaining_ms = max(1, deadline_ms - backend.clock.monotonic_ms())
        await backend.loader.wait_until(lambda image: ready_in(image) is not None, timeout_ms=remaining_ms)
        if (topic := ready_in(backend.image())) is None:
            raise RequestTimedOut(f"topic {name!r} exists, but some partition has no leader yet", topic=name)
        return self._info(caller, topic)

    async def describe(self, caller: Caller, request: pb.DescribeTopicRequest) -> pb.TopicInfo:
        self._backend.admit(caller)
        topic = await self._backend.topic(caller, Operation.DESCRIBE_TOPIC, request.name)
        self._backend.check_current()
        return self._info(caller, topic)

    def _info(self, caller: Caller, topic: TopicImage) -> pb.TopicInfo:
        info = pb.TopicInfo(name=topic.name)
        for index, partition in sorted(topic.partitions.items()):
            info.partitions.add(
                partition=index,
                leader_id=partition.leader_id,
                replica_ids=partition.replicas,
                in_sync_replica_ids=partition.in_sync_replicas,
            )
        with suppress(TopicAuthorizationFailed):
            values = self._admin.topic_config(caller, topic.name)
            info.config.update({value.key: value.value for value in values if value.is_listed})
        return info
