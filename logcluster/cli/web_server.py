"""Serves an HTTP application for a command: the console or the schema registry."""

from __future__ import annotations

import contextlib
import ipaddress
import signal
import socket
import ssl
import sys
from collections.abc import Iterable
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import typer

from logcluster.cli.failures import CommandFailed, ExitCode, flush_or_silence
from logcluster.cli.global_options import Settings
from logcluster.cli.output import done

if TYPE_CHECKING:
    from starlette.types import ASGIApp

HEAD_BYTES_MAX: Final = 64 * 1024
CONNECTIONS_MAX: Final = 1_000
_LOGGING: Final = {
    "version": 1,
    "disable_existing_loggers": False,
    "formatters": {"line": {"format": "%(asctime)s %(levelname)s %(message)s", "datefmt": "%Y-%m-%dT%H:%M:%S%z"}},
    "handlers": {"stderr": {"class": "logging.StreamHandler", "formatter": "line"}},
    "loggers": {
        "logcluster.console": {"handlers": ["stderr"], "level": "INFO", "propagate": False},
        "logcluster.registry": {"handlers": ["stderr"], "level": "INFO", "propagate": False},
        "uvicorn": {"handlers": ["stderr"], "level": "ERROR", "propagate": False},
    },
}


class ServerOptions:
    """The options that both servers have. Each can also be set as `LOGCLUSTER_<SERVER>_<OPTION>`."""

    def __init__(self, server: str) -> None:
        self._server = server
        self.host = self.option("host", "Address to listen on.", "ADDRESS")
        self.port = self.option("port", "Port to listen on; 0 selects a free one.", min=0, max=65535)
        self.allow_host = self.option("allow-host", "Another host name to answer to. Can be repeated.", "NAME")
        self.cert = self.option("cert", "Certificate for serving HTTPS (PEM).", "FILE")
        self.key = self.option("key", "Private key of --cert (PEM).", "FILE")

    def option(self, name: str, help_text: str, metavar: str | None = None, **more: Any) -> Any:
        """An option of this server, with its environment variable."""
        variable = f"LOGCLUSTER_{self._server}_{name}".upper().replace("-", "_")
        return typer.Option(f"--{name}", envvar=variable, metavar=metavar, help=help_text, **more)


def require_packages(extra: str, packages: Iterable[str]) -> None:
    """Fail with the name of the extra if one of its packages is not installed."""
    if missing := [name for name in packages if find_spec(name) is None]:
        raise CommandFailed(
            f"the {extra} requires packages that are not installed: {', '.join(missing)}",
            hint=f"pip install 'logcluster[{extra}]'",
        )


def check_certificate(cert: Path | None, key: Path | None) -> None:
    """Fail if only one of the two files is given."""
    if (cert is None) != (key is None):
        raise CommandFailed("--cert and --key must be given together", exit_code=ExitCode.USAGE)


def split_names(texts: Iterable[str] | None) -> tuple[str, ...]:
    """The host names of a repeated option, whose values may be separated by commas."""
    return tuple(name.strip() for text in texts or () for name in text.split(",") if name.strip())


def allowed_hosts(names: tuple[str, ...], host: str) -> tuple[str, ...]:
    """The names of `--allow-host`, and `--host` unless it is an IPv6 address."""
    return names if ":" in host else (*names, host)


def listen(host: str, port: int, *, hint: str = "choose another with --host or --port") -> socket.socket:
    """Open the listening socket."""
    try:
        family, _, _, _, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
        listener = socket.create_server(address[:2], family=family, dualstack_ipv6=host == "::")
    except (OSError, UnicodeError) as error:
        reason = str(getattr(error, "strerror", None) or error).partition(" (")[0]
        raise CommandFailed(f"cannot listen on {host}, port {port}: {reason}", hint=hint) from error
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # accepted connections inherit it
    return listener


def _bound_address(listener: socket.socket) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    return ipaddress.ip_address(listener.getsockname()[0].partition("%")[0])


def is_loopback(listener: socket.socket) -> bool:
    """Whether only this machine can connect."""
    return _bound_address(listener).is_loopback


def url_of(listener: socket.socket, host: str, *, is_https: bool) -> str:
    """The address at which this machine reaches the listener."""
    shown = "localhost" if _bound_address(listener).is_unspecified else f"[{host}]" if ":" in host else host
    return f"{'https' if is_https else 'http'}://{shown}:{listener.getsockname()[1]}"


def serve(
    settings: Settings,
    app: ASGIApp,
    listener: socket.socket,
    url: str,
    cert: Path | None,
    key: Path | None,
    *,
    name: str,
) -> None:
    """Print the address, and serve until the process is interrupted."""
    import uvicorn

    from logcluster.apps.web.certificate import renewing_context

    config = uvicorn.Config(
        app,
        loop="asyncio",
        http="h11",  # httptools would collect a request line or header of any size
        h11_max_incomplete_event_size=HEAD_BYTES_MAX,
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

    def create_context() -> ssl.SSLContext:
        assert cert is not None
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(cert, key)
        return context

    try:
        config.load()
        if cert and key:
            config.ssl = renewing_context(create_context, cert, key)
    except OSError as error:
        raise CommandFailed(
            f"cannot use the certificate {cert} with the key {key}: {error.strerror or error}",
            hint="both must be PEM files, and the key must belong to the certificate",
        ) from error
    # uvicorn raises the signal again after it has stopped; SIGTERM is the normal way to stop a service.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with contextlib.suppress(KeyboardInterrupt):
        done(settings, {"url": url}, f"The {name} is at {url}")
        flush_or_silence(sys.stdout)
        uvicorn.Server(config).run(sockets=[listener])
