"""Builds the HTTP client for the nodes' pages from the credentials and TLS of the global options."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING

from logcluster.apps.overview.node_pages import NodePages
from logcluster.cli.local_node import with_node_login
from logcluster.cli.passwords import first_line, login_options

if TYPE_CHECKING:
    from logcluster.cli.global_options import Settings
    from logcluster.model.tls import Tls


def pages_for(settings: Settings) -> NodePages:
    """As the user, and with the TLS, of the global options."""
    settings = with_node_login(settings)
    return pages_as(login_options(settings), settings.tls)


def pages_as(login: Mapping[str, str], tls: Tls | None) -> NodePages:
    """With credentials in the form that `logcluster.connect` takes."""
    from logcluster.rpc.tls import ClientTls

    return NodePages(
        authorization=partial(_authorization, login), context=None if tls is None else ClientTls(tls).context
    )


def _authorization(login: Mapping[str, str]) -> str:
    if not login:
        return ""
    if "user" not in login:
        return f"Bearer {login['token'] if 'token' in login else first_line(login['token_file'])}"
    password = login["password"] if "password" in login else first_line(login["password_file"])
    pair = f"{login['user']}:{password}"
    return f"Basic {base64.b64encode(pair.encode()).decode()}"
