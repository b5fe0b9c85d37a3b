"""The first outcome of a delivery wins: decides what is sent when a delivery is settled more than once.

An automatic outcome, at the end of a handler or block, applies only if there was none before. An explicit call that
repeats the first outcome is harmless, and one that contradicts it is refused. Two cases are left to the leader, which
alone knows how they ended: a release by `processing_timeout_ms`, and an accept in a transaction.

`nack` and `reject` count from the moment they are called, so a missing `await` cannot turn them into an accept.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final

from logcluster.client.queue.delivery import ACCEPT, RETURN, Lease, Outcome
from logcluster.client.queue.settling import Settler, refusal_at
from logcluster.model.errors import InvalidRecordState, LogClusterError
from logcluster.model.transactions import TransactionIdentity
from logcluster.wire.gen.logcluster.v1 import queues_pb2 as pb

_WORDS: Final = {
    pb.SETTLEMENT_KIND_ACCEPT: "acknowledged",
    pb.SETTLEMENT_KIND_RELEASE: "released",
    pb.SETTLEMENT_KIND_REJECT: "rejected",
}


def automatic_outcome(lease: Lease, offset: int, outcome: Outcome) -> Outcome | None:
    """What to send for a delivery whose handler or block ended with `outcome`; None: nothing."""
    if offset in lease.outcomes:
        return None
    if offset in lease.intended:
        return lease.intended[offset]
    if outcome is not ACCEPT:
        # Without the lease, only the failure of an aborted transaction can still count.
        return outcome if lease.holds(offset) or offset in lease.transactional else None
    if offset in lease.transactional:
        # Accepting here would finish the record without its results if the transaction was aborted.
        return RETURN if lease.holds(offset) else None
    return outcome


def take_earlier_intents(lease: Lease, offsets: Sequence[int], outcome: Outcome) -> dict[Outcome, list[int]]:
    """Remove the intended outcomes of these deliveries; returns those that have to be sent before `outcome`."""
    earlier: dict[Outcome, list[int]] = {}
    for offset in offsets:
        intended = lease.intended.pop(offset, outcome)
        if intended != outcome and offset not in lease.outcomes:
            earlier.setdefault(intended, []).append(offset)
    return earlier


def has_outcome(offsets: Mapping[Lease, Sequence[int]]) -> bool:
    """Whether any of these deliveries was settled before."""
    return not all(lease.outcomes.keys().isdisjoint(of_lease) for lease, of_lease in offsets.items())


async def settle_again(
    settler: Settler, offsets: Mapping[Lease, Sequence[int]], outcome: Outcome, transaction: TransactionIdentity | None
) -> None:
    """Settle explicitly where some deliveries have an outcome already.

    Raises:
        InvalidRecordState: some ended otherwise. The others are settled, unless this is a transaction.
        LogClusterError: the outcome of some is unknown.
    """
    to_send: dict[Outcome, dict[Lease, list[int]]] = {}
    error: LogClusterError | None = None
    count = refused_count = 0
    for lease, of_lease in offsets.items():
        count += len(of_lease)
        for offset in of_lease:
            first = lease.outcomes.get(offset)
            if first is None:
                to_send.setdefault(outcome, {}).setdefault(lease, []).append(offset)
            elif transaction is not None or first.outcome.kind != outcome.kind:
                refused_count += 1
                error = error or _contradiction(lease, offset, first.outcome)
            elif not first.is_confirmed:
                to_send.setdefault(first.outcome, {}).setdefault(lease, []).append(offset)
    if error is not None and transaction is not None:
        raise error
    futures = [settler.settle(held, said) for said, held in to_send.items()]
    for future in futures:
        future.add_done_callback(asyncio.Future.exception)  # retrieved even if this call is cancelled
    if futures:
        await asyncio.wait(futures)
    for future in futures:
        future.result()
    if error is not None:
        if refused_count < count:
            error.add_note(f"the other {count - refused_count} of {count} records are settled")
        raise error


def _contradiction(lease: Lease, offset: int, first: Outcome) -> LogClusterError:
    error = InvalidRecordState(
        f"this delivery was already {_WORDS[first.kind]}", hint="the first outcome is final: settle each delivery once"
    )
    return refusal_at(lease.place, [offset], error)
