"""Deletes a queue whose leader has checked the conditions of the deletion."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from logcluster.broker.relay.consuming.environment import Environment
from logcluster.broker.relay.consuming.lifetimes import RETRY_MS
from logcluster.broker.replication.leadership import Leadership
from logcluster.model.errors import LogClusterError, PreconditionFailed
from logcluster.model.routing.entries import NamedQueue
from logcluster.runtime.event_log import get_logger

log = get_logger("relay")


async def check_none_delayed(queue: NamedQueue, count_delayed: Callable[[str, bytes], Awaitable[int]]) -> None:
    """Raise `PreconditionFailed` if the schedule coordinator has records for a queue."""
    if queue.topic_id is not None and await count_delayed(queue.topic, queue.topic_id):
        raise PreconditionFailed(
            f"queue '{queue.name}' in vhost '{queue.virtual_host}' not empty",
            hint="it has delayed messages; `logcluster schedule ls` shows them",
        )


async def delete_as_leader(
    queue: NamedQueue,
    leadership: Leadership,
    environment: Environment,
    *,
    if_empty: bool = False,
    unused_reason: str = "",
) -> None:
    """Delete a queue, unless it has a newer leader. It takes no message or worker until that has certainly failed.

    Args:
        if_empty: keep it if it has delayed records. One that is stored after that check is not confirmed, because its
            coordinator then waits for this deletion.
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
        try:
            if if_empty:
                await check_none_delayed(queue, environment.count_delayed)
        except LogClusterError as refusal:
            leadership.is_being_deleted = False
            return refusal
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
