"""Comparison of principals. A certificate's subject is compared in parsed form, any other name as it is.

Tools spell one subject in many ways: `emailAddress=` or an OID, UTF-8 or escaped bytes, quotes or backslashes, a string
or its DER encoding in hexadecimal. The order of attributes and the case of values are significant.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Final

from logcluster.model.caller import ANONYMOUS, KAFKAS_ANONYMOUS
from logcluster.model.rights import USER, User

Attribute = tuple[str, str]
"""Type and value. The type is a keyword of RFC 4514, or else a dotted OID."""
Subject = tuple[tuple[Attribute, ...], ...]

_KEYWORDS: Final = {
    "2.5.4.3": "CN", "2.5.4.6": "C", "2.5.4.7": "L", "2.5.4.8": "ST", "2.5.4.9": "STREET", "2.5.4.10": "O",
    "2.5.4.11": "OU", "0.9.2342.19200300.100.1.1": "UID", "0.9.2342.19200300.100.1.25": "DC",
}  # fmt: skip
_EMAIL: Final = "1.2.840.113549.1.9.1"
_TYPES: Final = {
    **{keyword: keyword for keyword in _KEYWORDS.values()},
    **_KEYWORDS,
    "COMMONNAME": "CN", "COUNTRYNAME": "C", "LOCALITYNAME": "L", "S": "ST", "STATEORPROVINCENAME": "ST",
    "STREETADDRESS": "STREET", "ORGANIZATIONNAME": "O", "ORGANIZATIONALUNITNAME": "OU", "USERID": "UID",
    "DOMAINCOMPONENT": "DC", "E": _EMAIL, "EMAIL": _EMAIL, "EMAILADDRESS": _EMAIL,
    "SN": "2.5.4.4", "SURNAME": "2.5.4.4", "SERIALNUMBER": "2.5.4.5", "T": "2.5.4.12", "TITLE": "2.5.4.12",
    "DESCRIPTION": "2.5.4.13", "BUSINESSCATEGORY": "2.5.4.15", "POSTALADDRESS": "2.5.4.16", "POSTALCODE": "2.5.4.17",
    "POSTOFFICEBOX": "2.5.4.18", "TELEPHONENUMBER": "2.5.4.20", "NAME": "2.5.4.41", "G": "2.5.4.42", "GN": "2.5.4.42",
    "GIVENNAME": "2.5.4.42", "INITIALS": "2.5.4.43", "GENERATION": "2.5.4.44", "GENERATIONQUALIFIER": "2.5.4.44",
    "X500UNIQUEIDENTIFIER": "2.5.4.45", "DNQ": "2.5.4.46", "DNQUALIFIER": "2.5.4.46", "PSEUDONYM": "2.5.4.65",
    "ROLE": "2.5.4.72", "ORGANIZATIONIDENTIFIER": "2.5.4.97", "MAIL": "0.9.2342.19200300.100.1.3",
    "UNSTRUCTUREDNAME": "1.2.840.113549.1.9.2", "UNSTRUCTUREDADDRESS": "1.2.840.113549.1.9.8",
    "JURISDICTIONL": "1.3.6.1.4.1.311.60.2.1.1", "JURISDICTIONST": "1.3.6.1.4.1.311.60.2.1.2",
    "JURISDICTIONC": "1.3.6.1.4.1.311.60.2.1.3",
}  # fmt: skip
"""The names that OpenSSL, Java and Windows print, in upper case."""
_UTF8_STRING, _PRINTABLE_STRING, _IA5_STRING = 0x0C, 0x13, 0x16
_ENCODINGS: Final = {
    _UTF8_STRING: "utf-8", 0x12: "ascii", _PRINTABLE_STRING: "ascii", 0x14: "latin-1", _IA5_STRING: "ascii",
    0x1C: "utf-32-be", 0x1E: "utf-16-be",
}  # fmt: skip
"""Of the string types of ASN.1, by tag."""
_USUAL_TAGS: Final = {_EMAIL: _IA5_STRING, "2.5.4.5": _PRINTABLE_STRING, "2.5.4.46": _PRINTABLE_STRING}

_ATTRIBUTE: Final = re.compile(
    r" *(?:OID\.)?(?P<type>[a-z][a-z0-9]*|[0-9]+(?:\.[0-9]+)+) *= *(?! )"
    r'(?:"(?P<quoted>(?:[^"\\]|\\.)*)"|(?P<plain>(?: *(?:[^ ,+"\\]|\\.))*)) *(?P<next>[,+]|\Z)',
    re.IGNORECASE | re.DOTALL | re.ASCII,
)
_ESCAPE: Final = re.compile(rb"\\(?:([0-9a-fA-F]{2})|(.))", re.DOTALL)
_SPECIAL: Final = re.compile(r'["+,;<>\\]|\A[ #]| \Z')
_SUBJECT_LENGTH_MAX: Final = 2_048


def principal_key(name: str) -> str:
    """The form in which a user name is compared: equal for all spellings of one certificate subject."""
    return _subject_key(name) if "=" in name and len(name) <= _SUBJECT_LENGTH_MAX else name


def acl_principal_key(principal: str) -> str:
    """As `principal_key`, of `User:NAME` or `Role:NAME`."""
    if "=" in principal and principal.startswith(USER):
        return USER + principal_key(principal[len(USER) :])
    return principal


def resolved_name(name: str, users: Mapping[str, User]) -> str:
    """The name that a request means: `ANONYMOUS` is the anonymous caller, unless release 0.2.0 created such a user.

    Requests are resolved, stored rules are not: deleting that user must not pass its rights on to anonymous callers.
    """
    return ANONYMOUS if name == KAFKAS_ANONYMOUS and name not in users else name


def resolved_principal(principal: str, users: Mapping[str, User]) -> str:
    """As `resolved_name`, of `User:NAME` or `Role:NAME`."""
    return USER + resolved_name(principal[len(USER) :], users) if principal.startswith(USER) else principal


def java_spelling(subject: str) -> str:
    """A subject as Kafka's brokers write it: attributes without a keyword have their DER encoding as value."""
    parsed = _parsed(subject)
    if parsed is None:
        return subject
    return ",".join(
        "+".join(f"{kind}={_der(kind, value) if kind[0].isdigit() else _escaped(value)}" for kind, value in part)
        for part in parsed
    )


