"""Logging in and out, which are the only pages that need no viewer."""

from __future__ import annotations

from typing import TYPE_CHECKING

from logcluster.apps.console.access.logins import LoginRequired, Logins
from logcluster.apps.console.addresses import local_address
from logcluster.apps.console.failures import status_of
from logcluster.apps.console.fields import InvalidInput
from logcluster.apps.console.visit import LOGIN_BYTES_MAX, Visit
from logcluster.model.errors import LogClusterError

if TYPE_CHECKING:
    from starlette.responses import Response


async def login_form(visit: Visit, logins: Logins) -> Response:
    """Show the form, unless the visitor needs no login."""
    try:
        await logins.viewer_of(visit.session_id)
    except LoginRequired:
        return visit.render("login.html", error=None)
    return visit.redirect(_next_page(visit))


async def log_in(visit: Visit, logins: Logins) -> Response:
    """Start a session under a new ID, so that an ID that somebody planted before the login is worthless."""
    try:
        await visit.read_form(LOGIN_BYTES_MAX)
        form = visit.form
        if "token" in form:
            credentials = {"token": form.required("token")}
        else:
            form.required("password")
            credentials = {"user": form.required("user"), "password": form.raw("password")}
        client = visit.request.client
        session_id = await logins.log_in(credentials, "" if client is None else client.host)
    except (InvalidInput, LogClusterError) as error:
        return visit.render("login.html", status=status_of(error), error=error)
    logins.log_out(visit.session_id)
    visit.session_id = session_id
    return visit.redirect(_next_page(visit))


async def log_out(visit: Visit, logins: Logins) -> Response:
    """End the session."""
    await visit.read_form(LOGIN_BYTES_MAX)
    logins.log_out(visit.session_id)
    visit.session_id = logins.new_session_id()
    return visit.redirect(visit.url("login"), notice="You are logged out.")


def _next_page(visit: Visit) -> str:
    return local_address(visit.options.base_path, visit.query.text("next"))
