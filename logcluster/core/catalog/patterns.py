"""Searches names for the regular expressions of policies, without backtracking.

RE2 cannot be used, because RabbitMQ's users rely on lookaround, as in `^(?!amq\\.)`. Here, each part of a pattern maps
a set of positions in the name, held as the bits of an integer, to the positions that it can reach from them.
As in RabbitMQ, patterns match the bytes of UTF-8.
"""

from __future__ import annotations

import re
from collections import deque
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Final, Literal

from logcluster.core.catalog.validation import NAME_SIZE_BYTES_MAX

PATTERN_SIZE_BYTES_MAX: Final = 2_048
PATTERN_STEPS_MAX: Final = 30_000
_COUNT_MAX: Final = 1_000
_DEPTH_MAX: Final = 20
_DOUBLINGS: Final = (1, 2, 4, 8, 16, 32, 64, 128)
_COUNT: Final = rb"\{(\d+)(,?)(\d*)\}"
_TOKEN: Final = re.compile(
    rb"\[\^?+\]?+(?:\[:\w+:\]|\\.|[^\]])*+\]|\\x[0-9a-fA-F]{2}|\\.|\(\?(?::|<?[=!]|P?<\w+>)|%b|." % _COUNT, re.DOTALL
)
_ANCHORS: Final = {
    **{anchor: anchor for anchor in (b"^", b"$", rb"\A", rb"\b", rb"\B")},
    rb"\Z": b"$",
    rb"\z": rb"\Z",
}
_COUNTS: Final = {b"*": b"{0,}", b"+": b"{1,}", b"?": b"{0,1}"}
_POSIX_CLASSES: Final = {
    b"[:alnum:]": b"a-zA-Z0-9",
    b"[:alpha:]": b"a-zA-Z",
    b"[:digit:]": b"0-9",
    b"[:lower:]": b"a-z",
    b"[:space:]": rb"\s",
    b"[:upper:]": b"A-Z",
    b"[:word:]": rb"\w",
    b"[:xdigit:]": b"0-9a-fA-F",
}


@dataclass(frozen=True, slots=True, eq=False)
class Pattern:
    """A parsed expression, or a part of one. `steps` bounds the work of a search."""

    kind: Literal["byte", "anchor", "run", "sequence", "choice", "loop", "ahead", "behind"]
    parts: tuple[Pattern, ...] = ()
    steps: int = 1
    atom: re.Pattern[bytes] | None = None
    is_negated: bool = False


_NOTHING: Final = Pattern("sequence")


@lru_cache(maxsize=256)
def parse_pattern(text: str) -> Pattern:
    """Raises `ValueError` if the pattern is malformed, too complex, or needs backtracking."""
    data = text.encode()
    if len(data) > PATTERN_SIZE_BYTES_MAX:
        raise ValueError(f"it is longer than {PATTERN_SIZE_BYTES_MAX} bytes")
    data, flag_count = re.subn(rb"^(\^?)\(\?i\)", rb"\1", data)
    tokens = deque(token[0] for token in _TOKEN.finditer(data))
    try:
        pattern = _choice(tokens, re.IGNORECASE if flag_count else 0, 0)
    except re.error as error:
        raise ValueError(error.msg) from None
    if tokens:
        raise ValueError("unbalanced parenthesis")
    return pattern


def _checked(steps: int) -> int:
    if steps > PATTERN_STEPS_MAX:
        raise ValueError("it is too complex; repeat fewer or shorter groups")
    return steps


def _joined(kind: Literal["sequence", "choice"], parts: list[Pattern]) -> Pattern:
    return parts[0] if len(parts) == 1 else Pattern(kind, tuple(parts), _checked(1 + sum(one.steps for one in parts)))


def _choice(tokens: deque[bytes], flags: int, depth: int) -> Pattern:
    if depth > _DEPTH_MAX:
        raise ValueError(f"its groups are nested more than {_DEPTH_MAX} deep")
    branches: list[list[Pattern]] = [[]]
    while tokens and tokens[0] != b")":
        token = tokens.popleft()
        if token == b"|":
            branches.append([])
            continue
        if token.startswith(b"("):
            part = _choice(tokens, flags, depth + 1)
            if not tokens:
                raise ValueError("unbalanced parenthesis")
            tokens.popleft()
            if token.endswith((b"=", b"!")):
                part = Pattern("behind" if b"<" in token else "ahead", (part,), part.steps + 1)
                part = replace(part, is_negated=token.endswith(b"!"))
        else:
            part = _atom(token, flags)
        branches[-1].append(_repeated(part, tokens))
    return _joined("choice", [_joined("sequence", branch) for branch in branches])


