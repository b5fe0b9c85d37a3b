"""Requests about producers: allocating producer ids, and describing the recent producers of a partition."""

from __future__ import annotations

from typing import NamedTuple

from logcluster.broker.metadata.producer_ids import ProducerIds
from logcluster.broker.requests.access import Access, Operation
from logcluster.broker.requests.partitions import NamesPartition, PartitionFinder, find_partition
from logcluster.model.caller import Caller
from logcluster.model.errors import UnsupportedVersion


class ActiveProducer(NamedTuple):
    """The state of one producer id in one partition; -1 means unknown or absent."""

    producer_id: int
    producer_epoch: int
    last_sequence: int
    last_timestamp_ms: int
    coordinator_epoch: int
    """Of the last marker."""
    open_offset: int
    """Where its open transaction begins."""


class ProducerRequests:
    """Describes the producers of the partitions that this broker leads."""

    def __init__(self, partitions: PartitionFinder, *, access: Access) -> None:
        self._partitions = partitions
        self._access = access

    def describe(self, caller: Caller, item: NamesPartition) -> list[ActiveProducer]:
        """The producers of a partition, by id.

        Raises:
            UnknownTopicId, UnknownTopicOrPartition, NotLeaderOrFollower
        """
        self._access.check(caller, Operation.READ_TOPIC, item.topic)
        partition = find_partition(self._partitions, item)
        partition.require_leader()
        producers = partition.producers
        found: list[ActiveProducer] = []
        for producer_id, entry in producers.entries():
            last = entry.batches[-1] if entry.batches else None
            transaction = producers.transactions.open.get(producer_id)
            found.append(
                ActiveProducer(
                    producer_id,
                    entry.producer_epoch,
                    -1 if last is None else last.last_sequence,
                    -1 if last is None else last.timestamp_ms,
                    entry.coordinator_epoch,
                    -1 if transaction is None else transaction.first_offset,
                )
            )
        return sorted(found)


class ProducerIdRequests:
    """Allocates ids to idempotent producers that have no transactional id."""

    def __init__(self, ids: ProducerIds, *, access: Access) -> None:
        self._ids = ids
        self._access = access

    async def take(self, caller: Caller, *, is_transactional: bool = False) -> int:
        """A new producer id.

        Raises:
            UnsupportedVersion: the producer is transactional, and gets its id from its coordinator.
            LogClusterError: as `Access.check` and `ProducerIds.take`.
        Cancellation: an id may be used up.
        """
        self._access.check(caller, Operation.IDEMPOTENT_WRITE)
        if is_transactional:
            raise UnsupportedVersion(
                "this call does not issue producer ids to transactional producers",
                hint="call `TransactionService.InitTransactions`",
            )
        return await self._ids.take()
