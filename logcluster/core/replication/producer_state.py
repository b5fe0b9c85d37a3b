"""The producer state of one replica, which ensures that a retried batch is never appended twice.

For every producer ID, it holds the producer epoch and the last five batches (sequence range, offsets and timestamp).
The leader checks it before an append. Every replica records its appends, so a new leader has the same state. It is
rebuilt by replaying batch headers, starting from a snapshot beside the log that contains all five batches.

Invariants: a producer's batches ascend by offset. A known epoch decreases only through truncation. Memory is bounded by
`producers_max`: the least recently used producer is evicted and counted in `evicted_count`. `ProducerBudget` bounds
the sum over a broker's replicas.

Expiry must not lower a known epoch while a batch may be in flight (KAFKA-9144), so it counts from when this process
last saw the producer, and takes a day by default. That time is monotonic and never leaves the process. A wall clock can
jump, as when NTP corrects one that started in 1970. All producers would then expire at once, and a retry would be
appended twice.

A producer with an open transaction is pinned and never expires. After the marker, its epoch may expire, because only
the coordinator can open a transaction here, and it knows which ones have ended.

The order of checks is in docs/protocol/producer.md. Sources: KIP-98, KIP-360.
"""

from __future__ import annotations

import struct
import sys
import zlib
from collections.abc import Iterable, Iterator
from itertools import pairwise
from typing import Final, NamedTuple

from logcluster.core.replication.transactions import EndedTransaction, OpenTransaction, TransactionStates
from logcluster.model.errors import CorruptLog, InvalidProducerEpoch, OutOfOrderSequenceNumber, UnknownProducerId
from logcluster.model.invariants import InvariantViolation
from logcluster.model.limits import PRODUCER_BATCHES_REMEMBERED, PRODUCER_IDS_PER_PARTITION_MAX, SEQUENCE_MAX
from logcluster.model.probes import probe
from logcluster.record.control import ControlRecord, ControlType

NO_PRODUCER_ID: Final = -1
_SEQUENCE_MODULUS: Final = SEQUENCE_MAX + 1
_SNAPSHOT_MAGIC: Final = b"LCPS"
_SNAPSHOT_VERSION: Final = 1
_SNAPSHOT_VERSION_WITH_TRANSACTIONS: Final = 2
"""Written only if the log has transactions."""
_SNAPSHOT_VERSION_WITH_NUMBERS: Final = 3
"""Written only when producers keep their epoch over several transactions."""
_SNAPSHOT_HEADER: Final = struct.Struct(">4sHIqI")
"""Magic, version, CRC-32 of what follows the CRC, the offset that it covers, number of producers."""
_SNAPSHOT_CRC_START: Final = 10
_SNAPSHOT_ENTRY: Final = struct.Struct(">qhqB")
"""Producer id, epoch, 0 (older versions: a wall-clock time, which is ignored), number of batches."""
_SNAPSHOT_BATCH: Final = struct.Struct(">iiqqq")
_LAST_BATCH: Final = -_SNAPSHOT_BATCH.size
_KEPT_BATCHES: Final = slice((PRODUCER_BATCHES_REMEMBERED - 1) * _LAST_BATCH, None)
_SNAPSHOT_TRANSACTIONS: Final = struct.Struct(">qIII")
"""Offset of the last marker; how many producers with markers, open and ended transactions follow."""
_SNAPSHOT_MARKER: Final = struct.Struct(">qiq")
"""Producer id, coordinator epoch and offset of its last marker."""
_SNAPSHOT_NUMBERED_MARKER: Final = struct.Struct(">qiqq")
"""The fields of `_SNAPSHOT_MARKER`, followed by `ProducerEntry.marker_number`."""
_SNAPSHOT_OPEN: Final = struct.Struct(">qhq")
_SNAPSHOT_ENDED: Final = struct.Struct(">qq")


class ProducerBatch(NamedTuple):
    """One remembered batch; all ends are inclusive, sequences wrap from 2^31-1 to 0."""

    first_sequence: int
    last_sequence: int
    base_offset: int
    last_offset: int
    timestamp_ms: int
    """Largest timestamp in the batch."""


