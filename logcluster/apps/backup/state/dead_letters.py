"""Finds the dead-letter topics that belong to a topic: those of the groups with offsets or a queue in it."""

from __future__ import annotations

from collections.abc import AsyncIterable, Collection, Iterable
from typing import Any

from logcluster.apps.backup.state import sections
from logcluster.apps.backup.state.sections import ReadSection, read_metadata, read_records
from logcluster.core.coordinators.groups.records import OffsetRecord
from logcluster.core.coordinators.queues.queue_state import queue_of
from logcluster.core.coordinators.queues.records import StateRecord
from logcluster.core.metadata.config_keys import REMOVED_GROUP_KEYS
from logcluster.core.metadata.group_config import dead_letter_topic, parking_topic, queue_policy
from logcluster.core.metadata.records import GroupConfigRecord, MetadataRecord
from logcluster.model.ids import TopicId
from logcluster.wire.group_records import GroupRecordCodec
from logcluster.wire.queue_records import QueueRecordCodec


def group_settings(records: Iterable[MetadataRecord]) -> dict[str, dict[str, str]]:
    """The settings in these records, by group."""
    groups: dict[str, dict[str, str]] = {}
    for record in records:
        if isinstance(record, GroupConfigRecord) and record.value is not None and record.key not in REMOVED_GROUP_KEYS:
            groups.setdefault(record.group, {})[record.key] = record.value
    return groups


async def groups_in(records: AsyncIterable[Any], topic_ids: Collection[TopicId]) -> set[str]:
    """The groups that have progress in these topics, according to records of groups or of queues."""
    groups = set()
    async for record in records:
        if isinstance(record, OffsetRecord) and record.partition.topic_id in topic_ids:
            groups.add(record.group)
        elif isinstance(record, StateRecord) and (queue := queue_of(record.queue)).topic_id in topic_ids:
            groups.add(queue.group)
    return groups


def topics_of(groups: Iterable[str], metadata: Iterable[MetadataRecord]) -> set[str]:
    """The names of the groups' dead-letter topics, which need not exist."""
    settings = group_settings(metadata)
    named = {group: dead_letter_topic(group, queue_policy(settings.get(group, {}))) for group in groups}
    return {*named.values(), *(parking_topic(group, topic) for group, topic in named.items())}


async def dead_letter_topics(read_section: ReadSection, topics: Collection[str]) -> set[str]:
    """The names of the dead-letter topics that belong to topics of a backup. The backup need not contain them."""
    cut, settings = await read_metadata(read_section, sections.SETTINGS)
    topic_ids = {TopicId(bytes.fromhex(text)) for name, text in cut.get("topics", {}).items() if name in topics}
    groups = await groups_in(read_records(read_section, sections.OFFSETS, GroupRecordCodec()), topic_ids)
    groups |= await groups_in(read_records(read_section, sections.QUEUES, QueueRecordCodec()), topic_ids)
    return topics_of(groups, settings)
