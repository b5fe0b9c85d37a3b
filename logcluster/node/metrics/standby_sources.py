"""The lag of a standby. The leader of its journal reports it, because a dead follower reports nothing."""

from __future__ import annotations

from contextlib import suppress
from typing import Final, NamedTuple

from logcluster.broker.replication.reads import read_batches
from logcluster.broker.replication.replica_manager import ReplicaManager
from logcluster.model.errors import LogClusterError
from logcluster.model.header_names import CUT_TIME_HEADER
from logcluster.model.internal_topics import STANDBY_JOURNAL_TOPIC
from logcluster.model.limits import BATCH_SIZE_BYTES_MAX
from logcluster.node.metrics.exposition import Sink
from logcluster.record.batch import decode_records
from logcluster.record.header import iterate_headers
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor

OFFSETS_READ: Final = 4
"""Each report is a transaction, so the newest one is followed by a marker or two."""


class Report(NamedTuple):
    """When the follower wrote to the journal, and the time of its newest complete cut, if it has one."""

    time_ms: int
    cut_time_ms: int | None


class StandbySource:
    """Reads the follower's newest report in `look`, and reports it in `collect`."""

    def __init__(self, replicas: ReplicaManager, *, disk: DiskExecutor, clock: Clock) -> None:
        self._replicas = replicas
        self._disk = disk
        self._clock = clock
        self._report: Report | None = None

    async def look(self) -> None:
        """Read the end of the journal, if this broker leads it."""
        report = None
        with suppress(LogClusterError):
            replica = self._replicas.partition(STANDBY_JOURNAL_TOPIC, 0).require_leader().replica
            end_offset = replica.high_watermark
            offset = max(replica.start_offset, end_offset - OFFSETS_READ)
            read, _ = await read_batches(
                replica, offset, self._disk, size_bytes_max=BATCH_SIZE_BYTES_MAX, end_offset=end_offset
            )
            report = await self._disk.run(lambda: _newest_report(bytes(read.data)))
        self._report = report

    def collect(self, sink: Sink) -> None:
        """Put the ages of the report and of its cut."""
        report, now_ms = self._report, self._clock.now_ms()
        if report is None:
            return
        sink.put("logcluster_standby_report_age_seconds", max(0, now_ms - report.time_ms) / 1000)
        if report.cut_time_ms is not None:
            sink.put("logcluster_standby_lag_seconds", max(0, now_ms - report.cut_time_ms) / 1000)


def _newest_report(data: bytes) -> Report | None:
    for position, header in reversed(list(iterate_headers(data))):
        if not header.is_control and header.record_count:
            record = decode_records(data[position : position + header.size_bytes])[-1]
            text = dict(record.headers).get(CUT_TIME_HEADER) or b""
            return Report(record.timestamp, int(text) if text.isdigit() and len(text) < 20 else None)
    return None
