"""Finds the queue that a name on the command line means, whatever its protocol."""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, Final

import typer

from logcluster.cli.completion import complete_queue_groups
from logcluster.cli.output import note
from logcluster.model.errors import (
    CoordinatorNotAvailable,
    GroupAuthorizationFailed,
    InvalidRequest,
    LogClusterError,
    TopicAuthorizationFailed,
)

if TYPE_CHECKING:
    from logcluster.client.client import Client
    from logcluster.model.queue_names import QueueName

QueueArgument = Annotated[
    str,
    typer.Argument(
        metavar="QUEUE",
        help="Name of a group or of an AMQP or SQS queue. If several have it, use the group from `queue ls`.",
        autocompletion=complete_queue_groups,
    ),
]
_PATIENCE_S: Final = 3


async def resolve(client: Client, text: str, *, has_letters: bool = False) -> QueueName:
    """Return the queue whose group has this name, or else the only AMQP or SQS queue that has it.

    A name that nothing has is taken as that of a group.

    Args:
        has_letters: whether a group with only a dead-letter topic counts, such as a consumer group.
    """
    from logcluster.model.queue_names import native_name

    try:
        async with asyncio.timeout(_PATIENCE_S):
            found = await client.admin.queues.find(text)
    except CoordinatorNotAvailable, TimeoutError:
        if await _is_group(client, text, has_letters=has_letters):  # which must not depend on the catalog
            return native_name(text)
        found = await client.admin.queues.find(text)
    if exact := [name for name in found if name.group == text]:
        return exact[0]
    if not found:
        return native_name(text)
    choices = ", ".join(f"{name.group} ({name.kind} {name})" for name in found)
    if await _is_group(client, text, has_letters=has_letters):
        note(f"note: using the group {text!r}; for another queue of this name, use {choices}")
        return native_name(text)
    if len(found) > 1:
        raise InvalidRequest(f"{len(found)} queues are named {text!r}", hint=f"use one of: {choices}")
    return found[0]


async def resolve_topic(client: Client, text: str | None) -> str | None:
    """Return the topic of this name, or else that of the AMQP or SQS queue."""
    if text is None or not (found := await client.admin.queues.find(text)):
        return text
    if text in await client.admin.list_topics():
        if others := [name.group for name in found if name.group != text]:
            note(f"note: using the topic {text!r}; for the queue of this name, use {' or '.join(others)}")
        return text
    name = await resolve(client, text)
    refuse_exclusive(name, "use")
    return name.group


async def titles(client: Client, groups: Collection[str]) -> dict[str, str]:
    """Return the name to show for each of these groups or topics."""
    from logcluster.core.metadata.named_queues import NAMED_QUEUE_PREFIXES

    if any(group.startswith(NAMED_QUEUE_PREFIXES) for group in groups):
        with suppress(LogClusterError):
            directory = await client.admin.queues.directory(allow_partial=True)
            return {group: str(directory.name_of(group)) for group in groups}
    return {group: group for group in groups}


def refuse_exclusive(name: QueueName, action: str) -> None:
    """Raise `InvalidRequest` for an exclusive queue, which only its own connection can use."""
    if name.is_exclusive:
        raise InvalidRequest(
            f"cannot {action} {name.name!r}, because it is exclusive to its connection",
            hint="it is deleted when that closes; see `logcluster amqp connections`",
        )


def require_group_name(name: QueueName, text: str, command: str) -> None:
    """Refuse a name that is not the queue's group. A script's own queue may be gone or hidden, leaving a namesake."""
    if text != name.group:
        raise InvalidRequest(
            f"messages of {name.kind} {name} are discarded without a prompt only by the name of its group",
            hint=f"run `logcluster {command} {name.group} --yes`",
        )


def name_json(name: QueueName) -> dict[str, object]:
    """The JSON fields that identify a queue."""
    return {"group": name.group, "name": name.name, "protocol": name.protocol, "vhost": name.virtual_host}


async def _is_group(client: Client, group: str, *, has_letters: bool) -> bool:
    from logcluster.client.admin.topic_readers import queued_topics
    from logcluster.client.redrive.locations import configured_topic

    with suppress(GroupAuthorizationFailed, TopicAuthorizationFailed):
        if await queued_topics(client.admin, group, allow_partial=True):
            return True
        return has_letters and await configured_topic(client.admin, group) in await client.admin.list_topics()
    return False
