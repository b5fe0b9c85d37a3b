"""Verifies the bearer tokens of an OpenID Connect issuer (JWT, RFC 7519), and extracts the user and the roles.

A token is valid if the issuer signed it for this audience and the current time is within its validity period. Where
possible, an invalid token is rejected without contacting the issuer.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from types import TracebackType
from typing import Any, Final, Self

import jwt

from logcluster.broker.authentication.identity import Identity
from logcluster.broker.authentication.issuer_keys import ALGORITHMS, IssuerKeys, is_url, read_keys
from logcluster.config.sections import SecuritySection
from logcluster.model.error_reasons import TOKEN_EXPIRED
from logcluster.model.errors import AuthenticationFailed, InvalidRequest, UnacceptableCredential
from logcluster.model.rights_checks import check_role, check_user_name
from logcluster.runtime.clock import Clock
from logcluster.runtime.disk import DiskExecutor, ThreadedDisk

TOKEN_BYTES_MAX: Final = 16 * 1024
LEEWAY_S: Final = 30
"""So much may the clocks of issuer and node differ."""
TIME_S_MAX: Final = 1e11
"""Nobody's clock shows more; numbers beyond are not times."""
_SIGNED_BY: Final = frozenset[str]().union(*ALGORITHMS.values())


class OidcTokens:
    """Verifies tokens according to `security.oidc_*`. Inside `async with`, it keeps the issuer's keys current.

    Args:
        disk: the node's executor. Outside the simulator, blocking work runs on a separate thread instead.

    Raises:
        InvalidConfig: the key file cannot be used. An unreachable issuer does not prevent startup.
    """

    def __init__(self, security: SecuritySection, *, clock: Clock, disk: DiskExecutor) -> None:
        self._security = security
        self._clock = clock
        self._worker = ThreadedDisk(threads_max=1, name="issuer-keys") if isinstance(disk, ThreadedDisk) else disk
        is_file = security.oidc_jwks and not is_url(security.oidc_jwks)
        self._keys = IssuerKeys(
            partial(read_keys, security),
            worker=self._worker,
            clock=clock,
            known=read_keys(security) if is_file else (),
        )

    async def verify(self, token: str) -> Identity:
        """See `TokenVerifier`."""
        if len(token) > TOKEN_BYTES_MAX:
            raise AuthenticationFailed(f"the token is longer than {TOKEN_BYTES_MAX:,} characters")
        try:
            header, claims = self._parse(token)
        except (jwt.PyJWTError, ValueError, TypeError) as error:
            raise _refusal(error) from None
        ends_s = self._check_times(claims)
        algorithm, key_id = header.get("alg"), header.get("kid", "")
        if not isinstance(algorithm, str) or algorithm not in _SIGNED_BY:
            raise AuthenticationFailed("the token must be signed with an asymmetric algorithm (RS, PS, ES or EdDSA)")
        for key in await self._keys.find(key_id, algorithm):
            try:
                bound = jwt.Key.load(key.key, algorithm)
                jwt.PyJWS().decode(
                    token, bound, algorithms=sorted(key.algorithms), options={"enforce_minimum_key_length": True}
                )
            except jwt.PyJWTError, ValueError, TypeError:
                continue
            return self._identity(claims, ends_s)
        raise AuthenticationFailed(
            "the token is not signed with a current key of its issuer", hint="request a new token"
        )

    def _parse(self, token: str) -> tuple[Mapping[str, Any], Mapping[str, Any]]:
        """Header and claims, if they are meant for this cluster; whether they are true only the signature tells."""
        found = jwt.decode_complete(
            token,
            options={"verify_signature": False, "verify_aud": True, "verify_iss": True, "require": ["exp", "iss"]},
            audience=self._security.oidc_audience,
            issuer=self._security.oidc_issuer,
        )
        return found["header"], found["payload"]

    def _check_times(self, claims: Mapping[str, Any]) -> int:
        """When the token ends, in seconds since 1970, with what clocks may differ."""
        now_s = self._clock.now_ms() / 1000
        times = {name: claims[name] for name in ("exp", "nbf") if name in claims}
        for name, value in times.items():
            is_number = isinstance(value, int | float) and not isinstance(value, bool)
            if not is_number or not 0 <= value <= TIME_S_MAX:
                raise AuthenticationFailed(f"the token's claim {name!r} is not a timestamp")
        ends_s = int(times["exp"]) + LEEWAY_S
        if ends_s <= now_s:
            raise AuthenticationFailed(
                "the token has expired", hint="request a new token from the issuer", reason=TOKEN_EXPIRED
            )
        if times.get("nbf", 0) - LEEWAY_S > now_s:
            raise AuthenticationFailed(
                "the token is not valid yet", hint="check that the clocks of the issuer and the broker are synchronized"
            )
        return ends_s

    def _identity(self, claims: Mapping[str, Any], ends_s: int) -> Identity:
        name = self._security.oidc_principal_claim
        principal = _claim(claims, name)
        if not isinstance(principal, str):
            raise AuthenticationFailed(f"the token has no claim {name!r} with a user name")
        try:
            check_user_name(principal)
        except UnacceptableCredential as error:
            raise AuthenticationFailed(f"the token's claim {name!r}: {error.message}") from None
        roles = _claim(claims, self._security.oidc_roles_claim) if self._security.oidc_roles_claim else None
        return Identity(principal=principal, roles=roles_of(roles), expires_ms=ends_s * 1000)

    async def __aenter__(self) -> Self:
        await self._keys.__aenter__()
        return self

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self._keys.__aexit__(error_type, error, traceback)
        if isinstance(self._worker, ThreadedDisk):
            self._worker.close()


def roles_of(value: object) -> tuple[str, ...]:
    """The roles that a claim names, as a list or separated by spaces; those that no rule can name are left out."""
    names = value.split() if isinstance(value, str) else value if isinstance(value, list) else []
    return tuple(dict.fromkeys(name for name in names if isinstance(name, str) and _is_role(name)))


def _is_role(name: str) -> bool:
    try:
        check_role(name)
    except InvalidRequest:
        return False
    return True


def _claim(claims: Mapping[str, Any], name: str) -> object:
    """A claim by its name, or, where there is none, by its path: `realm_access.roles`."""
    if name in claims:
        return claims[name]
    found: object = claims
    for part in name.split("."):
        found = found.get(part) if isinstance(found, dict) else None
    return found


def _refusal(error: Exception) -> AuthenticationFailed:
    if isinstance(error, jwt.InvalidIssuerError):
        return AuthenticationFailed(
            "the token's issuer is not trusted by this cluster", hint="the `iss` claim must equal security.oidc_issuer"
        )
    if isinstance(error, jwt.InvalidAudienceError):
        return AuthenticationFailed(
            "the token was issued for another audience", hint="the `aud` claim must contain security.oidc_audience"
        )
    if isinstance(error, jwt.MissingRequiredClaimError):
        return AuthenticationFailed(f"the token has no claim {error.claim!r}")
    return AuthenticationFailed("the token is not a valid JWT")