class ProducerEntry:
    """The state of one producer ID."""

    __slots__ = (
        "committed_after", "coordinator_epoch", "fenced", "is_pinned", "last_seen_ms", "marker_number",
        "marker_offset", "producer_epoch", "refused", "user", "window",
    )  # fmt: skip

    def __init__(self, producer_epoch: int, last_seen_ms: int) -> None:
        self.producer_epoch = producer_epoch
        self.last_seen_ms = last_seen_ms
        """Monotonic time of the last append, or of reading it back from the disk."""
        self.window = b""
        """The remembered batches as in a snapshot, which takes a fraction of the memory of tuples."""
        self.user: str | None = None
        """The first user who wrote to this broker with the ID; empty for a node. Not stored."""
        self.fenced: tuple[int, list[ProducerBatch]] | None = None
        """The epoch and the batches that a marker has fenced outside a transaction; None if unknown. Not stored."""
        self.is_pinned = False
        """Neither expiry nor eviction may drop it (an open transaction)."""
        self.coordinator_epoch = -1
        """The coordinator epoch of the newest marker; -1 if there is none."""
        self.marker_offset = -1
        """The offset of the newest marker."""
        self.marker_number = -1
        """Transactions of this producer epoch up to this number have ended here; -1 if none is known to."""
        self.committed_after: int | None = None
        """If the newest marker is known to be a commit, the offset of the marker before it. Not stored."""
        self.refused: tuple[int, int, int] | None = None
        """`last_offset` and `marker_offset` at the last refusal in a transaction, and the next sequence. Not stored."""

    @property
    def batches(self) -> list[ProducerBatch]:
        """A copy of the remembered batches, oldest first."""
        return list(map(ProducerBatch._make, _SNAPSHOT_BATCH.iter_unpack(self.window)))

    @property
    def last_batch(self) -> ProducerBatch:
        """The newest remembered batch, which must exist."""
        return ProducerBatch._make(_SNAPSHOT_BATCH.unpack_from(self.window, _LAST_BATCH))

    @property
    def last_offset(self) -> int:
        """The end of the newest batch, inclusive; -1 if there is none."""
        return _SNAPSHOT_BATCH.unpack_from(self.window, _LAST_BATCH)[3] if self.window else -1

    def is_settled(self, high_watermark: int) -> bool:
        """Whether all that it has written is committed, and it neither has an open transaction nor fences an epoch."""
        return not self.is_pinned and self.fenced is None and max(self.last_offset, self.marker_offset) < high_watermark

    def follows_refused(self, base_sequence: int) -> bool:
        """Whether a batch skips only what was refused in a transaction that has since been aborted."""
        if self.refused is None or self.committed_after is not None:
            return False
        last_offset, marker_offset, next_sequence = self.refused
        return (last_offset, next_sequence) == (self.last_offset, base_sequence) and marker_offset < self.marker_offset

    def may_be_aborted(self, batch: ProducerBatch) -> bool:
        """Whether a batch of the current epoch belongs to a transaction that has ended, and may not have committed."""
        end_offset = self.marker_offset if self.committed_after is None else self.committed_after
        # ablation aborted-batch-is-no-original: False
        return self.marker_number >= 0 and batch.base_offset < end_offset


def advance_sequence(sequence: int, count: int) -> int:
    """The sequence number `count` records after `sequence`."""
    return (sequence + count) % _SEQUENCE_MODULUS


def _find(batches: list[ProducerBatch], base_sequence: int, record_count: int) -> ProducerBatch | None:
    sequences = base_sequence, advance_sequence(base_sequence, record_count - 1)
    return next((batch for batch in reversed(batches) if batch[:2] == sequences), None)


