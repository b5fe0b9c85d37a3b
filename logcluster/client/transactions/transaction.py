"""One transaction: a separate producer that writes with the epoch which identifies the transaction.

Its batches, requests and waiters all end with it, so no record can enter the next transaction. The commit is sent to
the coordinator only after every record is acknowledged.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from types import TracebackType
from typing import Any, Final, Literal, Self

from logcluster.client.context import Context
from logcluster.client.futures import SentRecords, lost_records
from logcluster.client.group.consumer import GroupConsumer
from logcluster.client.group.transactional_offsets import TransactionalOffsets
from logcluster.client.misuse import misuse
from logcluster.client.producer import Producer
from logcluster.client.queue.delivery import ACCEPT, Delivery
from logcluster.client.queue.queue import Queue
from logcluster.client.records import Headers, Key, PartitionKey, RecordsLost, Value
from logcluster.client.retry import Doubt
from logcluster.client.sending.accumulator import AccumulatorOptions
from logcluster.client.transactions.acknowledging import by_queue, fail_before_abort
from logcluster.client.transactions.held_batches import HeldBatches
from logcluster.client.transactions.instance import Instance
from logcluster.client.transactions.losses import is_lasting, loss_error
from logcluster.client.transactions.offsets import not_begun, offsets_of
from logcluster.client.transactions.preparing import put_aside
from logcluster.model.errors import (
    InvalidRequest,
    InvalidTransactionState,
    LogClusterError,
    ProducerFenced,
    RequestTimedOut,
    TransactionAborted,
)
from logcluster.model.probes import probe
from logcluster.model.transactions import Outcome, TransactionIdentity
from logcluster.wire.gen.logcluster.v1 import data_pb2

logger = logging.getLogger("logcluster.client")

_CLOSE_LAST: Final = "leave the transaction's block before closing the producer or its client"
_State = Literal["new", "open", "ending", "doubtful", "commit", "abort", "prepared"]
_STATE_ERRORS: Final[dict[_State, tuple[str, str]]] = {
    "new": ("the transaction has not started", "use it with `async with producer.transaction() as txn`"),
    "ending": (
        "the transaction is being committed or aborted",
        "wait for all tasks that send before leaving the transaction's block",
    ),
    "doubtful": (
        "it is not yet known whether the transaction was committed",
        "call `commit()` again; starting the next transaction also resolves the outcome",
    ),
    "commit": ("the transaction was committed", "start another one with `producer.transaction()`"),
    "abort": ("the transaction was aborted", "start another one with `producer.transaction()`"),
    "prepared": ("the transaction was prepared", "commit or abort it with `client.resume(token)`"),
}


class Transaction(Producer[Value, Key]):
    """Records, consumer offsets and queue acknowledgements that are committed atomically.

    Create it with `Producer.transaction`. It has the send methods of `Producer`, but cannot send delayed records.

    ```python
    async with producer.transaction() as txn:
        txn.send_nowait("accounts", b"-10", key=b"alice")
        txn.send_nowait("accounts", b"10", key=b"bob")
    ```

    Leaving the block commits. An exception aborts the transaction, and propagates.

    An acknowledgement gives the offset of a record, but `read_committed` consumers see the record only after the
    commit. Records that are still unacknowledged at an abort fail with `TransactionAborted`.
    """

    def __init__(
        self,
        options: AccumulatorOptions,
        *,
        context: Context,
        instance: Instance[Transaction[Any, Any]],
        consumer: GroupConsumer | None,
        prepare: bool = False,
    ) -> None:
        super().__init__(options, context=context, acks=data_pb2.ACKS_ALL)
        self._instance = instance
        self._consumer = consumer
        self._will_prepare = prepare
        self._is_abandoned = False
        self._held = HeldBatches(self._accumulator)
        self._state: _State = "new"
        self._identity: TransactionIdentity | None = None
        self._offsets: dict[TransactionalOffsets, None] = {}
        """Of consumers that have a part in it, or are bound to it."""
        self._has_offsets = False
        self._has_accepted = False
        """Records of queues."""
        self._accepted: dict[Queue, list[Delivery]] = {}
        """Those that their leaders have confirmed."""
        self._doubt = Doubt("the transaction was committed", hint=_STATE_ERRORS["doubtful"][1])
        self._sending_count = 0
        self._all_sent: asyncio.Future[None] | None = None

    @property
    def outcome(self) -> Outcome | None:
        """The outcome, `"commit"` or `"abort"`. It is `None` while the transaction is open, prepared or unresolved."""
        match self._state:
            case "commit" | "abort" as outcome:
                return outcome
        return None

    # -- begin -----------------------------------------------------------------------------------------------------

    async def __aenter__(self) -> Self:
        """Start the transaction. The cluster learns of it with the first record.

        Raises:
            InvalidTransactionState: The transaction was already started, or the producer has another open transaction.
            InvalidRequest: The consumer cannot take part in the transaction.
            ProducerFenced: Another producer has taken over the transactional id.
            LogClusterError: The outcome of the previous transaction is unknown, and the coordinator is unreachable.
        """
        try:
            return await self._begin()
        except BaseException:
            not_begun(self._consumer)
            raise

    async def _begin(self) -> Self:
        if self._state != "new":
            raise self._refusal()
        await super().__aenter__()
        try:
            # First, because a consumer has to hear how the transaction before it ended.
            self._identity = await self._instance.begin(self)
            if self._consumer is not None:
                self._take_part(self._consumer).bind()
        except BaseException:
            self._state = "abort"
            self._instance.release(self, unused=self._identity)
            self._rewind_earlier_consumers()
            await self._stop()
            raise
        self._accumulator.set_identity(self._identity.producer_id, self._identity.producer_epoch)
        if self._will_prepare:
            assert self._sender is not None
            self._sender.divert = self._held.take_from
        self._state = "open"
        return self

    def _register(self) -> None:
        """The transaction's producer ends it."""

    def _send_held_records(self) -> None:
        assert self._sender is not None
        self._sender.divert = None
        for queue in self._held.release(self._clock.monotonic_ms()):
            self._sender.wake(queue)

    def _take_part(self, consumer: GroupConsumer) -> TransactionalOffsets:
        offsets = offsets_of(consumer, context=self._context)
        if offsets not in self._offsets:
            offsets.follow_new_transaction()
        self._offsets[offsets] = None
        for one in self._offsets:
            self._instance.consumers[one] = self._instance.consumers.get(one, False) or len(self._offsets) > 1
        return offsets

    def _refusal(self) -> InvalidTransactionState:
        message, hint = _STATE_ERRORS.get(self._state, ("the transaction has already started", ""))
        error = InvalidTransactionState(message, hint=hint)
        return error if self._state == "doubtful" else misuse(error)

    def _check_open(self) -> None:
        self._context.origin.check()
        if self._state != "open":
            self._instance.check()
            raise self._refusal()

    def _check_outside_transaction(self, kind: str) -> None:
        raise misuse(
            InvalidTransactionState(
                f"{kind} cannot be sent in a transaction",
                hint="send it with a producer that has no `transactional_id`",
            )
        )

    # -- what belongs to it ----------------------------------------------------------------------------------------

    async def send_many(
        self,
        topic: str,
        records: Iterable[Value | tuple[Key | None, Value]],
        *,
        partition: int | None = None,
        headers: Headers | Mapping[str, bytes | None] = (),
    ) -> SentRecords:
        """Write many records, as described for `Producer.send_many`. A concurrent commit waits for this call.

        Args:
            topic: The topic name.
            records: Values, or `(key, value)` pairs. Values without keys or headers use the least CPU time.
            partition: The partition for all records. By default, it is chosen for each record as in `send`.
            headers: Headers to add to every record.

        Returns:
            The acknowledgements, in the order of the records.
        """
        self._check_open()
        with self._holding_up_commit():
            return await super().send_many(topic, records, partition=partition, headers=headers)

    @contextmanager
    def _holding_up_commit(self) -> Iterator[None]:
        self._sending_count += 1
        try:
            yield
        finally:
            self._sending_count -= 1
            if self._sending_count == 0 and self._all_sent is not None and not self._all_sent.done():
                self._all_sent.set_result(None)

    async def commit_offsets(
        self,
        consumer: GroupConsumer[Any, Any],
        offsets: Mapping[PartitionKey, int] | None = None,
        *,
        metadata: str = "",
    ) -> None:
        """Add the offsets of a group consumer to the transaction.

        From then on, the consumer commits only through transactions. This call is unnecessary if the consumer was
        passed to `Producer.transaction`; if it names `offsets` nevertheless, only those are committed.

        Args:
            consumer: An open group consumer of the same cluster.
            offsets: The next offset to read, by partition. Defaults to the position after all delivered records,
                including the current one.
            metadata: A string to store with each offset.

        Raises:
            TransactionAborted: A partition has moved to another member, or the group coordinator is unreachable. The
                transaction cannot be committed.
            InvalidTransactionState: The transaction is not open, or the current records belong to an aborted one.
            InvalidRequest: The consumer has no group, or `offsets` contains an unassigned partition. Or the consumer
                may have passed the records of an earlier transaction that aborted; they are then delivered again.

        Cancellation:
            The transaction cannot be committed.
        """
        self._check_open()
        assert self._identity is not None
        taking_part = self._take_part(consumer)
        aborted_ms = self._instance.unnamed_abort_ms
        had_offsets, self._has_offsets = self._has_offsets, True
        with self._losing("the transaction cannot be committed: `commit_offsets` was interrupted"):
            if aborted_ms is not None:
                taking_part.check_nothing_skipped(aborted_ms)
            has_offsets = await taking_part.commit(self._identity, offsets, metadata=metadata)
        self._has_offsets = had_offsets or has_offsets

    async def ack(self, deliveries: Delivery[Any, Any] | Sequence[Delivery[Any, Any]]) -> None:
        """Acknowledge queue records as part of the transaction.

        The records stay locked until the transaction ends, and a concurrent commit waits for this call. After an abort,
        they are delivered again. That counts as a failure only if an exception aborted the transaction inside the block
        of the delivery or inside a handler.

        Args:
            deliveries: One delivery, or a list of deliveries.

        Raises:
            InvalidRecordState: A record is already finished or held by another worker. The transaction cannot be
                committed.
            TransactionAborted: The queue's leader is unreachable, or the transaction has timed out.
            InvalidTransactionState: The transaction is not open.
            InvalidRequest: The queue is closed or belongs to another cluster.

        Cancellation:
            The transaction cannot be committed.
        """
        self._check_open()
        assert self._identity is not None
        found = by_queue(deliveries, context=self._context)
        self._has_accepted = self._has_accepted or bool(found)
        with self._holding_up_commit(), self._losing("the transaction cannot be committed: `ack` was interrupted"):
            for queue, of_queue in found.items():
                await queue.settle(of_queue, ACCEPT, self._identity)
                self._accepted.setdefault(queue, []).extend(of_queue)

    @contextmanager
    def _losing(self, interrupted: str) -> Iterator[None]:
        """After an error nothing of the transaction counts."""
        try:
            yield
        except LogClusterError as error:
            told = loss_error(error)
            self._accumulator.lose(told)
            raise told from told.__cause__
        except BaseException:
            self._accumulator.lose(TransactionAborted(interrupted))
            raise

    # -- the end ---------------------------------------------------------------------------------------------------

    async def commit(self) -> None:
        """Commit now instead of at the end of the block.

        The call returns when the decision is durable. The partitions learn of it shortly afterwards.

        Raises:
            TransactionAborted: The transaction was aborted because a record was lost or it timed out. Run it again.
            RecordsLost: The transaction was aborted and would fail again, for example because a record is too large.
            ProducerFenced: Another producer has taken over the transactional id. The transaction was aborted.
            InvalidTransactionState: The transaction was already aborted.
            LogClusterError: The commit failed. If `definite` is false, the outcome is unknown: call `commit` again.

        Cancellation:
            The transaction is aborted, or its outcome is unknown.
        """
        if self._state == "commit":
            return
        if self._state == "doubtful":
            await self._decide()
            return
        self._check_client()
        self._check_open()
        try:
            if self._consumer is not None:
                # Without offsets, the call still checks that the consumer's records may be committed.
                are_explicit = self._consumer.transactional_offsets.are_explicit
                await self.commit_offsets(self._consumer, {} if are_explicit else None)
            if self._will_prepare:
                self._send_held_records()
            await self._finish_sending()
            await self._stop()
        except BaseException as error:
            await self._abort_because(error)
            raise
        await self._decide()

    async def prepare(self, name: str | None = None) -> str:
        """Store the records durably outside their topics, and end the transaction without a decision.

        The transaction must have been started with `producer.transaction(prepare=True)`.

        Any process can then commit or abort with `client.resume(token)`. Until one does, the cluster periodically
        requests a decision from the clients that called `client.check_back(name, ...)`.

        Args:
            name: The check-back name. Defaults to the transactional id.

        Returns:
            The token. Store it with the data that determines the decision.

        Raises:
            InvalidTransactionState: The transaction was started without `prepare=True`, or contains consumer offsets,
                queue acknowledgements or more than 960 KiB of records.
            TransactionAborted: A record was lost, or the transaction timed out.
            ProducerFenced: Another producer has taken over the transactional id.
            LogClusterError: The call failed. If `definite` is false, the cluster may still check back for it.

        Cancellation:
            The transaction is aborted, but the cluster may still check back for it.
        """
        self._check_open()
        if self._offsets:
            raise misuse(
                InvalidTransactionState(
                    "a transaction with consumer offsets cannot be prepared",
                    hint="do not use the consumer in this transaction",
                )
            )
        if self._has_accepted:
            raise misuse(
                InvalidTransactionState(
                    "a transaction that acknowledges queue records cannot be prepared",
                    hint="acknowledge the records after the token is stored",
                )
            )
        if not self._will_prepare:
            raise misuse(
                InvalidTransactionState(
                    "an ordinary transaction cannot be prepared, because it writes its records to their topics at once",
                    hint="start it with `producer.transaction(prepare=True)`",
                )
            )
        try:
            await self._finish_sending()
            batches = self._held.to_prepare()
        except BaseException as error:
            await self._abort_because(error)
            raise
        # The coordinator is asked even if nothing was written, so that a fenced producer prepares nothing.
        # ablation prepared-records-held: first self._send_held_records(); await self.flush()
        await self._abort(checks_fencing=bool(self._held))
        token = await put_aside(batches, name=name or self._instance.transactional_id, context=self._context)
        self._state = "prepared"
        return token

    async def abort(self) -> None:
        """Abort the transaction. Does nothing if it is already aborted.

        Raises:
            InvalidTransactionState: The transaction was committed, or its outcome is unknown.
            ProducerFenced: Another producer has taken over the transactional id and aborted the transaction.

        Cancellation:
            The transaction is still aborted, but later.
        """
        if self._state != "abort":
            self._check_open()
            await self._abort()

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if self._context.origin.is_inherited:
            return  # the transaction is the parent's, which ends it
        if error is None:
            if self._is_abandoned:
                self._check_client()
                raise TransactionAborted("the producer was closed with a transaction open", hint=_CLOSE_LAST)
            if self._state == "open":
                await self.commit()
        elif self._state in {"open", "ending"} and asyncio._get_running_loop() is not None:
            await self._abort_because(error)

    async def _abandon(self) -> None:
        """Abort because the producer or its client is being closed; leaving the transaction's block then raises."""
        if self._state in {"open", "ending"} and asyncio._get_running_loop() is not None:
            self._is_abandoned = True
            logger.warning(
                "aborting the open transaction of %r: its producer is closed", self._instance.transactional_id
            )
            with suppress(ProducerFenced):
                await self._abort()

    def _check_client(self) -> None:
        if self._is_abandoned and self._context.connections.is_closed:
            raise InvalidRequest("the client is closed, and the transaction was aborted", hint=_CLOSE_LAST)

    async def _finish_sending(self) -> None:
        """Take no more records, and wait for those that were taken.

        Raises:
            LogClusterError: one was lost.
        """
        await self._unrouted.wait_until_routed()
        while self._sending_count:
            probe("client.transaction.commit_waits_for_sends")
            self._all_sent = asyncio.get_running_loop().create_future()
            await self._all_sent
            await self._unrouted.wait_until_routed()
        self._state = "ending"
        self._routes.seal()  # `send_nowait` checks the state only if it finds no route
        await self.flush()
        self._held.check_topics()
        loss = self._loss()
        if loss is not None:
            raise loss

    def _loss(self) -> LogClusterError | None:
        """Why nothing of it counts, with the records that were lost; None: nothing is lost."""
        lost_for = self._accumulator.lost_for
        if lost_for is None or isinstance(lost_for, ProducerFenced):
            return lost_for
        lost = lost_records((batch, batch.record_count) for batch in self._accumulator.failed) or lost_for
        if is_lasting(lost_for):
            return lost
        told = TransactionAborted(f"nothing was committed: {lost.message}")
        told.__cause__ = lost
        return told

    async def _decide(self) -> None:
        """Have the coordinator commit, or say what it has done."""
        assert self._identity is not None
        self._state = "doubtful"
        failure: LogClusterError | None = None
        if self._has_offsets or self._has_accepted or self._accumulator.has_sent:
            self._instance.doubtful = self
            try:
                places = frozenset() if self._has_offsets or self._has_accepted else self._accumulator.places
                await self._instance.commit(self._identity, self._doubt, places=places)
            except LogClusterError as error:
                if not error.definite:
                    probe("client.transaction.outcome_unknown")
                    raise self._unknown(error) from error
                failure = loss_error(error)
            finally:
                self._instance.release(self)
            self._instance.doubtful = None
        else:
            self._instance.release(self, unused=self._identity)
        self._state = "commit" if failure is None else "abort"
        # Without reference cycles, a busy producer's transactions cost the garbage collector nothing.
        self._unrouted.close()
        self._accumulator.close()
        await self._notify_consumers()
        if failure is not None:
            raise failure

    @staticmethod
    def _unknown(error: LogClusterError) -> LogClusterError:
        message, hint = _STATE_ERRORS["doubtful"]
        return RequestTimedOut(f"{message}: {error.message}", hint=hint)

    async def settle(self) -> None:
        """Resolve an unknown outcome before the next transaction starts; raise if it remains unknown.

        Used by the client itself; not for applications.
        """
        try:
            await self._decide()
        except LogClusterError as error:
            if self.outcome is None:
                raise
            logger.warning("the last transaction of %r was aborted: %s", self._instance.transactional_id, error.message)

    async def _abort_because(self, error: BaseException) -> None:
        """Abort because of an error, which is passed on.

        Raises:
            LogClusterError: this is what stands behind an error that says less.
        """
        says_little = isinstance(error, TransactionAborted | RecordsLost)
        loss = self._loss()
        self._state = "ending"
        try:
            try:
                await fail_before_abort(self._accepted, error)
            finally:
                await self._abort()
        except ProducerFenced as fenced:
            if says_little:
                raise fenced from error
        if says_little and loss is not None and type(loss) is not type(error):
            raise loss from error

    async def _abort(self, *, checks_fencing: bool = False) -> None:
        self._state = "abort"
        has_sent = checks_fencing or self._has_offsets or self._has_accepted or self._accumulator.has_sent
        lost_for = self._accumulator.lost_for
        try:
            await self._stop(TransactionAborted("the transaction was aborted"))
            if isinstance(lost_for, ProducerFenced):
                self._instance.note(lost_for)
                self._instance.check()
            elif has_sent and self._identity is not None:
                await self._instance.abort(self._identity)
        finally:
            self._instance.release(self, unused=None if has_sent else self._identity)
            await self._notify_consumers()

    async def _notify_consumers(self) -> None:
        outcome = self.outcome
        assert outcome is not None
        for offsets in self._offsets:
            await offsets.ended(outcome)
        if outcome == "abort":
            self._rewind_earlier_consumers()
        elif self._names_no_consumer:
            self._context.undecided.ended_without_consumer(outcome)

    @property
    def _names_no_consumer(self) -> bool:
        return self._consumer is None and not self._offsets and not self._will_prepare

    def _rewind_earlier_consumers(self) -> None:
        """A loop that fails before `commit_offsets` and reads on would otherwise commit past its records."""
        if names_none := self._names_no_consumer:
            self._instance.unnamed_abort_ms = self._clock.monotonic_ms()
            self._context.undecided.ended_without_consumer("abort")
        for offsets, has_shared in self._instance.consumers.items():
            if (names_none or has_shared) and offsets not in self._offsets and not self._will_prepare:
                offsets.not_added()
