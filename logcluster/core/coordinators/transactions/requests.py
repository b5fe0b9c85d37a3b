"""What the transaction coordinator is asked, and what it answers; values without behaviour."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal, NamedTuple

from logcluster.core.coordinators.transactions.records import OpenState, ProducerKey
from logcluster.model.ids import TopicIdPartition
from logcluster.model.limits import TRANSACTION_PARTICIPANTS_MAX
from logcluster.model.queues import QueuePartitionKey

TransactionState = Literal["empty"] | OpenState
"""empty: no transaction is open."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionSettings:
    """What an operator may change. Times in milliseconds."""

    timeout_ms: int = 60_000
    timeout_ms_max: int = 900_000
    id_expiration_ms: int = 7 * 24 * 60 * 60 * 1000
    participants_max: int = TRANSACTION_PARTICIPANTS_MAX
    check_back_delay_ms: int = 6_000
    check_back_delay_max_ms: int = 3_600_000
    check_back_count_max: int = 30


class InitTransactions(NamedTuple):
    """An instance begins to use a transactional id, or goes on with it.

    Attributes:
        timeout_ms: 0: the default.
        instance_id: empty if it `resumes` and has none: then `latest` says which instance it is.
        resumes: it has begun before, and goes on after an error.
        latest: with `resumes`, the newest that it was given; None: it does not say.
        is_prepared: the id must be the token of an undecided transaction.
    """

    transactional_id: str
    timeout_ms: int
    instance_id: str
    resumes: bool = False
    latest: ProducerKey | None = None
    is_prepared: bool = False


class InitResult(NamedTuple):
    """Attributes:
    producer: of the first transaction; None: the id needs a new producer id, with which to ask again.
    is_ending: some participants do not know yet how the transaction before ended.
    """

    producer: ProducerKey | None
    is_ending: bool = False


class TransactionListing(NamedTuple):
    """One transactional id in a list."""

    transactional_id: str
    state: TransactionState
    producer: ProducerKey
    started_ms: int = 0
    """Wall clock; 0 when none is open."""
    open_ms: int = 0
    """How long ago that was."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionDescription:
    """One transactional id as people see it."""

    listing: TransactionListing
    timeout_ms: int
    partitions: tuple[TopicIdPartition, ...]
    groups: tuple[str, ...]
    queues: tuple[QueuePartitionKey, ...]
    last_outcome: str
    last_reason: str
