"""Reads the files of `logcluster schema`, in the encodings in which editors and shells save them."""

from __future__ import annotations

import re
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

import typer

from logcluster.cli.failures import CommandFailed, ExitCode
from logcluster.model.limits import MIB
from logcluster.model.text import decode_text

if TYPE_CHECKING:
    from logcluster.schemas.descriptions import Reference, Schema
    from logcluster.schemas.formats import SchemaType
    from logcluster.schemas.transfer import Export

STANDARD_INPUT: Final = "-"
SCHEMA_SIZE_BYTES_MAX: Final = 16 * MIB
EXPORT_SIZE_BYTES_MAX: Final = 1_024 * MIB
_TYPES: Final[dict[str, SchemaType]] = {".avsc": "AVRO", ".avro": "AVRO", ".json": "JSON", ".proto": "PROTOBUF"}
_REFERENCE: Final = re.compile(r"(?P<name>.+)=(?P<subject>[^=]+):(?P<version>[1-9][0-9]{0,8})")


def read_text(file: str, size_bytes_max: int) -> str:
    """The text of a file or of standard input, without a byte order mark and with line feeds as line ends."""
    if file == STANDARD_INPUT:
        data = sys.stdin.buffer.read(size_bytes_max + 1)
    else:
        with Path(file).open("rb") as stream:
            data = stream.read(size_bytes_max + 1)
    if len(data) > size_bytes_max:
        raise CommandFailed(f"{_name(file)} is larger than {size_bytes_max // MIB:,} MiB")
    try:
        text = decode_text(data)
    except UnicodeDecodeError:
        raise CommandFailed(f"{_name(file)} is not UTF-8 or UTF-16 text", hint="save it as UTF-8") from None
    if not text.strip():
        raise CommandFailed(f"{_name(file)} is empty")
    return text


def read_schema(file: str, schema_type: str | None, references: Sequence[str]) -> Schema:
    """The schema in a file. Its type is the given one, or else follows from the file's extension."""
    from logcluster.schemas.descriptions import Schema

    known = _TYPES.get(Path(file).suffix.lower())
    if schema_type is not None:
        known = next(one for one in _TYPES.values() if one == schema_type.upper())
    if known is None:
        raise CommandFailed(
            f"cannot tell the type of the schema in {_name(file)}",
            exit_code=ExitCode.USAGE,
            hint="add --type avro, json or protobuf, or use the extension .avsc, .json or .proto",
        )
    parsed = tuple(map(parse_reference, references))
    text = read_text(file, SCHEMA_SIZE_BYTES_MAX)
    if (
        schema_type is None
        and known == "JSON"
        and re.search(r'"type"\s*:\s*"record"', text)
        and '"$schema"' not in text
    ):
        raise CommandFailed(
            f"{file} looks like an Avro schema, but the extension .json means JSON Schema",
            exit_code=ExitCode.USAGE,
            hint="add --type avro or --type json",
        )
    return Schema(text, known, parsed)


def parse_reference(text: str) -> Reference:
    """The value of `--reference`."""
    from logcluster.schemas.descriptions import Reference

    found = _REFERENCE.fullmatch(text)
    if found is None or not text.isprintable():
        raise typer.BadParameter(f"--reference {text!r} is not NAME=SUBJECT:VERSION, such as shop.Address=address:1")
    return Reference(found["name"], found["subject"], int(found["version"]))


def read_export(file: str) -> Export:
    """The contents of a file that `schema export` wrote."""
    import msgspec

    from logcluster.schemas.transfer import Export

    try:
        return msgspec.json.decode(read_text(file, EXPORT_SIZE_BYTES_MAX), type=Export)
    except (msgspec.DecodeError, RecursionError) as error:
        raise CommandFailed(
            f"{_name(file)} is not an export of schemas: {error}",
            hint="create one with `logcluster schema export > schemas.json`",
        ) from None


def _name(file: str) -> str:
    return "standard input" if file == STANDARD_INPUT else file
