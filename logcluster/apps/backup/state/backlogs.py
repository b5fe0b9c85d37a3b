"""Reads which records the queues of a backup have not finished."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import NamedTuple

from logcluster.apps.backup.state import sections
from logcluster.apps.backup.state.sections import ReadSection, read_records
from logcluster.core.coordinators.queues.records import StateRecord
from logcluster.core.queues.lease_runs import with_leases
from logcluster.core.queues.pages import stored_offsets
from logcluster.model.queues import QueueProgress
from logcluster.wire.queue_records import QueueRecordCodec


class Backlog(NamedTuple):
    """One queue in one partition. The records at `tracked_offsets` are unfinished, whatever `progress` says."""

    queue: str
    changed_ms: int
    progress: QueueProgress
    tracked_offsets: set[int]

    @property
    def first_offset(self) -> int:
        """All earlier records are finished."""
        return min([self.progress.start_offset, *self.tracked_offsets])

    def finished_count(self, start_offset: int, end_offset: int) -> int:
        """How many records in a range are finished, apart from those that overtook others by their priority."""
        first, flags = self.progress.start_offset, self.progress.finished.flags()
        count = max(0, min(first, end_offset) - start_offset)
        count += sum(map(bool, flags[max(0, start_offset - first) : max(0, end_offset - first)]))
        tracked = (offset for offset in self.tracked_offsets if start_offset <= offset < end_offset)
        return count - sum(offset < first or any(flags[offset - first : offset - first + 1]) for offset in tracked)


async def read_backlogs(read_section: ReadSection) -> AsyncIterator[Backlog]:
    """Yield the queues. In the section, the progress of each precedes its histories."""
    backlog: Backlog | None = None
    async for record in read_records(read_section, sections.QUEUES, QueueRecordCodec()):
        if not isinstance(record, StateRecord):
            if backlog is not None and record.queue == backlog.queue and record.value is not None:
                backlog.tracked_offsets.update(stored_offsets(record.value))
        elif record.value is not None and (progress := record.value.progress) is not None:
            if backlog is not None:
                yield backlog
            leased = {one.offset for one in with_leases(progress, ())}
            backlog = Backlog(record.queue, record.value.changed_ms, progress, leased)
    if backlog is not None:
        yield backlog
