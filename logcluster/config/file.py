"""Reads a TOML file in any Unicode encoding, and reports errors with their line and likely cause.

A file in a legacy code page is rejected, because a wrong guess would silently change names.
"""

from __future__ import annotations

import re
import tomllib
from pathlib import Path
from typing import Any, Final

from logcluster.model.errors import InvalidConfig
from logcluster.model.text import decode_text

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
    text = _decoded(path, data)
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise InvalidConfig(f"{path} is not valid TOML: {error}", hint=_hint(text, str(error))) from error


def _decoded(path: Path, data: bytes) -> str:
    before, nul, _ = decode_text(data, "replace").partition("\0")
    if nul:
        raise InvalidConfig(
            f"{path} contains NUL bytes in line {before.count('\n') + 1}, which can be the result of a power failure",
            hint="recreate the file, or restore it from a backup",
        )
    try:
        return decode_text(data)
    except UnicodeDecodeError as error:
        line, byte = error.object.count(b"\n", 0, error.start) + 1, error.object[error.start]
        raise InvalidConfig(
            f"{path} is not valid {error.encoding.upper()}: line {line} contains the byte 0x{byte:02x}",
            hint="save the file as UTF-8; to convert from Windows-1252, use iconv -f WINDOWS-1252 -t UTF-8",
        ) from error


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
