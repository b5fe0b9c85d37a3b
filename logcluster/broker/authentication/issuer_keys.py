"""Loads and caches the keys of a token issuer (JWKS, RFC 7517), from a file or a URL.

The keys are reloaded when they are old, and when a token names an unknown key, because issuers rotate keys without
notice. Invalid tokens also name unknown keys, so such reloads are rate-limited and shared by all waiting callers. While
the issuer is unreachable, the previous keys stay in use.
"""

from __future__ import annotations

import asyncio
import http.client
import json
import urllib.error
import urllib.request
from collections.abc import Callable, Mapping
from pathlib import Path
from types import TracebackType
from typing import Any, Final, NamedTuple, Self
from urllib.parse import urlsplit

import jwt

from logcluster.config.sections import SecuritySection
from logcluster.model.errors import BrokerNotAvailable, InvalidConfig, Overloaded
from logcluster.runtime.clock import Clock, monotonic_s
from logcluster.runtime.disk import DiskExecutor
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.scope import TaskScope

RENEWAL_INTERVAL_MS: Final = 5 * 60_000
RETRY_INTERVAL_MS: Final = 30_000
"""After a renewal that failed."""
ASK_INTERVAL_MS: Final = 5_000
"""The least time between two questions to the issuer, whatever tokens come."""
ANSWER_TIMEOUT_S: Final = 5.0
ANSWER_BYTES_MAX: Final = 1024 * 1024
WAITING_MAX: Final = 1_000
"""Tokens that wait for new keys."""
DISCOVERY: Final = "/.well-known/openid-configuration"
ALGORITHMS: Final[Mapping[str, frozenset[str]]] = {
    "RSA": frozenset({"RS256", "RS384", "RS512", "PS256", "PS384", "PS512"}),
    "EC": frozenset({"ES256", "ES384", "ES512"}),
    "OKP": frozenset({"EdDSA"}),
}
"""Those that tokens may be signed with, by the type of the key: whoever verifies them cannot make them."""
_PRIVATE: Final = frozenset({"d", "p", "q", "dp", "dq", "qi", "oth"})
_LOCAL: Final = frozenset({"localhost", "127.0.0.1", "::1"})

log = get_logger("authentication")


class VerificationKey(NamedTuple):
    """One public key."""

    key_id: str
    """Empty: it has none."""
    algorithms: frozenset[str]
    key: Any


def read_keys(security: SecuritySection) -> tuple[VerificationKey, ...]:
    """The keys that `security.oidc_*` names. Blocking, for some seconds at most.

    Raises:
        InvalidConfig: they cannot be had; says why.
    """
    where = security.oidc_jwks or f"{security.oidc_issuer.rstrip('/')}{DISCOVERY}"
    key = "security.oidc_jwks" if security.oidc_jwks else "security.oidc_issuer"
    try:
        if not security.oidc_jwks:
            where = _named_by_issuer(security.oidc_issuer, _parsed(_fetch(where)))
        return keys_of(_parsed(_fetch(where) if is_url(where) else _read(where)))
    except (OSError, ValueError, http.client.HTTPException) as error:
        hint = "check the path or URL, and that this machine can reach it; see docs/tokens.md"
        raise InvalidConfig(f"{key}: cannot load keys from {where}: {_words(error)}", hint=hint, key=key) from error


def _words(error: Exception) -> str:
    if isinstance(error, urllib.error.HTTPError):
        error.close()
        return f"the server responded with {error.code} {error.reason}"
    reason = error.reason if isinstance(error, urllib.error.URLError) else error
    return getattr(reason, "strerror", None) or str(reason) or type(reason).__name__


def is_url(where: str) -> bool:
    """Otherwise it is a file."""
    return "://" in where


def keys_of(found: Mapping[str, Any]) -> tuple[VerificationKey, ...]:
    """The keys of a JWKS that tokens can be verified with; others are left out.

    Raises:
        ValueError: there is none.
    """
    entries = found.get("keys")
    keys = [_key_of(entry) for entry in entries if isinstance(entry, dict)] if isinstance(entries, list) else []
    usable = tuple(key for key in keys if key is not None)
    if not usable:
        raise ValueError("the document contains no public signing key (JWKS, RFC 7517)")
    return usable


def _key_of(entry: Mapping[str, Any]) -> VerificationKey | None:
    allowed = ALGORITHMS.get(str(entry.get("kty")), frozenset())
    if not allowed or entry.get("use", "sig") != "sig":
        return None
    try:
        parsed = jwt.PyJWK({name: value for name, value in entry.items() if name not in _PRIVATE})
    except jwt.PyJWTError, TypeError, ValueError, AttributeError:
        return None
    if "alg" in entry or entry["kty"] != "RSA":
        allowed &= {parsed.algorithm_name}
    key_id = entry.get("kid", "")
    return VerificationKey(key_id if isinstance(key_id, str) else "", allowed, parsed.key) if allowed else None


def _named_by_issuer(issuer: str, said: Mapping[str, Any]) -> str:
    if said.get("issuer") != issuer:
        raise ValueError(
            f"the discovery document is for the issuer {said.get('issuer')!r}, but security.oidc_issuer is {issuer!r}"
        )
    where = said.get("jwks_uri")
    if not isinstance(where, str) or not is_url(where):
        raise ValueError("the discovery document has no jwks_uri")
    return where