class ProducerStates:
    """Producers of one partition replica, least recently used first, and their transactions."""

    __slots__ = ("_entries", "_producers_max", "evicted_count", "expired_count", "transactions")

    def __init__(self, *, producers_max: int = PRODUCER_IDS_PER_PARTITION_MAX) -> None:
        self._entries: dict[int, ProducerEntry] = {}
        self._producers_max = producers_max
        self.transactions = TransactionStates()
        self.evicted_count = 0
        self.expired_count = 0

    def __len__(self) -> int:
        return len(self._entries)

    @property
    def is_full(self) -> bool:
        """Whether a new producer would evict another one."""
        return len(self._entries) >= self._producers_max

    def next_evicted(self) -> tuple[int, ProducerEntry] | None:
        """The ID and entry of the least recently used producer that has no open transaction."""
        return next((item for item in self._entries.items() if not item[1].is_pinned), None)

    def get(self, producer_id: int) -> ProducerEntry | None:
        """Return the producer's entry, or None if it is unknown."""
        return self._entries.get(producer_id)

    def entries(self) -> Iterable[tuple[int, ProducerEntry]]:
        """The producer IDs and their entries, least recently used first."""
        return self._entries.items()

    def can_miss_gap(self, producer_id: int) -> bool:
        """Whether a producer's sequence is unknown or may be reused, so that a missing batch can go unnoticed."""
        entry = self._entries.get(producer_id)
        # ablation kafka-first-gap-is-refused: first if entry is None: return False
        if entry is None or not entry.window:
            return True
        return entry.marker_number >= 0 and entry.may_be_aborted(entry.last_batch)

    def check_append(
        self, producer_id: int, producer_epoch: int, base_sequence: int, record_count: int
    ) -> ProducerBatch | None:
        """Check the epoch and sequence of a client's batch, in the order of docs/protocol/producer.md.

        Returns:
            The original if the batch is a duplicate, or None if it may be appended.

        Raises:
            InvalidProducerEpoch: a newer instance of the producer has written.
            OutOfOrderSequenceNumber: a batch is missing before it, or it is older than the window of five.
            UnknownProducerId: an aborted transaction may have used its sequence.
        """
        entry = self._entries.get(producer_id)
        if entry is None:
            if base_sequence:
                # ablation unknown-producer-goes-on: first raise OutOfOrderSequenceNumber
                probe("producer.unknown_in_mid_sequence")
            return None  # the state may have expired, or been deleted with the data
        known_epoch = entry.producer_epoch
        window = entry.window
        if producer_epoch == known_epoch:
            expected = (_SNAPSHOT_BATCH.unpack_from(window, _LAST_BATCH)[1] + 1) % _SEQUENCE_MODULUS if window else 0
            if base_sequence == expected or (not window and entry.marker_number >= 0):
                # The common case. No remembered batch starts here: five batches cannot span 2^31 sequences.
                # A producer that keeps its epoch may have written here so long ago that only its last marker is known.
                return None
            batches = entry.batches
            batch = _find(batches, base_sequence, record_count)
            is_used = bool(batches) and advance_sequence(expected, -base_sequence) <= SEQUENCE_MAX // 2
            # ablation any-reused-sequence-fails: batch and entry.may_be_aborted(batch or batches[-1])
            if is_used and entry.may_be_aborted(batch or batches[-1]):
                # librdkafka reuses the sequences of records that it considers unsent. This error bumps its epoch.
                raise UnknownProducerId("the sequence belongs to an earlier transaction", producer_id=producer_id)
            if batch is not None:
                # ablation duplicate-window: None
                return batch
            if not is_used and entry.follows_refused(base_sequence):
                return None  # librdkafka neither reuses those sequences nor begins a new epoch
            probe("producer.out_of_order_refused")
            # ablation sequence-check: return None
            raise OutOfOrderSequenceNumber(
                producer_id=producer_id, base_sequence=base_sequence, expected_sequence=expected
            )
        if producer_epoch < known_epoch:
            # ablation producer-epoch-check: return None
            error = InvalidProducerEpoch(
                producer_id=producer_id, producer_epoch=producer_epoch, current_producer_epoch=known_epoch
            )
            # An MQTT listener continues in a later epoch, so it must learn whether its last batch was stored.
            if entry.fenced is not None and producer_epoch >= entry.fenced[0]:
                fenced = entry.fenced[1] if producer_epoch == entry.fenced[0] else []
                if (stored := _find(fenced, base_sequence, record_count)) is not None:
                    # ablation mqtt-fenced-batch-recognized: skip
                    return stored
                error.facts["is_unstored"] = "true"
            probe("producer.epoch_fenced")
            raise error
        if base_sequence != 0:
            probe("producer.new_epoch_refused_in_mid_sequence")
            raise OutOfOrderSequenceNumber(
                "a new producer epoch must start at sequence 0", producer_id=producer_id, base_sequence=base_sequence
            )
        return None

    def record(
        self,
        producer_id: int,
        producer_epoch: int,
        base_sequence: int,
        base_offset: int,
        last_offset: int,
        timestamp_ms: int,
        now_ms: int,
    ) -> None:
        """Record a batch that is already in the log, without any check.

        Args:
            base_sequence: negative for a marker, which only counts as activity.
            now_ms: the monotonic time. Expiry counts from it, not from the client's timestamps.
        """
        entries = self._entries
        entry = entries.pop(producer_id, None)
        if entry is None:
            entry = ProducerEntry(producer_epoch, now_ms)
            if base_sequence < 0:
                entry.fenced = -1, []
            if len(entries) >= self._producers_max:
                self._evict()
        elif producer_epoch != entry.producer_epoch:
            probe("producer.new_epoch_accepted")
            if base_sequence >= 0 or entry.is_pinned or entry.marker_number >= 0:
                entry.fenced = None
            elif entry.window:
                entry.fenced = entry.producer_epoch, entry.batches
            entry.producer_epoch = producer_epoch
            entry.window = b""
            entry.marker_number = -1
        entries[producer_id] = entry
        entry.last_seen_ms = now_ms
        if base_sequence < 0:
            return
        last_sequence = base_sequence + last_offset - base_offset
        if last_sequence > SEQUENCE_MAX:
            probe("producer.sequence_wrapped")
            last_sequence -= _SEQUENCE_MODULUS
        batch = _SNAPSHOT_BATCH.pack(base_sequence, last_sequence, base_offset, last_offset, timestamp_ms)
        entry.window = entry.window[_KEPT_BATCHES] + batch

    def record_transactional(self, producer_id: int, base_offset: int, marker: ControlRecord | None = None) -> None:
        """Call after `record` if the batch belongs to a transaction.

        Args:
            marker: its control record, if it is a marker.
        """
        entry = self._entries[producer_id]
        transactions = self.transactions
        if marker is None:
            transactions.on_batch(producer_id, entry.producer_epoch, base_offset)
            entry.is_pinned = True
            return
        for over_id in transactions.on_marker(producer_id, marker.next_epoch, base_offset, marker.stable_offset):
            self._entries[over_id].is_pinned = False
        entry.coordinator_epoch = max(entry.coordinator_epoch, marker.coordinator_epoch)
        entry.marker_number = max(entry.marker_number, marker.number)
        entry.committed_after = entry.marker_offset if marker.control_type is ControlType.COMMIT else None
        entry.marker_offset = base_offset

    def note_refused(self, producer_id: int, producer_epoch: int, base_sequence: int, record_count: int) -> None:
        """The leader has refused a batch of a transaction."""
        entry = self._entries.get(producer_id)
        if entry is not None and entry.producer_epoch == producer_epoch:
            entry.refused = entry.last_offset, entry.marker_offset, advance_sequence(base_sequence, record_count)

    def note_ended(self, producer_id: int, number: int) -> None:
        """Transactions of the producer's epoch up to this number are known to have ended here."""
        entry = self._entries[producer_id]
        entry.marker_number = max(entry.marker_number, number)

    def set_user(self, producer_id: int, user: str) -> None:
        """Set the user of a known producer, unless it has one."""
        entry = self._entries.get(producer_id)
        if entry is not None and entry.user is None:
            entry.user = sys.intern(user)

    def _evict(self) -> None:
        if (evicted := self.next_evicted()) is not None:
            probe("producer.state.evicted")
            del self._entries[evicted[0]]
            self.evicted_count += 1

    def expire(self, now_ms: int, *, expiration_ms: int) -> int:
        """Remove the producers that have been idle for `expiration_ms`, and return their number."""
        limit_ms = now_ms - expiration_ms
        due = [
            producer_id
            for producer_id, entry in self._entries.items()
            if entry.last_seen_ms < limit_ms and not entry.is_pinned
        ]
        self.forget(due)
        return len(due)

    def forget(self, producer_ids: list[int]) -> None:
        """Remove expired producers."""
        for producer_id in producer_ids:
            probe("producer.state.expired")
            del self._entries[producer_id]
        self.expired_count += len(producer_ids)
        if len(producer_ids) > len(self._entries):
            self._entries = dict(self._entries)  # a dict does not shrink by itself

    def newest_offset(self) -> int:
        """The last offset of the newest remembered batch or marker; -1 if there is none.

        A truncation that drops it must read the state from snapshot and log again: older batches have left the window.
        """
        return max([self.transactions.last_marker_offset, *(entry.last_offset for entry in self._entries.values())])

    def remembered_offsets(self) -> list[int]:
        """Base offsets of what compaction keeps: headers of all remembered batches, and each producer's last marker."""
        offsets = [batch.base_offset for entry in self._entries.values() for batch in entry.batches]
        return offsets + [entry.marker_offset for entry in self._entries.values() if entry.marker_offset >= 0]

    def below(self, offset: int) -> ProducerStates:
        """The state that a log which starts at `offset` cannot rebuild from its own batches.

        No transaction is open in it, because records are deleted only below the last stable offset.
        """
        earlier = ProducerStates(producers_max=self._producers_max)
        for producer_id, entry in self._entries.items():
            batches = [batch for batch in entry.batches if batch.last_offset < offset]
            has_marker = 0 <= entry.marker_offset < offset
            if not batches and (entry.window or not has_marker):
                continue
            kept = earlier._entries[producer_id] = ProducerEntry(entry.producer_epoch, entry.last_seen_ms)
            kept.window = entry.window[: len(batches) * _SNAPSHOT_BATCH.size]
            if has_marker:
                kept.coordinator_epoch = entry.coordinator_epoch
                kept.marker_offset, kept.marker_number = entry.marker_offset, entry.marker_number
                transactions = earlier.transactions
                transactions.last_marker_offset = max(transactions.last_marker_offset, entry.marker_offset)
        return earlier

    def clear(self) -> None:
        """Remove all producers and transactions."""
        self._entries.clear()
        self.transactions = TransactionStates()

    def adopt(self, other: ProducerStates) -> None:
        """Replace everything by the state of `other`, which must not be used again."""
        self._entries, self.transactions = other._entries, other.transactions
        self.evicted_count += other.evicted_count

    # -- snapshot ------------------------------------------------------------------------------------------------

    def encode_snapshot(self, offset: int) -> bytes:
        """Encode the state with a checksum. `offset` is the log end offset."""
        parts = [struct.pack(">qI", offset, len(self._entries))]
        for producer_id, entry in self._entries.items():
            batch_count = len(entry.window) // _SNAPSHOT_BATCH.size
            parts += _SNAPSHOT_ENTRY.pack(producer_id, entry.producer_epoch, 0, batch_count), entry.window
        version = _SNAPSHOT_VERSION
        if self.transactions.last_marker_offset >= 0 or self.transactions.open:
            version = _SNAPSHOT_VERSION_WITH_TRANSACTIONS
            has_numbers = any(entry.marker_number >= 0 for entry in self._entries.values())
            if has_numbers:
                version = _SNAPSHOT_VERSION_WITH_NUMBERS
            parts.extend(self._encode_transactions(has_numbers=has_numbers))
        body = b"".join(parts)
        return struct.pack(">4sHI", _SNAPSHOT_MAGIC, version, zlib.crc32(body)) + body

    def _encode_transactions(self, *, has_numbers: bool) -> Iterator[bytes]:
        transactions = self.transactions
        marked = [
            (producer_id, entry.coordinator_epoch, entry.marker_offset, entry.marker_number)
            for producer_id, entry in self._entries.items()
            if entry.marker_offset >= 0 or entry.marker_number >= 0
        ]
        ended = transactions.ended
        yield _SNAPSHOT_TRANSACTIONS.pack(
            transactions.last_marker_offset, len(marked), len(transactions.open), len(ended)
        )
        for marker in marked:
            yield _SNAPSHOT_NUMBERED_MARKER.pack(*marker) if has_numbers else _SNAPSHOT_MARKER.pack(*marker[:3])
        for producer_id, transaction in transactions.open.items():
            yield _SNAPSHOT_OPEN.pack(producer_id, *transaction)
        for end in ended:
            yield _SNAPSHOT_ENDED.pack(*end)

    def load_snapshot(self, data: bytes, *, now_ms: int) -> int:
        """Replace the state by a snapshot, and return the offset that it covers.

        All its producers count as active at `now_ms`, a monotonic time.

        Raises:
            CorruptLog: it is damaged, or has a later version. Nothing was changed; replay the log instead.
        """
        if len(data) < _SNAPSHOT_HEADER.size:
            raise CorruptLog("the producer snapshot is truncated", size_bytes=len(data))
        magic, version, crc, offset, count = _SNAPSHOT_HEADER.unpack_from(data)
        if (
            magic != _SNAPSHOT_MAGIC
            or not _SNAPSHOT_VERSION <= version <= _SNAPSHOT_VERSION_WITH_NUMBERS
            or zlib.crc32(data[_SNAPSHOT_CRC_START:]) != crc
        ):
            raise CorruptLog("the producer snapshot is corrupt", size_bytes=len(data))
        entries: dict[int, ProducerEntry] = {}
        position = _SNAPSHOT_HEADER.size
        for _ in range(count):
            producer_id, producer_epoch, _, batch_count = _SNAPSHOT_ENTRY.unpack_from(data, position)
            position += _SNAPSHOT_ENTRY.size
            entry = ProducerEntry(producer_epoch, now_ms)
            entry.window = bytes(data[position : position + batch_count * _SNAPSHOT_BATCH.size])
            position += len(entry.window)
            entries[producer_id] = entry
        self.transactions = TransactionStates()
        if version >= _SNAPSHOT_VERSION_WITH_TRANSACTIONS:
            has_numbers = version >= _SNAPSHOT_VERSION_WITH_NUMBERS
            self.transactions = _decode_transactions(data, position, entries, has_numbers=has_numbers)
        self._entries = entries
        return int(offset)

    # -- self-check ----------------------------------------------------------------------------------------------

    def check(self) -> None:
        """Check bounds and order.

        Raises:
            InvariantViolation: a window is too long, its batches are not ascending, or an open transaction has lost its
                producer.
        """
        for producer_id in self.transactions.open:
            if producer_id not in self._entries or not self._entries[producer_id].is_pinned:
                raise InvariantViolation("a producer with an open transaction must be pinned", producer_id=producer_id)
        if len(self._entries) > self._producers_max and not any(entry.is_pinned for entry in self._entries.values()):
            raise InvariantViolation(
                "the number of producers must not exceed the limit", producer_count=len(self._entries)
            )
        for producer_id, entry in self._entries.items():
            if len(entry.batches) > PRODUCER_BATCHES_REMEMBERED:
                raise InvariantViolation("at most five batches per producer may be remembered", producer_id=producer_id)
            for before, after in pairwise(entry.batches):
                if after.base_offset <= before.last_offset:
                    raise InvariantViolation(
                        "a producer's batches must be in ascending order",
                        producer_id=producer_id,
                        before=before,
                        after=after,
                    )

    def describe(self) -> str:
        """Return one line for the simulator's transcripts."""
        return f"producers={_describe_entries(self._entries.items())} evicted={self.evicted_count}"


