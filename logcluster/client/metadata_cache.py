"""The latest known brokers and leaders, merged from metadata responses and from leader hints in errors.

Pure. Invariants: older information never replaces newer information. Brokers and topics are ordered by metadata offset.
A partition's leader is also ordered by leader epoch, because a hint may be newer than any response. A recreated topic
has a new id and starts with empty state, and hints about its predecessor are ignored. A change of cluster id resets
everything. Topic ids are never reused, so a topic that is known to be deleted stays deleted.
Source: KIP-320 (leader epochs in clients), KIP-516 (topic ids), KIP-951 (leaders in error responses).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from copy import copy
from dataclasses import dataclass
from typing import NamedTuple

from logcluster.model.errors import LogClusterError, UnknownTopicId, UnknownTopicOrPartition
from logcluster.model.external import ExternalAddress
from logcluster.model.ids import Endpoint
from logcluster.model.moves import PartitionMove
from logcluster.model.probes import probe


class Leader(NamedTuple):
    """The leader of a partition. `broker_id` is None while there is no leader."""

    broker_id: int | None
    leader_epoch: int


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerFacts:
    """The description of a registered broker."""

    broker_id: int
    """The broker id."""
    host: str
    """The advertised host name or address. Empty if this client cannot reach the broker; see `is_external`."""
    grpc_port: int
    """The port of the gRPC listener."""
    lane_port: int
    """The port of the lane listener."""
    http_port: int = 0
    """The port of the HTTP listener for metrics and health checks."""
    kafka_port: int = 0
    """The port of the Kafka listener, or 0 if it is disabled."""
    rack: str = ""
    """The rack of the broker. Empty if none is configured."""
    broker_epoch: int = 0
    """The epoch of the broker's current registration."""
    state: str = "active"
    """One of `"active"`, `"fenced"`, `"shutting-down"` and `"unknown"`."""
    is_disk_full: bool = False
    """Whether the broker rejects records because its disk is full."""
    machine: str = ""
    """The machine of the broker; brokers on one machine fail together. Empty if the cluster does not report it."""
    is_decommissioning: bool = False
    """Whether the broker is being removed from the cluster. It then gets no new replicas."""
    external: ExternalAddress | None = None
    """The address for clients outside the cluster's network, if the broker has one."""
    is_external: bool = False
    """Whether this client is connected to an external port. `host` and the ports then repeat `external`, and
    `http_port` is 0."""
    is_gateway: bool = False
    """Whether the broker serves clients, but never hosts a replica."""
    impairment: str = ""
    """The evidence of a faulty disk or link, because of which the broker has handed over its work. Usually empty."""

    @property
    def is_active(self) -> bool:
        """Whether `state` is `"active"`."""
        return self.state == "active"

    @property
    def grpc_endpoint(self) -> Endpoint:
        """The address of the gRPC listener."""
        return Endpoint(self.host, self.grpc_port)

    @property
    def lane_endpoint(self) -> Endpoint:
        """The address of the lane listener."""
        return Endpoint(self.host, self.lane_port)


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionFacts:
    """The leader and replicas of a partition."""

    partition: int
    """The partition number."""
    leader_id: int | None
    """The broker id of the leader, or `None` if there is no leader."""
    leader_epoch: int
    """The leader epoch, which increases with every change of leader."""
    partition_epoch: int = 0
    """The partition epoch, which increases with every change of the partition's metadata."""
    replicas: tuple[int, ...] = ()
    """The broker ids of all replicas, with the preferred leader first."""
    in_sync_replicas: tuple[int, ...] = ()
    """The broker ids of the in-sync replicas."""
    eligible_leader_replicas: tuple[int, ...] = ()
    """The broker ids of replicas outside the ISR that have all committed records and may become leader."""
    offline_replicas: tuple[int, ...] = ()
    """The broker ids of the replicas that are offline."""
    move: PartitionMove | None = None
    """The move in progress, if any. `replicas` then contains both the original and the target replicas."""

    @property
    def replication_factor(self) -> int:
        """The number of replicas, not counting those that a move is adding."""
        return len(self.replicas if self.move is None else self.move.original)

    @property
    def target_replicas(self) -> tuple[int, ...]:
        """The replicas once the move, if any, has completed."""
        return self.replicas if self.move is None else self.move.target


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicFacts:
    """The description of a topic."""

    name: str
    """The topic name."""
    topic_id: bytes
    """The unique id of the topic. A recreated topic gets a new id."""
    is_internal: bool = False
    """Whether the brokers manage the topic."""
    is_read_only: bool = False
    """Whether the topic belongs to a standby, and refuses writes until that is promoted."""
    is_tiered: bool = False
    """Whether the topic uses tiered storage, or has used it."""
    is_compacted: bool = False
    """Whether a record replaces the earlier ones with its key."""
    partitions: tuple[PartitionFacts, ...] = ()
    """The partitions, ordered by number."""

    @property
    def replication_factor(self) -> int:
        """The highest number of replicas of any partition, not counting those that a move is adding."""
        return max((partition.replication_factor for partition in self.partitions), default=0)


