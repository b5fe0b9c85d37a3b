"""Logs changes of leaders, followers and the ISR, with their reasons.

Roles change in batches, one per metadata image. Each change of a small batch is logged at INFO. For a large batch only
the totals are, so that logging does not slow down a failover of thousands of partitions.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from logcluster.broker.replication.following import Following
from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.replica import Replica
from logcluster.core.metadata.image import EMPTY, MetadataImage
from logcluster.core.metadata.registrations import PartitionRegistration
from logcluster.model.disk_space_level import NO_INODES_HINT, DiskSpaceLevel
from logcluster.model.errors import DiskFull, LogClusterError
from logcluster.model.ids import TopicId
from logcluster.runtime.clock import Clock
from logcluster.runtime.event_log import FEW, get_logger
from logcluster.storage.disk_space import DiskSpace

log = get_logger("replicas")


class RoleEvents:
    """Logs the role changes of one broker."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._before: MetadataImage = EMPTY
        self._image: MetadataImage = EMPTY
        self._of = 1
        self._is_in_progress = False
        self._started_ms = 0
        self._led = self._followed = self._without_leader = self._in_sync_changed = 0

    def begin(self, before: MetadataImage, image: MetadataImage, of: int) -> None:
        """Start a batch of at most `of` role changes, from `before` to `image`, or extend the batch in progress."""
        self._image = image
        if self._is_in_progress:
            self._of += of
            return
        self._is_in_progress = True
        self._before, self._of = before, of
        self._led = self._followed = self._without_leader = self._in_sync_changed = 0
        self._started_ms = self._clock.monotonic_ms()

    def end(self) -> None:
        """End the batch, and log its totals if it was large."""
        of = self._of
        self._is_in_progress = False
        self._before, self._of = self._image, 1
        if of > FEW and (self._led or self._followed or self._without_leader or self._in_sync_changed):
            log.info(
                "roles_taken",
                led=self._led,
                followed=self._followed,
                without_leader=self._without_leader,
                in_sync_changed=self._in_sync_changed,
                duration_ms=self._clock.monotonic_ms() - self._started_ms,
            )

    @contextmanager
    def batch(self, before: MetadataImage, image: MetadataImage, of: int) -> Iterator[None]:
        """Call `begin` and `end` around a block."""
        self.begin(before, image, of)
        try:
            yield
        finally:
            self.end()

    def led(self, leadership: Leadership) -> None:
        """Log the start of a leadership."""
        self._led += 1
        leader, replica = leadership.state, leadership.replica
        if log.tells_each(self._of):
            log.each(
                "partition_led",
                of=self._of,
                partition=str(replica.topic_partition),
                leader_epoch=leader.leader_epoch,
                start_offset=leader.epoch_start_offset,
                high_watermark=leader.high_watermark,
                in_sync_replicas=leader.in_sync_replicas,
            )
        earlier = self._before.partition(replica.topic_id, replica.index)
        if earlier is not None and earlier.in_sync_replicas != leader.in_sync_replicas:
            # An active broker that leaves the ISR with a new leadership has moved away, or has a damaged copy.
            current = self._image.partition(replica.topic_id, replica.index) or earlier
            self._in_sync_changed += 1
            log_in_sync_change(
                leadership,
                earlier.in_sync_replicas,
                of=self._of,
                removal_reason=lambda member: self._removal_reason(
                    member, "damaged" if member in current.replicas else "moved"
                ),
            )

    def isr_updated(self, leadership: Leadership, in_sync_before: Sequence[int]) -> None:
        """Log the ISR change of a continuing leadership, if there is one."""
        if leadership.state.in_sync_replicas != in_sync_before:
            self._in_sync_changed += 1
            log_in_sync_change(
                leadership,
                in_sync_before,
                of=self._of,
                removal_reason=lambda member: self._removal_reason(member, "lagging"),
            )

    def followed(self, following: Following) -> None:
        """Log that a replica follows a leader in a new leader epoch."""
        self._followed += 1
        if not log.tells_each(self._of):
            return
        log.each(
            "partition_followed",
            of=self._of,
            partition=str(following.replica.topic_partition),
            leader_id=following.leader_id,
            leader_epoch=following.leader_epoch,
            log_end_offset=following.replica.log.log_end_offset,
        )

    def without_leader(self, replica: Replica, leader_epoch: int) -> None:
        """Log that a partition has no leader."""
        self._without_leader += 1
        if log.tells_each(self._of):
            log.each(
                "partition_without_leader",
                of=self._of,
                partition=str(replica.topic_partition),
                leader_epoch=leader_epoch,
            )

    def role_failed(self, registration: PartitionRegistration, error: LogClusterError) -> None:
        """Log that a replica cannot take the role that the metadata assigns to it."""
        log.error(
            "role_not_taken",
            partition=self.name(registration.topic_id, registration.partition),
            leader_id=registration.leader_id,
            leader_epoch=registration.leader_epoch,
            error=error.message,
        )

    def name(self, topic_id: TopicId, index: int) -> str:
        """Return a partition's name, with the topic ID if the newest metadata lacks the topic."""
        topic = self._image.topics.get(topic_id)
        return f"{topic_id.hex() if topic is None else topic.name}-{index}"

    def _removal_reason(self, broker_id: int, otherwise: str) -> str:
        broker = self._image.brokers.get(broker_id)
        if broker is None:
            return "unregistered"
        if broker.in_controlled_shutdown:
            return "shutting down"
        return "fenced" if broker.is_fenced else otherwise


