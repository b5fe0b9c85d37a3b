"""Converts transaction identities and outcomes to and from protobuf."""

from __future__ import annotations

from typing import Final

from logcluster.model.errors import InvalidRequest
from logcluster.model.limits import TRANSACTION_EPOCH_MAX
from logcluster.model.transactions import Outcome, TransactionIdentity
from logcluster.wire.gen.logcluster.v1 import transactions_pb2 as pb

OUTCOME_TO_MESSAGE: Final[dict[Outcome, pb.TransactionOutcome.ValueType]] = {
    "commit": pb.TRANSACTION_OUTCOME_COMMIT,
    "abort": pb.TRANSACTION_OUTCOME_ABORT,
}
OUTCOME_FROM_MESSAGE: Final[dict[int, Outcome]] = {number: outcome for outcome, number in OUTCOME_TO_MESSAGE.items()}
"""Without the number that says nothing."""


def identity_from_message(message: pb.TransactionIdentity) -> TransactionIdentity:
    """Read the transactional ID, producer ID and epoch, without validating them."""
    return TransactionIdentity(message.transactional_id, message.producer_id, message.producer_epoch)


def transaction_from_message(message: pb.TransactionIdentity) -> TransactionIdentity:
    """Read which transaction is meant.

    Raises:
        InvalidRequest: there can be no such transaction.
    """
    if not message.transactional_id:
        raise InvalidRequest("the transactional ID is required")
    if message.producer_id < 0 or not 0 <= message.producer_epoch <= TRANSACTION_EPOCH_MAX:
        raise InvalidRequest(
            f"producer ID {message.producer_id} with epoch {message.producer_epoch} is not valid for a transaction",
            hint="use the producer ID and epoch from the latest InitTransactions or EndTransaction response",
        )
    return TransactionIdentity(message.transactional_id, message.producer_id, message.producer_epoch)


def transaction_to_message(transaction: TransactionIdentity) -> pb.TransactionIdentity:
    """Write which transaction is meant; its number is only between brokers."""
    return pb.TransactionIdentity(
        transactional_id=transaction.transactional_id,
        producer_id=transaction.producer_id,
        producer_epoch=transaction.producer_epoch,
    )
