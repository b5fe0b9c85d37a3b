"""Shell completion of names from the cluster or from the local machine.

The shell waits for the result and shows everything that is printed. Completion therefore has a short timeout and stays
silent if the cluster does not respond.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import typer

from logcluster.cli.global_options import (
    GLOBAL_OPTIONS,
    Settings,
    command_path,
    initial_settings,
    with_options,
    with_profile,
)

if TYPE_CHECKING:
    from logcluster.client.admin.rights import UserFacts
    from logcluster.client.client import Client
    from logcluster.core.metadata.config_keys import ConfigKey

TIMEOUT_MS: Final = 2_000
"""Longer than a healthy cluster takes, and shorter than people wait for a shell."""

Offered = list[tuple[str, str]]
"""Completion candidates, each with a short description that zsh and fish display."""


def complete_topics(context: typer.Context, incomplete: str) -> Offered:
    """Topics; internal ones once their first letter is typed."""

    async def ask(client: Client) -> Offered:
        found = await client.admin.list_topics(include_internal=bool(incomplete))
        return [(name, f"{len(facts.partitions)} partitions") for name, facts in found.items()]

    return _ask(context, incomplete, ask)


def complete_groups(context: typer.Context, incomplete: str) -> Offered:
    """Consumer groups."""

    async def ask(client: Client) -> Offered:
        return [(listing.group, str(listing.state)) for listing in await client.admin.groups.list(allow_partial=True)]

    return _ask(context, incomplete, ask)


def complete_queue_groups(context: typer.Context, incomplete: str) -> Offered:
    """Queues of all protocols."""

    async def ask(client: Client) -> Offered:
        directory = await client.admin.queues.directory(allow_partial=True)
        return [
            (
                name.name,
                ", ".join(one.topic for one in directory.listings[group]) if name.protocol == "native" else name.kind,
            )
            for group, name in directory.names.items()
        ]

    return _ask(context, incomplete, ask)


def complete_transactional_ids(context: typer.Context, incomplete: str) -> Offered:
    """Transactional ids."""

    async def ask(client: Client) -> Offered:
        return [
            (listing.transactional_id, listing.state)
            for listing in await client.admin.transactions.list(allow_partial=True)
        ]

    return _ask(context, incomplete, ask)


def complete_users(context: typer.Context, incomplete: str) -> Offered:
    """Users."""

    async def ask(client: Client) -> Offered:
        return [(user.name, _about(user)) for user in await client.admin.users()]

    return _ask(context, incomplete, ask)


def complete_roles(context: typer.Context, incomplete: str) -> Offered:
    """Roles that are assigned to a user or appear in an ACL."""

    async def ask(client: Client) -> Offered:
        return [(role, "") for role in await _roles(client)]

    return _ask(context, incomplete, ask)


def complete_principals(context: typer.Context, incomplete: str) -> Offered:
    """Users, roles and `User:*`, as ACLs name them."""
    from logcluster.model.rights import EVERYBODY, ROLE

    async def ask(client: Client) -> Offered:
        users = [(user.name, _about(user)) for user in await client.admin.users()]
        return [*users, *((ROLE + role, "") for role in await _roles(client)), (EVERYBODY, "all users")]

    return _ask(context, incomplete, ask)


def complete_operations(incomplete: str) -> Offered:
    """What rules of the access list are about."""
    from logcluster.core.rights.wording import CLIENT_OPERATIONS, word

    return _beginning_with(incomplete, [(word(operation), "") for operation in CLIENT_OPERATIONS])


def complete_quotas(incomplete: str) -> Offered:
    """Names of quotas."""
    from logcluster.model.rights import QUOTA_NAMES

    return _beginning_with(incomplete, [(name, "") for name in QUOTA_NAMES])


def complete_brokers(context: typer.Context, incomplete: str) -> Offered:
    """Ids of the registered brokers."""

    async def ask(client: Client) -> Offered:
        return [
            (str(facts.broker_id), f"{facts.grpc_endpoint} {facts.state}" if facts.host else facts.state)
            for facts in await client.admin.list_brokers()
        ]

    return _ask(context, incomplete, ask)


def complete_local_brokers(context: typer.Context, incomplete: str) -> Offered:
    """Brokers of the local cluster, by its directory: they need not run."""
    from logcluster.model.errors import LogClusterError
    from logcluster.testing.devcluster.directory import chosen_directory
    from logcluster.testing.devcluster.state import DevCluster

    try:
        cluster = DevCluster.load(Path(context.params.get("data") or chosen_directory()))
    except LogClusterError, OSError:
        return []
    states = [(str(plan.node_id), cluster.processes.state(plan.node_id).value) for plan in cluster.plans]
    return _beginning_with(incomplete, states)


def complete_settings(incomplete: str) -> Offered:
    """Settings of a topic with their defaults, to be changed."""
    from logcluster.core.metadata.topic_config import CONFIG_KEYS

    return _settings_with_defaults(incomplete, CONFIG_KEYS)


def complete_setting_names(incomplete: str) -> Offered:
    """Names of a topic's settings."""
    from logcluster.core.metadata.topic_config import CONFIG_KEYS

    return _setting_names(incomplete, CONFIG_KEYS)


