"""Deletes a queue whose leader has checked the conditions of the deletion."""

from __future__ import annotations

import asyncio

from logcluster.broker.relay.consuming.environment import Environment
from logcluster.broker.relay.consuming.lifetimes import RETRY_MS
from logcluster.broker.replication.leadership import Leadership
from logcluster.model.errors import LogClusterError
from logcluster.model.routing.entries import NamedQueue
from logcluster.runtime.event_log import get_logger

log = get_logger("relay")


async def delete_as_leader(
    queue: NamedQueue, leadership: Leadership, environment: Environment, *, unused_reason: str = ""
) -> None:
    """Delete a queue, unless it has a newer leader. It takes no message or worker until that has certainly failed.

    Args:
        unused_reason: why the leader deletes it without a request, for the log.

    Cancellation: the deletion continues. Deleting the topic cancels the task that serves the queue.
    """

    async def attempt() -> LogClusterError | None:
        try:
            await environment.catalog.delete_queue(queue, None, leader_epoch=leadership.leader_epoch)
        except LogClusterError as error:
            return error
        if unused_reason:
            log.info("unused_queue_deleted", topic=queue.topic, reason=unused_reason)
        return None

    async def delete() -> LogClusterError | None:
        error = await attempt()
        if error is None:
            return None
        if error.definite:
            leadership.is_being_deleted = False
            return error
        # The request may still arrive, so the queue can never be used again under this leader.
        log.warning("queue_deletion_in_doubt", topic=queue.topic, error=repr(error))
        while error is not None and not leadership.is_over:
            await environment.clock.sleep_ms(RETRY_MS)
            error = await attempt()
        return error

    leadership.is_being_deleted = True
    task = environment.scope.spawn(delete(), name="delete")
    if (error := await asyncio.shield(task)) is not None:
        raise error