def log_in_sync_change(
    leadership: Leadership, before: Sequence[int], *, of: int, removal_reason: Callable[[int], str]
) -> None:
    """Log which brokers have left or joined the ISR of a partition that this broker leads.

    Args:
        of: the number of ISRs that change together.
        removal_reason: returns why a broker was removed.
    """
    if not log.tells_each(of):
        return
    leader, partition = leadership.state, str(leadership.replica.topic_partition)
    after = leader.in_sync_replicas
    removed = [member for member in before if member not in after]
    added = [member for member in after if member not in before]
    if removed:
        log.each(
            "in_sync_shrunk",
            of=of,
            partition=partition,
            leader_epoch=leader.leader_epoch,
            in_sync_replicas=after,
            removed=removed,
            reason=", ".join(dict.fromkeys(removal_reason(member) for member in removed)),
        )
    if added:
        log.each(
            "in_sync_expanded",
            of=of,
            partition=partition,
            leader_epoch=leader.leader_epoch,
            in_sync_replicas=after,
            added=added,
            reason="caught up",
        )


def log_directory_failed(path: str, error: LogClusterError) -> None:
    """Log the failure of the log directory, which stops this broker."""
    is_full = error.facts.get("errno") in {errno.ENOSPC, errno.EDQUOT}
    log.error(
        "log_directory_failed",
        path=path,
        reason="disk full" if is_full else "disk failed",
        error=error.message,
        hint=error.hint,
    )


def log_disk_space_change(path: str, space: DiskSpace, before: DiskSpaceLevel) -> None:
    """Log that a disk has become full, or has space again."""
    free_bytes, reserve_bytes = space.free_bytes, space.reserve_bytes
    if before < DiskSpaceLevel.FULL <= space.room:
        log.warning(
            "log_directory_full",
            path=path,
            cause="inodes" if space.lacks_inodes else "bytes",
            free_bytes=free_bytes,
            free_inodes=None if space.inodes is None else space.inodes.free,
            reserve_bytes=reserve_bytes,
            hint=NO_INODES_HINT if space.lacks_inodes else DiskFull.default_hint,
        )
    elif space.room < DiskSpaceLevel.FULL <= before:
        log.info("log_directory_has_room", path=path, free_bytes=free_bytes, reserve_bytes=reserve_bytes)
