"""The requests and responses of the transaction coordinator, as plain values."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal, NamedTuple

from logcluster.core.coordinators.transactions.records import OpenState, ProducerKey
from logcluster.model.ids import TopicIdPartition
from logcluster.model.limits import TRANSACTION_PARTICIPANTS_MAX
from logcluster.model.queues import QueuePartitionKey
from logcluster.model.transactions import RefusedBatch

TransactionState = Literal["empty"] | OpenState
"""empty: no transaction is open."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionSettings:
    """The settings of the transaction coordinator. Times are in milliseconds."""

    timeout_ms: int = 60_000
    timeout_ms_max: int = 900_000
    id_expiration_ms: int = 7 * 24 * 60 * 60 * 1000
    participants_max: int = TRANSACTION_PARTICIPANTS_MAX
    check_back_delay_ms: int = 6_000
    check_back_delay_max_ms: int = 3_600_000
    check_back_count_max: int = 30


class InitTransactions(NamedTuple):
    """A producer instance's request to start or resume using a transactional id.

    Attributes:
        timeout_ms: the transaction timeout; 0 selects the default.
        instance_id: may be empty with `resumes`. `latest` then identifies the instance.
        resumes: the instance has initialized before, and continues after an error.
        latest: with `resumes`, the newest identity that it received; None if it sends none.
        is_prepared: the id must be the token of an undecided transaction.
    """

    transactional_id: str
    timeout_ms: int
    instance_id: str
    resumes: bool = False
    latest: ProducerKey | None = None
    is_prepared: bool = False
    principal: str = ""


class InitResult(NamedTuple):
    """The response to `InitTransactions`.

    Attributes:
        producer: identifies the first transaction. None means that the caller must retry with a new producer ID.
        is_ending: some participants have not been notified of the previous transaction's outcome yet.
    """

    producer: ProducerKey | None
    is_ending: bool = False


class UncheckedBatches(NamedTuple):
    """The response to a commit that must be repeated, once it is known whether these batches have been stored."""

    batches: tuple[RefusedBatch, ...]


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
    """The description of a transactional id."""

    listing: TransactionListing
    timeout_ms: int
    partitions: tuple[TopicIdPartition, ...]
    groups: tuple[str, ...]
    queues: tuple[QueuePartitionKey, ...]
    last_outcome: str
    last_reason: str
