"""Reads a TOML file in any Unicode encoding, and reports errors with their line and likely cause.

A byte order mark or the position of NUL bytes identifies the encoding. A legacy code page cannot be identified, so such
a file is rejected: a wrong guess would silently change names.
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
"""Longer marks come first, because the UTF-32 LE mark starts with the UTF-16 LE mark."""
_ZEROS: Final = (
    (b"[^\0]\0\0\0", "utf-32-le"),
    (b"\0\0\0[^\0]", "utf-32-be"),
    (b"[^\0]\0", "utf-16-le"),
    (b"\0[^\0]", "utf-16-be"),
)
"""The positions of the NUL bytes in the first character, which is ASCII in every valid TOML file."""
_LOOK_ALIKES: Final = {
    **dict.fromkeys("“”„‟«»", ("a typographic quotation mark", 'replace it with a straight quotation mark: "')),
    **dict.fromkeys("‘’‚‛", ("a typographic quotation mark", "replace it with a straight quotation mark: '")),
    **dict.fromkeys(
        "\u00a0\u2007\u202f\u3000", ("a space character that TOML does not allow", "replace it with an ordinary space")
    ),
    **dict.fromkeys("\u200b\u2060\ufeff", ("an invisible character", "delete it, or retype the line")),
}


def read_toml(path: Path, *, named_by: str = "--config or LOGCLUSTER_CONFIG") -> dict[str, Any]:
    """Read and parse a TOML file.

    Args:
        named_by: the option or variable that gave the path.

    Raises:
        InvalidConfig: the file cannot be read or is not valid TOML; the message names the line and the cause.
    """
    try:
        data = path.read_bytes()
    except OSError as error:
        raise InvalidConfig(f"cannot read {path}: {error.strerror}", hint=f"check the path in {named_by}") from error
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
                f"{path} starts as {encoding.upper()}, but line {line} is not valid in that encoding",
                hint="save the file as UTF-8",
            ) from error
        raise InvalidConfig(
            f"{path} is not UTF-8: line {line} contains the byte 0x{data[error.start]:02x}, which suggests a legacy "
            "code page",
            hint="save the file as UTF-8; to convert from Windows-1252, use iconv -f WINDOWS-1252 -t UTF-8",
        ) from error
    if "\0" in text:
        line = text.count("\n", 0, text.index("\0")) + 1
        raise InvalidConfig(
            f"{path} contains NUL bytes in line {line}, which can be the result of a power failure",
            hint="recreate the file, or restore it from a backup",
        )
    return text


def _hint(text: str, message: str) -> str:
    """Return advice for the likely cause of a syntax error."""
    found = re.search(r"at line (\d+)", message)
    lines = text.split("\n")
    line = lines[int(found[1]) - 1] if found is not None and int(found[1]) <= len(lines) else ""
    for character in line:
        if character in _LOOK_ALIKES:
            what, step = _LOOK_ALIKES[character]
            return f"the line contains {what} ({character!a}); {step}"
    if re.search(r'"[^"]*\\', line):
        return "in double quotes, a backslash starts an escape sequence; use single quotes instead"
    if re.match(r"\s*[\w.-]+\s*:", line):
        return "separate a key from its value with =, not a colon"
    if re.match(r"\s*[\w.-]+\s*=\s*[A-Za-z/.~]", line):
        return 'strings must be quoted: id = "orders"'
    return "see docs/reference/settings.md for an example file"
