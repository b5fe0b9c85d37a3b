"""Requests that describe the cluster, its topics and this broker, with their ACLs, for every listener.

A list leaves out what the caller may not describe. Naming such a topic is an error, whether it exists or not.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple, Protocol, TypeVar

from logcluster.broker.requests.access import Access, Operation
from logcluster.core.metadata.image import MetadataImage, TopicImage
from logcluster.model.caller import Caller
from logcluster.model.errors import UnknownTopicId, UnknownTopicOrPartition
from logcluster.model.ids import TopicId
from logcluster.model.internal_topics import is_internal
from logcluster.model.names import check_topic_name
from logcluster.model.rights import AclOperation, ResourceType
from logcluster.wire.gen.logcluster.v1.admin_pb2 import OngoingReassignment, ReplicaStatus
from logcluster.wire.gen.logcluster.v1.metadata_pb2 import DescribeQuorumResponse

Result = TypeVar("Result")
_ON_INTERNAL_TOPIC: Final = frozenset({AclOperation.READ, AclOperation.DESCRIBE, AclOperation.DESCRIBE_CONFIGS})


class MetadataRequests:
    """Authorizes views of the metadata. Every method raises what `Access.check` raises.

    The caller passes the image, so that a response which takes several turns is of one moment.
    """

    def __init__(self, *, access: Access) -> None:
        self._access = access

    def connect(self, caller: Caller) -> None:
        """Return if the caller may see the brokers."""
        self._access.check(caller, Operation.CONNECT)

    def may_connect(self, caller: Caller) -> bool:
        """Whether the caller may see the brokers."""
        return self._access.may(caller, Operation.CONNECT)

    def may_describe(self, caller: Caller, topic: str) -> bool:
        """Whether lists show this topic to the caller."""
        return self._access.may(caller, Operation.DESCRIBE_TOPIC, topic)

    def sees_all(self, caller: Caller) -> bool:
        """Whether lists need no filtering for the caller."""
        return self._access.sees_all(caller)

    def topic_names(self, caller: Caller, image: MetadataImage) -> Iterator[str]:
        """The topics that the caller may describe, in order; judged one by one as they are taken."""
        return (name for name in sorted(image.topic_ids) if self.may_describe(caller, name))

    def topic(self, caller: Caller, image: MetadataImage, name: str, *, validates_name: bool = False) -> TopicImage:
        """The topic with this name.

        Raises:
            UnknownTopicOrPartition: there is none.
            InvalidTopic: with `validates_name`, there can be none.
        """
        self._access.check(caller, Operation.DESCRIBE_TOPIC, name)
        topic = image.topic_by_name(name)
        if topic is None:
            if validates_name:
                check_topic_name(name)
            raise UnknownTopicOrPartition(f"topic {name!r} does not exist", topic=name)
        return topic

    def topic_by_id(self, caller: Caller, image: MetadataImage, topic_id: TopicId) -> TopicImage:
        """The topic with this id. Raises UnknownTopicId: there is none."""
        topic = image.topics.get(topic_id)
        if topic is None:
            raise UnknownTopicId("unknown topic id")
        self._access.check(caller, Operation.DESCRIBE_TOPIC, topic.name)
        return topic

    def topic_operations(self, caller: Caller, name: str) -> frozenset[AclOperation]:
        """What the caller may do with a topic. Internal topics can only be read, whatever the ACLs say."""
        allowed = self._access.allowed_operations(caller, ResourceType.TOPIC, name)
        return allowed & _ON_INTERNAL_TOPIC if is_internal(name) else allowed

    def cluster_operations(self, caller: Caller) -> frozenset[AclOperation]:
        """What the caller may do with the cluster."""
        return self._access.allowed_operations(caller, ResourceType.CLUSTER)

    def node_status(self, caller: Caller, read: Callable[[], Result]) -> Result:
        """This node's status, as `read` gives it."""
        self._access.check(caller, Operation.SEE_STATUS)
        return read()

    def broker_config(self, caller: Caller, read: Callable[[], Result]) -> Result:
        """The settings of brokers, as `read` gives them."""
        self._access.check(caller, Operation.DESCRIBE_CLUSTER_CONFIG)
        return read()

    def check_alter_broker_config(self, caller: Caller) -> None:
        """Return if the caller may ask to change the settings of brokers."""
        self._access.check(caller, Operation.ALTER_CLUSTER_CONFIG)

    def configured_names(self, caller: Caller, image: MetadataImage) -> tuple[Iterable[str], Iterable[str]]:
        """All topics, and the groups that have settings. As in Kafka, the right on the cluster shows them all."""
        self._access.check(caller, Operation.DESCRIBE_CLUSTER_CONFIG)
        return image.topic_ids, image.group_configs