def complete_group_settings(incomplete: str) -> Offered:
    """Settings of a group with their defaults, to be changed."""
    from logcluster.core.metadata.group_config import GROUP_CONFIG_KEYS

    return _settings_with_defaults(incomplete, GROUP_CONFIG_KEYS)


def complete_group_setting_names(incomplete: str) -> Offered:
    """Names of a group's settings."""
    from logcluster.core.metadata.group_config import GROUP_CONFIG_KEYS

    return _setting_names(incomplete, GROUP_CONFIG_KEYS)


def _settings_with_defaults(incomplete: str, keys: Mapping[str, ConfigKey]) -> Offered:
    return _beginning_with(incomplete, [(f"{name}={key.default}", key.description) for name, key in keys.items()])


def _setting_names(incomplete: str, keys: Mapping[str, ConfigKey]) -> Offered:
    return _beginning_with(incomplete, [(name, key.description) for name, key in keys.items()])


BY_PARAMETER: Final[dict[str, Callable[..., Offered]]] = {
    "topic": complete_topics,
    "topics": complete_topics,
    "group": complete_groups,
    "transactional_id": complete_transactional_ids,
    "broker_id": complete_brokers,
}
"""For every command that has a parameter of this name."""


async def _roles(client: Client) -> list[str]:
    from logcluster.model.rights import ROLE

    named = {rule.principal.removeprefix(ROLE) for rule in await client.admin.acls() if rule.principal.startswith(ROLE)}
    return sorted(named.union(*(user.roles for user in await client.admin.users())))


def _about(user: UserFacts) -> str:
    return "super user" if user.is_super else ", ".join(user.roles)


def _beginning_with(incomplete: str, offered: Iterable[tuple[str, str]]) -> Offered:
    return sorted(pair for pair in offered if pair[0].startswith(incomplete))


def _ask(context: typer.Context, incomplete: str, question: Callable[[Client], Awaitable[Offered]]) -> Offered:
    from logcluster.cli.connection import open_client

    async def ask() -> Offered:
        async with asyncio.timeout(TIMEOUT_MS / 1000), open_client(settings) as client:
            return await question(client)

    try:
        settings = _settings(context)
        if settings.user is not None and settings.password_file is None:
            return []  # completion must not prompt for a password
        return _beginning_with(incomplete, asyncio.run(ask()))
    except Exception:  # noqa: BLE001 - completion must fail silently
        return []


def _settings(context: typer.Context) -> Settings:
    """The global options as far as they are typed already."""
    contexts: list[Any] = [context]
    while contexts[-1].parent is not None:
        contexts.append(contexts[-1].parent)
    settings = initial_settings()
    for part in reversed(contexts):
        settings = with_options(settings, **{name: part.params.get(name) for name, _ in GLOBAL_OPTIONS})
    settings = with_profile(settings, command_path(context), {})
    return replace(settings, timeout_ms=min(settings.timeout_ms, TIMEOUT_MS))
