"""Reads and writes the scalar types that the descriptions of Kafka's messages name. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from struct import Struct
from typing import Any, Final, NamedTuple
from uuid import UUID

from logcluster.protocols.kafka.codec.primitives import UUID_SIZE_BYTES, Reader, size, text

_BITS: Final = Struct(">I")
_NO_BITS: Final = 1 << 31
"""Authorized operations that nobody has asked for."""
_NO_UUID: Final = bytes(UUID_SIZE_BYTES)
_FORMATS: Final = {"bool": "?", "int8": "b", "int16": "h", "uint16": "H", "int32": "i", "int64": "q", "float64": "d"}


class Coding(NamedTuple):
    """How a type is read and written in one version."""

    read: Callable[[Reader], Any]
    write: Callable[[Any], bytes]


def scalar_coding(kind: str, *, is_flexible: bool) -> Coding:
    """None stands for null, for the zero UUID and for omitted bits."""

    def write_bytes(value: bytes | None) -> bytes:
        return size(-1 if value is None else len(value), is_flexible=is_flexible) + (value or b"")

    match kind:
        case "string":
            return Coding(Reader.text, lambda value: text(value, is_flexible=is_flexible))
        case "bytes" | "records":
            return Coding(Reader.records, write_bytes)
        case "uuid":
            return Coding(_read_uuid, lambda value: _NO_UUID if value is None else value.bytes)
        case "bitfield":
            return Coding(_read_bits, _write_bits)
    layout = Struct(f">{_FORMATS[kind]}")
    unpack, size_bytes = layout.unpack_from, layout.size

    def read_number(reader: Reader) -> Any:
        position = reader.position
        reader.position = position + size_bytes
        return unpack(reader.data, position)[0]

    return Coding(read_number, layout.pack)


def default_of(kind: str, given: str) -> Any:
    """The value of an absent field, given the `default` of its description, which may be empty."""
    if given == "null":
        return None
    if kind.startswith("[]"):
        return []
    if kind == "bool":
        return given == "true"
    if kind in _FORMATS:
        return float(given or 0) if kind == "float64" else int(given or "0", 0)
    return {"string": given, "bytes": b"", "records": b""}.get(kind)


def _read_uuid(reader: Reader) -> UUID | None:
    data = reader.uuid()
    return None if data == _NO_UUID else UUID(bytes=data)


def _read_bits(reader: Reader) -> set[int] | None:
    (bits,) = reader.fields(_BITS)
    return None if bits == _NO_BITS else {bit for bit in range(32) if bits >> bit & 1}


def _write_bits(bits: Iterable[int] | None) -> bytes:
    return _BITS.pack(_NO_BITS if bits is None else sum(1 << bit for bit in set(bits)))
