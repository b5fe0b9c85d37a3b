"""Transactions of Kafka clients, both before and after KIP-890.

Old clients add each partition to the transaction before writing to it, and keep their epoch. New clients add nothing
explicitly, and receive the next transaction's epoch when one completes. Any failure stops the instance. Its successor
initializes the producer again, which fences the old one, so a delayed request cannot join a later transaction.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from typing import Any, Final

from kafka.protocol.producer import (
    AddOffsetsToTxnRequest,
    AddPartitionsToTxnRequest,
    EndTxnRequest,
    InitProducerIdRequest,
    TxnOffsetCommitRequest,
)

from logcluster.model.errors import LogClusterError, MessageTooLarge
from logcluster.record.compression import Compression
from logcluster_sim.workload.kafka.cluster import Cluster
from logcluster_sim.workload.kafka.connection import ConnectionEnded, Refused
from logcluster_sim.workload.kafka.fetcher import Partition
from logcluster_sim.workload.kafka.member import GROUP, Member
from logcluster_sim.workload.kafka.producer import Identity, KafkaProducer

TRANSACTION: Final = 1
"""Kind of a coordinator."""
COORDINATOR_MOVED: Final = frozenset({14, 15, 16})
CONCURRENT_TRANSACTIONS: Final = 51
FENCED: Final = frozenset({47, 90})
WITH_NEXT_EPOCH: Final = 5
"""From this version of EndTxn on a client is of the new kind."""
TRIES_MAX: Final = 40
BACKOFF_MS: Final = 50
REQUEST_TIMEOUT_MS: Final = 3_000
DELIVERY_TIMEOUT_MS: Final = 4_000


class Fenced(LogClusterError):
    """Another instance has taken over, or the coordinator has aborted the transaction. None of it is committed."""

    definite = True


class TransactionalProducer:
    """One instance of a transactional id. The caller must `close` it."""

    def __init__(self, cluster: Cluster, transactional_id: str, *, timeout_ms: int) -> None:
        self._cluster = cluster
        self._transactional_id = transactional_id
        self._timeout_ms = timeout_ms
        self._added: set[Partition] = set()
        self._open: list[asyncio.Future[int]] = []
        self._producer: KafkaProducer | None = None
        self.has_doubts = False
        """An end was asked for more than once: a late one must not meet the next transaction."""

    @property
    def _is_new_kind(self) -> bool:
        return self._cluster.version("EndTxn") >= WITH_NEXT_EPOCH

    @property
    def is_refused_as_too_large(self) -> bool:
        """Whether such a refusal has stopped the instance."""
        failure = None if self._producer is None else self._producer.failure
        return isinstance(failure, Refused) and failure.error_code == MessageTooLarge.code

    async def start(self) -> None:
        """Take the transactional id over from whoever has it.

        Raises:
            ConnectionEnded, Refused: it cannot be had now.
        """
        request = InitProducerIdRequest(
            transactional_id=self._transactional_id,
            transaction_timeout_ms=self._timeout_ms,
            producer_id=-1,
            producer_epoch=-1,
        )
        answer, _ = await self._ask(TRANSACTION, self._transactional_id, request, lambda found: found.error_code)
        self._producer = KafkaProducer(
            self._cluster,
            Identity(answer.producer_id, answer.producer_epoch),
            compression=Compression.NONE,
            batch_size_bytes=500,
            in_flight_max=5,
            delivery_timeout_ms=DELIVERY_TIMEOUT_MS,
            transactional_id=self._transactional_id,
        )

    async def close(self) -> None:
        """Do nothing more; what is open is aborted by the coordinator, or by the next instance."""
        if self._producer is not None:
            await self._producer.__aexit__()

    async def _ask(self, kind: int, name: str, request: Any, code_of: Any) -> tuple[Any, int]:
        """Ask a coordinator until it says something definite; also says how often it was asked.

        Raises:
            Fenced: the instance is over, and the first answer said so.
            ConnectionEnded, Refused: nobody knows, or it cannot be.
        """
        failure: LogClusterError = ConnectionEnded()
        version = self._cluster.version(type(request).__name__.removesuffix("Request"))
        for tries in range(1, TRIES_MAX):
            try:
                connection = await self._cluster.coordinator(kind, name)
                answer = await connection.ask(request, version, timeout_ms=REQUEST_TIMEOUT_MS)
            except (ConnectionEnded, Refused) as error:
                failure = error
                self._cluster.forget_coordinator(kind, name)
            else:
                code = code_of(answer)
                if not code:
                    return answer, tries
                if code in FENCED and tries == 1:
                    raise Fenced
                failure = self._cluster.refused(code, f"{type(request).__name__} of {self._transactional_id}")
                if code in COORDINATOR_MOVED:
                    self._cluster.forget_coordinator(kind, name)
                elif not failure.retriable and code != CONCURRENT_TRANSACTIONS:
                    raise failure
            await self._cluster.process.clock.sleep_ms(BACKOFF_MS)
        raise failure

    # -- one transaction ------------------------------------------------------------------------------------------

    async def add(self, partitions: Iterable[Partition]) -> None:
        """Announce where the transaction writes; clients of the new kind need not.

        Raises:
            Fenced, ConnectionEnded, Refused: the transaction is over.
        """
        missing = sorted(set(partitions) - self._added)
        if self._is_new_kind or not missing:
            return
        topics: dict[str, list[int]] = {}
        for topic, index in missing:
            topics.setdefault(topic, []).append(index)
        producer = self._identity
        request = AddPartitionsToTxnRequest(
            v3_and_below_transactional_id=self._transactional_id,
            v3_and_below_producer_id=producer.producer_id,
            v3_and_below_producer_epoch=producer.epoch,
            v3_and_below_topics=[
                AddPartitionsToTxnRequest.AddPartitionsToTxnTopic(name=topic, partitions=indexes)
                for topic, indexes in topics.items()
            ],
        )
        await self._ask(TRANSACTION, self._transactional_id, request, _code_of_added)
        self._added.update(missing)

    @property
    def _identity(self) -> Identity:
        assert self._producer is not None
        return self._producer.identity

    def send_nowait(self, topic: str, partition: int, value: bytes, *, timestamp_ms: int) -> asyncio.Future[int]:
        """Write a record; its partition is added."""
        assert self._producer is not None
        offset = self._producer.send_nowait(topic, partition, value, key=None, timestamp_ms=timestamp_ms, headers=())
        self._open.append(offset)
        return offset

    async def flush(self) -> None:
        """Wait until everything is written.

        Raises:
            InDoubt, NotWritten: something is not.
        """
        for offset in self._open:
            await offset
        self._open.clear()

    async def add_offsets(self, member: Member, positions: Mapping[Partition, int]) -> None:
        """Have a group go on there if the transaction is committed.

        Raises:
            Fenced, ConnectionEnded, Refused: the transaction is over, or the member has lost the partitions.
        """
        producer = self._identity
        if not self._is_new_kind:
            announcement = AddOffsetsToTxnRequest(
                transactional_id=self._transactional_id,
                producer_id=producer.producer_id,
                producer_epoch=producer.epoch,
                group_id=member.group,
            )
            await self._ask(TRANSACTION, self._transactional_id, announcement, lambda found: found.error_code)
        asked = TxnOffsetCommitRequest.TxnOffsetCommitRequestTopic
        topics: dict[str, list[Any]] = {}
        for (topic, index), offset in positions.items():
            part = asked.TxnOffsetCommitRequestPartition(
                partition_index=index, committed_offset=offset, committed_leader_epoch=-1, committed_metadata=""
            )
            topics.setdefault(topic, []).append(part)
        request = TxnOffsetCommitRequest(
            transactional_id=self._transactional_id,
            group_id=member.group,
            producer_id=producer.producer_id,
            producer_epoch=producer.epoch,
            generation_id=member.generation,
            member_id=member.committer_id,
            group_instance_id=member.instance_id,
            topics=[asked(name=topic, partitions=parts) for topic, parts in topics.items()],
        )
        await self._ask(GROUP, member.group, request, _code_of_offsets)

    async def end(self, *, commits: bool) -> None:
        """Commit or abort.

        Raises:
            Fenced: it was aborted by somebody else.
            ConnectionEnded, Refused: nobody knows.
        """
        producer = self._identity
        request = EndTxnRequest(
            transactional_id=self._transactional_id,
            producer_id=producer.producer_id,
            producer_epoch=producer.epoch,
            committed=commits,
        )
        answer, tries = await self._ask(TRANSACTION, self._transactional_id, request, lambda found: found.error_code)
        self.has_doubts = tries > 1
        self._added.clear()
        if self._is_new_kind:
            assert self._producer is not None
            self._producer.renew(Identity(answer.producer_id, answer.producer_epoch))


def _code_of_added(answer: Any) -> int:
    codes = [
        part.partition_error_code
        for topic in answer.results_by_topic_v3_and_below
        for part in topic.results_by_partition
    ]
    return int(next(filter(None, codes), 0))


def _code_of_offsets(answer: Any) -> int:
    return int(next(filter(None, (part.error_code for topic in answer.topics for part in topic.partitions)), 0))
