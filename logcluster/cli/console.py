"""`logcluster console`: serves the web console."""

from __future__ import annotations

import contextlib
import ipaddress
import signal
import socket
import sys
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from logcluster.cli.command import Settings, command
from logcluster.cli.connection import bootstrap_of
from logcluster.cli.failures import CommandFailed, ExitCode, flush_or_silence
from logcluster.cli.output import done, note
from logcluster.cli.passwords import login_options

if TYPE_CHECKING:
    from starlette.types import ASGIApp

    from logcluster.apps.console.access.viewer import Connect, Credentials
    from logcluster.client.client import Client
    from logcluster.overview.node_pages import NodePages

DEFAULT_PORT: Final = 7078
REQUEST_TIMEOUT_MS: Final = 10_000
CONNECTIONS_MAX: Final = 1_000
_PACKAGES: Final = ("jinja2", "starlette", "uvicorn")
_LOGGING: Final = {
    "version": 1,
    "disable_existing_loggers": False,
    "formatters": {"line": {"format": "%(asctime)s %(levelname)s %(message)s", "datefmt": "%Y-%m-%dT%H:%M:%S%z"}},
    "handlers": {"stderr": {"class": "logging.StreamHandler", "formatter": "line"}},
    "loggers": {
        "logcluster.console": {"handlers": ["stderr"], "level": "INFO", "propagate": False},
        "uvicorn": {"handlers": ["stderr"], "level": "ERROR", "propagate": False},
    },
}


def register(app: typer.Typer) -> None:
    """Add the command to the root."""
    example = "logcluster console\nlogcluster console --host 0.0.0.0 --public-url https://console.example.com"
    command(app, "console", example=example)(console_command)


def _option(name: str, help_text: str, metavar: str | None = None, **more: Any) -> Any:
    variable = f"LOGCLUSTER_CONSOLE_{name.upper().replace('-', '_')}"
    return typer.Option(f"--{name}", envvar=variable, metavar=metavar, help=help_text, **more)


def console_command(
    settings: Settings,
    host: Annotated[str, _option("host", "Address to listen on.", "ADDRESS")] = "127.0.0.1",
    port: Annotated[int, _option("port", "Port to listen on; 0 selects a free one.", min=0, max=65535)] = DEFAULT_PORT,
    public_url: Annotated[str, _option("public-url", "Address that users type, if behind a proxy.", "URL")] = "",
    allow_host: Annotated[
        list[str] | None, _option("allow-host", "Another host name to answer to. Can be repeated.", "NAME")
    ] = None,
    read_only: Annotated[bool, _option("read-only", "Refuse every change, whatever the user may do.")] = False,
    allow_anonymous: Annotated[
        bool, _option("allow-anonymous", "Show a cluster without users to other machines, with full access.")
    ] = False,
    cert: Annotated[Path | None, _option("cert", "Certificate for serving HTTPS (PEM).", "FILE")] = None,
    key: Annotated[Path | None, _option("key", "Private key of --cert (PEM).", "FILE")] = None,
) -> None:
    """Serve the web console.

    If the cluster has users, people log in as those users and have exactly their permissions. `--user` is not a login
    for visitors: it only lets the console record charts while nobody is logged in.

    The console listens on this machine only, unless `--host` says otherwise. It runs until it is interrupted, and does
    not need the cluster to be up when it starts.
    """
    if missing := [name for name in _PACKAGES if find_spec(name) is None]:
        raise CommandFailed(
            f"the console requires packages that are not installed: {', '.join(missing)}",
            hint="pip install 'logcluster[console]'",
        )
    if (cert is None) != (key is None):
        raise CommandFailed("--cert and --key must be given together", exit_code=ExitCode.USAGE)
    from logcluster.apps.console.app import create_app
    from logcluster.apps.console.options import ConsoleOptions

    names = tuple(name.strip() for text in allow_host or () for name in text.split(",") if name.strip())
    with _listen(host, port) as listener:
        bound_host, bound_port = listener.getsockname()[:2]
        bound = ipaddress.ip_address(bound_host.partition("%")[0])
        # A proxy on this machine makes a loopback address reachable from elsewhere.
        is_private = bound.is_loopback and not public_url and not names
        options = ConsoleOptions(
            public_url=public_url,
            allowed_hosts=names if ":" in host else (*names, host),
            is_read_only=read_only,
            allows_anonymous=allow_anonymous or is_private,
        )
        app = create_app(_connector(settings), options, recorder=login_options(settings))
        shown = "localhost" if bound.is_unspecified else f"[{host}]" if ":" in host else host
        url = public_url or f"{'http' if cert is None else 'https'}://{shown}:{bound_port}"
        if not bound.is_loopback and not url.startswith("https:"):
            note("warning: passwords and records cross the network in plain text; use --cert and --key, or a proxy")
        _serve(settings, app, listener, url, cert, key)


def _listen(host: str, port: int) -> socket.socket:
    try:
        family, _, _, _, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
        listener = socket.create_server(address[:2], family=family, dualstack_ipv6=host == "::")
    except (OSError, UnicodeError) as error:
        reason = str(getattr(error, "strerror", None) or error).partition(" (")[0]
        raise CommandFailed(
            f"cannot listen on {host}, port {port}: {reason}", hint="choose another with --host or --port"
        ) from error
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # accepted connections inherit it
    return listener


def _connector(settings: Settings) -> Connect:
    """Connect with the address and TLS of the global options, but never with their user or a node's secret."""
    import logcluster
    from logcluster.cli.top.login import pages_as

    def connect(credentials: Credentials) -> tuple[Client, NodePages]:
        client = logcluster.connect(
            bootstrap_of(settings),
            request_timeout_ms=settings.timeout_ms if settings.has_timeout else REQUEST_TIMEOUT_MS,
            topic_wait_ms=0,
            tls=settings.tls or False,
            **credentials,  # type: ignore[arg-type]
        )
        return client, pages_as(credentials, settings.tls)

    connect({})  # reports a malformed address now, and not on every page
    return connect


def _serve(
    settings: Settings, app: ASGIApp, listener: socket.socket, url: str, cert: Path | None, key: Path | None
) -> None:
    import uvicorn

    config = uvicorn.Config(
        app,
        loop="asyncio",
        ws="none",
        lifespan="on",
        log_config=_LOGGING,
        access_log=False,
        server_header=False,
        limit_concurrency=CONNECTIONS_MAX,
        timeout_keep_alive=75,
        timeout_graceful_shutdown=2,
        ssl_certfile=cert,
        ssl_keyfile=key,
    )
    try:
        config.load()
    except OSError as error:
        raise CommandFailed(
            f"cannot use the certificate {cert} with the key {key}: {error.strerror or error}",
            hint="both must be PEM files, and the key must belong to the certificate",
        ) from error
    # uvicorn raises the signal again after it has stopped; SIGTERM is the normal way to stop a service.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with contextlib.suppress(KeyboardInterrupt):
        done(settings, {"url": url}, f"The console is at {url}")
        flush_or_silence(sys.stdout)
        uvicorn.Server(config).run(sockets=[listener])
