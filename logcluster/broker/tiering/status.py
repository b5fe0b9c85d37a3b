"""What tiered storage reports to health checks and metrics."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple, get_args

from logcluster.model.errors import LogClusterError, RemoteDataDamaged
from logcluster.model.ids import TopicPartition
from logcluster.runtime.event_log import get_logger

log = get_logger("tiering")

Operation = Literal["write", "read"]
"""A write is any work of the leader: uploads, retention and cleanup."""
Kind = Literal["store", "write", "read", "damaged", "unshared"]
DAMAGED_RANGES_MAX: Final = 8
"""How many are remembered for one partition."""
READ_PROBLEM_MS: Final = 5 * 60 * 1000
"""How long a failed read is reported if nobody repeats it."""


class Problem(NamedTuple):
    """The latest error of an operation that keeps failing. Times are on the monotonic clock."""

    error: LogClusterError
    first_ms: int
    last_ms: int


@dataclass(slots=True)
class Damage:
    """Offsets whose latest read has failed. Health checks report only recent damage, which still hinders a reader."""

    error: LogClusterError
    last_ms: int
    is_recent: bool = True


def kind_of(operation: Operation, error: LogClusterError) -> Kind:
    """The kind of problem that a failure is reported as."""
    return "damaged" if isinstance(error, RemoteDataDamaged) else operation


def _is_same_object(one: LogClusterError, other: LogClusterError) -> bool:
    return "object" in one.facts and one.facts["object"] == other.facts.get("object")


@dataclass(slots=True)
class TieringStatus:
    """The counters of one broker, and the state of the tiered partitions that it leads.

    Attributes:
        damage: kept until the offsets are read or deleted, or the leadership ends. Not part of `problems`.
        backlog_bytes: the size of the closed segments that wait for their upload.
        unshared_broker_ids: in-sync replicas that are not known to see the same store. They hold up local deletion.
    """

    uploaded_bytes: int = 0
    uploaded_segment_count: int = 0
    read_bytes: int = 0
    deleted_object_count: int = 0
    errors: Counter[Operation] = field(default_factory=Counter)
    problems: dict[tuple[TopicPartition, Operation], Problem] = field(default_factory=dict)
    damage: dict[TopicPartition, dict[range, Damage]] = field(default_factory=dict)
    partition_count: int = 0
    remote_bytes: int = 0
    remote_segment_count: int = 0
    backlog_bytes: int = 0
    cache_bytes: int = 0
    unshared_broker_ids: frozenset[int] = frozenset()

    def failed(self, partition: TopicPartition, operation: Operation, error: LogClusterError, now_ms: int) -> None:
        """Record a failure. Only the first of a series is logged."""
        self.errors[operation] += 1
        error = error.with_traceback(None)
        # A manifest or page that fails both is reported once, as a write, which is repeated until it succeeds.
        if operation == "write":
            self._forget_reads_of(partition, error)
        elif (write := self.problems.get((partition, "write"))) is not None and _is_same_object(write.error, error):
            return
        first, after = error.facts.get("first_offset"), error.facts.get("next_offset")
        is_damage = operation == "read" and isinstance(error, RemoteDataDamaged)
        if is_damage and isinstance(first, int) and isinstance(after, int):
            self.problems.pop((partition, "read"), None)  # the store responds
            known = self.damage.setdefault(partition, {})
            is_first = known.pop(range(first, after), None) is None
            known[range(first, after)] = Damage(error, now_ms)
            if len(known) > DAMAGED_RANGES_MAX:
                del known[next(iter(known))]
        else:
            earlier = self.problems.get((partition, operation))
            is_first = earlier is None
            self.problems[partition, operation] = Problem(error, earlier.first_ms if earlier else now_ms, now_ms)
        if is_first:
            log.warning("tiering_failed", partition=str(partition), operation=operation, error=error.message)

    def has_read(self, partition: TopicPartition, offset: int) -> None:
        """A read has succeeded, which says nothing about damage at other offsets."""
        self.succeeded(partition, "read")
        if partition in self.damage and self._forget_damage(partition, lambda offsets: offset in offsets):
            log.info("tiering_recovered", partition=str(partition), operation="read")

    def forget_below(self, partition: TopicPartition, start_offset: int) -> None:
        """Deleted records are no longer damaged."""
        if partition in self.damage:
            self._forget_damage(partition, lambda offsets: offsets.stop <= start_offset)
        if (problem := self.problems.get((partition, "read"))) is not None:
            after = problem.error.facts.get("next_offset")
            if isinstance(after, int) and after <= start_offset:
                del self.problems[partition, "read"]

    def _forget_reads_of(self, partition: TopicPartition, error: LogClusterError) -> None:
        if (known := self.damage.get(partition)) is not None:
            self._forget_damage(partition, lambda offsets: _is_same_object(known[offsets].error, error))
        if (read := self.problems.get((partition, "read"))) is not None and _is_same_object(read.error, error):
            del self.problems[partition, "read"]

    def _forget_damage(self, partition: TopicPartition, is_over: Callable[[range], bool]) -> bool:
        known = self.damage.pop(partition)
        if left := {offsets: damage for offsets, damage in known.items() if not is_over(offsets)}:
            self.damage[partition] = left
        return len(left) < len(known)

    def of_partition(self, partition: TopicPartition) -> Iterator[tuple[Kind, LogClusterError]]:
        """All that is known to fail, damaged offsets first."""
        known = self.damage.get(partition, {})
        for offsets in sorted(known, key=lambda offsets: offsets.start):
            yield "damaged", known[offsets].error
        for operation in get_args(Operation):
            if (problem := self.problems.get((partition, operation))) is not None:
                yield kind_of(operation, problem.error), problem.error

    def succeeded(self, partition: TopicPartition, operation: Operation) -> None:
        if self.problems.pop((partition, operation), None) is not None:
            log.info("tiering_recovered", partition=str(partition), operation=operation)

    def forget(self, partition: TopicPartition) -> None:
        """This broker no longer leads the partition."""
        self.problems.pop((partition, "write"), None)
        self.problems.pop((partition, "read"), None)
        self.damage.pop(partition, None)

    def expire(self, now_ms: int) -> None:
        for known in self.damage.values():
            for damage in known.values():
                damage.is_recent = now_ms - damage.last_ms < READ_PROBLEM_MS
        for key, problem in list(self.problems.items()):
            if key[1] == "read" and now_ms - problem.last_ms >= READ_PROBLEM_MS:
                del self.problems[key]