class ProducerDefaults(NamedTuple):
    """The settings of a topic that producers follow. They are empty while the topic is unknown."""

    compression: str = ""
    partitioner: str = ""
    max_message_bytes: int = 0


class TopicNews(NamedTuple):
    """The part of a topic's metadata that routing needs. The other partition details are decoded on demand."""

    name: str
    topic_id: bytes
    leaders: Sequence[tuple[int, Leader]]
    """By partition."""
    read: Callable[[], TopicFacts]
    producer_defaults: ProducerDefaults = ProducerDefaults()

    @staticmethod
    def of(facts: TopicFacts) -> TopicNews:
        """News that have been read."""
        leaders = [(one.partition, Leader(one.leader_id, one.leader_epoch)) for one in facts.partitions]
        return TopicNews(facts.name, facts.topic_id, leaders, lambda: facts)


@dataclass(frozen=True, slots=True, kw_only=True)
class Answer:
    """What one broker says about the cluster."""

    cluster_id: str
    metadata_offset: int
    brokers: tuple[BrokerFacts, ...]
    controller_id: int | None = None
    topics: tuple[TopicFacts, ...] = ()
    news: tuple[TopicNews, ...] = ()
    """If present, the cache takes these instead of `topics`."""
    missing_topics: tuple[str, ...] = ()
    """Asked for and unknown to the broker."""
    refused_topics: tuple[tuple[str, LogClusterError], ...] = ()
    """Asked for and not described for another reason, usually a missing permission."""


class _Topic:
    __slots__ = ("_facts", "_news", "leaders", "led", "partition_count", "producer_defaults", "topic_id")

    def __init__(self, topic_id: bytes) -> None:
        self.topic_id = topic_id
        self.leaders: dict[int, Leader] = {}
        self.led: list[int] | None = None
        """The result of `led_partitions`; None after `leaders` has changed."""
        self.partition_count = 0
        self.producer_defaults = ProducerDefaults()
        self._news: TopicNews | None = None
        self._facts: TopicFacts | None = None

    def take(self, news: TopicNews) -> None:
        self._news, self._facts = news, None
        self.partition_count = len(news.leaders)
        self.producer_defaults = news.producer_defaults
        leaders, self.led = self.leaders, None
        for partition, leader in news.leaders:
            known = leaders.get(partition)
            if known is None or leader.leader_epoch >= known.leader_epoch:
                leaders[partition] = leader

    @property
    def facts(self) -> TopicFacts:
        if self._facts is None:
            assert self._news is not None
            self._facts = self._news.read()
        return self._facts


