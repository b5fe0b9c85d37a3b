"""Offsets of open transactions. They are pending until the transaction ends, and are then committed or discarded.

While a partition has a pending offset, it accepts no other offset, and a consumer that wants to resume from it must
wait. No consumer starts at a position that is about to change.
"""

from __future__ import annotations

from dataclasses import replace
from typing import assert_never

from logcluster.core.coordinators.groups.group import Group
from logcluster.core.coordinators.groups.records import (
    GroupStateRecord,
    OffsetRecord,
    PendingOffsetRecord,
    PendingOffsetValue,
)
from logcluster.core.coordinators.groups.requests import FetchedOffset
from logcluster.core.coordinators.machine import Result
from logcluster.model.errors import ConcurrentTransactions, InvalidProducerEpoch, UnstableOffsetCommit
from logcluster.model.ids import TopicIdPartition
from logcluster.model.transactions import Outcome, TransactionIdentity


def is_part_of(group: Group, transaction: TransactionIdentity) -> bool:
    """Whether the group holds something of the transaction back, so that its coordinator knows the group.

    Who commits does not know the transaction's number. A producer that keeps its epoch begins the next one when the
    last has ended here.
    """
    return _epoch(group, transaction.producer_id) == transaction.producer_epoch


def number_in(group: Group, transaction: TransactionIdentity) -> int:
    """The number of a transaction: that of what is held back for it, or else what its coordinator has said."""
    held = _held(group, transaction.producer_id)
    return transaction.number if held is None else held.number


def _held(group: Group, producer_id: int) -> PendingOffsetValue | None:
    """One of the offsets that are held back for a producer; all are of one transaction."""
    held = group.pending.get(producer_id)
    return None if held is None else next(iter(held.values()))


def _epoch(group: Group, producer_id: int) -> int | None:
    held = _held(group, producer_id)
    return None if held is None else held.producer_epoch


def check_transaction(group: Group, transaction: TransactionIdentity) -> None:
    """Check that the producer has no other transaction here.

    Raises:
        ConcurrentTransactions: the one before it has not ended here yet.
        InvalidProducerEpoch: the producer is further: this transaction is over.
    """
    epoch = _epoch(group, transaction.producer_id)
    if epoch is not None and epoch < transaction.producer_epoch:
        raise ConcurrentTransactions(
            f"the previous transaction (producer epoch {epoch}) has not completed in group {group.name!r} yet"
        )
    if epoch is not None and epoch > transaction.producer_epoch:
        raise InvalidProducerEpoch(
            f"the transaction of producer epoch {transaction.producer_epoch} has ended; the current producer epoch is "
            f"{epoch}"
        )


def check_stable(
    group: Group, partition: TopicIdPartition, topic: str, transaction: TransactionIdentity | None = None
) -> None:
    """Check that no transaction, but for the one given, holds an offset of the partition back.

    Raises:
        UnstableOffsetCommit: one does; says which.
    """
    producer_id = group.unstable.get(partition)
    if producer_id is None or (transaction is not None and transaction.producer_id == producer_id):
        return
    transactional_id = group.pending[producer_id][partition].transactional_id
    raise UnstableOffsetCommit(
        f"the offset of {topic}-{partition.partition} is pending in an open transaction of {transactional_id!r}",
        transactional_id=transactional_id,
    )


def first_offsets(group: Group) -> tuple[FetchedOffset, ...]:
    """Partitions that have a pending offset and no committed one, without either; by topic name, id and partition."""
    found = [
        FetchedOffset(topic=value.offset.topic, topic_id=partition.topic_id, partition=partition.partition, value=None)
        for offsets in group.pending.values()
        for partition, value in offsets.items()
        if partition not in group.offsets
    ]
    return tuple(sorted(found, key=lambda item: (item.topic, item.topic_id, item.partition)))


def end_transaction(
    group: Group, transaction: TransactionIdentity, outcome: Outcome, wall_ms: int
) -> Result[GroupStateRecord, int]:
    """Commit or forget what is held back for a transaction; says of how many partitions. May be repeated.

    What is held back for a later transaction of the same producer stays.
    """
    is_here = is_part_of(group, transaction) and number_in(group, transaction) == transaction.number
    held = group.pending.get(transaction.producer_id, {}) if is_here else {}
    records: list[GroupStateRecord] = []
    for partition in sorted(held):
        records += _settle(group, transaction.producer_id, partition, held[partition], outcome, wall_ms)
    return Result(records=tuple(records), response=len(held))


def _settle(
    group: Group,
    producer_id: int,
    partition: TopicIdPartition,
    value: PendingOffsetValue,
    outcome: Outcome,
    wall_ms: int,
) -> list[GroupStateRecord]:
    removal = PendingOffsetRecord(group=group.name, producer_id=producer_id, partition=partition, value=None)
    match outcome:
        case "abort":
            return [removal]
        case "commit":
            offset = replace(value.offset, commit_time_ms=wall_ms)
            return [removal, OffsetRecord(group=group.name, partition=partition, value=offset)]
        case _:
            assert_never(outcome)
