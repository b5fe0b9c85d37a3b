"""Asks partition leaders, before a commit, whether the refused batches of a transaction have been stored since."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

import grpc

from logcluster.broker.forwarding import find_leader
from logcluster.broker.peers import BrokerAddress, Peers, RetryPolicy
from logcluster.broker.requests.refused_batches import StoredBatches
from logcluster.core.metadata.image import MetadataImage, TopicImage
from logcluster.model.errors import CoordinatorNotAvailable, LogClusterError
from logcluster.model.ids import TopicId, TopicIdPartition
from logcluster.model.transactions import RefusedBatch, TransactionIdentity
from logcluster.runtime.fan_out import fan_out
from logcluster.wire.gen.logcluster.internal.v1 import transactions_pb2 as pb, transactions_pb2_grpc
from logcluster.wire.gen.logcluster.v1.transactions_pb2 import TransactionPartition
from logcluster.wire.transaction_identity import transaction_to_message
from logcluster.wire.transaction_records import refused_batch_to_message

RETRY_POLICY: Final = RetryPolicy(backoff_ms=50, attempt_timeout_ms=2_000)
CALLS_MAX: Final = 16


class ResentBatches:
    """Reaches `StoredBatches` on any broker."""

    def __init__(self, local: StoredBatches, *, peers: Peers, image: Callable[[], MetadataImage]) -> None:
        self._local = local
        self._peers = peers
        self._image = image

    async def check(
        self, transaction: TransactionIdentity, batches: Sequence[RefusedBatch], *, timeout_ms: int
    ) -> dict[RefusedBatch, bool]:
        """Return for each batch whether its partition has stored all that it had refused. Cancellation: atomic.

        Raises:
            CoordinatorNotAvailable: a leader did not respond.
        """
        by_partition: dict[tuple[str, bytes, int], list[RefusedBatch]] = {}
        for batch in batches:
            by_partition.setdefault(batch[:3], []).append(batch)
        stored: dict[RefusedBatch, bool] = {}

        async def check_partition(refused: list[RefusedBatch]) -> None:
            image, (name, topic_id, index) = self._image(), refused[0][:3]
            topic = image.topics.get(TopicId(topic_id)) if topic_id else image.topic_by_name(name)
            is_stored = False
            if topic is not None and index in topic.partitions:
                is_stored = await self._ask_leader(transaction, topic, index, refused, timeout_ms)
            stored.update(dict.fromkeys(refused, is_stored))

        try:
            await fan_out(check_partition, list(by_partition.values()), limit=CALLS_MAX)
        except LogClusterError as error:
            message = f"could not check whether a refused batch of the transaction was stored later: {error.message}"
            raise CoordinatorNotAvailable(message, hint="commit again, or abort") from error
        return stored

    async def _ask_leader(
        self,
        transaction: TransactionIdentity,
        topic: TopicImage,
        index: int,
        batches: list[RefusedBatch],
        timeout_ms: int,
    ) -> bool:
        async def locate() -> BrokerAddress:
            return find_leader(self._image(), topic.name, topic.topic_id, index)

        async def ask_locally(_attempt_ms: int) -> bool:
            return await self._local.has_all(transaction, TopicIdPartition(topic.topic_id, index), batches)

        async def ask_remotely(channel: grpc.aio.Channel, attempt_ms: int) -> bool:
            request = pb.FindBatchesRequest(
                transaction=transaction_to_message(transaction),
                partition=TransactionPartition(topic_id=topic.topic_id, partition=index),
                batches=map(refused_batch_to_message, batches),
            )
            stub: transactions_pb2_grpc.TransactionParticipantServiceAsyncStub
            stub = transactions_pb2_grpc.TransactionParticipantServiceStub(channel)
            return (await stub.FindBatches(request, timeout=attempt_ms / 1000)).has_all

        return await self._peers.call(
            locate, local=ask_locally, remote=ask_remotely, policy=RETRY_POLICY, timeout_ms=timeout_ms
        )
