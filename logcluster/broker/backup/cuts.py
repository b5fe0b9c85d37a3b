"""The backups that are running against one broker: their leases, and the one attempt that may hold its coordinators."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from logcluster.broker.backup.attempt import HOLD_MS_MAX, Attempt, Marks, has_settled
from logcluster.broker.backup.ports import ProtocolTopic
from logcluster.broker.coordinators.runtime import CoordinatorRuntime
from logcluster.broker.coordinators.shard import Shard
from logcluster.broker.coordinators.store import StateStore
from logcluster.broker.replication.partition import Partition
from logcluster.broker.replication.replica_manager import ReplicaManager
from logcluster.core.metadata.image import MetadataImage, TopicImage
from logcluster.model.errors import InvalidRequest, LeaderNotAvailable, LogClusterError, NotReady, Overloaded
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.internal_topics import CATALOG_TOPIC, is_internal
from logcluster.model.limits import CUT_OWNER_SIZE_BYTES
from logcluster.runtime.clock import Clock

LEASE_MS: Final = 60_000
LEASES_MAX: Final = 100
CUT_ID_SIZE_BYTES: Final = 16


class AttemptId(NamedTuple):
    """Identifies one attempt of one backup."""

    cut_id: bytes
    number: int


@dataclass(slots=True)
class _Lease:
    expires_ms: int
    last_number: int = 0
    """A delayed request must not start this attempt, or an earlier one, again."""


class LocalCuts:
    """Takes this broker's part of cuts. It has no task: leases expire when they are looked at."""

    def __init__(
        self,
        runtimes: Sequence[CoordinatorRuntime],
        *,
        protocol_topics: Mapping[str, ProtocolTopic],
        store: StateStore,
        replicas: ReplicaManager,
        image: Callable[[], MetadataImage],
        clock: Clock,
    ) -> None:
        self._runtimes = [*runtimes, *(topic.runtime for topic in protocol_topics.values())]
        self._protocol_topics = protocol_topics
        self._store = store
        self._replicas = replicas
        self._image = image
        self._clock = clock
        self._leases: dict[bytes, _Lease] = {}
        self._current: tuple[AttemptId, Attempt] | None = None

    def is_deleted(self, topic_id: TopicId) -> bool:
        """Whether the topic's deletion is committed, as opposed to the topic being unknown."""
        return topic_id in self._image().deleted_topic_ids

    def postpones_compaction(self, partition: Partition) -> bool:
        """Whether a pass could remove a record below a cut in favor of one that the backup does not contain."""
        if is_internal(partition.topic):
            return self._current is not None and not self._current[1].is_over
        self._expire_leases()
        return bool(self._leases)

    def keep(self, cut_id: bytes) -> None:
        """Start or renew a lease.

        Raises:
            InvalidRequest: the ID has the wrong size.
            Overloaded: there are too many leases.
        """
        if len(cut_id) != CUT_ID_SIZE_BYTES:
            raise InvalidRequest(f"a cut ID must have {CUT_ID_SIZE_BYTES} bytes, not {len(cut_id)}")
        self._expire_leases()
        if cut_id not in self._leases and len(self._leases) >= LEASES_MAX:
            raise Overloaded(f"the broker has reached its limit of {LEASES_MAX} concurrent backups")
        self._leases.setdefault(cut_id, _Lease(0)).expires_ms = self._clock.monotonic_ms() + LEASE_MS

    def hold_records(self, hold_id: bytes, offsets: Mapping[TopicIdPartition, int] | None) -> None:
        """See `DeletionHolds.put`. Only the partitions that this broker knows are kept, which bounds the memory."""
        image = self._image()
        known = offsets and {key: offset for key, offset in offsets.items() if image.partition(*key) is not None}
        self._replicas.holds.put(hold_id, known, self._clock.monotonic_ms())

    def note_progress(self, cut_id: bytes) -> None:
        """A backup is still exporting state."""
        if self._current is not None and self._current[0].cut_id == cut_id:
            self._current[1].note_progress()

    def overtaken(self, ends: Iterable[tuple[TopicIdPartition, int]]) -> list[TopicIdPartition]:
        """The partitions whose replica here was, or is being, compacted beyond the given offset."""
        return [
            key
            for key, end_offset in ends
            if (partition := self._hosted(key)) is not None
            and self._replicas.compactor.compacted_offset(partition) > end_offset
        ]

    def check_leaders(self, cut_id: bytes, topics: Collection[str]) -> None:
        """Check that an attempt can succeed as far as this broker knows, so that nothing is held in vain.

        Raises:
            LeaderNotAvailable: a partition of an internal topic or of `topics` (empty: all) cannot be marked.
            NotReady: another backup is taking its cut.
        """
        self._check_free(cut_id)
        active = {shard.partition.topic_id_partition for shard in self._shards() if shard.state == "active"}
        for topic in self._image().topics.values():
            if topic.name == CATALOG_TOPIC:
                continue  # a backup lists its entries after the cut
            if not topics or topic.name in topics or is_internal(topic.name):
                self._check_topic(topic, active)

    def _check_topic(self, topic: TopicImage, active: Collection[TopicIdPartition]) -> None:
        for index, registration in topic.partitions.items():
            if registration.leader_id is None:
                raise LeaderNotAvailable(f"partition {topic.name}-{index} has no leader")
            if registration.leader_id != self._replicas.broker_id:
                continue
            key = TopicIdPartition(topic.topic_id, index)
            partition = self._hosted(key)
            leadership = None if partition is None else partition.leadership
            if leadership is None or not has_settled(leadership) or (is_internal(topic.name) and key not in active):
                raise LeaderNotAvailable(f"the new leader of partition {topic.name}-{index} is not ready yet")

    async def hold(self, attempt_id: AttemptId, hold_ms: int) -> None:
        """Start an attempt; see `Attempt.hold`.

        Raises:
            InvalidRequest: `hold_ms` is out of range.
            NotReady: the backup has no lease, the attempt is outdated, or another backup is taking its cut.
        """
        if not 0 < hold_ms <= HOLD_MS_MAX:
            raise InvalidRequest(f"the hold must last between 1 and {HOLD_MS_MAX} ms, not {hold_ms} ms")
        self._expire_leases()
        lease = self._leases.get(attempt_id.cut_id)
        if lease is None or attempt_id.number <= lease.last_number:
            raise _unknown_attempt()
        self._check_free(attempt_id.cut_id)
        self.close()
        lease.last_number = attempt_id.number
        attempt = Attempt(self._store, self._protocol_topics, self._clock)
        self._current = attempt_id, attempt
        await attempt.hold(self._shards(), hold_ms)

    def mark(self, attempt_id: AttemptId) -> None:
        """See `Attempt.mark`."""
        self.attempt(attempt_id).mark(self._replicas.partitions, self._image())

    def release(self, attempt_id: AttemptId) -> Marks:
        """See `Attempt.release`."""
        return self.attempt(attempt_id).release(self._image())

    def attempt(self, attempt_id: AttemptId) -> Attempt:
        """The current attempt. Raises `NotReady` if that is another one."""
        if self._current is None or self._current[0] != attempt_id:
            raise _unknown_attempt()
        return self._current[1]

    def end(self, attempt_id: AttemptId, *, ends_lease: bool) -> None:
        """End an attempt and all earlier ones of its backup; idempotent."""
        if self._current is not None:
            current_id = self._current[0]
            if current_id.cut_id == attempt_id.cut_id and current_id.number <= attempt_id.number:
                self.close()
        if ends_lease:
            self._leases.pop(attempt_id.cut_id, None)
        elif (lease := self._leases.get(attempt_id.cut_id)) is not None:
            lease.last_number = max(lease.last_number, attempt_id.number)

    def close(self) -> None:
        """End the current attempt."""
        if self._current is not None:
            self._current[1].end("the attempt has ended")
            self._current = None

    def _check_free(self, cut_id: bytes) -> None:
        if self._current is None or self._current[1].is_over:
            return
        if not self._current[0].cut_id.startswith(cut_id[:CUT_OWNER_SIZE_BYTES]):
            raise NotReady("another backup is exporting the cluster's state")

    def _expire_leases(self) -> None:
        now_ms = self._clock.monotonic_ms()
        self._leases = {cut_id: lease for cut_id, lease in self._leases.items() if lease.expires_ms > now_ms}

    def _shards(self) -> list[Shard]:
        return [shard for runtime in self._runtimes for shard in runtime.shards]

    def _hosted(self, key: TopicIdPartition) -> Partition | None:
        try:
            return self._replicas.partition_by_id(key.topic_id, key.partition)
        except LogClusterError:
            return None


def _unknown_attempt() -> NotReady:
    return NotReady("the broker does not know this attempt of the backup; it may have restarted")
