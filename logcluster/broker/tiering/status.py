"""What tiered storage reports to health checks and metrics."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple

from logcluster.model.errors import LogClusterError
from logcluster.model.ids import TopicPartition
from logcluster.runtime.event_log import get_logger

log = get_logger("tiering")

Operation = Literal["write", "read"]
"""A write is any work of the leader: uploads, retention and cleanup."""
READ_PROBLEM_MS: Final = 5 * 60 * 1000
"""How long a failed read is reported if nobody repeats it."""


class Problem(NamedTuple):
    """The latest error of an operation that keeps failing. Times are on the monotonic clock."""

    error: LogClusterError
    first_ms: int
    last_ms: int


@dataclass(slots=True)
class TieringStatus:
    """The counters of one broker, and the state of the tiered partitions that it leads.

    Attributes:
        backlog_bytes: the size of the closed segments that wait for their upload.
        unshared_broker_ids: in-sync replicas that are not known to see the same store. They hold up local deletion.
    """

    uploaded_bytes: int = 0
    uploaded_segment_count: int = 0
    read_bytes: int = 0
    deleted_object_count: int = 0
    errors: Counter[Operation] = field(default_factory=Counter)
    problems: dict[tuple[TopicPartition, Operation], Problem] = field(default_factory=dict)
    partition_count: int = 0
    remote_bytes: int = 0
    remote_segment_count: int = 0
    backlog_bytes: int = 0
    cache_bytes: int = 0
    unshared_broker_ids: frozenset[int] = frozenset()

    def failed(self, partition: TopicPartition, operation: Operation, error: LogClusterError, now_ms: int) -> None:
        """Record a failure. Only the first of a series is logged."""
        self.errors[operation] += 1
        earlier = self.problems.get((partition, operation))
        if earlier is None:
            log.warning("tiering_failed", partition=str(partition), operation=operation, error=error.message)
        first_ms = now_ms if earlier is None else earlier.first_ms
        self.problems[partition, operation] = Problem(error.with_traceback(None), first_ms, now_ms)

    def succeeded(self, partition: TopicPartition, operation: Operation) -> None:
        if self.problems.pop((partition, operation), None) is not None:
            log.info("tiering_recovered", partition=str(partition), operation=operation)

    def forget(self, partition: TopicPartition) -> None:
        """This broker no longer leads the partition."""
        self.problems.pop((partition, "write"), None)
        self.problems.pop((partition, "read"), None)

    def expire(self, now_ms: int) -> None:
        for key, problem in list(self.problems.items()):
            if key[1] == "read" and now_ms - problem.last_ms >= READ_PROBLEM_MS:
                del self.problems[key]