def _decode_transactions(
    data: bytes, position: int, entries: dict[int, ProducerEntry], *, has_numbers: bool
) -> TransactionStates:
    last_marker_offset, *counts = _SNAPSHOT_TRANSACTIONS.unpack_from(data, position)
    position += _SNAPSHOT_TRANSACTIONS.size
    parts = []
    marker_form = _SNAPSHOT_NUMBERED_MARKER if has_numbers else _SNAPSHOT_MARKER
    for count, form in zip(counts, (marker_form, _SNAPSHOT_OPEN, _SNAPSHOT_ENDED), strict=True):
        end = position + count * form.size
        parts.append(list(form.iter_unpack(data[position:end])))
        position = end
    marked, opened, ended = parts
    for producer_id, coordinator_epoch, marker_offset, *number in marked:
        entries[producer_id].coordinator_epoch = coordinator_epoch
        entries[producer_id].marker_offset = marker_offset
        entries[producer_id].marker_number = number[0] if number else -1
    for producer_id, *_ in opened:
        entries[producer_id].is_pinned = True
    return TransactionStates(
        [(producer_id, OpenTransaction(*transaction)) for producer_id, *transaction in opened],
        [EndedTransaction(*transaction) for transaction in ended],
        last_marker_offset,
    )


def _describe_entries(entries: Iterable[tuple[int, ProducerEntry]]) -> str:
    shown = [
        f"{producer_id}/{entry.producer_epoch}:{entry.batches[-1].last_sequence if entry.batches else '-'}"
        for producer_id, entry in entries
    ]
    return "[" + " ".join(shown[:8]) + (" …" if len(shown) > 8 else "") + "]"
