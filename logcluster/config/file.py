"""A TOML file as people and their editors save it: read, or refused with the line and the cause.

A byte order mark or zero bytes say which Unicode encoding a file has. An old code page says nothing of itself, so a
file that has one is refused: a guess would change names silently.
"""

from __future__ import annotations

import codecs
import re
import tomllib
from pathlib import Path
from typing import Any, Final

from logcluster.model.errors import InvalidConfig

_MARKS: Final = (
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
"""The longer ones first: one of them begins with another."""
_ZEROS: Final = (
    (b"[^\0]\0\0\0", "utf-32-le"),
    (b"\0\0\0[^\0]", "utf-32-be"),
    (b"[^\0]\0", "utf-16-le"),
    (b"\0[^\0]", "utf-16-be"),
)
"""Where the zero bytes of the first character stand, which is ASCII in every TOML file that says something."""
_LOOK_ALIKES: Final = {
    **dict.fromkeys("“”„‟«»", ("a typographic quotation mark", 'write a straight one: "')),
    **dict.fromkeys("‘’‚‛", ("a typographic quotation mark", "write a straight one: '")),
    **dict.fromkeys("\u00a0\u2007\u202f\u3000", ("a blank that is none for TOML", "write an ordinary blank")),
    **dict.fromkeys("\u200b\u2060\ufeff", ("an invisible character", "delete it, or type the line again")),
}


def read_toml(path: Path) -> dict[str, Any]:
    """Read a file.

    Raises:
        InvalidConfig: it cannot be read, or is no TOML; the message names the line and the cause.
    """
    try:
        data = path.read_bytes()
    except OSError as error:
        raise InvalidConfig(f"cannot read {path}: {error.strerror}", hint="check --config") from error
    text = _decoded(path, data).replace("\r\n", "\n").replace("\r", "\n")
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise InvalidConfig(f"{path} is not valid TOML: {error}", hint=_hint(text, str(error))) from error


def _decoded(path: Path, data: bytes) -> str:
    encoding = next((name for mark, name in _MARKS if data.startswith(mark)), None)
    if encoding is None:
        encoding = next((name for pattern, name in _ZEROS if re.match(pattern, data, re.DOTALL)), "utf-8")
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        if encoding != "utf-8":
            raise InvalidConfig(
                f"{path} begins as {encoding.upper()}, and line {line} is not", hint="save it again, as UTF-8"
            ) from error
        raise InvalidConfig(
            f"{path} is not UTF-8: line {line} has the byte 0x{data[error.start]:02x}, as in an old code page",
            hint="save it as UTF-8; for a western Windows: iconv -f WINDOWS-1252 -t UTF-8",
        ) from error
    if "\0" in text:
        line = text.count("\n", 0, text.index("\0")) + 1
        raise InvalidConfig(
            f"{path} has zero bytes in line {line}, as files have after a power cut",
            hint="write it anew, or restore it",
        )
    return text


def _hint(text: str, message: str) -> str:
    """What is usually behind an error in that line."""
    found = re.search(r"at line (\d+)", message)
    lines = text.split("\n")
    line = lines[int(found[1]) - 1] if found is not None and int(found[1]) <= len(lines) else ""
    for character in line:
        if character in _LOOK_ALIKES:
            what, step = _LOOK_ALIKES[character]
            return f"the line has {what} ({character!a}): {step}"
    if re.search(r'"[^"]*\\', line):
        return "between \" a backslash begins an escape: put the text between ' instead"
    if re.match(r"\s*[\w.-]+\s*:", line):
        return "between a key and its value stands =, not a colon"
    if re.match(r"\s*[\w.-]+\s*=\s*[A-Za-z/.~]", line):
        return 'texts stand between quotation marks: id = "orders"'
    return "docs/reference/settings.md shows a whole file"
