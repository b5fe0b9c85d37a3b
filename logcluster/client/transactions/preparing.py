"""Sends the records of a transaction to the coordinator, which stores them until they are committed or aborted."""

from __future__ import annotations

from collections.abc import Sequence

from logcluster.client.context import Context
from logcluster.client.retry import Doubt
from logcluster.client.sending.accumulator import WrittenBatch
from logcluster.client.transactions.coordinator import TransactionCoordinators
from logcluster.model.errors import InvalidTransactionState
from logcluster.model.limits import PREPARED_SIZE_BYTES_MAX
from logcluster.model.rights import AclOperation
from logcluster.model.transactions import new_token
from logcluster.wire.gen.logcluster.v1 import transactions_pb2 as pb


def check_size(written: Sequence[WrittenBatch] | None) -> Sequence[WrittenBatch]:
    """What a transaction has written, if it can be put aside.

    Raises:
        InvalidTransactionState: it was more than is kept in mind for that.
    """
    if written is None:
        raise InvalidTransactionState(
            f"the records of a prepared transaction must not exceed {PREPARED_SIZE_BYTES_MAX >> 10} KiB",
            hint="store the data elsewhere, and prepare a record that refers to it",
        )
    return written


async def put_aside(written: Sequence[WrittenBatch], *, name: str, context: Context) -> str:
    """Have the coordinator keep records; returns the token.

    Raises:
        InvalidRequest: there can be no such name.
        LogClusterError: it does not keep them; with `definite` false it may, and will ask what has become of them.
    Cancellation: it may keep them.
    """
    token = new_token(name, context.generator.getrandbits(128))
    batches = [
        pb.PreparedBatch(topic=item.topic, partition=item.partition, batch=item.builder.build())
        for item in sorted(written, key=lambda item: item.order)
    ]
    request = pb.PrepareTransactionRequest(token=token, records=pb.PreparedRecords(batches=batches))
    with Doubt(
        "the transaction was prepared",
        hint=f"treat the transaction as aborted; if the cluster checks back for {token}, return False",
    ) as doubt:
        await TransactionCoordinators(context, needs=AclOperation.WRITE).call(
            token, lambda transactions: transactions.PrepareTransaction, request, on_failure=doubt.note
        )
    return token
