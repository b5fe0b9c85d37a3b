"""Creates the directory and the first segment of a new log on a thread, ahead of the first append.

A journaling filesystem blocks file creation while it commits. With thousands of new logs, that would stall the event
loop. The log does not know the segment until its owner takes it. A crash leaves an empty log, as it does during an
ordinary first append.
"""

from __future__ import annotations

import threading
from collections.abc import Callable

from logcluster.model.probes import probe
from logcluster.storage.segment import Segment


class FirstSegment:
    """A first segment that is created in advance. Any thread may call `make`. The log's owner calls `take`, which waits
    for a `make` in progress.

    Args:
        create: creates the directory and the file.
    """

    __slots__ = ("_create", "_is_taken", "_lock", "_reserved_bytes", "_segment")

    def __init__(self, create: Callable[[], Segment], *, reserved_bytes: int) -> None:
        self._create = create
        self._reserved_bytes = reserved_bytes
        self._segment: Segment | None = None
        self._is_taken = False
        self._lock = threading.Lock()

    @property
    def is_made(self) -> bool:
        return self._segment is not None

    def make(self) -> None:
        """Make it, unless the owner was quicker. Blocks on the disk.

        A disk that fails, or is full, says so again when the owner makes the segment itself.
        """
        with self._lock:
            if self._is_taken or self._segment is not None:
                return
            try:
                self._segment = self._create()
                if self._reserved_bytes:
                    self._segment.reserve_to(self._reserved_bytes)
            except OSError:
                probe("storage.first_segment.failed")

    def take(self) -> Segment | None:
        """The segment, if it was made; nothing is made from now on."""
        with self._lock:
            self._is_taken = True
            segment, self._segment = self._segment, None
            return segment
