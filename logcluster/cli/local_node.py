"""Lets a command that runs next to a node use that node's addresses, certificate and cluster secret."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from logcluster.cli.global_options import Settings
from logcluster.cli.server_extra import require_server_extra
from logcluster.client.profiles.settings import BOOTSTRAP_DEFAULT
from logcluster.model.caller import NODE_USER
from logcluster.model.errors import LogClusterError

if TYPE_CHECKING:
    from logcluster.config.node import NodeConfig

CONFIG_VARIABLE: Final = "LOGCLUSTER_CONFIG"
SECRET_VARIABLE: Final = "LOGCLUSTER_SECURITY_SECRET_FILE"
LOOPBACK: Final = ("localhost", "127.0.0.1", "::1")


def own_configuration(path: Path | None, *, needed_by: str = "this command") -> NodeConfig:
    """Load the configuration that `logcluster serve` would use here.

    Raises:
        InvalidConfig: The node would not start with it either.
        CommandFailed: The server packages are not installed.
    """
    require_server_extra(needed_by)
    from logcluster.config import load

    return load(path, environment=os.environ)


def own_settings(settings: Settings, node: NodeConfig) -> Settings:
    """Connect to this node's own listeners with its own credentials, unless the options specify others."""
    if settings.profile is not None:
        return settings  # the profile says as whom to connect, and its address may belong to someone else
    settings = _with_secret(settings, node.security.secret_file)
    if node.tls.is_on and not settings.has_tls and not settings.is_tls_refused:
        files = node.tls
        settings = replace(
            settings, has_tls=True, tls_ca=files.ca_file, tls_cert=files.cert_file, tls_key=files.key_file
        )
    if settings.has_bootstrap:
        return settings
    from logcluster.model.ids import Endpoint

    # The certificate is for the name that other nodes know; it need not be for the address listened on.
    host = node.listeners.public_host if settings.has_tls else node.listeners.local_host
    own = ",".join(str(Endpoint(host, port)) for port in _grpc_ports(node))
    return replace(settings, bootstrap=own, has_bootstrap=True)


def with_node_login(settings: Settings) -> Settings:
    """Apply `own_settings` if the environment names the cluster secret and the caller has chosen no other identity.

    The secret grants full access, so it is never used for a bootstrap address that may belong to someone else.
    """
    secret_file = os.environ.get(SECRET_VARIABLE, "")
    if (
        settings.profile is not None
        or _has_login(settings)
        or settings.has_own_certificate
        or not _is_readable(secret_file)
    ):
        return settings
    path = os.environ.get(CONFIG_VARIABLE)
    try:
        node = own_configuration(Path(path) if path else None)
    except LogClusterError:
        return _with_secret(settings, secret_file) if settings.bootstrap == BOOTSTRAP_DEFAULT else settings
    return own_settings(settings, node) if _is_own(settings.bootstrap, node) else settings


def _has_login(settings: Settings) -> bool:
    given = (settings.user, settings.password_file, settings.token_file)
    return settings.is_anonymous or any(value is not None for value in given)


def _with_secret(settings: Settings, secret_file: str) -> Settings:
    if not secret_file or _has_login(settings):
        return settings
    return replace(settings, user=NODE_USER, password_file=secret_file)


def _is_readable(path: str) -> bool:
    return os.path.isfile(path) and os.access(path, os.R_OK)


def _is_own(bootstrap: str, node: NodeConfig) -> bool:
    from logcluster.model.ids import Endpoint

    hosts = {*LOOPBACK, node.listeners.local_host, node.listeners.public_host}
    own = {str(Endpoint(host, port)) for host in hosts for port in _grpc_ports(node)}
    return {address.strip() for address in bootstrap.split(",")} <= {BOOTSTRAP_DEFAULT, *own}


def _grpc_ports(node: NodeConfig) -> list[int]:
    """Return the ports of all `node.processes`. If `node.process` selects one of them, its port is first."""
    from logcluster.config.sections import PROCESS_PORT_STEP

    own = node.listeners.grpc_port
    first = own - PROCESS_PORT_STEP * (node.node.process or 0)
    return sorted((first + PROCESS_PORT_STEP * number for number in range(node.node.processes)), key=own.__ne__)
