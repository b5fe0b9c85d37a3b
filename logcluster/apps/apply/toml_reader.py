"""Builds the document tree from TOML. `tomllib` parses the values, and a scan of the valid text finds their lines."""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterator, Mapping
from typing import Final

from logcluster.apps.apply.document import Entry, InvalidValueError, Items, Node, Scalar, Table

_Path = tuple[str | int, ...]

_POSITION: Final = re.compile(r" \(at (?:line (\d+), column \d+|end of document)\)$")
_TOKEN: Final = re.compile(
    r'"""(?:\\.|[^\\])*?"{3,5}'
    r"|'''.*?'{3,5}"
    r'|"(?:\\.|[^"\\])*"'
    r"|'[^']*'"
    r"|#[^\n]*|[\[\]{}=,.\n]|[^\s\[\]{}=,.#\"']+",
    re.DOTALL,
)
_PARTS_MAX: Final = 32


def read_toml(text: str) -> Node:
    """Return the document, or raise `InvalidValueError` for its first syntax error."""
    try:
        return _node(tomllib.loads(text), (), _Scan(text).lines(), 1)
    except tomllib.TOMLDecodeError as error:
        found = _POSITION.search(str(error))
        line = int(found[1]) if found and found[1] else text.rstrip("\n").count("\n") + 1
        reason = _POSITION.sub("", str(error))
        is_value = reason.startswith(("Invalid value", "Expected newline"))
        hint = 'text, durations and sizes need quotes, as in "7d"' if is_value else ""
        raise InvalidValueError(line, f"invalid TOML: {reason[:1].lower()}{reason[1:]}", hint) from None
    except RecursionError, ValueError:
        raise InvalidValueError(None, "invalid TOML: a value is nested too deeply or has too many digits") from None


def _node(value: object, path: _Path, lines: Mapping[_Path, int], outer_line: int) -> Node:
    line = lines.get(path, outer_line)
    if len(path) > _PARTS_MAX:
        raise InvalidValueError(line, f"the file is nested more than {_PARTS_MAX} levels deep")
    if isinstance(value, dict):
        children = {key: _node(item, (*path, key), lines, line) for key, item in value.items()}
        return Table(line, {key: Entry(child.line, child) for key, child in children.items()})
    if isinstance(value, list):
        return Items(line, tuple(_node(item, (*path, index), lines, line) for index, item in enumerate(value)))
    return Scalar(line, str(value).lower() if isinstance(value, bool) else str(value), is_quoted=isinstance(value, str))


def _tokens(text: str) -> Iterator[tuple[str, int]]:
    line = 1
    for token in _TOKEN.findall(text + "\n"):
        if not token.startswith("#"):
            yield token, line
        line += token.count("\n")


class _Scan:
    """Finds the first line of every table, key and list item in a valid document."""

    def __init__(self, text: str) -> None:
        self._tokens = list(_tokens(text))[::-1]
        self._lines: dict[_Path, int] = {}
        self._last_index: dict[_Path, int] = {}

    def lines(self) -> dict[_Path, int]:
        table: _Path = ()
        while self._tokens:
            if self._take("["):
                table = self._header()
            elif not self._take("\n"):
                self._value(self._key(table, "="))
        return self._lines

    def _take(self, token: str) -> bool:
        return self._tokens[-1][0] == token and bool(self._tokens.pop())

    def _header(self) -> _Path:
        is_array, line = self._take("["), self._tokens[-1][1]
        path = self._key((), "]")
        if is_array:
            self._take("]")
            self._last_index[path] = self._last_index.get(path, -1) + 1
            path = (*path, self._last_index[path])
        self._lines[path] = line
        return path

    def _key(self, path: _Path, end: str) -> _Path:
        while not self._take(end):
            token, line = self._tokens.pop()
            if token != ".":
                if path in self._last_index:
                    path = (*path, self._last_index[path])
                path = (*path, tomllib.loads(f"key={token}")["key"] if token[0] in "\"'" else token)
                self._lines.setdefault(path, line)
        return path

    def _value(self, path: _Path) -> None:
        self._lines.setdefault(path, self._tokens[-1][1])
        if self._take("["):
            index = 0
            while not self._take("]"):
                if not (self._take("\n") or self._take(",")):
                    self._value((*path, index))
                    index += 1
        elif self._take("{"):
            while not self._take("}"):
                if not (self._take("\n") or self._take(",")):
                    self._value(self._key(path, "="))
        else:
            while self._tokens[-1][0] not in {"\n", ",", "]", "}"}:
                self._tokens.pop()
