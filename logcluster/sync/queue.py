"""The blocking `Queue` and `Delivery`, written by `scripts/generate-sync`; never edited."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from logcluster.client.queue.delivery import Delivery as _Delivery
from logcluster.client.queue.processing import DeliveryHandler
from logcluster.client.queue.queue import Queue as _Queue
from logcluster.model.errors import LogClusterError
from logcluster.model.queues import QueueStall
from logcluster.sync.blocking import behind, in_front
from logcluster.sync.delivering import BlockingDeliveries, BlockingRecord


class BlockingQueue(BlockingDeliveries, of=_Queue):
    """Records that many workers share; each is settled on its own. Made by `Client.queue`:

        with client.queue("jobs", group="workers") as queue:
            for delivery in queue:
                with delivery:
                    work(delivery.value)

    Any number of tasks may take from one queue. What the application has stays its own until it is settled, however
    long that takes, unless `processing_timeout_ms` limits it. Once left, a queue can be entered again.
    """

    _target: _Queue

    @property
    def failed_count(self) -> int:
        """Records whose handler in `process` has failed."""
        return self._target.failed_count

    def stop(self) -> None:
        """Take no more records: iterating, reading or processing ends, and handlers that run finish.

        May be called at any time, also from a handler's thread or a signal handler; calling again does nothing.
        """
        self._call(self._target.stop)

    def close(self) -> None:
        """Wait for handlers and outcomes, and give back what is not settled, which counts as no failure.

        Handlers that take longer than 30 s are cancelled. Calling again does nothing. Called from a handler, it returns
        at once, and the queue is closed when `process` ends.

        Ctrl-C: what is not settled goes back soon after.
        """
        self._wait(self._target.close())

    @property
    def session_id(self) -> str:
        """Who this worker is for the brokers; empty while the queue is not open."""
        return self._target.session_id

    @property
    def is_paused(self) -> bool:
        """Was the queue paused, so that nothing is handed out?"""
        return self._target.is_paused

    @property
    def last_error(self) -> LogClusterError | None:
        """Why a broker hands out no records to this worker at the moment, while it keeps trying; None if all do."""
        return self._target.last_error

    @property
    def stalls(self) -> list[QueueStall]:
        """Partitions in which the queue makes no progress, and why. Each is also logged as a warning."""
        return self._target.stalls

    def batches(
        self, *, max_records: int | None = None, max_wait_ms: int | None = None
    ) -> Iterator[list[BlockingDelivery]]:
        """Iterate over lists of records, as they are there; with `ack` of lists much cheaper per record than singly.

        Args:
            max_records: of a list.
            max_wait_ms: yield an empty list when nothing came for so long; by default wait.
        Ctrl-C: nothing was taken; call it again.
        """
        return map(
            in_front, self._iterate(lambda: self._target.batches(max_records=max_records, max_wait_ms=max_wait_ms))
        )

    def read(self, max_records: int, *, timeout_ms: int | None = None) -> list[BlockingDelivery]:
        """Take what is there, up to `max_records`; none only at the end, or when nothing comes in time.

        Args:
            timeout_ms: how long to wait for the first; None: as long as it takes; 0: not at all.

        Raises:
            LogClusterError: the queue cannot go on.
        Ctrl-C: nothing was taken.
        """
        return list(map(in_front, self._wait(self._target.read(max_records, timeout_ms=timeout_ms))))

    def ack(self, deliveries: Sequence[BlockingDelivery]) -> None:
        """Accept many records at once; see `Delivery.ack`.

        Raises:
            InvalidRecordState: some were released or rejected, or no longer this worker's; the others are accepted.
            LogClusterError: nobody knows, of some.
        Ctrl-C: they are accepted all the same.
        """
        self._wait(self._target.ack(behind(deliveries)))

    def nack(
        self, deliveries: Sequence[BlockingDelivery], *, delay_ms: int | None = None, error: str = "", reason: str = ""
    ) -> None:
        """Release many records at once; see `Delivery.nack`, and `ack` for errors."""
        self._wait(self._target.nack(behind(deliveries), delay_ms=delay_ms, error=error, reason=reason))

    def reject(self, deliveries: Sequence[BlockingDelivery], *, error: str = "", reason: str = "") -> None:
        """Give up many records at once; see `Delivery.reject`, and `ack` for errors."""
        self._wait(self._target.reject(behind(deliveries), error=error, reason=reason))

    def process(self, handler: DeliveryHandler, *, concurrency: int = 1) -> None:
        """Handle records in parallel, at most `concurrency` at once, until `stop` or `close`.

        A record is accepted when its handler returns. One whose handler raises is released by the group's policy,
        counted in `failed_count`, and the others go on. An outcome that the handler chose itself, such as `nack`,
        wins over both. With `processing_timeout_ms` a handler that takes longer has failed: a coroutine is cancelled,
        and a thread counts against `concurrency` until it returns.

        Args:
            handler: a coroutine function that takes a `Delivery`, or a plain function, which runs in a thread and
                calls the delivery's methods without `await`. With traces on, each call of it is a span.

        Raises:
            InvalidRequest, InvalidTransactionState, ...: the handler is unsuitable, or used the client wrongly; its
                record goes back, which is no failure.
            LogClusterError: the queue cannot go on.
        Ctrl-C: handlers are cancelled, too; their records go back, which is no failure.
        """
        self._wait(self._target.process(handler, concurrency=concurrency))


class BlockingDelivery(BlockingRecord, of=_Delivery):
    """A record that this worker has, until it says how the work ended.

        with delivery:
            work(delivery.value)  # accepts it; an exception releases it, and goes on

    Or explicitly, with one of the methods, also inside the block. Each returns when its outcome is durable. The first
    outcome wins: repeating it does no harm, and a different one raises `InvalidRecordState`.
    """

    _target: _Delivery

    @property
    def delivery_count(self) -> int:
        """How often the record was delivered, this time included."""
        return self._target.delivery_count

    @property
    def failure_count(self) -> int:
        """How many deliveries before ended with a failure, or with a worker that was lost."""
        return self._target.failure_count

    @property
    def last_reason(self) -> str:
        """Why the last one failed; empty: none has."""
        return self._target.last_reason

    def ack(self) -> None:
        """Accept it: done, never delivered again.

        Raises:
            InvalidRecordState: it was not this worker's any more, and another one has it, or has ended it otherwise.
            LogClusterError: nobody knows.
        Ctrl-C: it is accepted all the same.
        """
        self._wait(self._target.ack())

    def nack(self, *, delay_ms: int | None = None, error: str = "", reason: str = "") -> None:
        """Release it: the work failed, and is to be tried again, here or elsewhere.

        Args:
            delay_ms: when to deliver it again; by default as the group's policy says.
            error: a short name for what went wrong, by which the policy may decide.
            reason: the same for people; the next worker finds it in `last_reason`.

        Raises: as `ack`.
        Ctrl-C: it is released all the same.
        """
        self._wait(self._target.nack(delay_ms=delay_ms, error=error, reason=reason))

    def reject(self, *, error: str = "", reason: str = "") -> None:
        """Give it up: nobody can process it, and it ends as the group's policy says, by default as a dead letter.

        Raises: as `ack`.
        Ctrl-C: it is rejected all the same.
        """
        self._wait(self._target.reject(error=error, reason=reason))

    def renew(self) -> None:
        """Let its lock begin anew, and the time that `processing_timeout_ms` allows. Locks alone renew themselves.

        Raises: as `ack`.
        Ctrl-C: it may be renewed.
        """
        self._wait(self._target.renew())
