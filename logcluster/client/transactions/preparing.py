"""Sends the records of a transaction to the coordinator, which stores them until they are committed or aborted."""

from __future__ import annotations

from collections.abc import Sequence

from logcluster.client.context import Context
from logcluster.client.retry import Doubt
from logcluster.client.transactions.coordinator import TransactionCoordinators
from logcluster.client.transactions.held_batches import HeldBatch
from logcluster.model.rights import AclOperation
from logcluster.model.transactions import new_token
from logcluster.wire.gen.logcluster.v1 import transactions_pb2 as pb


async def put_aside(batches: Sequence[HeldBatch], *, name: str, context: Context) -> str:
    """Have the coordinator keep records; returns the token.

    Raises:
        InvalidRequest: there can be no such name.
        LogClusterError: it does not keep them; with `definite` false it may, and will ask what has become of them.
    Cancellation: it may keep them.
    """
    token = new_token(name, context.generator.getrandbits(128))
    built = [
        pb.PreparedBatch(topic=queue.topic, partition=queue.partition, batch=builder.build())
        for queue, builder in batches
    ]
    request = pb.PrepareTransactionRequest(token=token, records=pb.PreparedRecords(batches=built))
    with Doubt(
        "the transaction was prepared",
        hint=f"treat the transaction as aborted; if the cluster checks back for {token}, return False",
    ) as doubt:
        await TransactionCoordinators(context, needs=AclOperation.WRITE).call(
            token, lambda transactions: transactions.PrepareTransaction, request, on_failure=doubt.note
        )
    return token
