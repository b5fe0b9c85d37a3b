"""Opens the client for a command, and builds the rows that several commands print."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Final

from logcluster.apps.overview.text import partition_state
from logcluster.cli.global_options import Settings
from logcluster.cli.local_node import with_node_login
from logcluster.cli.passwords import login_options
from logcluster.client.profiles.settings import addresses_in

if TYPE_CHECKING:
    from logcluster.client.admin.descriptions import ConfigValue
    from logcluster.client.client import Client
    from logcluster.client.metadata_cache import PartitionFacts, TopicFacts

CONNECT_TIMEOUT_MS: Final = 5_000
"""Applies unless --timeout is given, so that an unreachable cluster is reported quickly."""
DIAGNOSIS_TIMEOUT_MS: Final = 500


def bootstrap_of(settings: Settings) -> str:
    """Return the bootstrap addresses.

    If none were given and a dev cluster uses the default address, return all its running brokers, so that commands
    still work after any one of them is killed.
    """
    if settings.has_bootstrap:
        return settings.bootstrap
    from logcluster.testing.devcluster.state import running_with

    return ",".join(running_with(settings.bootstrap)) or settings.bootstrap


def registry_url_of(settings: Settings) -> str | None:
    """Return the URL of the configured schema registry, or else that of the running dev cluster with this address."""
    if settings.registry_url is not None:
        return settings.registry_url
    from logcluster.testing.devcluster.directory import STATE_FILE, chosen_directory

    if not os.path.exists(chosen_directory() / STATE_FILE):
        return None
    from logcluster.testing.devcluster.state import registry_url_with

    return registry_url_with(addresses_in(settings.bootstrap))


def web_connect_timeout_ms(settings: Settings) -> int:
    """How long a web server connects on behalf of a request. The default is short, because the request waits."""
    return settings.timeout_ms if settings.has_timeout else 2_000


def open_client(settings: Settings, *, transport: str = "lane", connect_ms_max: int | None = None) -> Client:
    """Return a client for a long-running command, for use with `async with`.

    --timeout applies to each of its calls. `connect_ms_max` limits the first connection even if --timeout is longer.
    """
    import logcluster

    settings = with_node_login(settings)
    connect_ms = settings.timeout_ms if settings.has_timeout else min(settings.timeout_ms, CONNECT_TIMEOUT_MS)
    return logcluster.connect(
        bootstrap_of(settings),
        transport=transport,  # type: ignore[arg-type]  # checked by connect
        connect_timeout_ms=min(connect_ms, connect_ms_max or connect_ms),
        request_timeout_ms=settings.timeout_ms,
        tls=settings.tls or False,
        registry_url=registry_url_of(settings),
        **login_options(settings),
    )


@asynccontextmanager
async def client_within(settings: Settings, *, pause_ms: int = 0) -> AsyncIterator[Client]:
    """Open a client for a finite command. --timeout limits the whole block, however many calls it makes.

    Args:
        pause_ms: Time that the block deliberately waits. It is added to the timeout.

    Raises:
        RequestTimedOut: The block did not complete in time.
    """
    from logcluster.model.errors import RequestTimedOut

    opened = open_client(settings)  # may ask for a password, which may take its time
    loop = asyncio.get_running_loop()
    deadline = loop.time() + (settings.timeout_ms + pause_ms) / 1000
    # Connecting has a limit of its own, and says more about what is wrong.
    async with opened as client:
        try:
            async with asyncio.timeout_at(deadline):
                yield client
        except TimeoutError as error:
            problem = f"the command did not complete within {settings.timeout_ms / 1000:g} s"
            raise RequestTimedOut(
                "; ".join([problem, *await _offline_coordinators(client)]),
                hint="run `logcluster doctor` to find the cause, or increase --timeout",
            ) from error


async def _offline_coordinators(client: Client) -> Iterable[str]:
    """A likely cause of a timeout, if the cluster tells it at once."""
    from logcluster.apps.overview.coordinators import offline_coordinators
    from logcluster.model.errors import LogClusterError

    with suppress(LogClusterError, TimeoutError):
        async with asyncio.timeout(DIAGNOSIS_TIMEOUT_MS / 1000):
            return offline_coordinators((await client.admin.list_topics(include_internal=True)).values()).values()
    return ()


def partition_row(topic: str, facts: PartitionFacts) -> dict[str, object]:
    """One partition as `partition ls` and `topic describe` print it."""
    return {
        "topic": topic,
        "partition": facts.partition,
        "leader": facts.leader_id,
        "leader_epoch": facts.leader_epoch,
        "replicas": list(facts.replicas),
        "in_sync_replicas": list(facts.in_sync_replicas),
        "eligible_leader_replicas": list(facts.eligible_leader_replicas),
        "offline_replicas": list(facts.offline_replicas),
        "state": partition_state(facts),
        "moving_to": None if facts.move is None else list(facts.move.target),
    }


def move_columns(rows: Iterable[Mapping[str, object]]) -> list[str]:
    """The column that a table of partitions has only while one of them is moving."""
    return ["moving_to"] if any(row["moving_to"] for row in rows) else []


def config_rows(config: Mapping[str, ConfigValue]) -> list[dict[str, object]]:
    """The settings of a topic or a group."""
    return [
        {
            "key": entry.key,
            "value": entry.value,
            "is_default": entry.is_default,
            "default_value": entry.default_value,
            "description": entry.description,
        }
        for entry in config.values()
    ]


def topic_row(facts: TopicFacts) -> dict[str, object]:
    """One topic as `topic ls` prints it."""
    states = [partition_state(partition) for partition in facts.partitions]
    return {
        "name": facts.name,
        "partitions": len(facts.partitions),
        "replication_factor": facts.replication_factor,
        "under_replicated": states.count("under-replicated"),
        "offline": states.count("offline"),
        "internal": facts.is_internal,
        "topic_id": facts.topic_id.hex(),
    }