def _parsed(content: bytes) -> Mapping[str, Any]:
    try:
        found = json.loads(content)
    except ValueError, RecursionError:
        found = None
    if not isinstance(found, dict):
        raise ValueError("the document is not a JSON object")
    return found


def _read(path: str) -> bytes:
    with Path(path).open("rb") as file:
        return _bounded(file.read(ANSWER_BYTES_MAX + 1))


def _bounded(content: bytes) -> bytes:
    if len(content) > ANSWER_BYTES_MAX:
        raise ValueError(f"the document is larger than {ANSWER_BYTES_MAX:,} bytes")
    return content


def _check_url(url: str) -> None:
    parts = urlsplit(url)
    if parts.scheme == "https" or (parts.scheme == "http" and parts.hostname in _LOCAL):
        return
    raise ValueError("the URL must use https://, so that the keys cannot be replaced in transit")


class _CheckedRedirects(urllib.request.HTTPRedirectHandler):
    def redirect_request(self, req: Any, fp: Any, code: int, msg: str, headers: Any, newurl: str) -> Any:
        try:
            _check_url(newurl)
        except ValueError:
            fp.close()
            raise
        return super().redirect_request(req, fp, code, msg, headers, newurl)


def _fetch(url: str) -> bytes:
    _check_url(url)
    request = urllib.request.Request(url, headers={"Accept": "application/json", "User-Agent": "logcluster"})
    end_s = monotonic_s() + ANSWER_TIMEOUT_S
    opener = urllib.request.build_opener(_CheckedRedirects)
    if urlsplit(url).hostname in _LOCAL:  # not by a proxy, which would be somebody on the way
        opener = urllib.request.build_opener(_CheckedRedirects, urllib.request.ProxyHandler({}))
    with opener.open(request, timeout=ANSWER_TIMEOUT_S) as answer:
        content = b""
        while part := answer.read1(64 * 1024):
            content = _bounded(content + part)
            if monotonic_s() > end_s:
                raise TimeoutError("the request timed out")
        return content


class IssuerKeys:
    """Caches an issuer's keys. Inside `async with`, it refreshes them.

    Args:
        read: loads the keys or raises InvalidConfig; it blocks.
        worker: runs `read`; no other work should depend on it.
        known: the initial keys.
    """

    def __init__(
        self,
        read: Callable[[], tuple[VerificationKey, ...]],
        *,
        worker: DiskExecutor,
        clock: Clock,
        known: tuple[VerificationKey, ...] = (),
    ) -> None:
        self._read = read
        self._worker = worker
        self._clock = clock
        self._keys = known
        self._scope = TaskScope("issuer-keys")
        self._asked_ms: int | None = None
        self._asking: asyncio.Task[None] | None = None
        self._waiting = 0
        self._problem = ""

    async def find(self, key_id: str, algorithm: str) -> tuple[VerificationKey, ...]:
        """The keys that a token may be signed with; none: the issuer has no such key.

        Args:
            key_id: as the token says; empty: it does not, and any key may fit.

        Raises:
            BrokerNotAvailable: the issuer cannot be asked.
            Overloaded: too many wait for its answer.
        Cancellation: atomic.
        """
        found = self._fitting(key_id, algorithm)
        if not found:
            if self._waiting >= WAITING_MAX:
                raise Overloaded("too many tokens are waiting for the issuer's keys to be refreshed")
            await self._ask()
            found = self._fitting(key_id, algorithm)
            if not found and self._problem:
                raise BrokerNotAvailable(
                    "cannot verify the token: the issuer's keys are unavailable",
                    hint=(
                        "retry, or use a password; the event issuer_keys_not_renewed in the node's log has the cause"
                    ),
                )
        return found

    def _fitting(self, key_id: str, algorithm: str) -> tuple[VerificationKey, ...]:
        return tuple(
            key for key in self._keys if algorithm in key.algorithms and (not key_id or key.key_id in ("", key_id))
        )

    async def _ask(self) -> None:
        """Have the keys renewed, together with all who want that now."""
        if self._asking is None or self._asking.done():
            self._asking = self._scope.spawn(self._renew(), name="ask")
        self._waiting += 1
        try:
            await asyncio.shield(self._asking)
        finally:
            self._waiting -= 1

    async def _renew(self) -> None:
        if self._asked_ms is not None:
            pause_ms = self._asked_ms + ASK_INTERVAL_MS - self._clock.monotonic_ms()
            if pause_ms > 0:
                await self._clock.sleep_ms(pause_ms)
        self._asked_ms = self._clock.monotonic_ms()
        try:
            self._keys = await self._worker.run(self._read)
        except InvalidConfig as error:
            if error.message != self._problem:
                self._problem = error.message
                log.warning("issuer_keys_not_renewed", error=error.message, known_keys=len(self._keys))
            return
        if self._problem:
            log.info("issuer_keys_renewed", known_keys=len(self._keys))
        self._problem = ""

    async def _watch(self) -> None:
        if self._keys:
            await self._clock.sleep_ms(RENEWAL_INTERVAL_MS)
        while True:
            await self._ask()
            await self._clock.sleep_ms(RETRY_INTERVAL_MS if self._problem else RENEWAL_INTERVAL_MS)

    async def __aenter__(self) -> Self:
        self._scope.spawn(self._watch(), name="watch")
        return self

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self._scope.close()
