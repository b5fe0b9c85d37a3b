"""Opens the source of a standby from the options of a command."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final

import typer

from logcluster.apps.standby import ClusterSource, FollowOptions, Source
from logcluster.cli.connection import open_client
from logcluster.cli.global_options import Settings, for_other_cluster
from logcluster.client.profiles.settings import checked_bootstrap
from logcluster.model.errors import InvalidConfig, LogClusterError, UnavailableError

KAFKA_SCHEME: Final = "kafka://"
_PROFILE_HINT: Final = "TLS and credentials for the source come only from `--source-profile NAME`"


def check_source_options(options: FollowOptions) -> None:
    """Raise `typer.BadParameter` unless the options name one source."""
    if options.address.startswith(KAFKA_SCHEME):
        if options.profile:
            raise typer.BadParameter("--source-profile is for a logcluster source; for Kafka, use --source-config FILE")
    elif options.config_path:
        raise typer.BadParameter("--source-config is for a kafka:// source; for logcluster, use --source-profile NAME")
    elif options.address:
        try:
            checked_bootstrap(options.address)
        except ValueError as error:
            raise typer.BadParameter(f"--source: {error}") from None
    elif not options.profile:
        raise typer.BadParameter("name the source with --source HOST:PORT or --source-profile NAME")


@asynccontextmanager
async def open_source(settings: Settings, options: FollowOptions, standby_id: str) -> AsyncIterator[Source]:
    """Connect to the source. The message of an error says that it concerns the source."""
    async with AsyncExitStack() as stack:
        try:
            source = await _enter(stack, settings, options, standby_id)
        except LogClusterError as error:
            # The fact keeps the standby's profile from being named in the message.
            raise type(error)(f"source: {error.message}", hint=error.hint, profile=options.profile) from error
        yield source


async def _enter(stack: AsyncExitStack, settings: Settings, options: FollowOptions, standby_id: str) -> Source:
    from logcluster.apps.standby.kafka import is_kafka, open_kafka_source

    address = options.address
    if address.startswith(KAFKA_SCHEME):
        opened = open_kafka_source(address, options.config_path or None, selects=options.selects)
        return await stack.enter_async_context(opened)
    other = for_other_cluster(settings, bootstrap=address or None, profile=options.profile or None)
    try:
        return ClusterSource(await stack.enter_async_context(open_client(other)), options, standby_id=standby_id)
    except LogClusterError as error:
        if options.profile:
            raise
        if isinstance(error, UnavailableError) and await is_kafka(address):
            raise InvalidConfig(
                f"{address} speaks the protocol of Apache Kafka", hint=f"write `--source {KAFKA_SCHEME}{address}`"
            ) from error
        raise type(error)(error.message, hint=f"check --source; {_PROFILE_HINT}") from error
