"""`logcluster console`: serves the web console."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from logcluster.cli.command import command
from logcluster.cli.connection import bootstrap_of, registry_url_of, web_connect_timeout_ms
from logcluster.cli.global_options import Settings
from logcluster.cli.output import note
from logcluster.cli.passwords import login_options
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
    from logcluster.apps.console.access.viewer import Connect, Credentials
    from logcluster.apps.overview.node_pages import NodePages
    from logcluster.client.client import Client

DEFAULT_PORT: Final = 7078
REQUEST_TIMEOUT_MS: Final = 10_000
_PACKAGES: Final = ("jinja2", "starlette", "uvicorn")
_OPTIONS: Final = ServerOptions("console")


def register(app: typer.Typer) -> None:
    """Add the command to the root."""
    example = "logcluster console\nlogcluster console --host 0.0.0.0 --public-url https://console.example.com"
    command(app, "console", example=example)(console_command)


def console_command(
    settings: Settings,
    host: Annotated[str, _OPTIONS.host] = "127.0.0.1",
    port: Annotated[int, _OPTIONS.port] = DEFAULT_PORT,
    public_url: Annotated[
        str, _OPTIONS.option("public-url", "Address that users type, if behind a proxy.", "URL")
    ] = "",
    allow_host: Annotated[list[str] | None, _OPTIONS.allow_host] = None,
    read_only: Annotated[bool, _OPTIONS.option("read-only", "Refuse every change, whatever the user may do.")] = False,
    allow_anonymous: Annotated[
        bool, _OPTIONS.option("allow-anonymous", "Show a cluster without users to other machines, with full access.")
    ] = False,
    cert: Annotated[Path | None, _OPTIONS.cert] = None,
    key: Annotated[Path | None, _OPTIONS.key] = None,
) -> None:
    """Serve the web console.

    If the cluster has users, people log in as those users and have exactly their permissions. `--user` is not a login
    for visitors: it only lets the console record charts while nobody is logged in.

    With `--registry-url`, records that name a schema are shown decoded. The registry receives each visitor's login.

    The console listens on this machine only, unless `--host` says otherwise. It runs until it is interrupted, and does
    not need the cluster to be up when it starts.
    """
    require_packages("console", _PACKAGES)
    check_certificate(cert, key)
    from logcluster.apps.console.app import create_app
    from logcluster.apps.console.options import ConsoleOptions

    names = split_names(allow_host)
    with listen(host, port) as listener:
        # A proxy on this machine makes a loopback address reachable from elsewhere.
        is_private = is_loopback(listener) and not public_url and not names
        options = ConsoleOptions(
            public_url=public_url,
            allowed_hosts=allowed_hosts(names, host),
            is_read_only=read_only,
            allows_anonymous=allow_anonymous or is_private,
        )
        app = create_app(_connector(settings), options, recorder=login_options(settings))
        url = public_url or url_of(listener, host, is_https=cert is not None)
        if not is_loopback(listener) and not url.startswith("https:"):
            note("warning: passwords and records cross the network in plain text; use --cert and --key, or a proxy")
        serve(settings, app, listener, url, cert, key, name="console")


def _connector(settings: Settings) -> Connect:
    """Connect with the address and TLS of the global options, but never with their user or a node's secret."""
    import logcluster
    from logcluster.cli.top.login import pages_as

    def connect(credentials: Credentials) -> tuple[Client, NodePages]:
        client = logcluster.connect(
            bootstrap_of(settings),
            connect_timeout_ms=web_connect_timeout_ms(settings),
            request_timeout_ms=settings.timeout_ms if settings.has_timeout else REQUEST_TIMEOUT_MS,
            topic_wait_ms=0,
            tls=settings.tls or False,
            registry_url=registry_url_of(settings),
            **credentials,  # type: ignore[arg-type]
        )
        return client, pages_as(credentials, settings.tls)

    connect({})  # reports a malformed address now, and not on every page
    return connect
