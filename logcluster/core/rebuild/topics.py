"""Reconciles the topics of stale metadata with the logs on the surviving disks.

A log's directory names its topic, topic ID and partition, so topics and partitions that were created after the
surviving metadata can be added again. Their settings are lost; they get unlimited retention, so that nothing is
deleted.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, field, replace
from typing import Final

from logcluster.core.metadata.image import MetadataImage, TopicImage
from logcluster.core.metadata.records import ConfigRecord, MetadataRecord, RemoveTopicRecord, TopicRecord
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.core.metadata.topic_config import settings_of_internal_topics
from logcluster.core.metadata.topic_defaults import NO_DEFAULTS, protecting_overrides
from logcluster.core.rebuild.partitions import PartitionOutcome, PartitionPlan, plan_partition
from logcluster.core.rebuild.reports import BrokerReport, LogReport
from logcluster.model.errors import InvalidRequest
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.internal_topics import CATALOG_TOPIC, INTERNAL_TOPIC_CONFIG, is_internal
from logcluster.model.limits import PARTITIONS_PER_TOPIC_MAX

_UNCLEAN_ELECTIONS: Final = "unclean.leader.election.enable"
_REPLICATION_FACTOR: Final = 3
"""Assumed for an unknown topic if some of its replicas may be on lost disks."""


@dataclass(slots=True)
class FoundTopic:
    """The logs of one topic ID, by partition and broker."""

    name: str
    topic_id: TopicId
    logs: dict[int, dict[int, LogReport]] = field(default_factory=dict)
    last_write_ms: int = -1


@dataclass(slots=True)
class TopicsPlan:
    """The records that bring the topics in line with the disks.

    Attributes:
        adopted: the partition count of each topic that the metadata did not know.
        extended: the new partition count of each known topic that has grown.
        strays: topics whose logs stay on the disks but are not served: deleted ones, and older ones of a reused name.
        unclean_disabled: topics that no longer allow unclean elections, which would elect the first broker to start.
    """

    records: list[MetadataRecord] = field(default_factory=list)
    partitions: list[PartitionPlan] = field(default_factory=list)
    adopted: dict[str, int] = field(default_factory=dict)
    extended: dict[str, int] = field(default_factory=dict)
    strays: list[FoundTopic] = field(default_factory=list)
    unclean_disabled: list[str] = field(default_factory=list)


def plan_topics(
    image: MetadataImage,
    reports: Iterable[BrokerReport],
    *,
    broker_ids: Sequence[int],
    lost: Set[int],
    partition_counts: Mapping[str, int],
    stored: Iterable[TopicIdPartition],
) -> TopicsPlan:
    """Plan every topic.

    Args:
        broker_ids: all brokers, including the lost ones.
        partition_counts: the true counts of topics for which the operator knows them.
        stored: the partitions that have objects in the store.

    Raises:
        InvalidRequest: a partition count is missing or impossible.
    """
    plan = TopicsPlan()
    topics = _newest_by_name(image, _find_topics(reports), plan.strays)
    unknown = sorted(partition_counts.keys() - topics.keys())
    if unknown:
        raise InvalidRequest(
            f"topic {unknown[0]!r} is neither in the metadata nor on a disk", hint="check --partitions"
        )
    last_stored = dict(sorted(stored))
    for name, found in topics.items():
        known = image.topics.get(found.topic_id)
        count = _partition_count(found, known, partition_counts.get(name), last_stored.get(found.topic_id, 0))
        if known is None:
            config = _adopt(image, found, plan.records)
            plan.adopted[name] = count
        else:
            config = dict(known.config)
            if count > len(known.partitions):
                plan.extended[name] = count
        settings = image.settings_with(name, config)
        if settings.unclean_leader_election_enable:
            value = "false" if _UNCLEAN_ELECTIONS in image.topic_defaults else None
            plan.records.append(ConfigRecord(topic=name, key=_UNCLEAN_ELECTIONS, value=value))
            plan.unclean_disabled.append(name)
        for registration in _registrations(found, known, count, broker_ids=broker_ids, lost=lost):
            logs = found.logs.get(registration.partition, {})
            partition = plan_partition(name, registration, logs, lost=lost, min_in_sync=settings.min_insync_replicas)
            is_guess = not logs and image.partition(found.topic_id, registration.partition) is None
            if is_guess and lost and partition.outcome is PartitionOutcome.COMPLETE:
                partition = replace(partition, outcome=PartitionOutcome.UNVERIFIED)  # it may have been on a lost disk
            plan.partitions.append(partition)
            plan.records.append(partition.record)
    return plan


def _find_topics(reports: Iterable[BrokerReport]) -> dict[TopicId, FoundTopic]:
    found: dict[TopicId, FoundTopic] = {}
    for report in reports:
        for log in report.logs:
            topic_id = TopicId(bytes.fromhex(log.topic_id))
            topic = found.setdefault(topic_id, FoundTopic(log.topic, topic_id))
            topic.logs.setdefault(log.partition, {})[report.broker_id] = log
            topic.last_write_ms = max(topic.last_write_ms, log.last_write_ms)
    return found


def _newest_by_name(
    image: MetadataImage, found: Mapping[TopicId, FoundTopic], strays: list[FoundTopic]
) -> dict[str, FoundTopic]:
    """Choose a topic ID for each name. If a topic was deleted and created again, the one written last is current."""
    chosen = {
        topic.name: found.get(topic_id) or FoundTopic(topic.name, topic_id) for topic_id, topic in image.topics.items()
    }
    for topic in found.values():
        rival = chosen.get(topic.name)
        if rival is topic:
            continue
        if topic.topic_id in image.deleted_topic_ids or (rival and rival.last_write_ms > topic.last_write_ms):
            strays.append(topic)
            continue
        if rival is not None and rival.logs:
            strays.append(rival)
        chosen[topic.name] = topic
    return chosen


def _partition_count(found: FoundTopic, known: TopicImage | None, stated: int | None, last_stored: int) -> int:
    """An empty partition has no directory, so the disks give only a lower bound."""
    count_min = max(max([*found.logs, last_stored]) + 1, 0 if known is None else len(known.partitions))
    if stated is None and known is None and is_internal(found.name) and found.name != CATALOG_TOPIC:
        raise InvalidRequest(
            f"the internal topic {found.name} is newer than this metadata, and its partition count is unknown",
            hint=(
                f"add --partitions {found.name}=COUNT with the `partitions` setting of its section in node.toml "
                "(groups, transactions, queues or schedules); the default is 50"
            ),
        )
    count = count_min if stated is None else stated
    if not count_min <= count <= PARTITIONS_PER_TOPIC_MAX:
        raise InvalidRequest(
            f"topic {found.name!r} must have {count_min} to {PARTITIONS_PER_TOPIC_MAX} partitions, not {count}",
            hint="check --partitions",
        )
    return count


def _adopt(image: MetadataImage, found: FoundTopic, records: list[MetadataRecord]) -> dict[str, str]:
    """Add the records that create a topic, and return its settings."""
    config = {"retention.ms": "-1"}
    config |= protecting_overrides(found.name, config, before=NO_DEFAULTS, after=image.topic_defaults)
    if is_internal(found.name):
        config |= {**INTERNAL_TOPIC_CONFIG, **settings_of_internal_topics()}
    if found.name in image.topic_ids:
        records.append(RemoveTopicRecord(topic_id=image.topic_ids[found.name]))
    records.append(TopicRecord(name=found.name, topic_id=found.topic_id))
    records += [ConfigRecord(topic=found.name, key=key, value=value) for key, value in sorted(config.items())]
    return config


def _registrations(
    found: FoundTopic, known: TopicImage | None, count: int, *, broker_ids: Sequence[int], lost: Set[int]
) -> Iterator[PartitionRegistration]:
    """Yield each partition as the metadata has it, or as it probably was."""
    if known is not None:
        yield from known.partitions.values()
        first = next(iter(known.partitions.values()))
        factor = len(first.replicas if first.move is None else first.move.original)
    else:
        factor = max(_REPLICATION_FACTOR if lost else 1, *map(len, found.logs.values()))
    for index in range(0 if known is None else len(known.partitions), count):
        holders = found.logs.get(index, {})
        start = index % len(broker_ids)
        rotated = [*broker_ids[start:], *broker_ids[:start]]
        # Beside the holders, a lost broker is the likeliest replica. A partition without any log starts empty.
        ranked = sorted(rotated, key=lambda member: (member not in holders, (member in lost) != bool(holders)))
        chosen = set(ranked[: max(factor, len(holders))])
        replicas = tuple(member for member in rotated if member in chosen)
        yield PartitionRegistration(found.topic_id, index, replicas, replicas, (), (), None, 0, 0, False)
