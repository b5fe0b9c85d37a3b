"""Decodes a file and chooses its parser."""

from __future__ import annotations

import re
from enum import StrEnum
from typing import Final

from logcluster.apps.apply.document import InvalidValueError, Node, Problem
from logcluster.apps.apply.toml_reader import read_toml
from logcluster.apps.apply.yaml_reader import read_yaml
from logcluster.model.text import decode_text


class FileFormat(StrEnum):
    """The syntax of a file. JSON is read as YAML."""

    YAML = "yaml"
    TOML = "toml"


_SUFFIXES: Final = {"toml": FileFormat.TOML, "yaml": FileFormat.YAML, "yml": FileFormat.YAML, "json": FileFormat.YAML}
_FIRST_STATEMENT: Final = re.compile(r"^[ \t]*([^#\s].*)", re.MULTILINE)
_TOML_STATEMENT: Final = re.compile(r"""\[\[? *["']?\w|[\w."' -]+=""")


def read_documents(data: bytes, name: str, file_format: FileFormat | None, problems: list[Problem]) -> list[Node]:
    """Return the documents of a file, or none after a syntax error. Mistakes are added to `problems`.

    Args:
        file_format: None chooses by the suffix of `name`, or else by the content.
    """
    try:
        text = decode(data)
        chosen = file_format or _SUFFIXES.get(name.rpartition(".")[2].lower()) or _guess(text)
        return [read_toml(text)] if chosen is FileFormat.TOML else read_yaml(text, problems)
    except InvalidValueError as error:
        problems.append(error.problem)
        return []


def decode(data: bytes) -> str:
    """As `decode_text`, but raises `InvalidValueError`."""
    try:
        return decode_text(data)
    except UnicodeDecodeError as error:
        line = error.object[: error.start].count(b"\n") + 1
        raise InvalidValueError(line, f"the file is not valid {error.encoding.upper()}", "save it as UTF-8") from None


def _guess(text: str) -> FileFormat:
    first = _FIRST_STATEMENT.search(text)
    return FileFormat.TOML if first and _TOML_STATEMENT.match(first[1]) else FileFormat.YAML
