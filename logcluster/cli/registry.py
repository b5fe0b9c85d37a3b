"""`logcluster registry`: serves the schema registry."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from logcluster.cli.command import command
from logcluster.cli.connection import bootstrap_of, open_client, web_connect_timeout_ms
from logcluster.cli.global_options import Settings
from logcluster.cli.local_node import with_node_login
from logcluster.cli.output import note
from logcluster.cli.web_server import (
    ServerOptions,
    allowed_hosts,
    check_certificate,
    is_loopback,
    listen,
    require_packages,
    serve,
    split_names,
    url_of,
)

if TYPE_CHECKING:
    from collections.abc import Mapping

    from logcluster.client.client import Client

DEFAULT_PORT: Final = 7077
REQUEST_TIMEOUT_MS: Final = 10_000
_PACKAGES: Final = ("avro", "fastavro", "grpc_tools", "jsonschema_rs", "starlette", "uvicorn")
_OPTIONS: Final = ServerOptions("registry")


def register(app: typer.Typer) -> None:
    """Add the command to the root."""
    example = "logcluster registry\nlogcluster registry --host 0.0.0.0 --allow-host schemas.example.com"
    command(app, "registry", example=example)(registry_command)


def registry_command(
    settings: Settings,
    host: Annotated[str, _OPTIONS.host] = "127.0.0.1",
    port: Annotated[int, _OPTIONS.port] = DEFAULT_PORT,
    allow_host: Annotated[list[str] | None, _OPTIONS.allow_host] = None,
    allow_anonymous: Annotated[
        bool, _OPTIONS.option("allow-anonymous", "Serve a cluster without users to other machines, with full access.")
    ] = False,
    cert: Annotated[Path | None, _OPTIONS.cert] = None,
    key: Annotated[Path | None, _OPTIONS.key] = None,
) -> None:
    """Serve a schema registry with Confluent's REST API.

    Schemas are stored in the topic `_schemas`, and any number of instances can run at once. If the cluster has users,
    callers log in as those users, and a subject follows the ACLs of its topic. `--user` is the registry's own account.

    The registry listens on this machine only, unless `--host` says otherwise. It runs until it is interrupted, and does
    not need the cluster to be up when it starts.
    """
    require_packages("registry", _PACKAGES)
    check_certificate(cert, key)
    from logcluster.apps.schema_registry.app import create_app

    settings = with_node_login(settings)
    if not settings.has_timeout:
        settings = replace(settings, timeout_ms=REQUEST_TIMEOUT_MS)
    open_client(settings)  # asks for a password and reports a malformed address now
    names = split_names(allow_host)
    with listen(host, port) as listener:
        app = create_app(
            partial(open_client, settings),
            partial(_connect_as, settings),
            allowed_hosts=allowed_hosts(names, host),
            # A proxy on this machine makes a loopback address reachable from elsewhere.
            allows_anonymous=allow_anonymous or (is_loopback(listener) and not names),
        )
        if not is_loopback(listener) and cert is None:
            note("warning: passwords and schemas cross the network in plain text; use --cert and --key, or a proxy")
        serve(settings, app, listener, url_of(listener, host, is_https=cert is not None), cert, key, name="registry")


def _connect_as(settings: Settings, credentials: Mapping[str, str]) -> Client:
    """A client with the address and TLS of the global options, but with a caller's credentials."""
    import logcluster

    return logcluster.connect(
        bootstrap_of(settings),
        connect_timeout_ms=web_connect_timeout_ms(settings),
        request_timeout_ms=settings.timeout_ms,
        tls=settings.tls or False,
        **credentials,  # type: ignore[arg-type]
    )
