"""One request of a browser, before it is known who sent it: its fields, its cookies, and the means to answer it."""

from __future__ import annotations

from collections.abc import Mapping
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

from starlette.responses import HTMLResponse, RedirectResponse, Response

from logcluster.apps.console.addresses import address, with_query
from logcluster.apps.console.fields import Fields, InvalidInput
from logcluster.apps.console.records.decoding import Decodings
from logcluster.model.abbreviation import abbreviated
from logcluster.model.queue_names import QueueName

if TYPE_CHECKING:
    from starlette.requests import Request

    from logcluster.apps.console.access.logins import Logins
    from logcluster.apps.console.options import ConsoleOptions
    from logcluster.apps.console.templating import Templates
    from logcluster.client.admin.rights import CallerFacts

FORM_BYTES_MAX: Final = 4 * 1024 * 1024
LOGIN_BYTES_MAX: Final = 32 * 1024
NOTICE_LENGTH_MAX: Final = 500
REFRESH_HEADER: Final = "x-console-refresh"
"""Marks the requests with which an open page updates itself."""


def cookie_name(request: Request, purpose: str) -> str:
    """Browsers share cookies between ports, so the name has the port: consoles on one host must not collide."""
    _, _, port = request.headers.get("host", "").rpartition("]")[2].partition(":")
    return f"logcluster-{purpose}-{port}".rstrip("-")


async def read_body(request: Request, bytes_max: int, noun: str) -> bytes:
    """Read a request's body. Raises `InvalidInput` if it is too large."""
    body = bytearray()
    async for chunk in request.stream():
        body += chunk
        if len(body) > bytes_max:
            raise InvalidInput(f"the {noun} is larger than {bytes_max // 1024:,} KiB", status=413)
    return bytes(body)


class Visit:
    """A request and its response. Templates see it as `visit`."""

    def __init__(self, request: Request, options: ConsoleOptions, logins: Logins, templates: Templates) -> None:
        self.request = request
        self.options = options
        self.query = Fields()
        self.form = Fields()
        self.caller: CallerFacts | None = None
        self.decodings = Decodings()
        self.queue_names: Mapping[str, QueueName] = {}
        self._signer = logins.signer
        self._templates = templates
        self._sent_id = request.cookies.get(cookie_name(request, "session"), "")
        self.session_id = self._sent_id or logins.new_session_id()
        """Identifies the browser. Before a login, it serves only to bind the CSRF token."""

    @property
    def csrf_token(self) -> str:
        return self._signer.sign("csrf", self.session_id)

    @property
    def section(self) -> str:
        """The first segment of the path."""
        return str(self.request.scope["path"]).split("/")[1]

    @property
    def theme(self) -> str:
        """`light` or `dark` if the viewer has chosen one."""
        theme = self.request.cookies.get("logcluster-theme", "")
        return theme if theme in ("light", "dark") else ""

    async def read_form(self, bytes_max: int) -> None:
        """Read the body into `form`.

        Raises:
            InvalidInput: It is too large or malformed, or does not have this browser's CSRF token.
        """
        form = Fields.parse(await read_body(self.request, bytes_max, "form"))
        if not self._signer.is_valid("csrf", self.session_id, form.raw("csrf")):
            raise InvalidInput(
                "the form has expired, so nothing was changed",
                hint="go back, reload the page and try again; the console needs cookies",
                status=403,
            )
        self.form = form

    def queue_title(self, group: str) -> str:
        """The name that clients use for the queue of a group or topic, if `queue_names` has it."""
        return str(self.queue_names.get(group, group))

    def place(self, topic: str, partition: int) -> str:
        """`orders-3`, or the name of an AMQP or SQS queue, which has only one partition."""
        name = self.queue_names.get(topic)
        return f"{topic}-{partition}" if name is None or name.protocol == "native" else str(name)

    def url(self, *segments: object, **query: object) -> str:
        """The address of a page: `url("groups", name, "reset", to="end")`."""
        return address(self.options.base_path, segments, query)

    def here(self, **changes: object) -> str:
        """The address of this page with some parameters changed. None removes one."""
        return with_query(self.options.base_path + self.request.scope["path"], {**self.query.as_dict(), **changes})

    def fragment(self, template: str, /, **values: object) -> str:
        """Render a template to text, for example as part of a stream."""
        return self._templates.render(self, template, values)

    def render(self, template: str, /, *, status: int = HTTPStatus.OK, **values: object) -> Response:
        """Render a page, with the notice that the preceding action has left."""
        request = self.request
        sealed = "" if REFRESH_HEADER in request.headers else request.cookies.get(cookie_name(request, "notice"), "")
        page = self.fragment(template, **{"notice": self._signer.unseal("notice", sealed), **values})
        response = HTMLResponse(page.encode(errors="backslashreplace"), status_code=status)
        if sealed:
            self._set_cookie(response, "notice", "", max_age_s=0)
        return response

    def redirect(self, url: str, *, notice: str = "") -> Response:
        """Lead to a page, so that a reload does not repeat the action. That page shows the notice once."""
        response = RedirectResponse(url, status_code=HTTPStatus.SEE_OTHER)
        if notice:
            sealed = self._signer.seal("notice", abbreviated(notice, NOTICE_LENGTH_MAX))
            self._set_cookie(response, "notice", sealed, max_age_s=30)
        return response

    def finish(self, response: Response) -> Response:
        """Give the browser its session ID if that is new."""
        if self.session_id != self._sent_id:
            self._set_cookie(response, "session", self.session_id)
        return response

    def _set_cookie(self, response: Response, purpose: str, value: str, *, max_age_s: int | None = None) -> None:
        is_public = self.options.is_public_https(self.request.headers.get("host", ""))
        response.set_cookie(
            cookie_name(self.request, purpose),
            value,
            max_age=max_age_s,
            path=self.options.base_path or "/",
            secure=is_public or self.request.scope["scheme"] == "https",
            httponly=True,
            samesite="lax",
        )
