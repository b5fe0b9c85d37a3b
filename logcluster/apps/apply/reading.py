"""Decodes a file and chooses its parser."""

from __future__ import annotations

import codecs
import re
from enum import StrEnum
from typing import Final

from logcluster.apps.apply.document import InvalidValueError, Node, Problem
from logcluster.apps.apply.toml_reader import read_toml
from logcluster.apps.apply.yaml_reader import read_yaml


class FileFormat(StrEnum):
    """The syntax of a file. JSON is read as YAML."""

    YAML = "yaml"
    TOML = "toml"


_MARKS: Final = {
    codecs.BOM_UTF32_LE: "utf-32",  # before UTF-16, whose mark it starts with
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}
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
    """Return the text of a UTF-8 or UTF-16 file, with line feeds as line ends."""
    encoding = next((name for mark, name in _MARKS.items() if data.startswith(mark)), "utf-8-sig")
    if encoding == "utf-8-sig" and data[:2].count(0) == 1:
        encoding = "utf-16-be" if data[0] == 0 else "utf-16-le"
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        line = error.object[: error.start].count(b"\n") + 1
        kind = "-".join(encoding.upper().split("-")[:2])
        raise InvalidValueError(line, f"the file is not valid {kind}", "save it as UTF-8") from None
    return re.sub(r"\r\n?", "\n", text)


def _guess(text: str) -> FileFormat:
    first = _FIRST_STATEMENT.search(text)
    return FileFormat.TOML if first and _TOML_STATEMENT.match(first[1]) else FileFormat.YAML
