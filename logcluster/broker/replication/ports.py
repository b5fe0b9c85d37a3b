"""The interfaces that the parts of a replica require, and the result of an append."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, NamedTuple, Protocol, TypeAlias, TypeVar

from logcluster.core.replication.aborted_transactions import AbortedTransaction
from logcluster.model.errors import LogClusterError
from logcluster.record.header import NewBatch
from logcluster.record.timestamp_search import TimestampOffset
from logcluster.runtime.clock import Clock
from logcluster.storage.batch_scan import LogRead
from logcluster.storage.log_truncation import Truncation

if TYPE_CHECKING:
    from logcluster.broker.replication.following import Following
    from logcluster.broker.replication.leadership import Leadership
    from logcluster.broker.replication.partition import Partition
    from logcluster.broker.replication.replica import Replica

Value = TypeVar("Value")
ReplicaRead: TypeAlias = tuple[LogRead, Sequence[AbortedTransaction]]
"""Whole batches, and the aborted transactions that overlap them. A plain tuple, because every fetch creates one."""


class PartitionHost(Protocol):
    """The services that a partition needs from its broker."""

    @property
    def clock(self) -> Clock: ...

    def mark_dirty(self, partition: Partition) -> None:
        """There is something to flush."""

    def request_isr_change(self, leadership: Leadership) -> None:
        """The in-sync set may have to change."""

    def watch_waiters(self, leadership: Leadership) -> None:
        """There are waiters whose deadlines must be looked at."""


class FollowerSubscription(Protocol):
    """One follower's subscription to a partition, as its leader sees it."""

    follower_id: int

    def on_append(self) -> None:
        """There is more to send."""

    def on_deferred_append(self) -> None:
        """There is more to send, best together with what comes next."""

    def on_high_watermark(self) -> None:
        """The high watermark moved."""

    def expect_readers(self, *, until_ms: int) -> None:
        """Consumers read from this follower, so it needs every high watermark without delay."""

    def on_move(self) -> None:
        """The partition's move has changed."""

    def on_deletion(self) -> None:
        """The follower must confirm `LeaderState.deleted_offset`."""

    def end(self, error: LogClusterError) -> None:
        """The subscription is over; the follower is told why."""


class StateMachine(Protocol):
    """State that is valid only while this broker leads a partition in one leader epoch."""

    def on_high_watermark(self, high_watermark: int) -> None:
        """Everything below is committed. Called while the watermark moves; must not wait."""

    def end(self, error: LogClusterError) -> None:
        """The leadership is over, and this with it; `error` is for whoever waits."""


class LeaderTier(StateMachine, Protocol):
    """Tiered storage, as the leadership of a tiered partition sees it."""

    def check(self) -> None:
        """Start whatever work is due. Does not wait."""

    def check_room(self) -> None:
        """Raise `RemoteStorageUnavailable` if producers must wait for uploads, because a disk is short of space."""

    def may_skip_uploaded(self, follower_id: int) -> bool:
        """Whether this follower can rely on the object store for the uploaded records."""

    def awaits_confirmation(self, follower_id: int, broker_epoch: int) -> bool:
        """Whether a follower that may not skip yet should ask again. True only briefly for each of its processes."""


class RemoteReads(Protocol):
    """Reads records from the object store. Its methods raise `RemoteStorageUnavailable` or `RemoteDataDamaged`."""

    def read_cached(
        self, replica: Replica, offset: int, *, size_bytes_max: int, end_offset: int, finds_aborted: bool
    ) -> ReplicaRead | None:
        """As `reads.read_cached`, for a readable offset below the local log. None starts a load in the background."""

    def problems(self, replica: Replica) -> list[tuple[str, LogClusterError]]:
        """What is known to fail for a partition that this broker leads: "damaged", "write" or "read", and why."""

    def wake_on_load(self, woken: asyncio.Future[None]) -> None:
        """Complete the future when the next load ends. A load may still wait for memory, so use a timeout too."""

    async def wait_for(self, attempt: Callable[[], Value | None]) -> Value:
        """Repeat a read as loads end, until it has a result. Cancellation: the loads continue."""

    async def find_timestamp(
        self, replica: Replica, timestamp_ms: int | None, offsets: range
    ) -> TimestampOffset | None:
        """Find the first record with at least this timestamp, or with the largest one if it is None."""


class LeaderStream(Protocol):
    """The stream to one leader broker, as the partitions that follow there see it."""

    @property
    def is_connected(self) -> bool: ...

    def follow(self, following: Following) -> None:
        """Fetch for it from now on."""

    def unfollow(self, following: Following) -> None:
        """Fetch for it no more."""

    def on_flushed(self, following: Following) -> None:
        """More is on disk than the leader was told."""

    def truncate(self, following: Following, truncation: Truncation, complete: Callable[[], None]) -> None:
        """Fetch and report nothing for it until `truncation` has run on a thread, and `complete` on the event loop."""


class DirectStream(Protocol):
    """A stream that is read and written without a task; see `rpc.lane.streams.MessageStream`."""

    def run_directly(self, take: Callable[[bytes | bytearray], bool], fill: Callable[[], None]) -> None:
        """Give each message to `take`, and have `fill` write."""

    def write_soon(self) -> None:
        """Have `fill` called."""

    def send_now(self, parts: Sequence[bytes]) -> None:
        """Send one message; only within `fill`, once."""

    def fail(self, error: BaseException) -> None:
        """End the stream with `error`."""


Times = tuple[int, int]
"""`stamp_ms` and the monotonic time, read once for all appends of a round."""


class Appended(NamedTuple):
    """The position of a batch in the log. For a retry, this is the position of the original."""

    base_offset: int
    next_offset: int
    log_append_time_ms: int
    """-1 when the topic keeps the producer's time."""
    is_duplicate: bool


WriteBatches = Callable[[Sequence[NewBatch]], Sequence[Appended]]


class FullQueue(Protocol):
    """A queue that refuses the new batches of its owner."""

    owner: str

    def hindrance(self) -> LogClusterError:
        """Report a refusal, and return its error."""


class AppendGuard(Protocol):
    """Can refuse new batches of clients. It never sees the retry of a batch that is in the log."""

    def append(self, batches: Sequence[NewBatch], write: WriteBatches) -> Sequence[Appended | LogClusterError]:
        """Pass the admitted batches to `write`, and return the outcome of every batch. Raises: as `write`."""

    def hindrance(self) -> LogClusterError | None:
        """The error that every new batch would get now, if there is one."""
