"""Batches that a transaction keeps in the client instead of sending them, because it is going to be prepared. Pure."""

from __future__ import annotations

from logcluster.client.sending.accumulator import Accumulator, PartitionQueue
from logcluster.model.errors import InvalidTransactionState
from logcluster.model.limits import PREPARED_SIZE_BYTES_MAX
from logcluster.record.builder import BatchBuilder

HeldBatch = tuple[PartitionQueue, BatchBuilder]


class HeldBatches:
    """Acknowledges the batches of a transaction with offset -1 and keeps their records."""

    def __init__(self, accumulator: Accumulator) -> None:
        self._accumulator = accumulator
        self._batches: list[HeldBatch] = []
        self._size_bytes = 0

    def __bool__(self) -> bool:
        return bool(self._batches)

    def take_from(self, queue: PartitionQueue) -> None:
        """Keep every batch of the queue that has not been sent yet."""
        accumulator = self._accumulator
        while accumulator.lost_for is None and queue.pending:
            self._size_bytes += queue.pending[0].buffered_size_bytes
            if self._size_bytes > accumulator.options.buffer_size_bytes:
                error = InvalidTransactionState(
                    "the records of the transaction to prepare exceed `buffer_size_bytes`",
                    hint="prepare fewer records, or use an ordinary transaction",
                )
                queue.retire(error)
                return
            batch = queue.pop_pending()
            self._batches.append((queue, batch.builder))
            batch.succeed(-1, -1)
            accumulator.finished(batch)

    def check_topics(self) -> None:
        """Fail the transaction if the topic of a held batch has been deleted."""
        for queue, _ in self._batches:
            if queue.retired_for is not None:
                self._accumulator.lose(queue.retired_for)

    def to_prepare(self) -> list[HeldBatch]:
        """The held batches, in order.

        Raises:
            InvalidTransactionState: they are larger than the coordinator stores.
        """
        if sum(builder.size_bytes for _, builder in self._batches) > PREPARED_SIZE_BYTES_MAX:
            raise InvalidTransactionState(
                f"the records of a prepared transaction must not exceed {PREPARED_SIZE_BYTES_MAX >> 10} KiB",
                hint="store the data elsewhere, and prepare a record that refers to it",
            )
        return self._batches

    def release(self, now_ms: int) -> list[PartitionQueue]:
        """Queue the held batches for sending, ahead of newer ones; returns their queues."""
        self.check_topics()
        batches, self._batches = self._batches, []
        for queue, _ in batches:
            queue.close_batch()
        for queue, builder in reversed(batches):
            queue.begin_batch(now_ms).builder = builder
            queue.close_batch()
            queue.pending.rotate()
        return [queue for queue, _ in batches]
