"""Deletes a queue whose leader has checked the conditions of the deletion."""

from __future__ import annotations

import asyncio

from logcluster.broker.relay.consuming.environment import Environment
from logcluster.broker.relay.consuming.lifetimes import RETRY_MS
from logcluster.broker.replication.leadership import Leadership
from logcluster.model.errors import LogClusterError
from logcluster.model.routing.entries import NamedQueue


async def delete_as_leader(
    queue: NamedQueue, leadership: Leadership, environment: Environment, *, must_stay_empty: bool
) -> None:
    """Delete a queue from the catalog, which refuses if the queue has a newer leader.

    Args:
        must_stay_empty: refuse appends from this call on, until the deletion has certainly failed.

    Cancellation: the deletion continues. Deleting the topic cancels the task that serves the queue.
    """

    async def attempt() -> LogClusterError | None:
        try:
            await environment.catalog.delete_queue(queue, None, leader_epoch=leadership.leader_epoch)
        except LogClusterError as error:
            return error
        return None

    async def delete_empty() -> LogClusterError | None:
        error = await attempt()
        if error is not None and error.definite:
            leadership.pending_deletion_count -= 1
            return error
        # The request may still arrive, so the queue can never accept a message again under this leader.
        while error is not None and not leadership.is_over:
            await environment.clock.sleep_ms(RETRY_MS)
            error = await attempt()
        return error

    if must_stay_empty:
        leadership.pending_deletion_count += 1
    task = environment.scope.spawn(delete_empty() if must_stay_empty else attempt(), name="delete")
    if (error := await asyncio.shield(task)) is not None:
        raise error