class MetadataCache:
    """The latest known state of the brokers and of the topics that the client uses."""

    def __init__(self) -> None:
        self.cluster_id: str | None = None
        self.controller_id: int | None = None
        self.metadata_offset = -1
        self.brokers: Mapping[int, BrokerFacts] = {}
        self._topics: dict[str, _Topic] = {}
        self._missing: dict[str, int] = {}
        self._refused: dict[str, LogClusterError] = {}
        self._deleted_ids: dict[str, bytes] = {}
        """By name, the topic last deleted through this client."""

    def apply(self, answer: Answer) -> bool:
        """Take over what is new in `answer`; False when it is older than what is known and was ignored.

        A broker that does not know yet which cluster it belongs to, because it has just started, knows nothing else.
        """
        if self.cluster_id and not answer.cluster_id:
            probe("client.metadata.older_answer_ignored")
            return False
        if self.cluster_id is not None and answer.cluster_id != self.cluster_id:
            self._topics.clear()
            self._missing.clear()
            self._refused.clear()
            self.metadata_offset = -1
        if answer.metadata_offset < self.metadata_offset:
            probe("client.metadata.older_answer_ignored")
            return False
        self.cluster_id = answer.cluster_id
        self.controller_id = answer.controller_id
        self.metadata_offset = answer.metadata_offset
        self.brokers = {broker.broker_id: broker for broker in answer.brokers}
        self._apply_topics(answer.news or map(TopicNews.of, answer.topics))
        for name in answer.missing_topics:
            self._topics.pop(name, None)
            self._refused.pop(name, None)
            self._missing[name] = answer.metadata_offset
        # A refused topic may well exist, so what is known about it stays.
        self._refused.update(answer.refused_topics)
        return True

    def _apply_topics(self, topics: Iterable[TopicNews]) -> None:
        for news in topics:
            self._missing.pop(news.name, None)
            self._refused.pop(news.name, None)
            if self.was_deleted(news.name, news.topic_id):
                continue
            topic = self._topics.get(news.name)
            if topic is None or topic.topic_id != news.topic_id:
                topic = self._topics[news.name] = _Topic(news.topic_id)
            topic.take(news)

    def note_leader(
        self, topic_name: str, partition: int, *, leader_id: int | None, leader_epoch: int, topic_id: bytes = b""
    ) -> bool:
        """Take over a hint from an error answer; True when it is newer than what was known.

        Args:
            topic_id: of the topic that was asked about; empty: of whichever has the name.
        """
        topic = self._topics.get(topic_name)
        if topic is None or (topic_id and topic_id != topic.topic_id):
            return False
        if leader_id is not None and leader_id < 0:
            leader_id = None
        known = topic.leaders.get(partition)
        if known is not None and leader_epoch <= known.leader_epoch:
            probe("client.metadata.older_hint_ignored")
            return False
        topic.leaders[partition] = Leader(leader_id, leader_epoch)
        topic.led = None
        return True

    def broker_epoch(self, broker_id: int) -> int:
        """Of the broker's registration; 0 when it is not known."""
        broker = self.brokers.get(broker_id)
        return 0 if broker is None else broker.broker_epoch

    def leader(self, topic_name: str, partition: int, *, topic_id: bytes = b"") -> Leader | None:
        """The newest known leader; None when the partition is not known at all, or is not of the topic with the id."""
        topic = self._topics.get(topic_name)
        if topic is None or (topic_id and topic_id != topic.topic_id):
            return None
        return topic.leaders.get(partition)

    def topic(self, name: str) -> TopicFacts | None:
        """The topic, or None when it was not asked for, or does not exist."""
        topic = self._topics.get(name)
        return topic.facts if topic is not None else None

    def topic_id(self, name: str) -> bytes:
        """The id of the topic that has the name now; empty when it is not known."""
        topic = self._topics.get(name)
        return topic.topic_id if topic is not None else b""

    def producer_defaults(self, name: str) -> ProducerDefaults:
        """Empty if the topic is not known."""
        topic = self._topics.get(name)
        return ProducerDefaults() if topic is None else topic.producer_defaults

    def is_missing(self, name: str) -> bool:
        """Whether the newest answer about the topic said that it does not exist."""
        return name in self._missing

    def refusal(self, name: str) -> LogClusterError | None:
        """A copy of the error with which the newest response about the topic refused to describe it, if it did."""
        error = self._refused.get(name)
        return None if error is None else copy(error)

    def is_gone(self, name: str, topic_id: bytes) -> bool:
        """Whether this topic certainly is deleted, whatever has its name now."""
        topic = self._topics.get(name)
        if topic is not None:
            return topic_id not in {b"", topic.topic_id}
        return name in self._missing or self.was_deleted(name, topic_id)

    def deletion_error(
        self, name: str, topic_id: bytes, *, hint: str = "its records are gone; continue with the next ones"
    ) -> LogClusterError | None:
        """The error for a request about a topic that `is_gone`."""
        if not self.is_gone(name, topic_id):
            return None
        if name in self._topics:
            return UnknownTopicId(f"topic {name!r} was deleted and recreated", hint=hint, topic=name)
        return UnknownTopicOrPartition(f"topic {name!r} was deleted", hint=hint, topic=name)

    def was_deleted(self, name: str, topic_id: bytes) -> bool:
        """Whether this client knows of the topic's deletion, which a lagging broker may not have applied yet."""
        return topic_id != b"" and self._deleted_ids.get(name) == topic_id

    def partition_count(self, name: str) -> int:
        """How many partitions the topic has; 0 when it is not known."""
        topic = self._topics.get(name)
        return topic.partition_count if topic is not None else 0

    def led_partitions(self, name: str) -> Sequence[int]:
        """Partitions of the topic that have a leader, in order."""
        topic = self._topics.get(name)
        if topic is None:
            return ()
        if topic.led is None:
            topic.led = sorted(partition for partition, leader in topic.leaders.items() if leader.broker_id is not None)
        return topic.led

    def forget_topic(self, name: str, topic_id: bytes) -> None:
        """The topic with this id was deleted, and will not be known again; its name may have gone to another one."""
        self._deleted_ids[name] = topic_id
        if topic_id == self.topic_id(name):
            self._topics.pop(name, None)
