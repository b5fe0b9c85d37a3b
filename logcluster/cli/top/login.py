"""Builds the HTTP client for the nodes' pages from the credentials and TLS of the global options."""

from __future__ import annotations

import base64
from functools import partial
from typing import TYPE_CHECKING

from logcluster.cli.local_node import with_node_login
from logcluster.cli.passwords import first_line, login_options
from logcluster.overview.node_pages import NodePages

if TYPE_CHECKING:
    from logcluster.cli.command import Settings


def pages_for(settings: Settings) -> NodePages:
    """As the user, and with the TLS, of the global options."""
    from logcluster.rpc.tls import ClientTls

    settings = with_node_login(settings)
    tls = settings.tls
    return NodePages(
        authorization=partial(_authorization, settings), context=None if tls is None else ClientTls(tls).context
    )


def _authorization(settings: Settings) -> str:
    login = login_options(settings)
    if not login:
        return ""
    if "token_file" in login:
        return f"Bearer {first_line(login['token_file'])}"
    password = login["password"] if "password" in login else first_line(login["password_file"])
    pair = f"{login['user']}:{password}"
    return f"Basic {base64.b64encode(pair.encode()).decode()}"