class UserIndex:
    """Finds the entry of a principal among users, however a subject is spelled there."""

    def __init__(self) -> None:
        self._users: Mapping[str, User] = {}
        self._by_key: dict[str, User] = {}

    def find(self, users: Mapping[str, User], principal: str) -> User | None:
        """The entry with exactly this name, or else one with another spelling of it."""
        user = users.get(principal)
        if user is not None or "=" not in principal:
            return user
        if users is not self._users:
            self._users = users
            self._by_key = {principal_key(name): users[name] for name in sorted(name for name in users if "=" in name)}
        return self._by_key.get(principal_key(principal))


@lru_cache(maxsize=4_096)
def _subject_key(name: str) -> str:
    parsed = _parsed(name)
    if parsed is None:
        return name
    return ",".join("+".join(f"{kind}={_escaped(value)}" for kind, value in sorted(part)) for part in parsed)


def _parsed(text: str) -> Subject | None:
    """None if the text is not a distinguished name."""
    parts: list[list[Attribute]] = [[]]
    position = 0
    while (found := _ATTRIBUTE.match(text, position)) is not None:
        name = found["type"].upper()
        kind = _TYPES.get(name, name if name[0].isdigit() else None)
        if kind is None:
            return None
        plain = found["plain"]
        try:
            value = _from_der(plain[1:]) if plain and plain[0] == "#" else _unescaped(plain or found["quoted"] or "")
        except ValueError:
            return None
        parts[-1].append((kind, value))
        if not found["next"]:
            return tuple(map(tuple, parts))
        if found["next"] == ",":
            parts.append([])
        position = found.end()
    return None


def _unescaped(value: str) -> str:
    return _ESCAPE.sub(lambda found: found[2] or bytes([int(found[1], 16)]), value.encode()).decode()


def _escaped(value: str) -> str:
    return _SPECIAL.sub(r"\\\g<0>", value).replace("\0", r"\00")


def _from_der(digits: str) -> str:
    """Raises ValueError if the digits are not the DER encoding of one string."""
    tag, length, *_ = data = bytes.fromhex(digits)
    start = 2 + (length & 0x7F if length & 0x80 else 0)
    if tag not in _ENCODINGS or (int.from_bytes(data[2:start]) if length & 0x80 else length) != len(data) - start:
        raise ValueError("not a string")
    return data[start:].decode(_ENCODINGS[tag])


def _der(kind: str, value: str) -> str:
    data = value.encode()
    length = len(data).to_bytes(max(1, (len(data).bit_length() + 7) // 8))
    if len(data) >> 7:
        length = bytes([0x80 | len(length)]) + length
    return "#" + (bytes([_USUAL_TAGS.get(kind, _UTF8_STRING)]) + length + data).hex()
