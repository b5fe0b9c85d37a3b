"""Passes the command's connection on to a worker's processes, and to `logcluster.connect()` inside them."""

from __future__ import annotations

import os
import ssl
from collections.abc import Mapping
from typing import Any

from logcluster.cli.connection import CONNECT_TIMEOUT_MS, bootstrap_of, registry_url_of
from logcluster.cli.failures import CommandFailed, ExitCode
from logcluster.cli.global_options import Settings
from logcluster.cli.local_node import with_node_login
from logcluster.cli.passwords import login_options
from logcluster.client.profiles.settings import FILES, VARIABLES
from logcluster.testing.devcluster.processes import PARENT_PID_VARIABLE, own_environment


def inherited_connection(settings: Settings, environment: Mapping[str, str]) -> tuple[dict[str, Any], dict[str, str]]:
    """Return `Orders.connection`, and an environment whose variables name the same cluster and user, and no other.

    Raises:
        CommandFailed: the password would have to be typed.
    """
    settings = with_node_login(settings)
    if settings.user is not None and settings.password_file is None and settings.token_file is None:
        raise CommandFailed(
            f"a worker needs the password of {settings.user} in a file, from which its processes read it",
            exit_code=ExitCode.USAGE,
            hint="use --password-file FILE, or set LOGCLUSTER_PASSWORD_FILE",
        )
    values: dict[str, Any] = {"bootstrap": bootstrap_of(settings), "registry_url": registry_url_of(settings)}
    values |= login_options(settings)
    if settings.tls is not None:
        values |= {"tls_ca": settings.tls_ca, "tls_cert": settings.tls_cert, "tls_key": settings.tls_key}
    # The application may change the directory.
    values |= {name: os.path.abspath(values[name]) for name in FILES if values.get(name)}
    connection = {name: value for name, value in values.items() if not name.startswith("tls_")}
    connection |= {
        "tls": settings.has_tls and {f"{part}_file": values[f"tls_{part}"] for part in ("ca", "cert", "key")},
        "request_timeout_ms": settings.timeout_ms,
        "connect_timeout_ms": settings.timeout_ms if settings.has_timeout else CONNECT_TIMEOUT_MS,
    }
    if settings.has_tls and not values["tls_ca"]:  # only this variable turns TLS on
        values["tls_ca"] = ssl.get_default_verify_paths().cafile
    dropped = {*VARIABLES.values(), PARENT_PID_VARIABLE}
    inherited = {name: value for name, value in own_environment(environment).items() if name not in dropped}
    return connection, inherited | {VARIABLES[name]: value for name, value in values.items() if value}
