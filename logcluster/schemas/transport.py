"""HTTP requests to a schema registry: several addresses, retries, TLS, and the translation of failures into errors.

The requests go through httpx's transport and not its client, so redirects, cookies and proxy variables have no effect,
and credentials reach only the configured addresses.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, aclosing
from typing import Final, TypeVar
from urllib.parse import quote, urlencode, urlsplit

import httpx
import msgspec

from logcluster.model.abbreviation import abbreviated
from logcluster.model.errors import InvalidConfig, LogClusterError
from logcluster.model.limits import MIB
from logcluster.model.tls import Tls
from logcluster.rpc.tls import ClientTls
from logcluster.runtime.clock import Clock
from logcluster.runtime.time_limit import time_limit
from logcluster.schemas.errors import (
    IncompatibleSchema,
    RegistryAccessDenied,
    RegistryRefused,
    RegistryUnavailable,
    RegistryUnreachable,
    SchemaNotFound,
)

RESPONSE_SIZE_BYTES_MAX: Final = 32 * MIB
_BACKOFF_MS: Final = (0, 100, 400)
"""The pause before each round over all addresses."""
_MESSAGE_LENGTH_MAX: Final = 4_000
_MEDIA_TYPE: Final = "application/vnd.schemaregistry.v1+json"
_TRANSIENT_STATUSES: Final = frozenset({408, 429})
_STORE_FAILURES: Final = (50001, 50002)

Result = TypeVar("Result")
Authorization = Callable[[], str]
"""Returns the value of the Authorization header, or an empty string for none."""


class _Problem(msgspec.Struct):
    """The body of an error response."""

    error_code: int = 0
    message: str = ""


def parse_urls(urls: str | Iterable[str]) -> tuple[str, ...]:
    """The base URLs in a comma-separated string or a list, without trailing slashes.

    Raises:
        InvalidConfig: One is malformed, or contains credentials.
    """
    texts = [text.strip() for text in (urls.split(",") if isinstance(urls, str) else urls)]
    if any("@" in text for text in texts):
        raise InvalidConfig(
            "the schema registry's URL must not contain credentials", hint="give the user and password separately"
        )
    for text in texts or [""]:
        try:
            parts = urlsplit(text)
            is_valid = parts.scheme in {"http", "https"} and bool(httpx.URL(text).host) and parts.port != 0
        except ValueError, httpx.InvalidURL:
            is_valid = False
        if not is_valid or any(mark in text for mark in "?# "):
            raise InvalidConfig(
                f"{text!r} is not the URL of a schema registry", hint="use a form such as http://127.0.0.1:7077"
            )
    return tuple(text.rstrip("/") for text in texts)


def target_of(path: Sequence[object], query: Mapping[str, object]) -> str:
    """The path and query of a request. Parameters that are None or False are left out."""
    # A segment of only dots would be resolved as a relative path.
    segments = (quote(text, safe="") if text.strip(".") else text.replace(".", "%2E") for text in map(str, path))
    given = {name: "true" if value is True else value for name, value in query.items() if value}
    return "/" + "/".join(segments) + (f"?{urlencode(given)}" if given else "")


def error_of(status: int, body: bytes, url: str, *, login_hint: str = "") -> LogClusterError:
    """The error for a response that is not a success."""
    try:
        problem = msgspec.json.decode(body, type=_Problem)
    except ValueError, RecursionError:
        problem = _Problem()
    message = abbreviated(problem.message, _MESSAGE_LENGTH_MAX) or f"HTTP status {status}"
    code = problem.error_code or status
    if status >= 500 or status in _TRANSIENT_STATUSES:
        return RegistryUnavailable(f"{url}: {message}", error_code=code)
    if status in {401, 403}:
        hint = "check the user's ACLs: a subject follows those of its topic" if status == 403 else "check the login"
        return RegistryAccessDenied(
            f"the schema registry at {url} denied access: {message.removesuffix('.')}",
            hint=login_hint or hint,
            error_code=code,
        )
    # A bare 404 comes from a proxy or a wrong path, and says nothing about the schema.
    if status == 404 and code // 100 == 404:
        return SchemaNotFound(message, error_code=code)
    if status == 409:
        return IncompatibleSchema(message, error_code=code)
    if problem.message and status not in {404, *range(300, 400)}:
        return RegistryRefused(f"the schema registry refused the request: {message}", error_code=code)
    return RegistryRefused(
        f"{url} answered with HTTP status {status}, and may not be a schema registry",
        hint="check the URL; redirects are not followed",
        error_code=code,
    )


class Transport:
    """Sends requests to the address that worked last, and to the others if it fails.

    Args:
        is_plain_login_allowed: Whether credentials may be sent to an `http://` address.
    """

    def __init__(
        self,
        urls: Sequence[str],
        *,
        tls: Tls,
        authorization: Authorization,
        is_plain_login_allowed: bool,
        timeout_ms: int,
        clock: Clock,
    ) -> None:
        self._urls = list(urls)
        self._tls = ClientTls(tls) if any(_is_https(url) for url in urls) else None
        self._authorization = authorization
        self._is_plain_login_allowed = is_plain_login_allowed
        self._timeout_ms = timeout_ms
        self._clock = clock
        self._pool: httpx.AsyncHTTPTransport | None = None

    def keep_connections(self) -> None:
        """Reuse connections until `close`. Otherwise each request has its own, and nothing needs closing."""
        self._pool = self._pool or self._new_pool()

    async def close(self) -> None:
        """Close the connections that were kept."""
        pool, self._pool = self._pool, None
        if pool is not None:
            await pool.aclose()

    def _new_pool(self) -> httpx.AsyncHTTPTransport:
        # Without HTTPS addresses, an empty context saves loading the system's authorities.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT) if self._tls is None else self._tls.context()
        return httpx.AsyncHTTPTransport(verify=context, trust_env=False)

    async def request(
        self, method: str, target: str, result_type: type[Result], body: object = None, *, is_change: bool = False
    ) -> Result:
        """Send a request, and return its decoded response.

        Raises:
            RegistryUnavailable: No address gave a response in time.
            RequestError: The registry rejected the request.
        """
        content = None if body is None else msgspec.json.encode(body)
        deadline_ms = self._clock.monotonic_ms() + self._timeout_ms
        failures: dict[str, str] = {}
        is_in_doubt = is_running = False
        for backoff_ms in _BACKOFF_MS:
            if backoff_ms:
                if self._clock.monotonic_ms() + backoff_ms >= deadline_ms:
                    break
                await self._clock.sleep_ms(backoff_ms)
            urls = self._urls
            for index, url in enumerate(urls):
                # An address that never responds must leave time for the others.
                share_ms = max(1, (deadline_ms - self._clock.monotonic_ms()) // (len(urls) - index))
                try:
                    result = await self._attempt(method, url, target, content, result_type, share_ms)
                except RegistryUnavailable as error:
                    failures[url] = error.message
                    is_running |= error.facts.get("error_code") in _STORE_FAILURES
                    is_in_doubt |= is_change and not error.definite
                    # A repeated deletion would report that there is nothing to delete, or delete another `latest`.
                    if is_in_doubt and method == "DELETE":
                        raise _unavailable(failures, is_in_doubt=True, is_running=is_running) from None
                else:
                    self._urls = urls[index:] + urls[:index]
                    return result
        raise _unavailable(failures, is_in_doubt=is_in_doubt, is_running=is_running)

    async def _attempt(
        self, method: str, url: str, target: str, content: bytes | None, result_type: type[Result], timeout_ms: int
    ) -> Result:
        headers = {"Accept": f"{_MEDIA_TYPE}, application/json", "Accept-Encoding": "identity"}
        headers["Confluent-Accept-Unknown-Properties"] = "true"  # asks for the GUID
        if content is not None:
            headers["Content-Type"] = _MEDIA_TYPE
        authorization, login_hint = self._authorization(), ""
        if not authorization:
            login_hint = "log in with a user and password, or a token"
        elif _is_https(url) or self._is_plain_login_allowed:
            headers["Authorization"] = authorization
        else:
            login_hint = "use an https:// URL: credentials of a TLS connection are never sent over plain HTTP"
        try:
            async with time_limit(timeout_ms):
                request = httpx.Request(method, url + target, headers=headers, content=content)
                status, body = await self._exchange(request)
        except TimeoutError:
            raise RegistryUnavailable(f"{url}: no response within {timeout_ms / 1000:.3g} s") from None
        except httpx.ConnectError as error:
            raise RegistryUnreachable(f"{url}: {_reason(error)}") from None
        except httpx.LocalProtocolError:  # its message would quote the header
            raise InvalidConfig("the token contains characters that HTTP does not allow") from None
        except (httpx.TransportError, OSError) as error:
            raise RegistryUnavailable(f"{url}: {_reason(error)}") from None
        if not 200 <= status < 300:
            raise error_of(status, body, url, login_hint=login_hint)
        try:
            return msgspec.json.decode(body or b"null", type=result_type)
        except (ValueError, RecursionError) as error:
            raise RegistryUnavailable(f"{url}: the response is not that of a schema registry ({error})") from None

    async def _exchange(self, request: httpx.Request) -> tuple[int, bytes]:
        async with AsyncExitStack() as stack:
            pool = self._pool
            if pool is None:
                pool = self._new_pool()
                stack.push_async_callback(pool.aclose)
            response = await stack.enter_async_context(aclosing(await pool.handle_async_request(request)))
            body = bytearray()
            async for chunk in response.aiter_raw():
                body += chunk
                if len(body) > RESPONSE_SIZE_BYTES_MAX:
                    raise httpx.ReadError(f"the response is larger than {RESPONSE_SIZE_BYTES_MAX // MIB} MiB")
            return response.status_code, bytes(body)


def _is_https(url: str) -> bool:
    return urlsplit(url).scheme == "https"


def _reason(error: BaseException) -> str:
    text = str(error) or "the connection was closed"
    return "cannot connect" if text == "All connection attempts failed" else text


def _unavailable(failures: Mapping[str, str], *, is_in_doubt: bool, is_running: bool) -> RegistryUnavailable:
    error_type = RegistryUnavailable if is_in_doubt else RegistryUnreachable
    hint = "the registry is running, but cannot use its cluster or its topic; see its log" if is_running else None
    return error_type(f"the schema registry is unavailable: {'; '.join(failures.values())}", hint=hint)
