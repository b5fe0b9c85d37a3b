"""The cluster metadata as immutable images, and the application of records to them.

`MetadataImage.apply` is the only implementation of what a metadata record means: the active controller, standby
controllers, brokers and restarts all use it. Images share unchanged parts, so a new one costs only the change plus
shallow copies of the maps that contain it. An image may be kept indefinitely. A large change is applied in steps:
a `MetadataDraft` takes a few records at a time, and then builds the image atomically.

Invariants (`check`): partition members are distinct; in-sync and eligible leader replicas are disjoint subsets of
the replicas; a leader is in sync; both directions of the topic name map agree.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from logcluster.core.metadata.balance_intents import BalanceIntents
from logcluster.core.metadata.broker_records import changed_broker, registered_broker
from logcluster.core.metadata.chunked_map import ChunkedMap, ChunkedMapDraft
from logcluster.core.metadata.config_keys import ConfigKey
from logcluster.core.metadata.expansions import Boundary, Expansion, boundaries_of
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_FIRST, FEATURE_LEVEL_MIN
from logcluster.core.metadata.group_config import DEAD_LETTER_TOPIC_KEY, OWNER_KEY, group_config_bytes
from logcluster.core.metadata.records import (
    BalanceRecord,
    BrokerChangeRecord,
    ClusterRecord,
    ConfigRecord,
    FeatureLevelRecord,
    GroupConfigRecord,
    MetadataRecord,
    NodeSettingRecord,
    NoOpRecord,
    PartitionChangeRecord,
    PartitionRecord,
    ProducerIdsRecord,
    RegisterBrokerRecord,
    RemoteLogRecord,
    RemoveTopicRecord,
    RightsRecord,
    TopicExpansionRecord,
    TopicRecord,
    UnregisterBrokerRecord,
)
from logcluster.core.metadata.registrations import BrokerRegistration, PartitionRegistration, check_partition
from logcluster.core.metadata.rights_image import RightsDraft, RightsImage
from logcluster.core.metadata.topic_config import CONFIG_KEYS, TopicConfig
from logcluster.core.metadata.topic_defaults import defaults_in, inherited_values
from logcluster.model.errors import CoordinatorNotAvailable, UnsupportedVersion
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.invariants import InvariantViolation, invariant
from logcluster.model.limits import DELETED_TOPIC_IDS_REMEMBERED_MAX
from logcluster.model.names import DEAD_LETTER_TOPICS
from logcluster.model.tiering.remote_log import NO_REMOTE_LOG, RemoteLog

_NO_CONFIG: Final[Mapping[str, str]] = {}


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicImage:
    """One topic; `config` holds only its overrides, and `remote_logs` only tiered partitions."""

    name: str
    topic_id: TopicId
    partitions: ChunkedMap[PartitionRegistration]
    config: Mapping[str, str]
    remote_logs: ChunkedMap[RemoteLog] = field(default_factory=ChunkedMap)
    owner: str = ""
    expansions: tuple[Expansion, ...] = ()
    """The times that partitions were added, oldest first."""
    inherited: Mapping[str, str] = field(default_factory=dict)
    """Derived: the cluster-wide defaults that apply wherever `config` has no value."""

    @property
    def boundaries(self) -> list[Boundary]:
        """Where keys have moved, in this topic or in the one that it is a copy of."""
        return boundaries_of(self.expansions, self.settings.copied_boundaries, len(self.partitions))

    @property
    def settings(self) -> TopicConfig:
        """The settings in effect."""
        return TopicConfig.of_topic(self.name, {**self.inherited, **self.config} if self.inherited else self.config)


@dataclass(frozen=True, slots=True, kw_only=True)
class MetadataDelta:
    """What one batch (or snapshot) changed.

    `removed_topics` lists committed deletions only: a topic that is merely absent from a snapshot is not in it.
    `changed_partitions` includes the partitions of created topics, in their new state; `earlier_partitions` says what
    each was before, in the same order, or nothing at all where `steps` has to look.
    """

    changed_partitions: tuple[PartitionRegistration, ...] = ()
    earlier_partitions: tuple[PartitionRegistration | None, ...] = field(default=(), compare=False)
    created_topics: tuple[TopicImage, ...] = ()
    removed_topics: tuple[TopicImage, ...] = ()
    changed_broker_ids: tuple[int, ...] = ()
    config_changed_topic_ids: tuple[TopicId, ...] = ()
    config_changed_groups: tuple[str, ...] = ()
    changed_remote_logs: tuple[TopicIdPartition, ...] = ()

    def steps(self, before: MetadataImage) -> Iterable[tuple[PartitionRegistration | None, PartitionRegistration]]:
        """Each changed partition as it was in the image before, None if it is new, and as it is."""
        if len(self.earlier_partitions) == len(self.changed_partitions):
            return zip(self.earlier_partitions, self.changed_partitions, strict=True)
        return ((before.partition(one.topic_id, one.partition), one) for one in self.changed_partitions)


@dataclass(frozen=True, slots=True, kw_only=True)
class MetadataImage:
    """Everything the metadata log says up to and including `offset`.

    `deleted_topic_ids` is an ordered set (the values are None) of deletions, oldest first and bounded: a replica that
    slept through a deletion may delete its data when it finds its topic id here, never because the id is absent.
    `feature_level` says which kinds of records and settings may be written (see `feature_levels`).
    `group_configs` has the groups with settings that differ from the defaults, and only those settings.
    `group_bytes_by_owner` is derived from it: the total of `group_config_bytes` for each owner.
    `dead_letter_topics` is derived from it too: the topics that groups name, whether or not they exist.
    `node_settings` has the dynamic values of node settings by node ID, and the cluster-wide ones under None.
    """

    offset: int
    term: int
    cluster_id: str
    brokers: Mapping[int, BrokerRegistration]
    topics: Mapping[TopicId, TopicImage]
    topic_ids: Mapping[str, TopicId]
    next_producer_id: int
    deleted_topic_ids: Mapping[TopicId, None]
    history_id: bytes = b""
    feature_level: int = FEATURE_LEVEL_FIRST
    group_configs: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    group_bytes_by_owner: Mapping[str, int] = field(default_factory=dict)
    dead_letter_topics: frozenset[str] = frozenset()
    rights: RightsImage = field(default_factory=RightsImage)
    balance: BalanceIntents = field(default_factory=BalanceIntents)
    node_settings: Mapping[int | None, Mapping[str, str]] = field(default_factory=dict)

    def settings_of(self, node_id: int | None) -> Mapping[str, str]:
        """Return the overrides of one node, or the cluster-wide values for None."""
        return self.node_settings.get(node_id, _NO_CONFIG)

    @property
    def topic_defaults(self) -> Mapping[str, str]:
        """The cluster-wide defaults, by the names of the topic settings."""
        return defaults_in(self.settings_of(None))

    def inherited_by(self, name: str, overrides: Mapping[str, str]) -> Mapping[str, str]:
        """Return the defaults that a topic with these overrides would inherit."""
        return inherited_values(name, overrides, self.topic_defaults, self.dead_letter_topics)

    def settings_with(self, name: str, overrides: Mapping[str, str]) -> TopicConfig:
        """Return the settings that a topic with these overrides would have."""
        return TopicConfig.of_topic(name, {**self.inherited_by(name, overrides), **overrides})

    def is_dead_letter_topic(self, name: str) -> bool:
        """Whether a topic of this name takes the dead letters of some group, by default or by its settings."""
        return name.startswith(DEAD_LETTER_TOPICS) or name in self.dead_letter_topics

    def group_config(self, group: str) -> Mapping[str, str]:
        """What differs from the defaults in the settings of a group, be there one or not."""
        return self.group_configs.get(group, _NO_CONFIG)

    @property
    def is_loaded(self) -> bool:
        """False for the empty image that a broker has until the controller has sent it the metadata."""
        return self.offset > 0

    def check_loaded(self) -> None:
        """Raise `CoordinatorNotAvailable` unless the image is loaded."""
        if not self.is_loaded:
            raise CoordinatorNotAvailable("this broker has not loaded the cluster metadata yet", hint="try again")

    def check_topic_keys(self, names: Iterable[str]) -> None:
        """As `check_keys`, for topic settings."""
        self.check_keys(CONFIG_KEYS, names)

    def check_keys(self, keys: Mapping[str, ConfigKey], names: Iterable[str]) -> None:
        """As `check_feature_level`, for settings that are about to be set."""
        for name in names:
            if name in keys and keys[name].feature_level > FEATURE_LEVEL_MIN:
                self.check_feature_level(keys[name].feature_level, f"values of {name}")

    def check_feature_level(self, feature_level: int, what: str) -> None:
        """Refuse a feature that the nodes of the previous release lack, until the cluster has reached its level.

        Args:
            what: the feature, in the plural.

        Raises:
            CoordinatorNotAvailable: the image is not loaded.
            UnsupportedVersion: the cluster's level is lower.
        """
        self.check_loaded()
        if self.feature_level < feature_level:
            raise UnsupportedVersion(
                f"{what} require feature level {feature_level}, but the cluster is at level {self.feature_level}",
                hint="upgrade every node, then run `logcluster cluster upgrade`",
            )

    def topic_by_name(self, name: str) -> TopicImage | None:
        """The topic called `name`, or None."""
        topic_id = self.topic_ids.get(name)
        return None if topic_id is None else self.topics[topic_id]

    def partition(self, topic_id: TopicId, index: int) -> PartitionRegistration | None:
        """The partition `index` of the topic with this id, or None."""
        topic = self.topics.get(topic_id)
        return None if topic is None else topic.partitions.get(index)

    def leader_broker(self, topic: str | bytes, index: int) -> BrokerRegistration | None:
        """Return the broker that leads a partition, or None if it has no leader or does not exist.

        Args:
            topic: the name or the ID of the topic.
        """
        found = self.topic_by_name(topic) if isinstance(topic, str) else self.topics.get(TopicId(topic))
        partition = None if found is None else found.partitions.get(index)
        return None if partition is None or partition.leader_id is None else self.brokers.get(partition.leader_id)

    def remote_log(self, partition: TopicIdPartition) -> RemoteLog:
        """What a partition has in the object store; `NO_REMOTE_LOG` if it was never tiered or does not exist."""
        topic = self.topics.get(partition.topic_id)
        return (None if topic is None else topic.remote_logs.get(partition.partition)) or NO_REMOTE_LOG

    @property
    def partition_count(self) -> int:
        """Partitions of all topics; walks over the topics."""
        return sum(len(topic.partitions) for topic in self.topics.values())

    def apply(
        self, records: Iterable[MetadataRecord], *, offset: int, term: int
    ) -> tuple[MetadataImage, MetadataDelta]:
        """Make the image after one batch of records, committed as entry `offset` of `term`; this one stays as it is.

        Raises:
            InvariantViolation: a record refers to something that does not exist; the log is not from this history.
        """
        draft = MetadataDraft(self)
        for record in records:
            draft.apply(record)
        return draft.build(offset=offset, term=term)

    def with_topics(self, new: MetadataImage, *, offset: int, term: int) -> MetadataImage:
        """The image after an entry that only creates the topics of `new`, an image made of its records over `EMPTY`.

        The same as `apply`, at the cost of the number of topics: what takes long was done beforehand.

        Raises:
            InvariantViolation: a topic of that name or id exists.
        """
        if new.topic_ids.keys() & self.topic_ids.keys() or new.topics.keys() & self.topics.keys():
            raise InvariantViolation("a created topic is new", names=sorted(new.topic_ids))
        return replace(
            self,
            offset=offset,
            term=term,
            topics={**self.topics, **new.topics},
            topic_ids={**self.topic_ids, **new.topic_ids},
        )

    @staticmethod
    def from_snapshot(
        records: Iterable[MetadataRecord], *, deleted_topic_ids: Iterable[TopicId], offset: int, term: int
    ) -> MetadataImage:
        """Rebuild the image that `image_records` wrote.

        Raises:
            InvariantViolation: the records do not fit together.
        """
        draft = MetadataDraft(EMPTY, notes_changes=False)
        for record in records:
            draft.apply(record)
        return draft.build_snapshot(deleted_topic_ids=deleted_topic_ids, offset=offset, term=term)

    def delta_since(self, previous: MetadataImage) -> MetadataDelta:
        """Say what differs from an older image: used after loading a snapshot."""
        changed: list[PartitionRegistration] = []
        created: list[TopicImage] = []
        config_changed: list[TopicId] = []
        remote_changed: list[TopicIdPartition] = []
        for topic_id, topic in self.topics.items():
            before = previous.topics.get(topic_id)
            if before is topic:
                continue
            remote_logs = topic.remote_logs.items_changed_since(ChunkedMap() if before is None else before.remote_logs)
            remote_changed.extend(TopicIdPartition(topic_id, index) for index, _ in remote_logs)
            if before is None:
                created.append(topic)
                changed.extend(topic.partitions.values())
                continue
            changed.extend(topic.partitions.changed_since(before.partitions))
            if (before.config, before.inherited) != (topic.config, topic.inherited):
                config_changed.append(topic_id)
        removed = [
            topic
            for topic_id, topic in previous.topics.items()
            if topic_id not in self.topics and topic_id in self.deleted_topic_ids
        ]
        broker_ids = sorted({*self.brokers, *previous.brokers})
        return MetadataDelta(
            changed_partitions=tuple(changed),
            created_topics=tuple(created),
            removed_topics=tuple(removed),
            changed_broker_ids=tuple(
                broker_id for broker_id in broker_ids if self.brokers.get(broker_id) != previous.brokers.get(broker_id)
            ),
            config_changed_topic_ids=tuple(config_changed),
            changed_remote_logs=tuple(remote_changed),
            config_changed_groups=tuple(
                group
                for group in sorted({*self.group_configs, *previous.group_configs})
                if self.group_config(group) != previous.group_config(group)
            ),
        )

    def check(self) -> None:
        """Check every invariant of this file; linear in the number of partitions.

        Raises:
            InvariantViolation: one does not hold.
        """
        invariant(len(self.topics) == len(self.topic_ids), "each topic has one name")
        for name, topic_id in self.topic_ids.items():
            topic = self.topics.get(topic_id)
            invariant(topic is not None and topic.name == name, "topic names and ids agree", name=name)
            invariant(topic_id not in self.deleted_topic_ids, "a deleted topic id is not used again", name=name)
        for topic in self.topics.values():
            for index, partition in topic.partitions.items():
                invariant(partition.partition == index, "a partition is stored under its index", partition=index)
                check_partition(partition)
        invariant(all(self.group_configs.values()), "a group without custom settings is not stored")
        self.rights.check()


EMPTY = MetadataImage(
    offset=0,
    term=0,
    cluster_id="",
    brokers={},
    topics={},
    topic_ids={},
    next_producer_id=0,
    deleted_topic_ids={},
)
"""The image before the first entry of the log (whose index is 1)."""


@dataclass(slots=True)
class _TopicDraft:
    """A topic that this batch changes."""

    name: str
    topic_id: TopicId
    partitions: ChunkedMapDraft[PartitionRegistration]
    config: dict[str, str]
    remote_logs: ChunkedMapDraft[RemoteLog]
    owner: str
    expansions: tuple[Expansion, ...] = ()

    def build(self, defaults: Mapping[str, str], letter_topics: frozenset[str]) -> TopicImage:
        return TopicImage(
            name=self.name,
            owner=self.owner,
            expansions=self.expansions,
            topic_id=self.topic_id,
            partitions=ChunkedMap.of(self.partitions),
            config=self.config,
            inherited=inherited_values(self.name, self.config, defaults, letter_topics),
            remote_logs=ChunkedMap.of(self.remote_logs),
        )


@dataclass(slots=True)
class _Changes:
    """Ordered sets of what a batch touched; the values of the maps are None, but for partitions."""

    partitions: dict[tuple[TopicId, int], PartitionRegistration] = field(default_factory=dict)
    earlier: dict[tuple[TopicId, int], PartitionRegistration | None] = field(default_factory=dict)
    created: dict[TopicId, None] = field(default_factory=dict)
    removed: list[TopicImage] = field(default_factory=list)
    brokers: dict[int, None] = field(default_factory=dict)
    configs: dict[TopicId, None] = field(default_factory=dict)
    group_configs: dict[str, None] = field(default_factory=dict)
    remote_logs: dict[TopicIdPartition, None] = field(default_factory=dict)

    def note(self, before: PartitionRegistration | None, after: PartitionRegistration) -> None:
        key = (after.topic_id, after.partition)
        self.partitions[key] = after
        self.earlier.setdefault(key, before)

    def forget(self, topic_id: TopicId) -> None:
        """A topic is gone, and so are its partitions."""
        for key in [key for key in self.partitions if key[0] == topic_id]:
            del self.partitions[key], self.earlier[key]


class MetadataDraft:
    """Collects the changes of one batch over a base image, copying each map at most once.

    Call `apply` for each record, then `build`. No change is visible before that.

    Args:
        notes_changes: if False, the delta is empty. The delta of a whole image would be as large as the image.
    """

    def __init__(self, base: MetadataImage, *, notes_changes: bool = True) -> None:
        self._base = base
        self._notes_changes = notes_changes
        self._cluster_id, self._history_id = base.cluster_id, base.history_id
        self._next_producer_id = base.next_producer_id
        self._feature_level = base.feature_level
        self._brokers: dict[int, BrokerRegistration] | None = None
        self._topics: dict[TopicId, TopicImage] | None = None
        self._topic_ids: dict[str, TopicId] | None = None
        self._deleted: dict[TopicId, None] | None = None
        self._group_configs: dict[str, Mapping[str, str]] | None = None
        self._group_bytes: dict[str, int] = {}
        self._changes_letter_topics = False
        self._node_settings = base.node_settings
        self._balance = base.balance
        self._rights: RightsDraft | None = None
        self._drafts: dict[TopicId, _TopicDraft] = {}
        self._changes = _Changes()

    def apply(self, record: MetadataRecord) -> None:
        """Take the next record of the batch; raises as `MetadataImage.apply`."""
        match record:
            case PartitionChangeRecord():
                self._change_partition(record)
            case PartitionRecord():
                self._put_partition(record)
            case RemoteLogRecord():
                self._put_remote_log(record)
            case TopicRecord() | TopicExpansionRecord() | RemoveTopicRecord():
                self._change_topic(record)
            case ConfigRecord() | GroupConfigRecord():
                self._change_config(record)
            case RegisterBrokerRecord():
                self._register(record)
            case BrokerChangeRecord():
                self._change_broker(record)
            case UnregisterBrokerRecord():
                self._unregister(record.broker_id)
            case RightsRecord():
                if self._rights is None:
                    self._rights = RightsDraft(self._base.rights)
                self._rights.apply(record)
            case _:
                self._change_cluster(record)

    def build(self, *, offset: int, term: int) -> tuple[MetadataImage, MetadataDelta]:
        """The image after the batch, and what it changed; once."""
        base, changes = self._base, self._changes
        defaults = defaults_in(self._node_settings.get(None, _NO_CONFIG))
        letter_topics = base.dead_letter_topics
        if self._changes_letter_topics and self._group_configs is not None:
            named = (config.get(DEAD_LETTER_TOPIC_KEY) for config in self._group_configs.values())
            letter_topics = frozenset(filter(None, named))
        if defaults != base.topic_defaults or letter_topics != base.dead_letter_topics:
            self._inherit(defaults, letter_topics)
        if self._drafts:
            topics = self._writable_topics()
            for topic_id, draft in self._drafts.items():
                topics[topic_id] = draft.build(defaults, letter_topics)
        image = MetadataImage(
            offset=offset,
            term=term,
            cluster_id=self._cluster_id,
            history_id=self._history_id,
            brokers=base.brokers if self._brokers is None else self._brokers,
            topics=base.topics if self._topics is None else self._topics,
            topic_ids=base.topic_ids if self._topic_ids is None else self._topic_ids,
            next_producer_id=self._next_producer_id,
            deleted_topic_ids=base.deleted_topic_ids if self._deleted is None else self._deleted,
            feature_level=self._feature_level,
            group_configs=base.group_configs if self._group_configs is None else self._group_configs,
            group_bytes_by_owner=base.group_bytes_by_owner if self._group_configs is None else self._group_bytes,
            dead_letter_topics=letter_topics,
            rights=base.rights if self._rights is None else self._rights.build(),
            node_settings=self._node_settings,
            balance=self._balance,
        )
        topics_now = image.topics
        delta = MetadataDelta(
            changed_partitions=tuple(changes.partitions.values()),
            earlier_partitions=tuple(changes.earlier.values()),
            created_topics=tuple(topics_now[topic_id] for topic_id in changes.created if topic_id in topics_now),
            removed_topics=tuple(changes.removed),
            changed_broker_ids=tuple(sorted(changes.brokers)),
            config_changed_topic_ids=tuple(topic_id for topic_id in changes.configs if topic_id in topics_now),
            config_changed_groups=tuple(changes.group_configs),
            changed_remote_logs=tuple(key for key in changes.remote_logs if key.topic_id in topics_now),
        )
        return image, delta

    def build_snapshot(self, *, deleted_topic_ids: Iterable[TopicId], offset: int, term: int) -> MetadataImage:
        """The image of a snapshot, whose deletions stand beside the records; once."""
        image, _ = self.build(offset=offset, term=term)
        return replace(image, deleted_topic_ids=dict.fromkeys(deleted_topic_ids))

    def _inherit(self, defaults: Mapping[str, str], letter_topics: frozenset[str]) -> None:
        topics = self._writable_topics()
        for topic_id, topic in topics.items():
            if (inherited := inherited_values(topic.name, topic.config, defaults, letter_topics)) != topic.inherited:
                topics[topic_id] = replace(topic, inherited=inherited)
                self._changes.configs[topic_id] = None

    def _writable_topics(self) -> dict[TopicId, TopicImage]:
        if self._topics is None:
            self._topics = dict(self._base.topics)
        return self._topics

    def _writable_topic_ids(self) -> dict[str, TopicId]:
        if self._topic_ids is None:
            self._topic_ids = dict(self._base.topic_ids)
        return self._topic_ids

    def _writable_brokers(self) -> dict[int, BrokerRegistration]:
        if self._brokers is None:
            self._brokers = dict(self._base.brokers)
        return self._brokers

    def _change_cluster(
        self,
        record: BalanceRecord | ProducerIdsRecord | ClusterRecord | FeatureLevelRecord | NodeSettingRecord | NoOpRecord,
    ) -> None:
        match record:
            case NodeSettingRecord(node_id=node_id, key=key, value=value):
                self._put_settings(node_id, {**self._node_settings.get(node_id, _NO_CONFIG), key: value})
            case BalanceRecord():
                self._change_balance(record.intents)
            case ProducerIdsRecord():
                self._next_producer_id = record.next_producer_id
            case ClusterRecord():
                self._cluster_id, self._history_id = record.cluster_id, record.history_id
            case FeatureLevelRecord(feature_level=after):
                before = self._feature_level
                invariant(after > before, "the feature level only rises", before=before, after=after)
                self._feature_level = after
            case NoOpRecord():
                pass

    def _draft(self, topic_id: TopicId) -> _TopicDraft:
        draft = self._drafts.get(topic_id)
        if draft is None:
            topic = (self._base.topics if self._topics is None else self._topics).get(topic_id)
            if topic is None:
                raise InvariantViolation("a record refers to an existing topic", topic_id=topic_id.hex())
            partitions, remote_logs = ChunkedMapDraft(topic.partitions), ChunkedMapDraft(topic.remote_logs)
            draft = _TopicDraft(topic.name, topic_id, partitions, dict(topic.config), remote_logs, topic.owner)
            draft.expansions = topic.expansions
            self._drafts[topic_id] = draft
        return draft

    def _change_partition(self, record: PartitionChangeRecord) -> None:
        partitions = self._draft(record.topic_id).partitions
        before = partitions.get(record.partition)
        if before is None:
            raise InvariantViolation("a change refers to an existing partition", record=record)
        if record.partition_epoch <= before.partition_epoch or record.leader_epoch < before.leader_epoch:
            raise InvariantViolation("partition and leader epochs grow", record=record, before=before)
        assigned = record.assignment or before
        is_unclean = record.recovering and record.leader_epoch > before.leader_epoch
        after = PartitionRegistration(
            record.topic_id,
            record.partition,
            assigned.replicas,
            record.in_sync_replicas,
            record.eligible_leader_replicas,
            record.last_known_leaders,
            record.leader_id,
            record.leader_epoch,
            record.partition_epoch,
            record.recovering,
            assigned.move,
            record.leader_epoch if is_unclean else before.unclean_epoch,
        )
        partitions[record.partition] = after
        self._changes.note(before, after)

    def _put_partition(self, record: PartitionRecord) -> None:
        partitions = self._draft(record.topic_id).partitions
        after = PartitionRegistration(
            record.topic_id,
            record.partition,
            record.replicas,
            record.in_sync_replicas,
            record.eligible_leader_replicas,
            record.last_known_leaders,
            record.leader_id,
            record.leader_epoch,
            record.partition_epoch,
            record.recovering,
            record.move,
            record.unclean_epoch,
        )
        if self._notes_changes:
            self._changes.note(partitions.get(record.partition), after)
        partitions[record.partition] = after

    def _put_remote_log(self, record: RemoteLogRecord) -> None:
        draft = self._draft(record.topic_id)
        if draft.partitions.get(record.partition) is None:
            raise InvariantViolation("a remote log belongs to an existing partition", record=record)
        draft.remote_logs[record.partition] = record.remote_log
        if self._notes_changes:
            self._changes.remote_logs[TopicIdPartition(record.topic_id, record.partition)] = None

    def _change_topic(self, record: TopicRecord | TopicExpansionRecord | RemoveTopicRecord) -> None:
        if isinstance(record, TopicRecord):
            self._create_topic(record)
        elif isinstance(record, TopicExpansionRecord):
            self._draft(record.topic_id).expansions += (record.leader_epochs,)
        else:
            self._remove_topic(record.topic_id)

    def _create_topic(self, record: TopicRecord) -> None:
        topic_ids = self._writable_topic_ids()
        if record.name in topic_ids or record.topic_id in self._base.topics:
            raise InvariantViolation("a created topic is new", name=record.name)
        topic_ids[record.name] = record.topic_id
        self._drafts[record.topic_id] = _TopicDraft(
            record.name, record.topic_id, ChunkedMapDraft(), {}, ChunkedMapDraft(), record.owner
        )
        if self._notes_changes:
            self._changes.created[record.topic_id] = None

    def _remove_topic(self, topic_id: TopicId) -> None:
        draft = self._draft(topic_id)
        del self._drafts[topic_id]
        self._writable_topics().pop(topic_id, None)
        del self._writable_topic_ids()[draft.name]
        if self._deleted is None:
            self._deleted = dict(self._base.deleted_topic_ids)
        self._deleted[topic_id] = None
        while len(self._deleted) > DELETED_TOPIC_IDS_REMEMBERED_MAX:
            del self._deleted[next(iter(self._deleted))]
        self._changes.forget(topic_id)
        self._changes.removed.append(draft.build(self._base.topic_defaults, self._base.dead_letter_topics))

    def _change_config(self, record: ConfigRecord | GroupConfigRecord) -> None:
        if isinstance(record, GroupConfigRecord):
            self._change_group_config(record)
            return
        topic_id = (self._base.topic_ids if self._topic_ids is None else self._topic_ids).get(record.topic)
        if topic_id is None:
            raise InvariantViolation("a setting belongs to a topic that exists", topic=record.topic)
        config = self._draft(topic_id).config
        if record.value is None:
            config.pop(record.key, None)
        else:
            config[record.key] = record.value
        self._changes.configs[topic_id] = None

    def _change_group_config(self, record: GroupConfigRecord) -> None:
        if self._group_configs is None:
            self._group_configs = dict(self._base.group_configs)
            self._group_bytes = dict(self._base.group_bytes_by_owner)
        config = {**self._group_configs.pop(record.group, _NO_CONFIG)}
        self._count_group(config, -1)
        if record.value is None:
            config.pop(record.key, None)
        else:
            config[record.key] = record.value
        self._count_group(config, 1)
        self._changes_letter_topics |= record.key == DEAD_LETTER_TOPIC_KEY
        if config:
            self._group_configs[record.group] = config
        if self._notes_changes:
            self._changes.group_configs[record.group] = None

    def _count_group(self, config: Mapping[str, str], sign: int) -> None:
        owner = config.get(OWNER_KEY)
        if owner and (total := self._group_bytes.pop(owner, 0) + sign * group_config_bytes(config)):
            self._group_bytes[owner] = total

    def _put_settings(self, node_id: int | None, values: Mapping[str, str | None]) -> None:
        kept = {key: value for key, value in values.items() if value is not None}
        others = {other: settings for other, settings in self._node_settings.items() if other != node_id}
        self._node_settings = {**others, node_id: kept} if kept else others

    def _register(self, record: RegisterBrokerRecord) -> None:
        brokers = self._writable_brokers()
        before = brokers.get(record.broker_id)
        is_decommissioning = record.broker_id in self._balance.leaving
        brokers[record.broker_id] = registered_broker(record, before, is_decommissioning=is_decommissioning)
        self._changes.brokers[record.broker_id] = None

    def _change_broker(self, record: BrokerChangeRecord) -> None:
        brokers = self._writable_brokers()
        brokers[record.broker_id] = changed_broker(record, brokers.get(record.broker_id))
        self._changes.brokers[record.broker_id] = None

    def _change_balance(self, intents: BalanceIntents) -> None:
        brokers, changed = self._writable_brokers(), self._balance.leaving.keys() ^ intents.leaving.keys()
        self._balance = intents
        for broker_id in changed & brokers.keys():
            brokers[broker_id] = replace(brokers[broker_id], is_decommissioning=broker_id in intents.leaving)
            self._changes.brokers[broker_id] = None

    def _unregister(self, broker_id: int) -> None:
        invariant(
            self._writable_brokers().pop(broker_id, None) is not None,
            "an unregistered broker was registered",
            broker_id=broker_id,
        )
        self._put_settings(broker_id, _NO_CONFIG)
        self._changes.brokers[broker_id] = None
