"""The steps that restore a backup's state, around the copying of its records."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Any, Final, Self

from logcluster.apps.backup.omissions import Omission
from logcluster.apps.backup.state import sections
from logcluster.apps.backup.state.importer import TIMEOUT_MS, Importer
from logcluster.apps.backup.state.mqtt import MqttRestore
from logcluster.apps.backup.state.outcomes import Outcomes, PartitionRestore, PartitionSurvey, Position, Sequenced
from logcluster.apps.backup.state.rights import RightsRestore, locked_keys_warning
from logcluster.apps.backup.state.sections import Pair, ReadSection, read_metadata, read_records
from logcluster.apps.backup.state.settings import SettingsRestore
from logcluster.apps.backup.state.translation import RestoredPartition, Translation, in_flight
from logcluster.client.admin.calls import AdminCalls
from logcluster.client.admin.cluster import Admin
from logcluster.client.context import Context
from logcluster.client.schedules.recurring import RecurringCalls
from logcluster.core.coordinators.groups.records import GroupRecord
from logcluster.core.coordinators.machine import RecordCodec
from logcluster.core.coordinators.queues.queue_state import queue_of
from logcluster.core.coordinators.queues.records import StateRecord
from logcluster.core.coordinators.schedules.records import (
    DefinitionRecord,
    Flight,
    FlightRecord,
    ProgressRecord,
    is_recurring,
    schedule_name,
)
from logcluster.core.coordinators.transactions.records import ContentRecord, OpenRecord, PreparedRecord
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX
from logcluster.core.metadata.named_queues import NAMED_QUEUE_PREFIXES
from logcluster.model.errors import BackupDamaged, BackupRefused
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.internal_topics import GROUP_TOPIC, QUEUE_TOPIC, SCHEDULE_TOPIC, TRANSACTION_TOPIC
from logcluster.model.invariants import invariant
from logcluster.wire.group_records import GroupRecordCodec
from logcluster.wire.queue_records import QueueRecordCodec
from logcluster.wire.schedule_records import ScheduleRecordCodec
from logcluster.wire.transaction_records import TransactionRecordCodec

if TYPE_CHECKING:
    from logcluster.client.client import Client

_GROUPS_SHOWN_MAX: Final = 10
_NAME_IN_USE: Final = "recurring schedule {!r} is not restored, because its name is in use"
_OFFSETS_JOINED: Final = (
    "the new topic {topic!r} has the committed offsets of these consumer groups, and counts in their lag: {groups}; "
    "`admin.groups.delete_offsets` removes them, and so does deleting the topic"
)
_QUEUES_JOINED: Final = (
    "the new topic {topic!r} has joined these queue groups, and its unfinished records count in their backlog: "
    "{groups}; `logcluster queue delete GROUP --topic {topic}` removes it from a group, and keeps the records"
)


class StateRestore:
    """One restore. Use `open`, `check`, `survey`, `partition`, `import_state` and `import_rights`, in this order.

    Attributes:
        warnings: what the operator should know about the result.
    """

    def __init__(
        self,
        context: Context,
        read_section: ReadSection,
        *,
        topic_ids: Mapping[str, TopicId],
        topics: Mapping[str, str] | None,
        outcomes: Outcomes,
        sending: Mapping[TopicIdPartition, set[Sequenced]],
        settings: SettingsRestore,
        rights: RightsRestore,
        mqtt: MqttRestore,
        standby_source: str,
    ) -> None:
        self.warnings: list[str] = []
        self._context = context
        self._read_section = read_section
        self._topic_ids = topic_ids
        self._topics = topics
        self._outcomes = outcomes
        self._sending = sending
        self.settings = settings
        self._rights = rights
        self._mqtt = mqtt
        self._standby_source = standby_source
        self._surveys: dict[tuple[str, int], PartitionSurvey] = {}
        self._partitions: dict[tuple[str, int], PartitionRestore] = {}
        self._new_names = {name for source, name in (topics or {}).items() if name != source}

    @classmethod
    async def open(
        cls,
        client: Client,
        read_section: ReadSection,
        *,
        topics: Mapping[str, str] | None = None,
        until_ms: int | None = None,
        mqtt_sections: Collection[str] = (),
        standby_source: str = "",
    ) -> Self:
        """Read what is needed before the records are copied. Writes nothing.

        Args:
            topics: the new name of each topic to restore, with its offsets, queues and schedules only. None restores
                the whole cluster.
            until_ms: restore the records up to this time.
            mqtt_sections: the sections with MQTT state to restore.
            standby_source: that setting of the topics, if a standby is being promoted. It has the settings already.

        Raises:
            BackupDamaged: a section is incomplete.
            BackupRefused: the backup does not have one of `topics`.
        """
        context = client._open()
        cut, settings = await read_metadata(read_section, sections.SETTINGS)
        if not cut:
            raise BackupDamaged(f"section {sections.SETTINGS!r} of the backup does not describe its cut")
        for name in topics or ():
            if name not in cut["topics"]:
                raise BackupRefused(f"the backup has no topic {name!r}")
        rights = [] if topics is not None else (await read_metadata(read_section, sections.RIGHTS))[1]
        committing = {
            record.value.producer.producer_id: Position(*record.value.producer[1:])
            async for record in read_records(read_section, sections.TRANSACTIONS, TransactionRecordCodec())
            if isinstance(record, OpenRecord) and record.value is not None and record.value.state == "committing"
        }
        sending: dict[TopicIdPartition, set[Sequenced]] = {}
        for name, codec in ((sections.QUEUES, QueueRecordCodec()), (sections.SCHEDULES, ScheduleRecordCodec())):
            async for record in read_records(read_section, name, codec):
                if (batch := in_flight(record)) is not None:
                    sending.setdefault(batch[0], set()).add(batch[1])
        topic_ids = {name: TopicId(bytes.fromhex(text)) for name, text in cut["topics"].items()}
        mqtt = MqttRestore(context, read_section, mqtt_sections, topic_ids)
        async for destination, sequenced in mqtt.in_flight():
            sending.setdefault(destination, set()).add(sequenced)
        return cls(
            context,
            read_section,
            topic_ids=topic_ids,
            topics=topics,
            outcomes=Outcomes(committing, cut_time_ms=cut["time_ms"], until_ms=until_ms),
            sending=sending,
            settings=SettingsRestore(context, settings if topics is None and not standby_source else ()),
            rights=RightsRestore(context, rights),
            mqtt=mqtt,
            standby_source=standby_source,
        )

    @property
    def is_whole_cluster(self) -> bool:
        """Whether the state that belongs to no single topic is restored too."""
        return self._topics is None

    async def check(self) -> None:
        """Raise, before anything is written, what the cluster would refuse at the end."""
        await self._rights.check()
        # An empty queue of the same name refuses these settings now, but is replaced first.
        queues = {name for name in self._topic_ids if name.startswith(NAMED_QUEUE_PREFIXES)}
        await self.settings.run(validate_only=True, except_groups=queues)
        await self.check_mqtt()

    async def check_mqtt(self) -> None:
        """Raise `BackupRefused` if the cluster cannot take the MQTT sessions or retained messages."""
        self.warnings += await self._mqtt.check()

    async def check_schedules(self) -> None:
        """Warn of the recurring schedules whose names other topics have taken."""
        sources = {topic_id: name for name, topic_id in self._topic_ids.items() if name in (self._topics or (name,))}
        wanted = {
            schedule_name(record.timeline): sources[record.definition.topic_id]
            async for record in read_records(self._read_section, sections.SCHEDULES, ScheduleRecordCodec())
            if isinstance(record, DefinitionRecord) and record.definition and record.definition.topic_id in sources
        }
        for one in await RecurringCalls(self._context).list(None) if wanted else ():
            # A schedule that stays with the original of a renamed topic is not lost.
            if (source := wanted.get(one.name)) and one.topic not in (source, (self._topics or {}).get(source)):
                self.warnings.append(Omission(_NAME_IN_USE.format(one.name)))

    async def require_no_mqtt_state(self) -> None:
        """Raise `BackupRefused` if `import_mqtt` would replace sessions or retained messages."""
        await self._mqtt.require_empty()

    @property
    def needs_survey(self) -> bool:
        """Whether every partition must pass through `survey` before the first call of `partition`."""
        return self._outcomes.until_ms is not None

    def survey(self, topic: str, index: int) -> PartitionSurvey:
        """Start to examine a partition. Pass all its batches to `feed`."""
        invariant(not self._partitions, "all partitions must be surveyed before the first is restored")
        survey = self._surveys[topic, index] = PartitionSurvey(self._outcomes)
        return survey

    def partition(self, topic: str, index: int, *, start_offset: int, end_offset: int) -> PartitionRestore:
        """Start to restore a partition, named as in the backup, that has these offsets there."""
        if not self._partitions:
            for survey in self._surveys.values():
                survey.close()
        restore = self._partitions[topic, index] = PartitionRestore(
            self._outcomes,
            start_offset=start_offset,
            end_offset=end_offset,
            in_flight=self._sending.get(TopicIdPartition(self._topic_ids[topic], index), ()),
            survey=self._surveys.get((topic, index)),
        )
        return restore

    async def import_state(self, expiry_gains_ms: Mapping[str, int] | None = None) -> dict[str, int]:
        """Import settings, offsets, queues, schedules and prepared transactions, and return their counts.

        The topics must still have their `restore.id`. It may be repeated.

        Args:
            expiry_gains_ms: see `Translation`.
        """
        partitions = await self._restored_partitions()
        translation = Translation(self._outcomes, partitions, expiry_gains_ms, self._context.cluster_time_ms())
        await self._import_subscriptions(translation)
        return {
            **await self.settings.run(),
            "offsets": await self._import_offsets(translation),
            "queues": await self._import_queues(translation),
            "schedules": await self._import_schedules(translation) + await self._import_recurring(translation),
            "prepared_transactions": await self._import_prepared() if self.is_whole_cluster else 0,
        }

    async def import_mqtt(self, last_topic_id: bytes) -> dict[str, int]:
        """Import MQTT sessions and retained messages, which are served once the given topic has been opened."""
        if not self._mqtt.names:
            return {}
        counts = await self._mqtt.run(await self._restored_partitions(), last_topic_id, self._standby_source)
        if self._mqtt.expired_count:
            self.warnings.append(
                f"{self._mqtt.expired_count} queued or retained MQTT messages have passed their expiry interval, and "
                "are not delivered; `logcluster consume` can read their records, unless retention has deleted them"
            )
        return counts

    async def import_rights(self) -> dict[str, int]:
        """Import users, ACLs, quotas and blocked certificates. The client may have no permissions afterwards."""
        await self._rights.run()
        self.warnings += [
            f"user {name!r} already exists in this cluster, and keeps its password, access keys and privileges"
            for name in self._rights.kept_users
        ]
        if locked := [name for name in self._rights.locked_key_users if name not in self._rights.kept_users]:
            self.warnings.append(locked_keys_warning(locked, "the backup's cluster"))
        return self._rights.counts

    def _importer(self, topic: str) -> Importer:
        return Importer(self._context, topic, self._standby_source)

    async def _restored_partitions(self) -> dict[TopicIdPartition, RestoredPartition]:
        context, restored = self._context, {}
        await AdminCalls(context).retry(lambda _left_ms: context.metadata.refresh(), timeout_ms=TIMEOUT_MS)
        for (source, index), partition in self._partitions.items():
            name = source if self._topics is None else self._topics[source]
            topic_id = TopicId((await context.metadata.topic(name)).topic_id)
            restored[TopicIdPartition(self._topic_ids[source], index)] = RestoredPartition(
                name, TopicIdPartition(topic_id, index), partition.end_offset, partition.arrived
            )
        return restored

    async def _import_subscriptions(self, translation: Translation) -> None:
        """This is a separate pass, because a coordinator imports subscriptions and offsets in separate requests."""
        if (await Admin(self._context).upgrade_cluster(validate_only=True)).feature_level < FEATURE_LEVEL_MAX:
            return
        importer, codec = self._importer(GROUP_TOPIC), GroupRecordCodec()
        async for record in read_records(self._read_section, sections.OFFSETS, codec):
            if isinstance(record, GroupRecord) and (
                translated := translation.subscription(record, is_whole_cluster=self.is_whole_cluster)
            ):
                await importer.add(record.group, [_pair(codec, translated)])
        await importer.flush()

    async def _import_offsets(self, translation: Translation) -> int:
        importer, codec = self._importer(GROUP_TOPIC), GroupRecordCodec()
        count, group, partitions = 0, "", set[TopicIdPartition]()
        joined: dict[str, set[str]] = {}
        async for record in read_records(self._read_section, sections.OFFSETS, codec):
            if (offset := translation.offset(record)) is not None:
                if offset.group != group:
                    group, partitions = offset.group, set()
                count += offset.partition not in partitions
                partitions.add(offset.partition)
                joined.setdefault(translation.topic_name(offset.partition.topic_id), set()).add(group)
                await importer.add(group, [_pair(codec, offset)])
        await importer.flush()
        self._warn_of_joined(joined, _OFFSETS_JOINED)
        return count

    async def _import_queues(self, translation: Translation) -> int:
        importer, codec = self._importer(QUEUE_TOPIC), QueueRecordCodec()
        count, progress = 0, (b"", b"")
        joined: dict[str, set[str]] = {}
        async for record in read_records(self._read_section, sections.QUEUES, codec):
            translated = translation.queue(record)
            if isinstance(translated, StateRecord):
                count, progress = count + 1, _pair(codec, translated)
                group, topic_id, _ = queue_of(translated.queue)
                joined.setdefault(translation.topic_name(topic_id), set()).add(group)
                await importer.add(translated.queue, [progress])
            elif translated is not None:
                await importer.add(translated.queue, [_pair(codec, translated)], header=progress)
        await importer.flush()
        self._warn_of_joined(joined, _QUEUES_JOINED)
        return count

    def _warn_of_joined(self, joined: Mapping[str, set[str]], text: str) -> None:
        """The groups may be in use for the original topic, and their owners may not expect a second one."""
        for topic in sorted(self._new_names & joined.keys()):
            groups = sorted(joined[topic])
            more = f" and {len(groups) - _GROUPS_SHOWN_MAX} more" if len(groups) > _GROUPS_SHOWN_MAX else ""
            shown = ", ".join(map(repr, groups[:_GROUPS_SHOWN_MAX])) + more
            self.warnings.append(text.format(topic=topic, groups=shown))

    async def _import_schedules(self, translation: Translation) -> int:
        importer, codec, count = self._importer(SCHEDULE_TOPIC), ScheduleRecordCodec(), 0
        async for record in read_records(self._read_section, sections.SCHEDULES, codec):
            if not is_recurring(record.timeline) and (scheduled := translation.schedule(record)) is not None:
                count += 1
                await importer.add(scheduled.timeline, [_pair(codec, scheduled)])
        await importer.flush()
        return count

    async def _import_recurring(self, translation: Translation) -> int:
        """A schedule's definition precedes its flight and its progress."""
        importer, codec, count = self._importer(SCHEDULE_TOPIC), ScheduleRecordCodec(), 0
        new_names = {self._topic_ids[source]: name for source, name in (self._topics or {}).items()}
        new_names = new_names or {topic_id: name for name, topic_id in self._topic_ids.items()}
        existing: dict[str, str] | None = None
        definition = None
        flight: Flight | None = None
        async for record in read_records(self._read_section, sections.SCHEDULES, codec):
            if isinstance(record, DefinitionRecord):
                definition, flight = record.definition, None
            elif isinstance(record, FlightRecord):
                flight = record.flight
            elif isinstance(record, ProgressRecord) and definition is not None and record.progress is not None:
                if (restored := translation.recurring(definition, flight, record.progress)) is None:
                    continue
                if existing is None:
                    existing = {one.name: one.topic for one in await RecurringCalls(self._context).list(None)}
                timeline, name = record.timeline, schedule_name(record.timeline)
                if name in existing and existing[name] != new_names[definition.topic_id]:
                    self.warnings.append(_NAME_IN_USE.format(name))
                    continue
                count += 1
                records = DefinitionRecord(timeline, restored[0]), ProgressRecord(timeline, restored[1])
                await importer.add(timeline, [_pair(codec, one) for one in records])
        await importer.flush()
        return count

    async def _import_prepared(self) -> int:
        """The records of a prepared transaction precede its state."""
        importer, codec, count = self._importer(TRANSACTION_TOPIC), TransactionRecordCodec(), 0
        until_ms, content = self._outcomes.until_ms, []
        async for record in read_records(self._read_section, sections.TRANSACTIONS, codec):
            if isinstance(record, ContentRecord):
                content = [_pair(codec, record)]
            elif isinstance(record, PreparedRecord) and (value := record.value) is not None:
                if until_ms is None or (value.prepared_ms if value.outcome is None else value.changed_ms) <= until_ms:
                    count += value.outcome is None
                    await importer.add(record.transactional_id, [*content, _pair(codec, record)])
                content = []
        await importer.flush()
        return count


def _pair(codec: RecordCodec[Any], record: object) -> Pair:
    key, value = codec.encode(record)
    return key, value or b""
