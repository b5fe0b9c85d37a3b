"""Adjusts a queue's state after an unclean election has truncated the log below it.

New records reuse the offsets of the lost ones, so no state of the lost records may apply to them.
"""

from __future__ import annotations

from dataclasses import replace

from logcluster.broker.replication.leadership import Leadership
from logcluster.core.queues.lease_runs import runs_below
from logcluster.model.errors import LogClusterError
from logcluster.model.finished_offsets import FinishedOffsets
from logcluster.model.queues import StoredQueue


class ServedGroups:
    """The groups whose queues this leader has loaded. It is a `StateMachine`, so it ends with the leadership."""

    def __init__(self) -> None:
        self.names: dict[str, None] = {}
        self.restored_end_offset = 0

    def on_high_watermark(self, high_watermark: int) -> None:
        """Nothing changes."""

    def end(self, error: LogClusterError) -> None:
        """Nobody waits."""


def known_end_offset(leadership: Leadership, group: str) -> int:
    """Behind the last record that whoever wrote a group's state can have known; asked once for each time it is loaded.

    Leaders before this one knew only what was in the log when this leadership began.
    """
    served = _served(leadership)
    if group in served.names:
        return leadership.replica.log.log_end_offset
    served.names[group] = None
    return max(leadership.state.epoch_start_offset, served.restored_end_offset)


def note_restored(leadership: Leadership) -> None:
    """The log ends with restored records. The restored state knows them, although they were appended in this epoch."""
    _served(leadership).restored_end_offset = leadership.replica.log.log_end_offset


def _served(leadership: Leadership) -> ServedGroups:
    served = next((machine for machine in leadership.machines if isinstance(machine, ServedGroups)), None)
    if served is None:
        served = ServedGroups()
        leadership.machines.append(served)
    return served


def cut_to(stored: StoredQueue, end_offset: int) -> tuple[StoredQueue, tuple[int, ...]]:
    """The state of what is below `end_offset`, and the offsets whose history is to be removed."""
    progress = stored.progress
    if progress is None:
        return stored, ()
    if progress.reserved_offset > end_offset:
        progress = replace(progress, reserved_offset=end_offset)
        stored = replace(stored, progress=progress)
    # The queue itself removes the parked records that the progress has not passed.
    gone = tuple([record.offset for record in stored.records if record.offset >= end_offset and not record.page])
    flags = progress.finished.flags()
    kept_count = max(0, end_offset - progress.start_offset)
    taken_ahead = progress.taken_ahead and progress.taken_ahead.below(end_offset)
    is_within = len(flags) <= kept_count and progress.start_offset <= end_offset
    leases = runs_below(progress.leases, end_offset)
    if not gone and is_within and taken_ahead == progress.taken_ahead and leases == progress.leases:
        return stored, ()
    letters = progress.dead_letters
    progress = replace(
        progress,
        start_offset=min(progress.start_offset, end_offset),
        finished=FinishedOffsets.of_flags(flags[:kept_count]),
        taken_ahead=taken_ahead,
        leases=leases,
        lease_key=b"",  # the receipts of lost records must not delete new ones
        rejected_offsets=tuple([offset for offset in progress.rejected_offsets if offset < end_offset]),
        # Without the records that are gone it would be another batch; what is left of it is copied anew.
        dead_letters=None if letters is None or any(offset >= end_offset for offset in letters.offsets) else letters,
    )
    records = tuple([record for record in stored.records if record.offset < end_offset or record.page])
    return replace(stored, progress=progress, records=records), gone
