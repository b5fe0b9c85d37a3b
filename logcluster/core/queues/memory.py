"""Estimates the memory of a queue partition, and how sparingly it must use its owner's share of the pool."""

from __future__ import annotations

from enum import IntEnum
from operator import attrgetter
from typing import Final

from logcluster.core.queues.acquisition_locks import AcquisitionLocks
from logcluster.core.queues.backlog import Backlog
from logcluster.core.rights.pools import SMALL_USER_DIVISOR, Pool

# Measured with tracemalloc. A record costs the sum of those that apply to it.
_READ_BYTES: Final = 110
_ORDERED_BYTES: Final = 90
_TIMED_BYTES: Final = 150
_TRACKED_BYTES: Final = 320
_HELD_BYTES: Final = 80


class Pressure(IntEnum):
    """Each level includes the measures of the lower ones."""

    NONE = 0
    FRUGAL = 1
    """Read and scan ahead only a little."""
    SHORT = 2
    """Park early, and take more records into memory only while few are there."""
    EXHAUSTED = 3
    """Read on only while hardly anything more has to be parked."""


def pressure_on(pool: Pool, user: str, queue_bytes: int) -> Pressure:
    """Producers are refused at `SHORT`. A quarter more is allowed for the records that were accepted before.

    A second quarter is kept from a queue that has most of the share, so that it does not stop its owner's others.
    """
    held_bytes = pool.held_by(user)
    # The overdrafts of others can use up the pool's reserve.
    if pool.fits(user, 1) or held_bytes <= pool.bytes_max // SMALL_USER_DIVISOR:
        return Pressure.FRUGAL if 2 * held_bytes > pool.share_bytes else Pressure.NONE
    quarters = 5 if 2 * queue_bytes > pool.share_bytes else 6
    is_overdrawn = 4 * held_bytes > quarters * pool.share_bytes or 4 * pool.used_bytes > quarters * pool.bytes_max
    return Pressure.EXHAUSTED if is_overdrawn else Pressure.SHORT


def records_size_bytes(backlog: Backlog, locks: AcquisitionLocks) -> int:
    """The memory of the unfinished records, without their bodies and texts. This takes constant time."""
    timed_count = backlog.expiry_count + len(backlog.delayed) + len(backlog.pending_delays)
    return (
        backlog.resident_count * (_READ_BYTES + _ORDERED_BYTES * backlog.order.is_kept)
        + len(backlog.priorities) * _ORDERED_BYTES
        + timed_count * _TIMED_BYTES
        + len(backlog.delivery_states.kept) * _TRACKED_BYTES
        + (len(locks.held) + len(locks.claims)) * _HELD_BYTES
        + backlog.window.length
        + backlog.parked.size_bytes
        + (0 if backlog.index is None else backlog.index.size_bytes)
    )


def texts_size_bytes(backlog: Backlog) -> int:
    """The memory of the reasons and tracebacks of failures."""
    states = backlog.delivery_states
    reasons = filter(None, map(attrgetter("last_reason"), states.kept.values()))
    return sum(map(str.__sizeof__, reasons)) + states.traceback_bytes
