"""Accepts queue records as part of a transaction."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final

from logcluster.client.context import Context
from logcluster.client.misuse import misuse
from logcluster.client.queue.delivery import Delivery
from logcluster.client.queue.queue import Queue
from logcluster.model.errors import InvalidRequest, TransactionAborted

FAILURE_WAIT_MS: Final = 5_000
"""How long an abort waits for leaders to confirm failures."""


def by_queue(deliveries: Delivery | Sequence[Delivery], *, context: Context) -> dict[Queue, list[Delivery]]:
    """Records by the queue that they came from.

    Args:
        context: of the producer.

    Raises:
        InvalidRequest: one of them cannot be accepted in a transaction here.
    """
    found: dict[Queue, list[Delivery]] = {}
    for delivery in (deliveries,) if isinstance(deliveries, Delivery) else deliveries:
        given: object = delivery
        if not isinstance(given, Delivery):
            raise misuse(
                InvalidRequest(
                    "only deliveries from a queue can be acknowledged individually",
                    hint="to commit the offsets of a consumer, pass it to `producer.transaction(consumer)`",
                )
            )
        queue = given._lease.owner
        assert isinstance(queue, Queue)
        found.setdefault(queue, []).append(given)
    for queue in found:
        queue.check_transactional(context)
    return found


async def fail_before_abort(accepted: Mapping[Queue, Sequence[Delivery]], error: BaseException) -> None:
    """Report the exception that aborts a transaction to the queues whose records it accepted; see `Queue.aborting`."""
    if not isinstance(error, Exception) or isinstance(error, TransactionAborted):
        return  # cancelled, or aborted for a reason that is not the record's
    futures = [future for queue, deliveries in accepted.items() for future in queue.aborting(deliveries, error)]
    if futures:
        await asyncio.wait(futures, timeout=FAILURE_WAIT_MS / 1000)
