"""Reads and verifies request signatures: AWS Signature Version 4, and the two versions of MNS.

Reading a request gives a `Signature`: the key that it names, and the text that must have been signed with it.
"""

from __future__ import annotations

import hashlib
import hmac
import re
from base64 import b64encode
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from typing import Final, NamedTuple
from urllib.parse import quote, unquote_to_bytes

from logcluster.protocols.sqs.core.http import Request, SignatureRefused

SKEW_MS_MAX: Final = 15 * 60_000
PRESIGNED_SECONDS_MAX: Final = 7 * 24 * 3_600

_AWS_ALGORITHM: Final = "AWS4-HMAC-SHA256"
_MNS_ALGORITHM: Final = "MNS4-HMAC-SHA256"
_CREDENTIAL: Final = re.compile(r"([^/]{1,128})/([0-9]{8}/[^/]{0,128}/[^/]{1,128}/(?:aws4|aliyun_v4)_request)")
_TIMESTAMP: Final = re.compile(r"[0-9]{8}T[0-9]{6}Z")
_MNS_HEADER_PREFIX: Final = "x-mns-"


class Signature(NamedTuple):
    """The signature of a request.

    Attributes:
        scope: `DATE/REGION/SERVICE/END` for version 4; empty for the first version of MNS.
        value: as the client sent it.
        text: what the signature must cover.
    """

    key_id: str
    scope: str
    value: bytes
    text: bytes

    def signing_key(self, secret: str) -> bytes:
        """Derive the key for `matches`. It depends only on the secret and the scope."""
        if not self.scope:
            return secret.encode()
        key = (b"AWS4" if self.scope.endswith("/aws4_request") else b"aliyun_v4") + secret.encode()
        for part in _raw(self.scope).split(b"/"):
            key = hmac.digest(key, part, "sha256")
        return key

    def matches(self, signing_key: bytes) -> bool:
        """Compare in constant time."""
        if self.scope:
            return hmac.compare_digest(hmac.digest(signing_key, self.text, "sha256").hex().encode(), self.value)
        return hmac.compare_digest(b64encode(hmac.digest(signing_key, self.text, "sha1")), self.value)


def aws_signature(request: Request, now_ms: int) -> Signature | None:
    """Read the signature in the `Authorization` header or in a presigned URL; None if there is neither.

    Raises:
        SignatureRefused: it is malformed, leaves out a header that it must cover, or is not valid at this time.
    """
    query = _query_pairs(request.query)
    if (authorization := request.headers.get("authorization")) is not None:
        fields = _authorization_fields(authorization, _AWS_ALGORITHM)
        timestamp = request.headers.get("x-amz-date") or _as_timestamp(_http_date(request.headers.get("date", "")))
        _check_time(_parse_timestamp(timestamp), now_ms)
    else:
        fields = {name[6:].decode("latin-1"): value.decode("latin-1") for name, value in query if name[:6] == b"X-Amz-"}
        if not fields and not any(name == b"Signature" for name, _ in query):
            return None
        if fields.get("Algorithm") != _AWS_ALGORITHM:
            raise _unsupported(_AWS_ALGORITHM)
        timestamp = _required(fields, "Date")
        _check_time(_parse_timestamp(timestamp), now_ms, lifetime_ms=_lifetime_ms(fields.get("Expires")))
        query = [pair for pair in query if pair[0] != b"X-Amz-Signature"]
    key_id, scope = _credential(fields, timestamp)
    canonical = _canonical_aws_request(request, query, _required(fields, "SignedHeaders"))
    text = f"{_AWS_ALGORITHM}\n{timestamp}\n{scope}\n{hashlib.sha256(canonical).hexdigest()}"
    return Signature(key_id, scope, _raw(_required(fields, "Signature")), _raw(text))


def mns_signature(request: Request, now_ms: int) -> Signature | None:
    """Read the signature of an MNS request, or return None. It covers the body only through `Content-MD5`.

    Raises:
        SignatureRefused: it is malformed or not valid at this time, or the body does not match `Content-MD5`.
    """
    headers = request.headers
    if (authorization := headers.get("authorization")) is None:
        return None
    date = headers.get("date") or headers.get("x-mns-date", "")
    signed_at = _http_date(date)
    _check_time(signed_at, now_ms)
    _check_content_md5(request)
    if not authorization.startswith("MNS "):
        return _mns_version_4(request, _authorization_fields(authorization, _MNS_ALGORITHM), _as_timestamp(signed_at))
    key_id, _, value = authorization[4:].strip().partition(":")
    if not key_id or not value:
        raise SignatureRefused("malformed", "the Authorization header must have the form MNS KEY_ID:SIGNATURE")
    own = "".join(f"{name}:{headers[name]}\n" for name in sorted(headers) if name.startswith(_MNS_HEADER_PREFIX))
    resource = f"{request.path}?{request.query}" if request.query else request.path
    lines = (request.method, headers.get("content-md5", ""), headers.get("content-type", ""), date, own + resource)
    return Signature(key_id, "", _raw(value), _raw("\n".join(lines)))


