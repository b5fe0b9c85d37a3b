"""The queues of the whole cluster, for clients that send all their requests to one broker.

The native client contacts every broker itself. Kafka clients contact only the coordinator of the group.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any, Final, NamedTuple

import grpc

from logcluster.broker.metadata.controller_client import Channels
from logcluster.broker.metadata.pauses import PauseDetector, late_request
from logcluster.core.coordinators.coverage import check_complete
from logcluster.core.metadata.image import MetadataImage
from logcluster.model.errors import (
    LeaderNotAvailable,
    LogClusterError,
    UnknownTopicOrPartition,
)
from logcluster.model.ids import Endpoint, TopicPartition
from logcluster.runtime.scope import TaskScope
from logcluster.wire.coverage import coverage_of
from logcluster.wire.gen.logcluster.v1 import queues_pb2 as pb, queues_pb2_grpc
from logcluster.wire.status import error_from_detail, error_from_rpc

RESETS_AT_ONCE_MAX: Final = 32


class QueuedPartition(NamedTuple):
    """A group's queue in one partition.

    Attributes:
        depth: the number of unfinished records below `end_offset`.
    """

    start_offset: int
    depth: int
    end_offset: int = 0


class Worker(NamedTuple):
    """A worker of a queue, with any kind of client."""

    session_id: str
    client_id: str
    host: str


class GroupTopics(NamedTuple):
    """A group with queues, and the topics that it has worked on."""

    topics: set[str]
    has_workers: bool


class GroupFacts(NamedTuple):
    """The queues of one group, with an error for each partition that could not be queried."""

    partitions: dict[TopicPartition, QueuedPartition | LogClusterError]
    workers: list[Worker]


class AllQueues:
    """Queries and changes queues on the leaders of all their partitions."""

    def __init__(self, channels: Channels, *, image: Callable[[], MetadataImage], pauses: PauseDetector) -> None:
        self._pauses = pauses
        self._channels = channels
        self._image = image

    async def list_groups(self, *, timeout_ms: int) -> dict[str, GroupTopics]:
        """Every group with queues, except those whose coordinators are offline.

        Raises:
            CoordinatorLoadInProgress, CoordinatorNotAvailable: some are not known yet; ask again.
            LogClusterError: a broker has not answered.
        Cancellation: atomic.
        """
        answers = await self._list("", timeout_ms)
        # Kafka's protocol cannot ask for a partial list, and one offline partition must not fail every group.
        _check_complete(answers, allow_partial=True)
        return _groups(answers)

    async def find(
        self, group: str, *, topics: Collection[str] | None, is_known: bool = False, timeout_ms: int
    ) -> GroupTopics | None:
        """One group, or None if it has no queues.

        Args:
            topics: these are omitted only if the group certainly has no queue on them. None stands for all topics.
            is_known: the group has members, so the caller needs no proof that it exists.

        Raises and cancellation: as `list_groups`.
        """
        answers = await self._list(group, timeout_ms)
        found = _groups(answers).get(group)
        has_topics = topics is not None and set(topics) <= (found.topics if found else set())
        _check_complete(answers, allow_partial=has_topics and (is_known or found is not None))
        return found

    async def _list(self, group: str, timeout_ms: int) -> list[Any]:
        return await self._ask(lambda stub: stub.ListQueues, pb.ListQueuesRequest(group=group), timeout_ms)

    async def describe(self, group: str, topics: Collection[str], *, timeout_ms: int) -> GroupFacts:
        """What there is to do in these topics, and who does it.

        Raises:
            LogClusterError: a broker has not answered.
        Cancellation: atomic.
        """
        facts = GroupFacts({}, [])
        if not topics:
            return facts
        request = pb.DescribeQueueRequest(group=group, topics=sorted(topics))
        workers: dict[str, Worker] = {}
        for answer in await self._ask(lambda stub: stub.DescribeQueue, request, timeout_ms):
            for item in answer.partitions:
                facts.partitions[TopicPartition(item.topic, item.partition)] = (
                    error_from_detail(item.error)
                    if item.HasField("error")
                    else QueuedPartition(item.start_offset, item.depth, item.end_offset)
                )
            for session in answer.sessions:
                workers[session.session_id] = Worker(session.session_id, session.client_id, session.host)
        facts.workers.extend(sorted(workers.values()))
        return facts

    async def delete(self, group: str, topics: Iterable[str] = (), *, timeout_ms: int) -> int:
        """Forget how far a group is; returns in how many partitions there was something.

        Args:
            topics: none: all.

        Raises:
            NonEmptyGroup: there are workers. Some of it may be forgotten.
            CoordinatorNotAvailable: a coordinator is offline or moving. Some of it may be forgotten; ask again.
            LogClusterError: a broker has not answered.
        Cancellation: some of it may be forgotten.
        """
        # Delete nothing while it is already known that a part would be left.
        _check_complete(await self._list(group, timeout_ms))
        if self._pauses.is_recovering():
            raise late_request()
        request = pb.DeleteQueueRequest(group=group, topics=topics)
        answers = await self._ask(lambda stub: stub.DeleteQueue, request, timeout_ms)
        _check_complete(answers)
        return sum(answer.partition_count for answer in answers)

    async def reset(
        self, group: str, offsets: Mapping[TopicPartition, int], *, timeout_ms: int
    ) -> dict[TopicPartition, LogClusterError]:
        """Have the leaders restart a group's queues at these offsets; returns the partitions that failed.

        Cancellation: some may be reset.
        """
        errors: dict[TopicPartition, LogClusterError] = {}
        unreachable: dict[Endpoint, LogClusterError] = {}
        waiting = iter(offsets.items())

        async def reset_each() -> None:
            for key, offset in waiting:
                try:
                    if self._pauses.is_recovering():
                        raise late_request()
                    endpoint = self._leader(key)
                except LogClusterError as error:
                    errors[key] = error
                    continue
                if endpoint in unreachable:
                    errors[key] = unreachable[endpoint]
                    continue
                stub: Any = queues_pb2_grpc.QueueServiceStub(self._channels.channel(endpoint))
                request = pb.ResetQueueRequest(
                    group=group, topic=key.topic, partition=key.partition, start_offset=offset
                )
                try:
                    await stub.ResetQueue(request, timeout=timeout_ms / 1000)
                except grpc.aio.AioRpcError as error:
                    errors[key] = error_from_rpc(error)
                    if not errors[key].definite:
                        unreachable[endpoint] = errors[key]  # do not wait for it once per partition

        async with TaskScope("all-queues") as scope:
            for task in [scope.spawn(reset_each(), name="reset") for _ in range(RESETS_AT_ONCE_MAX)]:
                await task
        return errors

    def _leader(self, key: TopicPartition) -> Endpoint:
        image = self._image()
        topic = image.topic_by_name(key.topic)
        if topic is None or key.partition not in topic.partitions:
            raise UnknownTopicOrPartition(f"topic {key.topic!r} has no partition {key.partition}", topic=key.topic)
        leader = image.leader_broker(key.topic, key.partition)
        if leader is None:
            raise LeaderNotAvailable(topic=key.topic, partition=key.partition)
        return Endpoint(leader.host, leader.lane_port)

    async def _ask(self, method: Callable[[Any], Any], request: object, timeout_ms: int) -> list[Any]:
        """Ask every broker that is there."""

        async def ask(endpoint: Endpoint) -> Any:
            stub: Any = queues_pb2_grpc.QueueServiceStub(self._channels.channel(endpoint))
            try:
                return await method(stub)(request, timeout=timeout_ms / 1000)
            except grpc.aio.AioRpcError as error:
                return error_from_rpc(error)

        brokers = [broker for broker in self._image().brokers.values() if not broker.is_fenced]
        async with TaskScope("all-queues") as scope:
            tasks = [scope.spawn(ask(Endpoint(one.host, one.lane_port)), name="ask") for one in brokers]
            answers = [await task for task in tasks]
        for answer in answers:
            if isinstance(answer, LogClusterError):
                raise answer
        return answers


def _groups(answers: Collection[Any]) -> dict[str, GroupTopics]:
    active = {group for answer in answers for group in answer.groups_with_workers}
    found: dict[str, GroupTopics] = {}
    for answer in answers:
        for queue in answer.queues:
            found.setdefault(queue.group, GroupTopics(set(), queue.group in active)).topics.add(queue.topic)
    return found


def _check_complete(answers: Iterable[Any], *, allow_partial: bool = False) -> None:
    check_complete([coverage_of(answer) for answer in answers], what="queues", allow_partial=allow_partial)
