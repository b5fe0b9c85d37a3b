"""Decides which of a sealed cut's cluster-wide state goes with the followed topics."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping

from logcluster.apps.backup.state import mqtt, sections
from logcluster.apps.backup.state.dead_letters import group_settings, groups_in
from logcluster.apps.backup.state.sections import ReadSection, encode_pairs, read_metadata, read_pairs, read_records
from logcluster.apps.standby.plans import Existing
from logcluster.apps.standby.values import FollowOptions
from logcluster.client.client import Client
from logcluster.core.coordinators.transactions.records import PreparedRecord
from logcluster.core.metadata.named_queues import is_named_queue_topic
from logcluster.core.metadata.topic_config import QUEUE_GROUP_KEY
from logcluster.model.ids import TopicId
from logcluster.wire.queue_records import QueueRecordCodec
from logcluster.wire.transaction_records import TransactionRecordCodec


async def mqtt_sections(read_section: ReadSection, present: Mapping[str, object], options: FollowOptions) -> list[str]:
    """The MQTT state to import. It stays with its topics if those are excluded, because they remain in use."""
    found = [] if options.topics else [name for name in mqtt.TOPICS if name in present]
    topics = await mqtt.log_topics(read_section, found) if options.exclude else ()
    return [] if topics and not any(map(options.selects, topics)) else found


async def undecided(read_section: ReadSection, options: FollowOptions) -> dict[str, set[bool]]:
    """For each undecided prepared transaction, whether its topics are followed. Release 0.2.0 did not list them."""
    unknown = {True, not (options.topics or options.exclude)}
    return {
        record.transactional_id: {options.selects(name) for name, _ in record.value.topic_sizes} or unknown
        async for record in read_records(read_section, sections.TRANSACTIONS, TransactionRecordCodec())
        if isinstance(record, PreparedRecord) and record.value is not None and record.value.outcome is None
    }


async def without_other_prepared(read_section: ReadSection, options: FollowOptions) -> ReadSection:
    """Hide the prepared transactions whose topics all stay in the source, where they can still be committed."""
    staying = {token for token, followed in (await undecided(read_section, options)).items() if not any(followed)}
    codec = TransactionRecordCodec()

    async def transactions() -> AsyncIterator[bytes]:
        async for key, value in read_pairs(read_section, sections.TRANSACTIONS):
            if codec.entity_of(key) not in staying:
                yield encode_pairs([(key, value)])

    return lambda name: transactions() if name == sections.TRANSACTIONS else read_section(name)


async def copy_queue_settings(client: Client, read_section: ReadSection, topics: Mapping[str, Existing]) -> list[str]:
    """Give the queue groups of these topics the source's settings, which decide what becomes of failed jobs.

    A group that has settings here may serve other topics, so it keeps them. Returns a warning for each.
    """
    cut, records = await read_metadata(read_section, sections.SETTINGS)
    topic_ids = {TopicId(bytes.fromhex(text)) for name, text in cut["topics"].items() if name in topics}
    groups = await groups_in(read_records(read_section, sections.QUEUES, QueueRecordCodec()), topic_ids)
    groups |= {topic.config[QUEUE_GROUP_KEY] for topic in topics.values() if topic.config.get(QUEUE_GROUP_KEY)}
    # The definitions of named queues have their settings.
    groups -= {name for name, topic in topics.items() if is_named_queue_topic(name, topic.config)}
    settings, warnings = group_settings(records), []
    for group in sorted(groups):
        entries = await client.admin.describe_group_config(group)
        own, wanted = {key: one.value for key, one in entries.items() if not one.is_default}, settings.get(group, {})
        if own and own != wanted:
            warnings.append(f"group {group!r} keeps its settings in this cluster, which differ from the source's")
        elif own != wanted:
            await client.admin.alter_group_config(group, wanted)
    return warnings
