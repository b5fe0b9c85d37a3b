"""Errors of transactions. Import them from `errors`, which describes the whole tree."""

from __future__ import annotations

from logcluster.model.error_families import FencedError, RequestError, StaleEpochError, UnavailableError


class InvalidTransactionState(RequestError):
    """The operation is not allowed in the current state of the transaction."""

    code = 48
    retriable = False
    definite = True
    default_hint = "`logcluster txn describe ID` shows the state of the transaction"


class InvalidTransactionTimeout(RequestError):
    """The transaction timeout is out of range."""

    code = 50
    retriable = False
    definite = True
    default_hint = "use a shorter timeout, or increase `transactions.timeout_max_ms` on the brokers"


class TransactionalIdNotFound(RequestError):
    """The transactional id is unknown: it was never used, or it has expired."""

    code = 105
    retriable = False
    definite = True
    default_hint = "check the id with `logcluster txn ls`"


class ConcurrentTransactions(UnavailableError):
    """An earlier transaction has not completed yet."""

    code = 51
    definite = True
    default_hint = "retry shortly; `logcluster txn ls` lists the open transactions"


class UnstableOffsetCommit(UnavailableError):
    """An open transaction has pending offsets for the partition."""

    code = 88
    definite = True
    default_hint = "retry after the transaction has completed"


class TransactionCoordinatorFenced(StaleEpochError):
    """A newer coordinator has taken over the transactional id."""

    code = 52
    retriable = False
    definite = True
    default_hint = "no action is needed: the new coordinator completes the transaction"


class ProducerFenced(FencedError):
    """A newer producer with the same transactional id has fenced this producer."""

    code = 90
    retriable = False
    definite = True
    default_hint = "close this producer; only one producer at a time may use a transactional id"


class TransactionAborted(FencedError):
    """The transaction was aborted and has no effect. The producer can start another one."""

    code = 120
    retriable = False
    definite = True
    default_hint = "run the transaction again"
