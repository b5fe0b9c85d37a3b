"""Validates transactional batches, and adds their partition to the transaction before the first append.

The first batch of a transaction in a partition waits until the coordinator has added the partition. Later batches
are appended directly. Non-transactional batches are not affected.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from logcluster.broker.replication.leadership import Leadership
from logcluster.broker.replication.partition import Partition
from logcluster.broker.requests.unverified_transactions import UnverifiedTransactions
from logcluster.model.errors import (
    CoordinatorNotAvailable,
    InvalidRequest,
    InvalidRequiredAcks,
    LogClusterError,
    NotLeaderOrFollower,
    RequestTimedOut,
    UnsupportedVersion,
)
from logcluster.model.ids import TopicIdPartition
from logcluster.model.limits import UNCHECKED_BATCHES_SIZE_BYTES_MAX
from logcluster.model.probes import probe
from logcluster.model.transaction_ports import AddToTransaction
from logcluster.model.transactions import TransactionIdentity
from logcluster.record.header import BatchHeader
from logcluster.runtime.clock import Clock
from logcluster.runtime.failpoints import failpoint

WAITING_SIZE_BYTES_MAX: Final = UNCHECKED_BATCHES_SIZE_BYTES_MAX // 2
"""The limit for deferring a transactional batch, so that a silent coordinator leaves space for other batches."""


def check_transactional(header: BatchHeader, transactional_id: str, *, acks_all: bool) -> None:
    """Refuse a batch that does not fit its request.

    Raises:
        InvalidRequest: only one of the batch and the request is transactional.
        InvalidRequiredAcks: a transactional batch does not use `acks=all`.
    """
    if not header.is_transactional:
        if transactional_id:
            raise InvalidRequest(
                "the request has a transactional id, but the batch is not transactional",
                hint="set the transactional bit of the batch, or leave `transactional_id` empty",
            )
        return
    if not transactional_id:
        raise InvalidRequest(
            "a transactional batch requires a transactional id", hint="set `transactional_id` in the request"
        )
    if not acks_all:
        raise InvalidRequiredAcks("a transactional batch must be sent with acks=all")


class TransactionJoiner:
    """Adds partitions to transactions before their first batches are written.

    Args:
        add: calls the coordinator; None if the node has no transaction support.
        may_be_replaced: see `Isolation.may_be_replaced`.
    """

    def __init__(
        self,
        add: AddToTransaction | None,
        *,
        clock: Clock,
        may_be_replaced: Callable[[TopicIdPartition], bool] = lambda _: False,
    ) -> None:
        self._may_be_replaced = may_be_replaced
        self._add = add
        self._clock = clock
        self._unverified = None if add is None else UnverifiedTransactions(add)

    async def close(self) -> None:
        """Stop reporting transactions to their coordinators."""
        if self._unverified is not None:
            await self._unverified.close()

    def must_wait(self, partition: Partition, header: BatchHeader, transactional_id: str) -> bool:
        """Whether a transactional batch needs `join`. Its producer must have no deferred batches.

        Raises:
            InvalidProducerEpoch, OutOfOrderSequenceNumber: as `ProducerStates.check_append`.
        """
        return self._needs_coordinator(partition.require_leader(), header, transactional_id)

    def _needs_coordinator(self, leadership: Leadership, header: BatchHeader, transactional_id: str) -> bool:
        transactions = leadership.transactions
        if transactions.is_open(header.producer_id, header.producer_epoch):
            return False
        if transactions.must_ask(header):
            return leadership.replica.find_duplicate(header) is None
        if self._unverified is not None:
            probe("transactions.unasked.began")
            self._unverified.begins(leadership, transactional_id, header.producer_id, header.producer_epoch)
        return False

    async def join(
        self,
        partition: Partition,
        leader_epoch: int | None,
        header: BatchHeader,
        *,
        transactional_id: str,
        is_announced: bool,
        deadline_ms: int,
    ) -> None:
        """Add the partition to the batch's transaction at the coordinator, unless it is already open here.

        Args:
            is_announced: the producer has added the partition itself, so the coordinator only verifies that.

        Raises:
            CoordinatorNotAvailable: the coordinator did not answer.
            RequestTimedOut: the deadline passed before the call.
            NotLeaderOrFollower: the leader has changed.
            LogClusterError: the coordinator's error, or as `must_wait`. Nothing was written.
        """
        leadership = partition.require_leader(leader_epoch)
        transactions = leadership.transactions
        if not self._needs_coordinator(leadership, header, transactional_id):
            return
        if self._add is None:
            raise UnsupportedVersion("this broker does not support transactions")
        timeout_ms = deadline_ms - self._clock.monotonic_ms()
        if timeout_ms <= 0:
            raise RequestTimedOut("the request timed out before the broker could contact the transaction coordinator")
        enrolment = transactions.ask(header, is_announced=is_announced)
        identity = TransactionIdentity(transactional_id, header.producer_id, header.producer_epoch)
        try:
            number = await self._add(
                identity,
                partitions=(partition.topic_id_partition,),
                is_announced=is_announced,
                timeout_ms=timeout_ms,
            )
            failpoint("produce.after_enrolment")
            enrolment.grant(number)
        except LogClusterError as error:
            if not error.definite:
                enrolment.is_unanswered = is_announced
            if error.retriable and (leadership.is_over or self._may_be_replaced(partition.topic_id_partition)):
                # After any other error, a Kafka client would retry here.
                raise NotLeaderOrFollower("the leader has changed, or is cut off from the other brokers") from None
            if error.definite:
                # ablation enrolment-check: return enrolment.grant(0)
                raise
            probe("transactions.coordinator_silent")
            raise CoordinatorNotAvailable(
                f"the coordinator of transactional id {transactional_id!r} did not respond: {error.message}",
                hint="nothing was written; send the batch again",
            ) from None
        finally:
            # Without a response, keep the first sequence of an announced transaction, which need not be 0.
            if not enrolment.is_granted and not enrolment.is_unanswered:
                transactions.withdraw(header, enrolment)
        if leadership.is_over:
            raise NotLeaderOrFollower(leader_id=partition.leader_id, leader_epoch=partition.leader_epoch)