class FindQuorum(Protocol):
    """Asks the active controller; see `node.status.quorum_description.find_quorum`."""

    def __call__(self, *, is_forwarded: bool) -> Awaitable[DescribeQuorumResponse]: ...


class QuorumRequests:
    """Authorizes descriptions of the metadata quorum."""

    def __init__(self, find: FindQuorum, *, access: Access) -> None:
        self._find = find
        self._access = access

    async def describe(self, caller: Caller, *, is_forwarded: bool = False) -> DescribeQuorumResponse:
        """The quorum as its leader sees it. Raises: as `Access.check` and `FindQuorum`. Cancellation: atomic."""
        self._access.check(caller, Operation.SEE_STATUS)
        if is_forwarded:
            self._access.check(caller, Operation.ACT_AS_NODE)
        return await self._find(is_forwarded=is_forwarded)


class LogDirectory(NamedTuple):
    """The directory of all logs, and the disk that it is on."""

    path: str
    disk_bytes: int
    free_bytes: int
    is_failed: bool


class ReplicaDirectory(Protocol):
    """The replicas that this broker hosts; see `node.status.replica_directory`."""

    async def describe_replicas(self, topics: Sequence[str]) -> list[ReplicaStatus]:
        """Sizes and offsets of hosted replicas, of all topics when none is named."""
        ...

    async def describe_moves(self, topics: Sequence[str], *, led_only: bool) -> list[OngoingReassignment]:
        """The cluster's moves in progress, of all topics when none is named."""
        ...

    def stray_directories(self) -> list[str]:
        """Topic ids found on disk that the metadata does not know."""
        ...

    def log_directory(self) -> LogDirectory:
        """Where the replicas are stored."""
        ...


class ReplicaRequests:
    """Authorizes descriptions of hosted replicas. Every method raises what `Access.check` raises."""

    def __init__(self, replicas: ReplicaDirectory, *, access: Access) -> None:
        self._replicas = replicas
        self._access = access

    async def describe(self, caller: Caller, topics: Sequence[str]) -> tuple[list[ReplicaStatus], list[str]]:
        """Replicas of these topics, or of all that the caller may describe; and stray directories, for operators.

        Cancellation: atomic.
        """
        access = self._access
        access.check(caller, Operation.CONNECT)
        if access.may(caller, Operation.DESCRIBE_CLUSTER):
            return await self._replicas.describe_replicas(topics), self._replicas.stray_directories()
        for topic in topics:
            access.check(caller, Operation.DESCRIBE_TOPIC, topic)
        replicas = await self._replicas.describe_replicas(topics)
        return [replica for replica in replicas if access.may(caller, Operation.DESCRIBE_TOPIC, replica.topic)], []

    async def moves(self, caller: Caller, topics: Sequence[str], *, led_only: bool) -> list[OngoingReassignment]:
        """The moves of these topics, or of all, with the progress of those led here. Cancellation: atomic."""
        self._access.check(caller, Operation.DESCRIBE_CLUSTER)
        return await self._replicas.describe_moves(topics, led_only=led_only)

    def check_alter_log_directory(self, caller: Caller) -> None:
        """Return if the caller may choose the log directory of replicas."""
        self._access.check(caller, Operation.ALTER_CLUSTER)

    async def log_directory(
        self, caller: Caller, topics: Sequence[str] | None
    ) -> tuple[LogDirectory, list[ReplicaStatus]]:
        """The log directory with the replicas of these topics (None: of all). Cancellation: atomic."""
        self._access.check(caller, Operation.DESCRIBE_CLUSTER)
        replicas = await self._replicas.describe_replicas(topics or ()) if topics is None or topics else []
        return self._replicas.log_directory(), replicas
