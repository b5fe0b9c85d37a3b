"""The pace at which a move copies a partition to an adding replica: throttles, chunk sizes and windows.

A throttle limits all moves with the same rate together, once for what a broker sends and once for what it receives.
The window limits the bytes that one leader has sent to one follower without a report. The follower applies its own
throttle by delaying reports. The window is smaller than a stream's credit, so in-sync replicas always have credit.

Related modules: `broker.replication.copier` sends the copies, and `broker.replication.following` receives them.
"""

from __future__ import annotations

from typing import Final

from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.core.rights.quotas import Meter
from logcluster.model.limits import MIB

CHUNK_SIZE_BYTES_MAX: Final = 1 * MIB
WINDOW_CHUNKS: Final = 8
CHUNKS_PER_SECOND: Final = 40
"""The chunk rate of a throttled copy. Its window therefore holds a fifth of a second."""
BURST_MS: Final = 200
"""The token bucket's capacity, as time at the throttle's rate."""


def copy_throttle(registration: PartitionRegistration, broker_id: int) -> int | None:
    """The throttle (0: unlimited) of the move that is adding the broker's replica; None if that replica is in sync."""
    move = registration.move
    if move is None or broker_id not in move.adding or broker_id in registration.in_sync_replicas:
        return None
    return move.throttle_bytes_per_second


def chunk_size_bytes(bytes_per_second: int) -> int:
    """Return the chunk size for this throttle (0: unlimited). A larger batch is sent whole."""
    if not bytes_per_second:
        return CHUNK_SIZE_BYTES_MAX
    return max(1, min(CHUNK_SIZE_BYTES_MAX, bytes_per_second // CHUNKS_PER_SECOND))


class CopyThrottles:
    """The throttles of one broker in one direction, with one token bucket per rate.

    Attributes:
        copied_bytes: the total of all copies, throttled or not.
    """

    __slots__ = ("_meters", "copied_bytes")

    def __init__(self) -> None:
        self.copied_bytes = 0
        self._meters: dict[int, Meter] = {}

    def take(self, size_bytes: int, *, bytes_per_second: int, now_ms: int) -> int:
        """Charge a chunk to the throttle with this rate (0: unlimited); returns the milliseconds to wait."""
        self.copied_bytes += size_bytes
        if not bytes_per_second:
            return 0
        meter = self._meters.get(bytes_per_second)
        if meter is None:
            self._meters = {rate: other for rate, other in self._meters.items() if not other.is_rested(now_ms)}
            meter = self._meters[bytes_per_second] = Meter(bytes_per_second, ahead_ms=BURST_MS)
        return meter.take(size_bytes, now_ms)
