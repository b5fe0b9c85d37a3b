"""The table in which a module of pages declares its handlers."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import NamedTuple, TypeVar

from starlette.responses import Response

Handler = Callable[..., Awaitable[Response]]
SomeHandler = TypeVar("SomeHandler", bound=Handler)


class PageRoute(NamedTuple):
    """A handler, which receives the `Context` and then the parameters of the path by name."""

    method: str
    path: str
    handler: Handler


class Routes(list[PageRoute]):
    """Handlers in the order in which they are matched. `{name}` matches one segment, and `{name:int}` a number."""

    def get(self, path: str) -> Callable[[SomeHandler], SomeHandler]:
        """Declare a page. It must not change anything."""
        return self._declare("GET", path)

    def post(self, path: str) -> Callable[[SomeHandler], SomeHandler]:
        """Declare an action. It never runs in read-only mode, and that of a page needs a valid CSRF token."""
        return self._declare("POST", path)

    def put(self, path: str) -> Callable[[SomeHandler], SomeHandler]:
        """Declare an action of the management API."""
        return self._declare("PUT", path)

    def delete(self, path: str) -> Callable[[SomeHandler], SomeHandler]:
        """Declare an action of the management API."""
        return self._declare("DELETE", path)

    def _declare(self, method: str, path: str) -> Callable[[SomeHandler], SomeHandler]:
        def add(handler: SomeHandler) -> SomeHandler:
            self.append(PageRoute(method, path, handler))
            return handler

        return add
