"""Decides whether the brokers' reports form one cut. Pure.

A report counts only if it is from the leader epoch that the newest metadata names, and every unfenced broker must have
reported. Otherwise, a leader that was replaced without noticing could hide what its successor has acknowledged, and a
coordinator that was not held could have committed a transaction.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Final, NamedTuple

from logcluster.core.compaction.plan import NOTHING_PASSED, PassedOffset
from logcluster.core.metadata.expansions import COPIED_BOUNDARIES_KEY, copied_boundaries, format_boundaries
from logcluster.core.metadata.group_config import DEAD_LETTER_TOPIC_KEY
from logcluster.core.metadata.records import (
    ClusterRecord,
    ConfigRecord,
    FeatureLevelRecord,
    GroupConfigRecord,
    MetadataRecord,
    NodeSettingRecord,
    PartitionRecord,
    RegisterBrokerRecord,
    TopicRecord,
)
from logcluster.core.metadata.topic_config import RETENTION_START_KEY, STANDBY_SOURCE_KEY, TopicConfig
from logcluster.core.metadata.topic_defaults import defaults_in, inherited_values
from logcluster.model.errors import NotReady, UnknownTopicOrPartition
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.internal_topics import CATALOG_TOPIC, STANDBY_JOURNAL_TOPIC, is_internal

_RESTORE_ID: Final = "restore.id"
_NOT_COPIED: Final = (_RESTORE_ID, RETENTION_START_KEY, STANDBY_SOURCE_KEY)


class Report(NamedTuple):
    """The offsets that one broker recorded for a partition that it led."""

    broker_id: int
    partition: TopicIdPartition
    leader_epoch: int
    start_offset: int
    end_offset: int
    removed_tombstones: PassedOffset = NOTHING_PASSED
    boundary_offsets: Mapping[int, int] = MappingProxyType({})
    """By the former partition count."""


class CutPartition(NamedTuple):
    """The offsets of a partition at the cut. `end_offset` is a batch boundary."""

    start_offset: int
    end_offset: int


@dataclass(frozen=True, slots=True, kw_only=True)
class CutTopic:
    """A user topic at the cut. `config` has its overrides and inherited values, except `standby_source`."""

    name: str
    topic_id: TopicId
    config: Mapping[str, str]
    replication_factor: int
    is_compacted: bool
    partitions: tuple[CutPartition, ...]
    standby_source: str = ""
    inherited_keys: tuple[str, ...] = ()
    removed_tombstones: tuple[PassedOffset, ...] = ()
    """Of each partition, if the source reports them; see `CompactionState.removed`."""


@dataclass(slots=True)
class _Topic:
    topic_id: TopicId
    config: dict[str, str] = field(default_factory=dict)
    replication_factor: int = 0
    reports: dict[int, Report | None] = field(default_factory=dict)


class CutAssembly:
    """Matches reports with the newest metadata. Pass all its records to `add`, then call `finish`.

    Args:
        broker_ids: the brokers that have reported.

    Attributes:
        shards: the reports of each internal topic, by its name. Set by `finish`.
        left_out: the wanted topics that are being restored. Set by `finish`.
    """

    def __init__(self, broker_ids: Collection[int], reports: Iterable[Report]) -> None:
        self.cluster_id = ""
        self.feature_level = 1
        self.shards: dict[str, list[Report]] = {}
        self.left_out: list[str] = []
        self._broker_ids = broker_ids
        self._reports = {(report.partition, report.leader_epoch): report for report in reports}
        self._topics: dict[str, _Topic] = {}
        self._by_id: dict[TopicId, _Topic] = {}
        self._defaults: dict[str, str] = {}
        self._letter_topics: set[str] = set()

    def add(self, record: MetadataRecord) -> None:
        """Take the next record.

        Raises:
            NotReady: an unfenced broker has not reported.
        """
        match record:
            case ClusterRecord():
                self.cluster_id = record.cluster_id
            case FeatureLevelRecord():
                self.feature_level = record.feature_level
            case RegisterBrokerRecord() if not record.fenced and record.broker_id not in self._broker_ids:
                raise NotReady(f"broker {record.broker_id} did not take part in the cut")
            case TopicRecord():
                self._topics[record.name] = self._by_id[record.topic_id] = _Topic(record.topic_id)
            case PartitionRecord():
                topic = self._by_id[record.topic_id]
                replicas = record.replicas if record.move is None else record.move.target
                topic.replication_factor = max(topic.replication_factor, len(replicas))
                key = TopicIdPartition(record.topic_id, record.partition)
                topic.reports[record.partition] = self._reports.get((key, record.leader_epoch))
            case ConfigRecord() if record.value is not None:
                self._topics[record.topic].config[record.key] = record.value
            case GroupConfigRecord() if record.key == DEAD_LETTER_TOPIC_KEY and record.value:
                self._letter_topics.add(record.value)
            case NodeSettingRecord(node_id=None) if record.value is not None:
                self._defaults |= defaults_in({record.key: record.value})

    def has_topic(self, name: str) -> bool:
        """Whether a user topic of this name exists."""
        return name in self._topics and not is_internal(name)

    def selected(self, selects: Callable[[str], bool]) -> set[str]:
        """The names of the user topics that pass a test."""
        return {name for name in self._topics if self.has_topic(name) and selects(name)}

    def finish(self, wanted: Collection[str] | None) -> tuple[CutTopic, ...]:
        """The user topics by name, except those that are being restored.

        Raises:
            UnknownTopicOrPartition: a wanted topic does not exist.
            NotReady: the current leader of a partition has not reported it.
        """
        for name in wanted or ():
            if not self.has_topic(name):
                raise UnknownTopicOrPartition(f"there is no user topic named {name!r}", topic=name)
        topics, self.left_out = [], []
        for name, topic in sorted(self._topics.items()):
            if name == CATALOG_TOPIC:
                continue  # its entries are listed after the cut
            if is_internal(name):
                self.shards[name] = _all_reports(name, topic)
            elif name == STANDBY_JOURNAL_TOPIC or (wanted is not None and name not in wanted):
                continue
            elif topic.config.get(_RESTORE_ID):
                self.left_out.append(name)
            else:
                reports = _all_reports(name, topic)
                if boundaries := _boundaries(topic.config.get(COPIED_BOUNDARIES_KEY, ""), reports):
                    topic.config[COPIED_BOUNDARIES_KEY] = boundaries
                values = {**inherited_values(name, topic.config, self._defaults, self._letter_topics), **topic.config}
                topics.append(
                    CutTopic(
                        name=name,
                        topic_id=topic.topic_id,
                        config={key: value for key, value in values.items() if key not in _NOT_COPIED},
                        inherited_keys=tuple(sorted(values.keys() - topic.config.keys())),
                        standby_source=topic.config.get(STANDBY_SOURCE_KEY, ""),
                        replication_factor=topic.replication_factor,
                        is_compacted=TopicConfig.from_overrides(values).is_compacted,
                        partitions=tuple(CutPartition(report.start_offset, report.end_offset) for report in reports),
                        removed_tombstones=tuple(report.removed_tombstones for report in reports),
                    )
                )
        return tuple(topics)


def _boundaries(copied: str, reports: Sequence[Report]) -> str:
    """Add the topic's own boundaries to those that it has copied, if every former partition knows its offset."""
    own = [
        [report.boundary_offsets[count] for report in reports[:count]]
        for count in reports[0].boundary_offsets
        if all(count in report.boundary_offsets for report in reports[:count])
    ]
    return format_boundaries([*copied_boundaries(copied), *own])


def _all_reports(name: str, topic: _Topic) -> list[Report]:
    reports = []
    for index, report in sorted(topic.reports.items()):
        if report is None:
            raise NotReady(f"the leader of partition {name}-{index} changed, or was not ready, during the cut")
        reports.append(report)
    return reports