def _atom(token: bytes, flags: int) -> Pattern:
    if token in _ANCHORS:
        return Pattern("anchor", atom=re.compile(_ANCHORS[token]))
    if token in _COUNTS:
        raise ValueError(f"unexpected {token.decode()}; write .* for any text")
    if re.fullmatch(rb"\\[0-9gkv]", token):
        raise ValueError(f"{token.decode()} is not supported")
    if token.startswith(b"["):
        token = b"[" + re.sub(rb"\\.|\[:\^?\w+:\]|[\[&~|]", _class_item, token[1:])
    return Pattern("byte", atom=re.compile(token, flags))


def _class_item(found: re.Match[bytes]) -> bytes:
    item = found[0]
    if len(item) > 2 and item not in _POSIX_CLASSES:
        raise ValueError(f"{item.decode()} is not supported")
    return _POSIX_CLASSES.get(item, b"\\" + item[-1:])


def _repeated(part: Pattern, tokens: deque[bytes]) -> Pattern:
    count = re.fullmatch(_COUNT, _COUNTS.get(tokens[0], tokens[0])) if tokens else None
    if count is None:
        return part
    tokens.popleft()
    if tokens and tokens[0] == b"?":  # a lazy repetition matches the same names
        tokens.popleft()
    least, most = int(count[1]), int(count[3] or count[1])
    if not least <= most <= _COUNT_MAX:
        raise ValueError(f"counts must be in ascending order, and at most {_COUNT_MAX}")
    parts = [part] * least + [_joined("choice", [part, _NOTHING])] * (most - least)
    if count[2] and not count[3]:
        if part.kind == "byte":
            parts.append(replace(part, kind="run", steps=len(_DOUBLINGS)))
        else:
            parts.append(Pattern("loop", (part,), _checked(part.steps * (NAME_SIZE_BYTES_MAX + 1))))
    return _joined("sequence", parts)


class Subject:
    """A name of at most `NAME_SIZE_BYTES_MAX` bytes, in which to search for any number of patterns."""

    def __init__(self, name: str) -> None:
        self._data = name.encode("utf-8", "surrogatepass")
        self._everywhere = (2 << len(self._data)) - 1
        self._atoms: dict[re.Pattern[bytes], int] = {}

    def contains(self, pattern: Pattern) -> bool:
        return bool(self._reach(pattern, self._everywhere, is_forward=True))

    def _reach(self, pattern: Pattern, positions: int, *, is_forward: bool) -> int:
        if pattern.atom is not None:
            if (starts := self._atoms.get(pattern.atom)) is None:
                starts = self._atoms[pattern.atom] = sum(1 << one.start() for one in pattern.atom.finditer(self._data))
            return _cross(pattern.kind, starts, positions, is_forward=is_forward)
        if pattern.kind == "sequence":
            for part in pattern.parts if is_forward else reversed(pattern.parts):
                if not (positions := self._reach(part, positions, is_forward=is_forward)):
                    break
            return positions
        reached = 0
        if pattern.kind == "choice":
            for part in pattern.parts:
                reached |= self._reach(part, positions, is_forward=is_forward)
        elif pattern.kind == "loop":
            while positions:
                reached |= positions
                positions = self._reach(pattern.parts[0], positions, is_forward=is_forward) & ~reached
        else:
            holds = self._reach(pattern.parts[0], self._everywhere, is_forward=pattern.kind == "behind")
            reached = positions & (~holds if pattern.is_negated else holds)
        return reached


def _cross(kind: str, starts: int, positions: int, *, is_forward: bool) -> int:
    """Move across an atom that matches at `starts`."""
    if kind == "anchor":
        return positions & starts
    if kind == "byte":
        return (positions & starts) << 1 if is_forward else (positions >> 1) & starts
    for length in _DOUBLINGS:
        positions |= (positions & starts) << length if is_forward else (positions >> length) & starts
        starts &= starts >> length
    return positions
