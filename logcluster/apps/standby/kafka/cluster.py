"""The requests that a follower sends to a Kafka cluster, and the metadata that routes them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from hashlib import sha256
from typing import Any, Final, NamedTuple

from aiokafka.errors import for_code
from kafka.protocol import admin, consumer, metadata

from logcluster.apps.standby.kafka.connection import Api, Connections
from logcluster.apps.standby.kafka.properties import Security
from logcluster.apps.standby.source import EXCLUDE_HINT, SourcePartition, Wanted
from logcluster.model.errors import (
    ClusterAuthorizationFailed,
    GroupAuthorizationFailed,
    LeaderNotAvailable,
    LogClusterError,
    NotReady,
    StandbyRefused,
    TopicAuthorizationFailed,
)
from logcluster.model.ids import Endpoint
from logcluster.model.limits import MIB
from logcluster.runtime.fan_out import fan_out

EARLIEST: Final = -2
LATEST: Final = -1
_UNKNOWN_TOPIC: Final = 3
_CONCURRENT_REQUESTS_MAX: Final = 32
_FETCH_SIZE_BYTES: Final = 4 * MIB
_PARTITION_FETCH_SIZE_BYTES: Final = 2 * MIB
_TOPIC_RESOURCE: Final = 2
_SET_ON_TOPIC: Final = 1
_DESCRIBE: Final = 8

_METADATA: Final = Api(metadata.MetadataResponse, 7, 12)
_METADATA_WITH_RIGHTS: Final = Api(metadata.MetadataResponse, 7, 10)
_FIND_COORDINATOR: Final = Api(metadata.FindCoordinatorResponse, 0, 3)
_FETCH: Final = Api(consumer.FetchResponse, 10, 13)
_LIST_OFFSETS: Final = Api(consumer.ListOffsetsResponse, 4, 7)
_OFFSET_FETCH: Final = Api(consumer.OffsetFetchResponse, 2, 7)
_LIST_GROUPS: Final = Api(admin.ListGroupsResponse, 0, 4)
_DESCRIBE_CONFIGS: Final = Api(admin.DescribeConfigsResponse, 1, 4)


class Leader(NamedTuple):
    """The leader of a partition. `broker_id` is -1 if it has none."""

    broker_id: int
    epoch: int


class KafkaTopic(NamedTuple):
    """A topic in the metadata. `uuid` is its ID as the messages carry it."""

    name: str
    topic_id: bytes
    uuid: Any
    replication_factor: int
    leaders: tuple[Leader, ...]

    @property
    def partitions(self) -> list[SourcePartition]:
        return [SourcePartition(self.name, self.topic_id, index) for index in range(len(self.leaders))]


class TopicConfiguration(NamedTuple):
    """The effective configuration of a topic, and the names that it does not inherit."""

    values: dict[str, str]
    set_on_topic: set[str]


class GroupOffset(NamedTuple):
    """A committed offset."""

    group: str
    topic: str
    partition: int
    offset: int
    metadata: str


def kafka_error(code: int, subject: str) -> LogClusterError:
    """Translate an error code. All but a lack of permission are expected to pass."""
    name = for_code(code).message if for_code(code).errno == code else f"error {code}"
    message = f"Kafka reports {name} for {subject}"
    if code == TopicAuthorizationFailed.code:
        return TopicAuthorizationFailed(
            message, hint="allow the Kafka user Read and DescribeConfigs on the topic, or leave it out with --exclude"
        )
    if code == GroupAuthorizationFailed.code:
        return GroupAuthorizationFailed(message, hint="allow the Kafka user Describe on the group")
    if code == ClusterAuthorizationFailed.code:
        return ClusterAuthorizationFailed(
            message, hint="pass the properties file of a Kafka user who may Describe the cluster with --source-config"
        )
    return NotReady(message, hint="check the health of the Kafka cluster")


def _check(code: int, subject: str) -> None:
    if code:
        raise kafka_error(code, subject)


def _topic(described: Any) -> KafkaTopic:
    partitions = sorted(described.partitions, key=lambda partition: partition.partition_index)
    uuid = described.topic_id
    return KafkaTopic(
        described.name,
        # Topics have IDs since Kafka 2.8.
        uuid.bytes if uuid and uuid.int else sha256(described.name.encode()).digest()[:16],
        uuid,
        min((len(partition.replica_nodes) for partition in partitions), default=1),
        tuple(Leader(partition.leader_id, partition.leader_epoch) for partition in partitions),
    )


class KafkaCluster:
    """A client for the few requests of a follower. It does not retry; every method raises `LogClusterError`.

    Attributes:
        cluster_id: set by the first `refresh`.
        topics: by name, as of the last `refresh`.
    """

    def __init__(self, bootstrap: Sequence[Endpoint], security: Security) -> None:
        self.cluster_id = ""
        self.topics: dict[str, KafkaTopic] = {}
        self._bootstrap = bootstrap
        self._metadata_address = bootstrap[0]
        self._brokers: dict[int, Endpoint] = {}
        self._control = Connections(security)
        self._fetches = Connections(security)
        """Separate, because a waiting fetch delays every later request of its connection."""

    async def aclose(self) -> None:
        """Close all connections."""
        await self._fetches.aclose()
        await self._control.aclose()

    async def refresh(self) -> None:
        """Read the brokers and all topics, from the first broker that responds."""
        failures: list[LogClusterError] = []
        for address in dict.fromkeys([self._metadata_address, *self._brokers.values(), *self._bootstrap]):
            try:
                response = await self._metadata(address, None)
            except LogClusterError as error:
                if not error.retriable:
                    raise
                failures.append(error)
                continue
            self._metadata_address = address
            self._brokers = {broker.node_id: Endpoint(broker.host, broker.port) for broker in response.brokers}
            self.topics = {topic.name: _topic(topic) for topic in response.topics if topic.partitions}
            return
        raise failures[0]

    async def _metadata(self, address: Endpoint, names: Iterable[str] | None) -> Any:
        request = metadata.MetadataRequest
        topics = None if names is None else [request.MetadataRequestTopic(name=name) for name in names]
        response = await self._control.call(address, request(topics=topics, allow_auto_topic_creation=False), _METADATA)
        if not response.brokers or not response.cluster_id:
            raise NotReady(f"the Kafka broker at {address} is starting", hint="try again")
        self.cluster_id = self.cluster_id or response.cluster_id
        if response.cluster_id != self.cluster_id:
            raise StandbyRefused(
                f"the Kafka broker at {address} belongs to cluster {response.cluster_id}, not to {self.cluster_id}",
                hint="name only brokers of the cluster that is followed in --source",
            )
        return response

    async def confirm_deleted(self, names: Sequence[str]) -> None:
        """Raise unless every broker denies that these topics exist: a list also omits what is hidden, or too new."""
        for address in list(self._brokers.values()):
            for topic in (await self._metadata(address, names)).topics:
                if topic.error_code != _UNKNOWN_TOPIC:
                    _check(topic.error_code, f"topic {topic.name!r}")
                    raise NotReady(f"the Kafka brokers disagree on whether topic {topic.name!r} exists", hint="")

    def leader(self, partition: SourcePartition) -> Leader | None:
        """None if the partition has no leader, or does not exist."""
        topic = self.topics.get(partition.topic)
        if topic is None or topic.topic_id != partition.topic_id or partition.partition >= len(topic.leaders):
            return None
        leader = topic.leaders[partition.partition]
        return leader if leader.broker_id in self._brokers else None

    def _required_leader(self, partition: SourcePartition) -> Leader:
        leader = self.leader(partition)
        if leader is None:
            raise LeaderNotAvailable(
                f"{partition} has no leader in Kafka", hint=f"check the health of the Kafka cluster; {EXCLUDE_HINT}"
            )
        return leader

    async def fetch(self, broker_id: int, wanted: Sequence[Wanted], *, wait_ms: int) -> dict[SourcePartition, Any]:
        """Return the response for each of the wanted partitions that the broker leads."""
        request = consumer.FetchRequest
        by_topic: defaultdict[str, list[Any]] = defaultdict(list)
        for one in wanted:
            if (leader := self.leader(one.partition)) is not None and leader.broker_id == broker_id:
                by_topic[one.partition.topic].append(
                    request.FetchTopic.FetchPartition(
                        partition=one.partition.partition,
                        current_leader_epoch=leader.epoch,
                        fetch_offset=one.offset,
                        last_fetched_epoch=one.last_epoch,
                        partition_max_bytes=_PARTITION_FETCH_SIZE_BYTES,
                    )
                )
        if not by_topic:
            return {}
        topics = [self.topics[name] for name in by_topic]
        asked = [request.FetchTopic(topic=one.name, topic_id=one.uuid, partitions=by_topic[one.name]) for one in topics]
        message = request(max_wait_ms=wait_ms, min_bytes=1, max_bytes=_FETCH_SIZE_BYTES, topics=asked)
        response = await self._fetches.call(self._brokers[broker_id], message, _FETCH)
        _check(response.error_code, "a fetch")
        # From version 13 on, a response names topics by ID.
        by_key = {key: topic for topic in topics for key in (topic.name, topic.uuid)}
        found: dict[SourcePartition, Any] = {}
        for answered in response.responses:
            topic = by_key[answered.topic or answered.topic_id]
            found |= {SourcePartition(*topic[:2], part.partition_index): part for part in answered.partitions}
        return found

    async def list_offsets(
        self, partitions: Iterable[SourcePartition], position: int, *, is_committed: bool = False
    ) -> dict[SourcePartition, int]:
        """Return the `EARLIEST` or `LATEST` offsets; with `is_committed`, the latest are the last stable offsets."""
        request = consumer.ListOffsetsRequest
        asked: defaultdict[Endpoint, defaultdict[str, list[Any]]] = defaultdict(lambda: defaultdict(list))
        by_name = {(partition.topic, partition.partition): partition for partition in partitions}
        for partition in by_name.values():
            leader = self._required_leader(partition)
            asked[self._brokers[leader.broker_id]][partition.topic].append(
                request.ListOffsetsTopic.ListOffsetsPartition(
                    partition_index=partition.partition, current_leader_epoch=leader.epoch, timestamp=position
                )
            )
        offsets: dict[SourcePartition, int] = {}

        async def ask(address: Endpoint) -> None:
            topics = [request.ListOffsetsTopic(name=name, partitions=parts) for name, parts in asked[address].items()]
            message = request(replica_id=-1, isolation_level=int(is_committed), topics=topics)
            for topic in (await self._control.call(address, message, _LIST_OFFSETS)).topics:
                for part in topic.partitions:
                    partition = by_name[topic.name, part.partition_index]
                    _check(part.error_code, str(partition))
                    offsets[partition] = part.offset

        await fan_out(ask, list(asked), limit=_CONCURRENT_REQUESTS_MAX)
        return offsets

    async def configurations(self, names: Sequence[str]) -> dict[str, TopicConfiguration]:
        """Describe the configuration of topics."""
        request = admin.DescribeConfigsRequest
        resources = [
            request.DescribeConfigsResource(resource_type=_TOPIC_RESOURCE, resource_name=name, configuration_keys=None)
            for name in names
        ]
        response = await self._control.call(self._metadata_address, request(resources=resources), _DESCRIBE_CONFIGS)
        found = {}
        for result in response.results:
            _check(result.error_code, f"the configuration of topic {result.resource_name!r}")
            found[result.resource_name] = TopicConfiguration(
                {entry.name: entry.value for entry in result.configs if entry.value is not None},
                {entry.name for entry in result.configs if entry.config_source == _SET_ON_TOPIC},
            )
        return found

    async def may_hide_groups(self) -> bool:
        """Whether the user may not describe the cluster. Kafka before 2.3 does not say."""
        request = metadata.MetadataRequest(topics=[], include_cluster_authorized_operations=True)
        response = await self._control.call(self._metadata_address, request, _METADATA_WITH_RIGHTS)
        return response.authorized_operations is not None and _DESCRIBE not in response.authorized_operations

    async def groups(self) -> dict[str, tuple[Endpoint, str]]:
        """Return the coordinator and the protocol type of every group that the user may describe."""
        offsets_topic = self.topics.get("__consumer_offsets")
        for partition in offsets_topic.partitions if offsets_topic else ():
            self._required_leader(partition)  # otherwise no broker lists its groups
        found = {}

        async def ask(address: Endpoint) -> None:
            response = await self._control.call(address, admin.ListGroupsRequest(states_filter=[]), _LIST_GROUPS)
            _check(response.error_code, f"the groups of {address}")
            found.update({group.group_id: (address, group.protocol_type) for group in response.groups})

        await fan_out(ask, list(self._brokers.values()), limit=_CONCURRENT_REQUESTS_MAX)
        return found

    async def group_offsets(self, coordinators: Mapping[str, Endpoint | None]) -> list[GroupOffset]:
        """Return all committed offsets of these groups. A coordinator that is None is looked up."""

        async def ask(group: str) -> list[GroupOffset]:
            address = coordinators[group] or await self._coordinator(group)
            request = consumer.OffsetFetchRequest(group_id=group, topics=None)
            response = await self._control.call(address, request, _OFFSET_FETCH)
            parts = [(topic.name, part) for topic in response.topics for part in topic.partitions]
            for code in (response.error_code, *(part.error_code for _, part in parts)):
                _check(code, f"group {group!r}")
            return [
                GroupOffset(group, name, part.partition_index, part.committed_offset, part.metadata or "")
                for name, part in parts
                if part.committed_offset >= 0
            ]

        found = await fan_out(ask, list(coordinators), limit=_CONCURRENT_REQUESTS_MAX)
        return [offset for offsets in found for offset in offsets]

    async def _coordinator(self, group: str) -> Endpoint:
        request = metadata.FindCoordinatorRequest(key=group, key_type=0)
        response = await self._control.call(self._metadata_address, request, _FIND_COORDINATOR)
        _check(response.error_code, f"group {group!r}")
        return Endpoint(response.host, response.port)
