"""Explains why a list is empty or a group was not found.

Each explanation takes additional requests. If they fail or are slow, the explanation is omitted.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from shlex import quote
from typing import TYPE_CHECKING, Annotated, Final

import typer

from logcluster.apps.overview.coordinators import offline_coordinators
from logcluster.cli.output import note
from logcluster.model.errors import (
    CoordinatorNotAvailable,
    GroupIdNotFound,
    InvalidRequest,
    LogClusterError,
    QueueNotFound,
)

if TYPE_CHECKING:
    from logcluster.client.client import Client


AllowPartialOption = Annotated[
    bool, typer.Option("--allow-partial", help="Omit entries whose coordinator is offline, instead of failing.")
]
_TIMEOUT_MS: Final = 3_000
_ON_A_STANDBY: Final = (
    "this cluster is a standby for some topics, whose queues and schedules appear with `logcluster standby promote`"
)


@asynccontextmanager
async def _best_effort() -> AsyncIterator[None]:
    with suppress(LogClusterError, TimeoutError):
        async with asyncio.timeout(_TIMEOUT_MS / 1000):
            yield


async def note_hidden(client: Client, plural: str) -> None:
    """If ACLs apply to the caller, note that the list may be incomplete."""
    async with _best_effort():
        caller = await client.admin.who_am_i()
        if caller.rights_apply and not caller.is_super:
            note(f"note: only {plural} that {caller.principal} may describe are listed")


@asynccontextmanager
async def explaining_offline(client: Client, kind: str, *, allow_partial: bool) -> AsyncIterator[None]:
    """Offer --allow-partial if the block's list needs it, and note what a partial list leaves out.

    Args:
        kind: a key of `COORDINATOR_TOPICS`.
    """
    try:
        yield
    except CoordinatorNotAvailable as error:
        if not allow_partial:
            error.hint = f"{error.hint}; to list the rest, add --allow-partial"
        raise
    if allow_partial:
        async with _best_effort():
            topics = await client.admin.list_topics(include_internal=True)
            if why := offline_coordinators(topics.values()).get(kind):
                note(f"note: the list may be incomplete, because {why}")


async def note_standby(client: Client) -> None:
    """If the cluster has the topics of a standby, note that their queues and schedules are missing."""
    async with _best_effort():
        if await _is_standby(client):
            note(f"note: {_ON_A_STANDBY}")


async def note_namesakes(client: Client, group: str) -> None:
    """Note the AMQP and SQS queues that have the name of a group whose settings were changed."""
    async with _best_effort():
        for name in await client.admin.queues.find(group):
            if name.group != group:
                note(f"note: this does not affect {name.kind} {name}, whose group is {name.group}")


async def note_no_queue(client: Client, group: str) -> None:
    """Note that a group whose settings were changed has no queue, so that a typo is noticed."""
    async with _best_effort():
        if not await client.admin.queues.find(group) and not await _has_queue(client, group):
            note(f"note: there is no queue {group!r} yet; check the name with `logcluster queue ls`")


async def note_unknown_source(client: Client, group: str, topic: str | None) -> None:
    """Note a group or dead-letter topic that was not found, so that a typo does not look like "no dead letters"."""
    from logcluster.client.redrive.locations import locate, named_queue

    await note_standby(client)
    async with _best_effort():
        if topic is not None and topic not in await client.admin.list_topics():
            note(f"note: topic {topic!r} was not found; check the name with `logcluster dlq ls`")
        elif await named_queue(client.admin, group):
            try:
                await locate(client.admin, group, topic)
            except InvalidRequest as error:
                note(f"note: {error.message}")
        elif not await _has_queue(client, group) and not await _is_consumer_group(client, group):
            note(f"note: no queue or consumer group {group!r} was found; check the name with `logcluster dlq ls`")


@asynccontextmanager
async def naming_other_kind(client: Client, group: str) -> AsyncIterator[None]:
    """If the block mistakes a queue's group for a consumer group, or the reverse, correct the hint of its error."""
    try:
        yield
    except GroupIdNotFound as error:
        async with _best_effort():
            if await _has_queue(client, group):
                error.message = f"group {group!r} has a queue, but is not a consumer group"
                error.hint = f"use the queue commands, such as `logcluster queue describe {quote(group)}`"
        raise
    except QueueNotFound as error:
        async with _best_effort():
            if await _is_consumer_group(client, group) and not await _has_queue(client, group):
                error.hint = f"it is a consumer group; use `logcluster group describe {quote(group)}`"
            elif await _is_standby(client):
                error.hint = _ON_A_STANDBY
        raise


async def _is_standby(client: Client) -> bool:
    return any(topic.is_read_only for topic in (await client.admin.list_topics()).values())


async def _has_queue(client: Client, group: str) -> bool:
    return any(queue.group == group for queue in await client.admin.queues.list())


async def _is_consumer_group(client: Client, group: str) -> bool:
    return any(listing.group == group for listing in await client.admin.groups.list())
