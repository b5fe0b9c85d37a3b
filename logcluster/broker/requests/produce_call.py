"""The state of a produce request: one `ProduceCall`, and one `IncomingBatch` per partition.

The listener creates each batch object. Validation and the append fill it in, and the response is written from it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any, Final

from logcluster.broker.requests.typed_records import NewRecords
from logcluster.model.caller import Caller
from logcluster.model.errors import LogClusterError
from logcluster.record.header import BatchHeader
from logcluster.record.steps import KeyWatch
from logcluster.record.timestamps import RecordTimes

Position = tuple[int, int, int]
"""The base offset, the log append time (-1 unless the topic stamps it) and the log start offset."""
NOT_APPENDED: Final[Position] = (-1, -1, -1)


class Attempt:
    """One transmission of an idempotent batch on a connection, which remembers it until the next one."""

    __slots__ = ("error_code", "next_sequence")

    def __init__(self, next_sequence: int) -> None:
        self.next_sequence = next_sequence
        self.error_code = 0


class IncomingBatch:
    """A batch for one partition, from the request to the response.

    Attributes:
        topic_id: empty for whichever topic has the name.
        data: released as soon as the batch is appended or refused.
        origin: see `BatchRecords`.
        leader_epoch: the epoch that the client expects, or None for any.
        partition_count: the count by which the client has mapped the keys, or 0 if it is not stated.
        part: the listener's part of the response for this batch.
        records: typed records, which are packed into `data`.
        previous: the attempt that `attempt` continues, for clients that pipeline their first batches.
        keys: set if the topic requires keys.
    """

    __slots__ = (
        "acks_all",
        "attempt",
        "call",
        "data",
        "header",
        "keys",
        "leader_epoch",
        "origin",
        "part",
        "partition",
        "partition_count",
        "position",
        "previous",
        "records",
        "times",
        "topic",
        "topic_id",
    )
    # Set during validation.
    call: ProduceCall
    acks_all: bool
    header: BatchHeader
    times: RecordTimes
    keys: KeyWatch | None

    def __init__(
        self,
        topic: str,
        partition: int,
        topic_id: bytes,
        data: bytes | memoryview,
        leader_epoch: int | None = None,
        part: Any = None,
    ) -> None:
        self.topic = topic
        self.partition = partition
        self.topic_id = topic_id
        self.data = data
        self.leader_epoch = leader_epoch
        self.partition_count = 0
        self.part = part
        self.origin: int | None = None
        self.records: NewRecords | None = None
        self.attempt: Attempt | None = None
        self.previous: Attempt | None = None
        self.position = NOT_APPENDED


OnError = Callable[[IncomingBatch, LogClusterError], None]
OnAppend = Callable[[IncomingBatch], None]


class ProduceCall:
    """One produce request, whose batches complete in any order. See `ProduceHandler.open`."""

    __slots__ = (
        "_error_counts",
        "_on_error",
        "_on_transactional_error",
        "acks_all",
        "caller",
        "deadline_ms",
        "is_announced",
        "on_append",
        "on_end",
        "pending_count",
        "size_bytes",
        "transactional_id",
        "user",
    )

    def __init__(
        self,
        caller: Caller,
        *,
        acks_all: bool | None,
        deadline_ms: int,
        transactional_id: str,
        is_announced: bool,
        on_append: OnAppend | None,
        on_error: OnError,
        on_end: Callable[[], None],
        on_transactional_error: Callable[[ProduceCall, IncomingBatch, LogClusterError], None] | None,
        error_counts: Counter[str],
    ) -> None:
        self.caller = caller
        self.user = "" if caller.is_node else caller.principal
        """The user whose producer pool is charged; empty for a node."""
        self.acks_all = acks_all
        self.deadline_ms = deadline_ms
        self.transactional_id = transactional_id
        self.is_announced = is_announced
        self.on_append = on_append
        self._on_error = on_error
        self.on_end = on_end
        self._on_transactional_error = on_transactional_error
        self._error_counts = error_counts
        self.pending_count = 1
        """The incomplete batches, plus one until the listener has submitted all of them."""
        self.size_bytes = 0
        """The size of the records, for quotas."""

    def refuse(self, batch: IncomingBatch, error: LogClusterError) -> None:
        """Report the error of a batch, without completing it. Until the call ends, a later error can replace it."""
        self._error_counts[type(error).__name__] += 1
        self._on_error(batch, error)
        if self.transactional_id and self._on_transactional_error is not None:
            self._on_transactional_error(self, batch, error)
        batch.data = b""

    def fail(self, batch: IncomingBatch, error: LogClusterError) -> None:
        """Complete a batch with an error."""
        self.refuse(batch, error)
        self.end()

    def end(self) -> None:
        """Complete one batch. The listener also calls this once, after its last batch."""
        self.pending_count -= 1
        if not self.pending_count:
            # The callback may hold the batches, which hold this call: a cycle would keep the request in memory.
            on_end, self.on_end = self.on_end, _do_nothing
            on_end()


def _do_nothing() -> None:
    pass
