"""The blocking `GroupConsumer`, written by `scripts/generate-sync`; never edited."""

from __future__ import annotations

from collections.abc import Mapping

from logcluster.client.group.consumer import GroupConsumer as _GroupConsumer
from logcluster.client.group.failures import OnError
from logcluster.client.records import Handler, PartitionKey
from logcluster.model.ids import TopicPartition
from logcluster.sync.consumer import BlockingConsumer


class BlockingGroupConsumer(BlockingConsumer, of=_GroupConsumer):
    """Reads what is assigned to it; made by `Client.consumer` with `group`, used like `Consumer`.

    A service that is told to end finishes the records it works on, commits them, and leaves the group:

        with client.consumer("orders", group="billing") as consumer:
            signal.signal(signal.SIGTERM, lambda *_: consumer.stop())
            consumer.process(handle, concurrency=10)  # or: for record in consumer

    Records that a call returned count as done when more is asked for, or by `commit`.
    """

    _target: _GroupConsumer

    @property
    def skipped_count(self) -> int:
        """Records that `process` took for done although their handler failed."""
        return self._target.skipped_count

    @property
    def member_id(self) -> str:
        """Who this consumer is in its group at the moment."""
        return self._target.member_id

    @property
    def member_epoch(self) -> int:
        """0 while it is no member."""
        return self._target.member_epoch

    @property
    def is_settled(self) -> bool:
        """Does it read everything that it is to have?"""
        return self._target.is_settled

    @property
    def processing_since_ms(self) -> int:
        """Since when the application has been with its records (wall clock), if that is long; else 0."""
        return self._target.processing_since_ms

    def stop(self) -> None:
        """See `Consumer.stop`; may also be called from a handler's thread."""
        self._call(self._target.stop)

    def close(self) -> None:
        """Commit what is done, give everything up, leave the group. Calling again does nothing.

        When `process` runs it ends first, as by `stop`; handlers that take longer than 30 s then are cancelled.

        Ctrl-C: the session ends by itself, and what was not committed comes again.
        """
        self._wait(self._target.close())

    def commit(
        self, offsets: Mapping[PartitionKey, int] | None = None, *, metadata: str = ""
    ) -> dict[TopicPartition, int]:
        """Commit; returns what is committed now.

        Args:
            offsets: the next offset to read, by partition; None: everything that was delivered, the current record
                included.
            metadata: a text to be kept with each offset.

        Raises:
            StaleMemberEpoch, PartitionNotAssigned, UnknownMemberId, ...: partitions are not this consumer's any more;
                the others are committed.
            InvalidRequest: a partition that is not assigned is named, or offsets are committed with transactions.
            LogClusterError: the outcome is unknown.
        Ctrl-C: it may be committed.
        """
        return self._wait(self._target.commit(offsets, metadata=metadata))

    def committed(self) -> dict[TopicPartition, int]:
        """What this consumer knows to be committed of its partitions."""
        return self._call(self._target.committed)

    def process(self, handler: Handler, *, concurrency: int = 1, on_error: OnError = "stop") -> None:
        """Handle records in parallel: those of one key in order, at most `concurrency` at once; until the end.

        What is committed of a partition is everything below its first record that is not handled. Records that were not
        handled when this ends, for whatever reason, are the next to be read.

        Args:
            handler: a coroutine function that takes a record, or a plain function, which runs in a thread. With traces
                on, each call of it is a span.
            on_error: what to do when it raises. "stop": raise that here. "skip": log the record's place, count it in
                `skipped_count`, and go on as if it were handled. "retry": call the handler again, after 100 ms at
                first and up to 30 s later; records of the same key wait, and some others. "dead-letter": copy the
                record to the group's dead letters, and go on as if it were handled. Or a function that gets a
                `FailedRecord` and returns one of these.

        Raises:
            Exception: what the handler raised first, with a note that names topic, partition and offset; nothing from
                that record on is committed of its partition. A usage error is raised whatever `on_error` says.
            InvalidRequest: the handler is unsuitable, or `process` runs already.
            LogClusterError: a partition cannot be read on, or a dead letter cannot be written.
        Ctrl-C: handlers are cancelled, too; their records come again.
        """
        self._wait(self._target.process(handler, concurrency=concurrency, on_error=on_error))
