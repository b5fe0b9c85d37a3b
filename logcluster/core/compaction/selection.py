"""Selects the records and batches of a log that a compaction pass keeps.

A record is removed when a newer one has its key. Tombstones whose retention has expired are also removed, as are all
records of aborted transactions, which replace nothing. Records of open transactions are not examined. A pass always
keeps:

* a record without a key, which nothing can replace;
* the marker of an aborted transaction, because a replica may have copied its records before they were removed here,
  and must know that they are aborted. A later marker also implies a commit, so of commit markers it is enough to keep
  the last one, and the last one of each producer with its epoch;
* the header of a batch that has lost all its records, if it is still needed. This applies to each producer's last
  batches (a retry must find its sequence number), the first batch of each leader epoch (the history must be correct
  when it is rebuilt or fetched), and the last batch of a segment (segments end where the next one starts,
  KAFKA-17076).
"""

from __future__ import annotations

from collections.abc import Collection

from logcluster.core.compaction.key_map import KeyMap
from logcluster.record.control import ControlRecord, ControlType
from logcluster.record.header import BatchHeader
from logcluster.record.keys import find_tombstones, read_keys


def note_keys(header: BatchHeader, data: bytes, newest: KeyMap, *, is_left_out: bool = False) -> None:
    """Take in a batch of the dirty part; batches come in the order of the log.

    Args:
        is_left_out: its transaction was aborted.

    Raises: as `read_keys`.
    """
    if header.is_control or header.record_count == 0:
        return
    if is_left_out:
        newest.pass_over(header.record_count)
    else:
        newest.put(read_keys(data, header))


class Selection:
    """Decides what is kept of the batches of one log. It is called once for each batch, in log order.

    Args:
        newest: a settled key map of the batches from `dirty_offset` on. It may not cover all of them.
        tombstones_end: tombstones in batches below it have expired. It is at most `dirty_offset`.
        start_offset: the log start offset. Batches below it are deleted.
        needed_batches: the base offsets of the batches whose headers are kept.
    """

    __slots__ = (
        "_dirty_offset",
        "_needed_batches",
        "_newest",
        "_next_number",
        "_start_offset",
        "_tombstones_end",
        "last_marker_offset",
    )

    def __init__(
        self,
        newest: KeyMap,
        *,
        dirty_offset: int,
        tombstones_end: int,
        start_offset: int,
        needed_batches: Collection[int],
    ) -> None:
        self._newest = newest
        self._dirty_offset = dirty_offset
        self._tombstones_end = tombstones_end
        self._start_offset = start_offset
        self._needed_batches = needed_batches
        self._next_number = 0
        self.last_marker_offset = -1
        """Of the last one in the dirty part; set before the first question."""

    def kept_records(self, header: BatchHeader, data: bytes) -> bytes | bytearray:
        """Whether each record of a batch stays, 1 or 0; `data` is read only if its records must be looked up.

        Raises: as `read_keys`.
        """
        count = header.record_count
        is_dirty = header.next_offset > self._dirty_offset
        first = self._next_number
        if is_dirty:
            self._next_number += count
        if header.next_offset <= self._start_offset:
            return bytes(count)
        if not is_dirty:
            return self._kept_clean_records(header, data)
        if first >= self._newest.record_count:  # the key map was full before
            return b"\x01" * count
        return self._newest.are_newest(first, count)

    def _kept_clean_records(self, header: BatchHeader, data: bytes) -> bytes:
        """Whatever has a key of the dirty part is older."""
        newest = self._newest.newest_numbers(read_keys(data, header))
        if header.next_offset > self._tombstones_end:
            return bytes([number < 0 for number in newest])
        tombstones = find_tombstones(data, header)
        return bytes([number < 0 and not gone for number, gone in zip(newest, tombstones, strict=True)])

    def needs_marker(self, header: BatchHeader, marker: ControlRecord | None, *, end_offset: int) -> bool:
        """Whether a control batch stays."""
        return (
            marker is None
            or marker.control_type is ControlType.ABORT
            or header.base_offset >= self.last_marker_offset
            or self.needs_header(header, end_offset=end_offset)
        )

    def needs_header(self, header: BatchHeader, *, end_offset: int) -> bool:
        """Whether a batch stays without records; `end_offset` is the end of its segment."""
        # ablation compaction-keeps-ends: header.base_offset in self._needed_batches
        return header.next_offset == end_offset or header.base_offset in self._needed_batches
