"""The interfaces that the parts of a replica require, and the result of an append."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple, Protocol, TypeAlias

from logcluster.core.replication.aborted_transactions import AbortedTransaction
from logcluster.model.errors import LogClusterError
from logcluster.record.header import NewBatch
from logcluster.storage.batch_scan import LogRead

ReplicaRead: TypeAlias = tuple[LogRead, Sequence[AbortedTransaction]]
"""Whole batches, and the aborted transactions that overlap them. A plain tuple, because every fetch creates one."""


class FollowerSubscription(Protocol):
    """One follower's subscription to a partition, as its leader sees it."""

    follower_id: int

    def on_append(self) -> None:
        """Send the new batches."""

    def on_deferred_append(self) -> None:
        """Send the new batches after a short delay, so that they can share a message with the next append."""

    def on_high_watermark(self) -> None:
        """Send the new high watermark."""

    def expect_readers(self, *, until_ms: int) -> None:
        """Send every high watermark without delay until `until_ms`, because consumers read from this follower."""

    def on_move(self) -> None:
        """Update the copy after the partition's move has changed."""

    def on_deletion(self) -> None:
        """Ask the follower to confirm `LeaderState.deleted_offset`."""

    def end(self, error: LogClusterError) -> None:
        """End the subscription, and send the error to the follower."""


class StateMachine(Protocol):
    """State that is valid only while this broker leads a partition in one leader epoch."""

    def on_high_watermark(self, high_watermark: int) -> None:
        """Process the newly committed records. Called synchronously as the high watermark advances; must not block."""

    def end(self, error: LogClusterError) -> None:
        """Stop, because the leadership has ended, and fail pending requests with `error`."""


class LeaderTier(StateMachine, Protocol):
    """Tiered storage, as the leadership of a tiered partition sees it."""

    def check(self) -> None:
        """Start whatever work is due. Does not wait."""

    def check_room(self) -> None:
        """Raise `RemoteStorageUnavailable` if producers must wait for uploads, because a disk is short of space."""

    def may_skip_uploaded(self, follower_id: int) -> bool:
        """Whether this follower can rely on the object store for the uploaded records."""

    def awaits_confirmation(self, follower_id: int, broker_epoch: int) -> bool:
        """Whether a follower that may not skip yet should subscribe again. True only briefly per broker epoch."""


class DirectStream(Protocol):
    """A stream that is read and written without a task; see `rpc.lane.streams.MessageStream`."""

    def run_directly(self, take: Callable[[bytes | bytearray], bool], fill: Callable[[], None]) -> None:
        """Pass each message to `take`, which returns False to leave it to the stream's reader. `fill` writes."""

    def write_soon(self) -> None:
        """Request a call of `fill` before the connection's next write."""

    def send_now(self, parts: Sequence[bytes]) -> None:
        """Send one message. Allowed once in each call of `fill`."""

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


class FullQueue(Protocol):
    """A queue that refuses the new batches of its owner."""

    owner: str

    def blocker(self) -> LogClusterError:
        """Report a refusal, and return its error."""


class AppendGuard(Protocol):
    """Limits the length of a topic's queue. It never sees a duplicate."""

    def reserve(self, batch: NewBatch) -> None:
        """Count a batch that is about to be appended, or raise the error that refuses it."""

    def release_unwritten(self) -> None:
        """Cancel the reservations of the batches whose write has failed."""

    def blocker(self) -> LogClusterError | None:
        """Return the error that every new batch would get now, if there is one."""
