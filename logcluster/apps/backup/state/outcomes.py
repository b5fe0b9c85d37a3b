"""Decides which transactions a restore shows, and makes each partition agree. Pure.

A transaction is shown if its coordinator had committed it at the cut. With a time limit, it must also have all its
markers below the ends of the partitions. The transactions of one producer are sequential, so each producer has one
first excluded transaction, and all its later ones are excluded too. Memory grows with the number of producers, not with
the number of transactions.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from logcluster.core.replication.transactions import TransactionStates
from logcluster.record.control import ControlRecord, ControlType, build_control_batch, read_marker
from logcluster.record.header import (
    APPEND_TIME_FLAG,
    CODEC_MASK,
    TRANSACTIONAL_FLAG,
    BatchHeader,
    iterate_headers,
    seal,
)

IMPLAUSIBLE_AFTER_MS: Final = 60 * 60 * 1000
"""A timestamp this far beyond the cut is not a time, as for timestamp lookups."""


class Position(NamedTuple):
    """Orders the transactions of one producer. `number` is 0 unless the producer keeps its epoch."""

    producer_epoch: int
    number: int = 0


class Sequenced(NamedTuple):
    """Identifies a batch of dead letters or scheduled records in its partition."""

    producer_id: int
    base_sequence: int


def _position_of(marker: ControlRecord) -> Position:
    return Position(marker.next_epoch - 1, max(marker.number, 0))


class Outcomes:
    """The transactions that a restore shows.

    Args:
        committing: by producer ID, the transaction that was committed at the cut, but perhaps not yet completed.
        until_ms: the time limit. It has no effect if it is not before the cut.
    """

    def __init__(self, committing: Mapping[int, Position], *, cut_time_ms: int, until_ms: int | None = None) -> None:
        self.committing = committing
        self.cut_time_ms = cut_time_ms
        self.until_ms = None if until_ms is None or until_ms >= cut_time_ms else until_ms
        self._first_excluded: dict[int, Position] = {}

    def exclude(self, producer_id: int, position: Position) -> None:
        """Hide a transaction, and all later ones of its producer."""
        self._first_excluded[producer_id] = min(position, self._first_excluded.get(producer_id, position))

    def is_excluded(self, producer_id: int, position: Position) -> bool:
        """Whether the time limit hides a transaction."""
        first = self._first_excluded.get(producer_id)
        return first is not None and position >= first

    def is_committed(self, producer_id: int, producer_epoch: int) -> bool:
        """Whether to show a transaction whose outcome a partition, group or queue had not received at the cut.

        The epoch is enough: a producer's next transaction cannot start until every participant has the outcome.
        """
        position = self.committing.get(producer_id)
        if position is None or position.producer_epoch != producer_epoch:
            return False
        return not self.is_excluded(producer_id, position)

    def is_too_late(self, header: BatchHeader) -> bool:
        """Whether a partition ends before this batch."""
        limit_ms = self.until_ms
        return limit_ms is not None and limit_ms < header.max_timestamp_ms <= self.cut_time_ms + IMPLAUSIBLE_AFTER_MS

    def starts_in_time(self, header: BatchHeader) -> bool:
        """Whether a batch has records, and its first one is not later than the time limit."""
        if self.until_ms is None or header.is_control or not header.record_count:
            return False
        first_ms = header.max_timestamp_ms if header.attributes & APPEND_TIME_FLAG else header.base_timestamp_ms
        return 0 <= first_ms <= self.until_ms


def _track(states: TransactionStates, data: bytes, position: int, header: BatchHeader) -> ControlRecord | None:
    """Follow a transactional batch as a replica does. Returns its marker, if it is one."""
    if not header.is_control:
        states.on_batch(header.producer_id, header.producer_epoch, header.base_offset)
        return None
    marker = read_marker(data[position : position + header.size_bytes], header)
    if marker is not None:
        states.on_marker(marker.producer_id, marker.next_epoch, marker.offset, marker.stable_offset)
        states.forget_committed(marker.offset + 1)
    return marker


class PartitionSurvey:
    """Finds the transactions that the time limit cuts through in one partition. `feed` all its batches, then `close`.

    Attributes:
        compacted_commits: producers with records before the limit whose commit marker compaction has removed.
        first_offsets: where each transaction that ends after the limit starts, according to its marker.
        end_offset: where the first batch beyond the limit starts, once it has been fed.
        loses_earlier_records: the batches that are cut off include a record that is not later than the limit.
    """

    def __init__(self, outcomes: Outcomes) -> None:
        self.compacted_commits: set[int] = set()
        self.first_offsets: dict[int, int] = {}
        self.loses_earlier_records = False
        self._outcomes = outcomes
        self._states = TransactionStates()
        self.end_offset: int | None = None
        self._unresolved: set[int] = set()

    def feed(self, data: bytes) -> None:
        """Take the next whole batches."""
        states = self._states
        for position, header in iterate_headers(data):
            if self.end_offset is None and self._outcomes.is_too_late(header):
                self.end_offset, self._unresolved = header.base_offset, set(states.open)
            if self.end_offset is not None and self._outcomes.starts_in_time(header):
                self.loses_earlier_records = True
            if header.attributes & TRANSACTIONAL_FLAG:
                marker = _track(states, data, position, header)
                if marker is not None and self.end_offset is not None:
                    self._on_late_marker(marker, self.end_offset)

    def _on_late_marker(self, marker: ControlRecord, end_offset: int) -> None:
        if marker.control_type is ControlType.COMMIT:
            self._outcomes.exclude(marker.producer_id, _position_of(marker))
        for producer_id in self._unresolved - self._states.open.keys():
            self._unresolved.remove(producer_id)
            if producer_id == marker.producer_id and 0 <= marker.first_offset < end_offset:
                self.first_offsets[producer_id] = marker.first_offset
            elif marker.stable_offset >= 0:
                self.compacted_commits.add(producer_id)

    def close(self) -> None:
        """A transaction that was still completing at the cut has its marker after the limit."""
        for producer_id, transaction in self._states.open.items():
            if self._outcomes.is_committed(producer_id, transaction.producer_epoch):
                self._outcomes.exclude(producer_id, self._outcomes.committing[producer_id])
        self._states = TransactionStates()


class PartitionRestore:
    """Filters the batches of one partition in order, and then ends its open transactions.

    Args:
        in_flight: the batches that a queue or a timeline was sending to this partition at the cut.
        survey: required with a time limit.

    Attributes:
        is_done: the time limit was reached; later batches are dropped.
        end_offset: where the restored records end, and the markers of `close` start.
        in_flight: as given.
        arrived: those of `in_flight` that are in the restored log.
    """

    def __init__(
        self,
        outcomes: Outcomes,
        *,
        start_offset: int,
        end_offset: int,
        in_flight: Collection[Sequenced] = (),
        survey: PartitionSurvey | None = None,
    ) -> None:
        self.is_done = False
        self.end_offset = end_offset
        self.arrived: set[Sequenced] = set()
        self._start_offset = start_offset
        self._outcomes = outcomes
        self.in_flight = in_flight
        self._survey = survey or PartitionSurvey(outcomes)
        self._states = TransactionStates()

    def filter(self, data: bytes) -> bytes:
        """The batches to append for these whole batches; `data` itself without a time limit."""
        if self.is_done:
            return b""
        outcomes, in_flight = self._outcomes, self.in_flight
        parts: list[bytes] = []
        copied, end = 0, len(data)
        for position, header in iterate_headers(data):
            if outcomes.is_too_late(header):
                self.is_done, self.end_offset, end = True, max(header.base_offset, self._start_offset), position
                break
            if header.attributes & TRANSACTIONAL_FLAG:
                replacement = self._replacement(header, _track(self._states, data, position, header))
                if replacement is not None:
                    parts += (data[copied:position], replacement)
                    copied = position + header.size_bytes
            elif in_flight and (batch := Sequenced(header.producer_id, header.base_sequence)) in in_flight:
                self.arrived.add(batch)
        return b"".join((*parts, data[copied:end])) if parts else data[:end]

    def _replacement(self, header: BatchHeader, marker: ControlRecord | None) -> bytes | None:
        """Excluded transactions lose their records where the epoch identifies them, and their commit markers."""
        if not header.is_control:
            if not self._outcomes.is_excluded(header.producer_id, Position(header.producer_epoch)):
                return None
            return seal(header._replace(attributes=header.attributes & ~CODEC_MASK, record_count=0), b"")
        if marker is None or not self._outcomes.is_excluded(marker.producer_id, _position_of(marker)):
            return None
        return build_control_batch(
            ControlType.ABORT,
            producer_id=marker.producer_id,
            producer_epoch=marker.producer_epoch,
            coordinator_epoch=marker.coordinator_epoch,
            timestamp_ms=marker.timestamp_ms,
            base_offset=header.base_offset,
            leader_epoch=header.leader_epoch,
            first_offset=marker.first_offset,
            stable_offset=marker.stable_offset,
            number=marker.number,
        )

    def close(self, *, log_end_offset: int = 0) -> bytes:
        """One marker for each open transaction, at consecutive offsets from `end_offset`.

        Args:
            log_end_offset: where the markers start instead, in a log that continues beyond the cut. Transactions that
                began there are aborted, even if their producer has committed an earlier one in the same epoch.
        """
        outcomes, survey = self._outcomes, self._survey
        opened = list(self._states.open.items())
        markers = []
        for index, (producer_id, transaction) in enumerate(opened):
            offset = max(self.end_offset, log_end_offset) + index
            is_committed = producer_id in survey.compacted_commits or (
                producer_id not in survey.first_offsets
                and transaction.first_offset < self.end_offset
                and outcomes.is_committed(producer_id, transaction.producer_epoch)
            )
            markers.append(
                build_control_batch(
                    ControlType.COMMIT if is_committed else ControlType.ABORT,
                    producer_id=producer_id,
                    producer_epoch=transaction.producer_epoch + 1,
                    coordinator_epoch=0,
                    timestamp_ms=outcomes.cut_time_ms if outcomes.until_ms is None else outcomes.until_ms,
                    base_offset=offset,
                    leader_epoch=0,
                    first_offset=survey.first_offsets.get(producer_id, transaction.first_offset),
                    stable_offset=opened[index + 1][1].first_offset if index + 1 < len(opened) else offset + 1,
                )
            )
        return b"".join(markers)
