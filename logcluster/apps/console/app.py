"""Assembles the ASGI application, and takes every request through the same steps."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.routing import BaseRoute, Mount, Route
from starlette.staticfiles import StaticFiles

from logcluster.apps.console import login_page
from logcluster.apps.console.access.guard import Guard
from logcluster.apps.console.access.logins import LoginRequired, Logins
from logcluster.apps.console.addresses import segment_text
from logcluster.apps.console.context import Context
from logcluster.apps.console.failures import Failure, heading_of, status_of, timed_out
from logcluster.apps.console.fields import INTEGER_MAX, Fields, InvalidInput
from logcluster.apps.console.management import server as management
from logcluster.apps.console.pages import ROUTES
from logcluster.apps.console.templating import PACKAGE, Templates
from logcluster.apps.console.visit import FORM_BYTES_MAX, Visit
from logcluster.model.errors import LogClusterError
from logcluster.model.printable import printable
from logcluster.runtime.clock import Clock, SystemClock
from logcluster.runtime.entropy import SystemEntropy
from logcluster.runtime.scope import TaskScope

if TYPE_CHECKING:
    from starlette.types import ASGIApp, Scope

    from logcluster.apps.console.access.viewer import Connect, Credentials
    from logcluster.apps.console.options import ConsoleOptions
    from logcluster.apps.console.routing import Handler

PAGE_TIMEOUT_MS: Final = 15_000
POST_TIMEOUT_MS: Final = 60_000
"""These limits end when the response starts, so they do not apply to streams."""

Step = Callable[[Visit, Logins], Awaitable[Response]]

log = logging.getLogger("logcluster.console")


def create_app(
    connect: Connect, options: ConsoleOptions, *, recorder: Credentials | None = None, clock: Clock | None = None
) -> ASGIApp:
    """Build the console. The server must run the ASGI lifespan protocol.

    Args:
        connect: Creates the clients of the cluster for given credentials.
        recorder: Credentials with which charts are recorded while nobody is logged in.
    """
    console = _Console(connect, options, recorder or {}, clock or SystemClock())
    steps: list[tuple[str, str, Step]] = [
        ("GET", "/login", login_page.login_form),
        ("POST", "/login", login_page.log_in),
        ("POST", "/logout", login_page.log_out),
        *((route.method, route.path, partial(console.page, route.handler)) for route in ROUTES),
    ]
    routes: list[BaseRoute] = [Mount("/static", _RevalidatedFiles(packages=[(PACKAGE, "static")]))]
    routes += [Route(path, partial(console.serve, step), methods=[method]) for method, path, step in steps]
    routes += [
        Route(management.PREFIX + path, partial(console.api.serve, handler), methods=[method])
        for method, path, handler in management.ROUTES
    ]
    app = Starlette(routes=routes, lifespan=console.lifespan, exception_handlers={HTTPException: console.no_route})
    app.router.redirect_slashes = False
    return Guard(app, options)


class _RevalidatedFiles(StaticFiles):
    """Browsers may keep the files, but must ask whether an upgrade has changed them."""

    async def get_response(self, path: str, scope: Scope) -> Response:
        response = await super().get_response(path, scope)
        response.headers["Cache-Control"] = "no-cache"
        return response


class _Console:
    def __init__(self, connect: Connect, options: ConsoleOptions, recorder: Credentials, clock: Clock) -> None:
        self._options = options
        self._clock = clock
        self._logins = Logins(connect, options, clock, SystemEntropy(), recorder)
        self.api = management.ManagementApi(options, self._logins, clock)
        self._templates = Templates()
        self._is_visited = False
        self._scope = TaskScope("console")

    @asynccontextmanager
    async def lifespan(self, _app: Starlette) -> AsyncIterator[None]:
        try:
            async with self._scope:
                self._scope.spawn(self._logins.run(), name="logins")
                yield
        finally:
            await self._logins.close()

    async def _compile_templates(self) -> None:
        """Compile while the first visitor reads the first page. A console that nobody opens spends no time on it."""
        for name in self._templates.names():
            await self._clock.sleep_ms(20)
            self._templates.compile(name)

    async def serve(self, step: Step, request: Request) -> Response:
        """Answer a request, with an error page if the step fails."""
        if not self._is_visited:
            self._is_visited = True
            self._scope.spawn(self._compile_templates(), name="templates")
        visit = Visit(request, self._options, self._logins, self._templates)
        is_action = request.method == "POST"
        limit_ms = POST_TIMEOUT_MS if is_action else PAGE_TIMEOUT_MS
        try:
            visit.query = Fields.parse(request.scope["query_string"])
            async with asyncio.timeout(limit_ms / 1000):
                response = await step(visit, self._logins)
        except LoginRequired:
            response = _to_login(visit, action_notice="Your session has ended, so nothing was changed.")
        except asyncio.CancelledError:
            if (task := asyncio.current_task()) is None or task.cancelling():
                raise
            # The viewer's access has ended, and closing its client has cancelled the call.
            response = _to_login(visit, action_notice="Your session has ended. The change may have been made.")
        except (LogClusterError, InvalidInput) as error:
            response = _error_page(visit, error)
        except TimeoutError:
            response = _error_page(visit, timed_out(limit_ms, is_action=is_action))
        except ClientDisconnect:
            response = Response(status_code=HTTPStatus.BAD_REQUEST)
        except Exception:
            log.exception("%s %s failed", request.method, printable(request.scope["path"]))
            fault = InvalidInput("the console could not complete the request", hint="see its log", status=500)
            response = _error_page(visit, fault)
        return visit.finish(response)

    async def page(self, handler: Handler, visit: Visit, logins: Logins) -> Response:
        """Run a handler as the visitor's user."""
        viewer = await logins.viewer_of(visit.session_id)
        visit.caller = viewer.caller
        request = visit.request
        parameters = {name: _path_value(value) for name, value in request.path_params.items()}
        if request.method != "POST":
            return await handler(Context(visit, viewer, logins.history_of(viewer), self._clock), **parameters)
        if self._options.is_read_only:
            raise InvalidInput("this console is read-only, so nothing was changed", status=403)
        await visit.read_form(FORM_BYTES_MAX)
        status = HTTPStatus.INTERNAL_SERVER_ERROR.value
        try:
            response = await handler(Context(visit, viewer, logins.history_of(viewer), self._clock), **parameters)
            status = response.status_code
        except (LogClusterError, InvalidInput) as error:
            status = status_of(error)
            raise
        finally:
            viewer.invalidate()
            log.info("%s: POST %s: %d", printable(viewer.caller.principal), printable(request.scope["path"]), status)
        return response

    async def no_route(self, request: Request, error: Exception) -> Response:
        status = error.status_code if isinstance(error, HTTPException) else HTTPStatus.NOT_FOUND
        if f"{request.scope['path']}/".startswith(f"{management.PREFIX}/"):
            return await self.api.no_route(request, status)

        async def refuse(visit: Visit, logins: Logins) -> Response:
            visit.caller = (await logins.viewer_of(visit.session_id)).caller
            raise InvalidInput("there is no page at this address", status=status)

        return await self.serve(refuse, request)


def _path_value(value: str | int) -> str | int:
    if isinstance(value, str):
        return segment_text(value)
    if value > INTEGER_MAX:
        raise InvalidInput("there is no page at this address", status=404)
    return value


def _to_login(visit: Visit, *, action_notice: str) -> Response:
    if visit.request.method == "POST":
        return visit.redirect(visit.url("login"), notice=action_notice)
    return visit.redirect(visit.url("login", next=visit.here() if visit.section else None))


def _error_page(visit: Visit, error: Failure) -> Response:
    status = status_of(error)
    return visit.render("error.html", status=status, code=status, heading=heading_of(error), error=error)
