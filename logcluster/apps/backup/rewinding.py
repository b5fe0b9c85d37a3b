"""Turns a backup's state back to a time limit, as far as the backups allow, and reports the rest.

No backup has the state at the limit. The newest one from before it, the baseline, shows what had certainly been
processed by then. Whatever lies between the two is delivered again.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from logcluster.apps.backup.archive import Archive
from logcluster.apps.backup.expiry import listed
from logcluster.apps.backup.late_records import LateRecords
from logcluster.apps.backup.manifest import Manifest
from logcluster.apps.backup.state import sections
from logcluster.apps.backup.state.backlogs import read_backlogs
from logcluster.apps.backup.state.sections import encode_pairs, read_records
from logcluster.apps.backup.targets import Target
from logcluster.core.coordinators.groups.records import GroupRecord, OffsetRecord
from logcluster.core.coordinators.machine import RecordCodec
from logcluster.core.coordinators.queues.queue_state import queue_of
from logcluster.core.coordinators.queues.records import StateRecord
from logcluster.core.coordinators.schedules.records import ScheduledRecord, is_recurring, partition_of_timeline, time_of
from logcluster.core.coordinators.transactions.records import OpenRecord, PreparedRecord
from logcluster.core.metadata.topic_config import QUEUE_GROUP_KEY
from logcluster.model.queues import QueueProgress
from logcluster.wire.group_records import GroupRecordCodec
from logcluster.wire.queue_records import QueueRecordCodec
from logcluster.wire.schedule_records import ScheduleRecordCodec
from logcluster.wire.transaction_records import TransactionRecordCodec

_CODECS: Mapping[str, RecordCodec[Any]] = {
    sections.OFFSETS: GroupRecordCodec(),
    sections.QUEUES: QueueRecordCodec(),
    sections.SCHEDULES: ScheduleRecordCodec(),
    sections.TRANSACTIONS: TransactionRecordCodec(),
}


class Rewind:
    """The state of a backup that was taken after the time limit. `section` returns it unchanged until `plan` is called.

    Args:
        all_groups: otherwise, only the queues that delete their finished records are turned back.
    """

    def __init__(
        self, archive: Archive, manifest: Manifest, baseline: Manifest | None, until_ms: int, *, all_groups: bool
    ) -> None:
        self._archive, self._manifest, self._baseline = archive, manifest, baseline
        self._until_ms, self._all_groups = until_ms, all_groups
        self._targets: dict[bytes, Target] = {}
        self._progress: dict[str, QueueProgress] = {}
        """Of the queues that are turned back."""
        self._undecided: set[str] = set()
        """The prepared transactions that come from the baseline."""

    async def plan(
        self, targets: Sequence[Target], late: Mapping[tuple[str, int], LateRecords], names: Mapping[str, str] | None
    ) -> list[str]:
        """Decide what is turned back, and return the warnings. `names` is None for the whole cluster."""
        self._targets = {one.source.topic_id: one for one in targets if self._all_groups or not one.is_renamed}
        rewound, ahead = await self._plan_groups(late)
        delayed_count = 0
        async for _ in self._delivered():
            delayed_count += 1
        baseline_id = self._baseline and self._baseline.facts.backup_id
        since = f" since backup {baseline_id}" if baseline_id else ""
        counted = [(f"{name}-{index}", records) for (name, index), records in sorted(late.items())]
        copy = "restore a copy with `--topic NAME=NEW_NAME` and without `--until`"
        reports = {
            f"these groups get the restored records again that they have processed{since}: {{}}": sorted(rewound),
            "these groups have moved on since the requested time, and do not get the records again that they "
            "processed after it: {}; reset them, or restore with `--rewind`": sorted(ahead),
            "dead letters from after the requested time are restored, because their messages may be older: {}": [
                f"{name} ({records.letter_count})" for name, records in counted if records.letter_count
            ],
            f"records that were written, delivered or dead-lettered after the requested time are left out: {{}}; this "
            f"includes any that were sent with a delay{since} and before that time; to read them, {copy}": [
                f"{name} ({records.other_count})" for name, records in counted if records.other_count
            ],
            "records that may have been needed at the requested time were deleted before the backup: {}"
            + (f"; `--backup {baseline_id}` has those that existed when it was taken" if baseline_id else ""): sorted(
                self._deleted(targets, late, names)
            ),
            "transactions that were prepared before the requested time and committed after it are missing: {}; "
            f"to read their records, {copy}": await self._plan_prepared() if names is None else [],
        }
        warnings = [text.format(listed(items)) for text, items in reports.items() if items]
        if delayed_count or self._undecided:
            warnings.append(
                f"{delayed_count} delayed records and {len(self._undecided)} prepared transactions are pending again "
                f"as in backup {baseline_id}, although some may have been cancelled or decided before the time limit"
            )
        return warnings

    async def _plan_groups(self, late: Mapping[tuple[str, int], LateRecords]) -> tuple[set[str], set[str]]:
        """Return the quoted names of the groups that are turned back, and of those that stay ahead of the limit."""
        rewound, ahead, floors = set[str](), set[str](), dict[str, int]()
        if self._baseline is not None:
            earlier = read_backlogs(partial(self._archive.section, self._baseline))
            floors = {backlog.queue: backlog.first_offset async for backlog in earlier}
        async for backlog in read_backlogs(partial(self._archive.section, self._manifest)):
            (group, topic_id, index), progress = queue_of(backlog.queue), backlog.progress
            if (target := self._targets.get(topic_id)) is None or backlog.changed_ms <= self._until_ms:
                continue
            stored = target.source.partitions[index]
            end_offset = (late.get((target.name, index)) or stored).end_offset
            floor = max(stored.start_offset, floors.get(backlog.queue, 0))
            if not backlog.finished_count(floor, end_offset) and progress.taken_ahead is None:
                continue
            if self._all_groups or group == _deleting_group(target):
                rewound.add(repr(group))
                self._progress[backlog.queue] = QueueProgress(
                    start_offset=max(stored.start_offset, min(floor, backlog.first_offset)),
                    first_partition_count=progress.first_partition_count,
                    reserved_offset=max(progress.reserved_offset, progress.start_offset),
                    is_ordered=progress.is_ordered,
                    author=progress.author,
                )
            else:
                ahead.add(repr(group))
        async for record in self._read(self._manifest, sections.OFFSETS):
            if isinstance(record, GroupRecord) or record.partition.topic_id not in self._targets:
                continue
            if self._all_groups:
                rewound.add(repr(record.group))
            elif not isinstance(record, OffsetRecord) or (
                record.value and record.value.commit_time_ms > self._until_ms
            ):
                ahead.add(repr(record.group))
        return rewound, ahead

    async def _plan_prepared(self) -> list[str]:
        """Return the tokens of the transactions whose records neither backup can restore."""
        missing = []
        async for record in self._read(self._baseline, sections.TRANSACTIONS):
            if isinstance(record, PreparedRecord) and record.value is not None and record.value.outcome is None:
                self._undecided.add(record.transactional_id)
        async for record in self._read(self._manifest, sections.TRANSACTIONS):
            if isinstance(record, PreparedRecord) and (value := record.value) is not None:
                if value.outcome is None or value.changed_ms <= self._until_ms:
                    self._undecided.discard(record.transactional_id)
                elif value.outcome == "commit" and value.prepared_ms <= self._until_ms:
                    missing.append(record.transactional_id)
        return sorted(set(missing) - self._undecided)

    def _deleted(
        self, targets: Sequence[Target], late: Mapping[tuple[str, int], LateRecords], names: Mapping[str, str] | None
    ) -> Iterator[str]:
        """Name what was deleted since the baseline, unless older records remain and retention explains it."""
        earlier = {topic.topic_id: topic for topic in self._baseline.topics} if self._baseline else {}
        for topic_id in earlier.keys() - {topic.topic_id for topic in self._manifest.topics}:
            if names is None or earlier[topic_id].name in names:
                yield f"{earlier[topic_id].name} (the topic)"
        for target in targets:
            before = earlier[target.source.topic_id].partitions if target.source.topic_id in earlier else ()
            for index, stored in enumerate(target.source.partitions):
                first_offset = before[index].start_offset if index < len(before) else 0
                is_empty = (late.get((target.name, index)) or stored).end_offset <= stored.start_offset
                if first_offset < stored.start_offset and (is_empty or _deleting_group(target)):
                    yield f"{target.name}-{index} (offsets {first_offset} to {stored.start_offset - 1})"

    async def section(self, name: str) -> AsyncIterator[bytes]:
        """Yield the bytes of a section, as planned."""
        readers = {
            sections.OFFSETS: self._offsets,
            sections.QUEUES: self._queues,
            sections.SCHEDULES: self._schedules,
            sections.TRANSACTIONS: self._transactions,
        }
        if name in readers and self._targets:
            async for record in readers[name]():
                key, value = _CODECS[name].encode(record)
                yield encode_pairs([(key, value or b"")])
        else:
            async for data in self._archive.section(self._manifest, name):
                yield data

    async def _read(self, manifest: Manifest | None, name: str) -> AsyncIterator[Any]:
        if manifest is not None:
            async for record in read_records(partial(self._archive.section, manifest), name, _CODECS[name]):
                yield record

    async def _offsets(self) -> AsyncIterator[Any]:
        """The time of a commit does not count, because the limit may have cut off its transaction."""
        floors = {
            (record.group, record.partition): record.value.offset
            async for record in self._read(self._baseline if self._all_groups else None, sections.OFFSETS)
            if isinstance(record, OffsetRecord) and record.value is not None
        }
        seen = set()
        async for record in self._read(self._manifest, sections.OFFSETS):
            target = None if isinstance(record, GroupRecord) else self._targets.get(record.partition.topic_id)
            if not self._all_groups or target is None:
                yield record
            elif (key := (record.group, record.partition)) not in seen:
                seen.add(key)
                value: Any = record.value if isinstance(record, OffsetRecord) else record.value.offset
                floor = max(floors.get(key, 0), target.source.partitions[record.partition.partition].start_offset)
                value = replace(value, offset=min(value.offset, floor))
                yield OffsetRecord(group=record.group, partition=record.partition, value=value)

    async def _queues(self) -> AsyncIterator[Any]:
        async for record in self._read(self._manifest, sections.QUEUES):
            if record.queue not in self._progress:
                yield record
            elif isinstance(record, StateRecord) and record.value is not None:
                yield record._replace(value=record.value._replace(progress=self._progress[record.queue]))

    async def _schedules(self) -> AsyncIterator[Any]:
        for records in (self._delivered(), self._read(self._manifest, sections.SCHEDULES)):
            async for record in records:
                yield record

    async def _delivered(self) -> AsyncIterator[Any]:
        """Yield the delayed records of the baseline that became due between the limit and the backup."""

        def is_due(record: object) -> bool:
            return (
                isinstance(record, ScheduledRecord)
                and not is_recurring(record.timeline)
                and self._until_ms < time_of(record.key) <= self._manifest.facts.time_ms
                and partition_of_timeline(record.timeline).topic_id in self._targets
            )

        pending = {record[:2] async for record in self._read(self._manifest, sections.SCHEDULES) if is_due(record)}
        async for record in self._read(self._baseline, sections.SCHEDULES):
            if is_due(record) and record[:2] not in pending:
                yield record

    async def _transactions(self) -> AsyncIterator[Any]:
        async for record in self._read(self._baseline, sections.TRANSACTIONS):
            if not isinstance(record, OpenRecord) and record.transactional_id in self._undecided:
                yield record
        async for record in self._read(self._manifest, sections.TRANSACTIONS):
            yield record


def _deleting_group(target: Target) -> str | None:
    """The group whose finished records the topic deletes. The group of a named queue always counts."""
    config = target.source.config
    deletes = target.is_named_queue or config.get("queue.delete.finished", "").lower() == "true"
    return config.get(QUEUE_GROUP_KEY) if deletes else None