def _canonical_aws_request(request: Request, query: Iterable[tuple[bytes, bytes]], signed_headers: str) -> bytes:
    headers, names = request.headers, signed_headers.split(";")
    # X-Amz-Target names the action: unsigned, it would let a captured request do something else.
    if "host" not in names or ("x-amz-target" in headers and "x-amz-target" not in names):
        raise SignatureRefused("malformed", "the signed headers must include host, and x-amz-target if it is sent")
    # A repeated name would have its value copied once per repetition.
    if len(set(names)) < len(names):
        raise SignatureRefused("malformed", "a signed header is named twice")
    path = request.path if request.path == "/" else _encoded(_raw(re.sub("//+", "/", request.path)), safe="/")
    pairs = sorted((_encoded(name), _encoded(value)) for name, value in query)
    lines = [_raw(f"{request.method}\n{path}\n{'&'.join(map('='.join, pairs))}")]
    lines += [_raw(name) + b":" + b" ".join(_raw(headers.get(name, "")).split()) for name in names]
    lines.append(_raw(f"\n{signed_headers}\n{hashlib.sha256(request.body).hexdigest()}"))
    return b"\n".join(lines)


def _mns_version_4(request: Request, fields: Mapping[str, str], timestamp: str) -> Signature:
    key_id, scope = _credential(fields, timestamp)
    path = _encoded(unquote_to_bytes(_raw(request.path)), safe="/")
    pairs = sorted((_encoded(name.lower()), _encoded(value.strip())) for name, value in _query_pairs(request.query))
    query = "&".join(f"{name}={value}" if value else name for name, value in pairs)
    headers = "".join(
        f"{name}:{value}\n"
        for name, value in sorted(request.headers.items())
        if name in ("content-md5", "content-type") or name.startswith(_MNS_HEADER_PREFIX)
    )
    text = f"{_MNS_ALGORITHM}\n{timestamp}\n{scope}\n{request.method}\n{path}\n{query}\n{headers}\n"
    return Signature(key_id, scope, _raw(_required(fields, "Signature")), _raw(text))


def _check_content_md5(request: Request) -> None:
    given = request.headers.get("content-md5")
    if not given:
        return
    digest = hashlib.md5(request.body, usedforsecurity=False).digest()
    # Most SDKs encode the hexadecimal digest; others encode its bytes, as RFC 1864 says.
    if _raw(given) not in (b64encode(digest.hex().encode()), b64encode(digest)):
        raise SignatureRefused("mismatch", "the body does not match the Content-MD5 header")


def _authorization_fields(authorization: str, algorithm: str) -> dict[str, str]:
    given, _, rest = authorization.partition(" ")
    if given != algorithm:
        raise _unsupported(algorithm)
    return {name: value for name, _, value in (field.strip().partition("=") for field in rest.split(","))}


def _unsupported(algorithm: str) -> SignatureRefused:
    return SignatureRefused("malformed", f"the signature algorithm is not supported; use {algorithm}")


def _required(fields: Mapping[str, str], name: str) -> str:
    if not (value := fields.get(name)):
        raise SignatureRefused("malformed", f"the signature has no {name} parameter")
    return value


def _credential(fields: Mapping[str, str], timestamp: str) -> tuple[str, str]:
    """Return the key ID and the scope."""
    found = _CREDENTIAL.fullmatch(_required(fields, "Credential"))
    if found is None:
        raise SignatureRefused("malformed", "the credential must be a key ID, date, region, service and terminator")
    if found[2][:8] != timestamp[:8]:
        raise SignatureRefused("mismatch", "the date of the credential is not the date of the request")
    return found[1], found[2]


def _query_pairs(query: str) -> list[tuple[bytes, bytes]]:
    """Decode the parameters as a form, in which `+` is a space."""
    parts = (part.partition(b"=") for part in _raw(query).replace(b"+", b" ").split(b"&") if part)
    return [(unquote_to_bytes(name), unquote_to_bytes(value)) for name, _, value in parts]


def _encoded(value: bytes, safe: str = "") -> str:
    return quote(value, safe=safe)


def _raw(text: str) -> bytes:
    """Return the bytes that were received."""
    return text.encode("latin-1", "replace")


def _parse_timestamp(text: str) -> datetime:
    try:
        if _TIMESTAMP.fullmatch(text):
            return datetime.fromisoformat(text)
    except ValueError:
        pass
    raise SignatureRefused("malformed", "X-Amz-Date must have the form 20250131T235959Z")


def _http_date(text: str) -> datetime:
    try:
        found = parsedate_to_datetime(text)
        return found.astimezone(UTC) if found.tzinfo else found.replace(tzinfo=UTC)
    except ValueError, OverflowError:
        raise SignatureRefused("malformed", "the request has no valid date header") from None


def _as_timestamp(time: datetime) -> str:
    return time.strftime("%Y%m%dT%H%M%SZ")


def _lifetime_ms(expires: str | None) -> int:
    if expires is None:
        return SKEW_MS_MAX
    if not re.fullmatch("[0-9]{1,6}", expires) or int(expires) > PRESIGNED_SECONDS_MAX:
        raise SignatureRefused("malformed", f"X-Amz-Expires must be 0 to {PRESIGNED_SECONDS_MAX} seconds")
    return int(expires) * 1_000


def _check_time(signed_at: datetime, now_ms: int, *, lifetime_ms: int = SKEW_MS_MAX) -> None:
    age_ms = now_ms - signed_at.timestamp() * 1_000
    if not -SKEW_MS_MAX <= age_ms <= lifetime_ms:
        problem = "Signature expired" if age_ms > 0 else "Signature not yet current"
        now = _as_timestamp(datetime.fromtimestamp(now_ms / 1_000, UTC))
        raise SignatureRefused("skewed", f"{problem}: it was made at {_as_timestamp(signed_at)}, and it is now {now}")
