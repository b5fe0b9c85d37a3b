"""The errors for records and offsets that a transaction failed to write. Pure.

Such a transaction is never committed, so these errors are definite even if the outcome of a write is unknown. The error
is `TransactionAborted` if running the transaction again may succeed; otherwise the original error is kept.
"""

from __future__ import annotations

from logcluster.model.errors import (
    FencedError,
    InvalidProducerEpoch,
    LogClusterError,
    PartitionNotAssigned,
    ProducerFenced,
    RequestError,
    TransactionAborted,
)


def is_lasting(error: LogClusterError) -> bool:
    """Whether the same transaction would meet the same end again."""
    if isinstance(error, FencedError | PartitionNotAssigned):
        return isinstance(error, ProducerFenced)
    return isinstance(error, RequestError) or (error.definite and not error.retriable)


def loss_error(error: LogClusterError) -> LogClusterError:
    """What lost records or offsets raise, given why they could not be written."""
    if isinstance(error, TransactionAborted) or is_lasting(error):
        return error
    if isinstance(error, InvalidProducerEpoch):
        return _aborted(
            "the transaction was aborted: it exceeded `transaction_timeout_ms`, an operator aborted it, or another "
            "producer uses the transactional id",
            error,
        )
    return _aborted(error.message, error)


def sequel_error(error: LogClusterError) -> LogClusterError:
    """What the other records of the transaction raise then."""
    if isinstance(error, ProducerFenced):
        return error
    place = error.facts.get("topic")
    what = f"a record of topic {place!r}" if place else "records or offsets"
    return _aborted(f"the transaction failed to write {what}: {error.message}", error)


def _aborted(message: str, cause: LogClusterError) -> TransactionAborted:
    error = TransactionAborted(message)
    error.__cause__ = cause
    return error
