"""Takes every request to the management API through the login, the limits and RabbitMQ's form of errors."""

from __future__ import annotations

import asyncio
import logging
from http import HTTPStatus
from importlib import import_module
from typing import TYPE_CHECKING, Final
from urllib.parse import unquote
from weakref import WeakKeyDictionary

from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response

from logcluster.apps.console.access.logins import LoginRequired, Logins
from logcluster.apps.console.failures import Failure, is_denial, status_of, timed_out
from logcluster.apps.console.fields import Fields, InvalidInput
from logcluster.apps.console.management.call import Call, Refusal, not_found, respond
from logcluster.apps.console.management.statistics import Statistics
from logcluster.apps.console.visit import cookie_name, read_body
from logcluster.apps.web.authorization import parse_authorization
from logcluster.model import errors
from logcluster.model.limits import MIB
from logcluster.model.printable import printable

if TYPE_CHECKING:
    from logcluster.apps.console.access.viewer import Viewer
    from logcluster.apps.console.options import ConsoleOptions
    from logcluster.apps.console.routing import Handler, PageRoute
    from logcluster.runtime.clock import Clock

PREFIX: Final = "/api"
BODY_BYTES_MAX: Final = 12 * MIB
"""Enough for the largest message in Base64."""
READ_TIMEOUT_MS: Final = 15_000
CHANGE_TIMEOUT_MS: Final = 300_000
"""An import may create thousands of queues."""
CHANGES_PER_USER_MAX: Final = 8
"""Further changes wait before their bodies are read."""
_AREAS: Final = (
    *("queues", "exchanges", "bindings", "messages", "policies", "virtual_hosts"),
    *("definitions", "connections", "cluster", "health"),
)
ROUTES: Final[list[PageRoute]] = [route for area in _AREAS for route in import_module(f"{__package__}.{area}").routes]

log = logging.getLogger("logcluster.console")


class ManagementApi:
    """Runs the handlers as the user who sent the request."""

    def __init__(self, options: ConsoleOptions, logins: Logins, clock: Clock) -> None:
        self._options = options
        self._logins = logins
        self._clock = clock
        self._users: WeakKeyDictionary[Viewer, tuple[Statistics, asyncio.Semaphore]] = WeakKeyDictionary()

    async def serve(self, handler: Handler, request: Request) -> Response:
        """Answer a request."""
        is_change = request.method not in ("GET", "HEAD")
        limit_ms = CHANGE_TIMEOUT_MS if is_change else READ_TIMEOUT_MS
        viewer, path = None, printable(request.scope["path"])
        try:
            async with asyncio.timeout(limit_ms / 1000):
                viewer = await self._viewer(request, is_change=is_change)
                response = await self._run(handler, request, viewer, is_change=is_change)
        except LoginRequired:
            response = _error(Refusal("not_authorized", "Not_Authorized", HTTPStatus.UNAUTHORIZED))
            response.headers["WWW-Authenticate"] = 'Basic realm="logcluster", charset="UTF-8"'
        except asyncio.CancelledError:
            if (task := asyncio.current_task()) is None or task.cancelling():
                raise
            response = _error(errors.AuthenticationFailed("the user's access ended during the request"))
        except (errors.LogClusterError, InvalidInput) as error:
            response = _error(error)
        except TimeoutError:
            response = _error(timed_out(limit_ms, is_action=is_change))
        except ClientDisconnect, UnicodeError:
            response = _error(InvalidInput("the request is incomplete, or is not valid UTF-8"))
        except Exception:
            log.exception("%s %s failed", request.method, path)
            response = _error(InvalidInput("the request could not be completed", hint="see the log", status=500))
        if is_change and viewer is not None:
            log.info("%s: %s %s: %d", printable(viewer.caller.principal), request.method, path, response.status_code)
        return response

    async def no_route(self, request: Request, status: int) -> Response:
        """Answer a request for which there is no handler."""

        async def refuse(_call: Call, **_path: object) -> Response:
            reason = "this part of the management API is not supported"
            raise not_found(reason) if status == HTTPStatus.NOT_FOUND else InvalidInput(reason, status=status)

        return await self.serve(refuse, request)

    async def _viewer(self, request: Request, *, is_change: bool) -> Viewer:
        header = request.headers.get("authorization", "")
        if credentials := parse_authorization(header):
            return await self._logins.viewer_with(credentials, request.client.host if request.client else "")
        # These requests have no CSRF token, so a browser's session is good only for reading.
        session_id = "" if is_change or header else request.cookies.get(cookie_name(request, "session"), "")
        return await self._logins.viewer_of(session_id)

    async def _run(self, handler: Handler, request: Request, viewer: Viewer, *, is_change: bool) -> Response:
        if is_change and self._options.is_read_only:
            raise InvalidInput("this console is read-only, so nothing was changed", status=HTTPStatus.FORBIDDEN)
        admin = viewer.client.admin
        if viewer not in self._users:
            self._users[viewer] = Statistics(admin.routing, self._clock), asyncio.Semaphore(CHANGES_PER_USER_MAX)
        statistics, changes = self._users[viewer]
        query, reason = Fields.parse(request.scope["query_string"]), request.headers.get("x-reason", "")
        call = Call(admin=admin, caller=viewer.caller, statistics=statistics, query=query, data=b"", reason=reason)
        path = {
            name: unquote(value, errors="strict") if isinstance(value, str) else value
            for name, value in request.path_params.items()
        }
        if is_change:
            async with changes:
                call.data = await read_body(request, BODY_BYTES_MAX, "request")
                try:
                    return await handler(call, **path)
                finally:
                    statistics.invalidate()
        response = await handler(call, **path)
        if call.is_partial:
            response.headers["Logcluster-Partial"] = "true"
        return response


def _error(error: Failure) -> Response:
    status = HTTPStatus(status_of(error))
    if is_denial(error) or isinstance(error, errors.ReservedName):
        status = HTTPStatus.UNAUTHORIZED
    elif isinstance(error, errors.VirtualHostNotFound | errors.ExchangeNotFound):
        status = HTTPStatus.NOT_FOUND
    elif isinstance(error, errors.QueueFull):
        status = HTTPStatus.BAD_REQUEST
    name = "not_authorised" if status == HTTPStatus.UNAUTHORIZED else status.name.lower()
    # The default hints are written for users of the Python client.
    hint = "" if error.hint == getattr(error, "default_hint", "") else error.hint
    document = {
        "error": error.name if isinstance(error, Refusal) else name,
        "reason": f"{error.message}; {hint}" if hint else error.message,
    }
    # The callers of health checks read `status`.
    return respond(document | {"status": "failed"} if status == HTTPStatus.SERVICE_UNAVAILABLE else document, status)
