"""Builds the classes of Kafka's messages from `descriptions/`, and reads and writes each version of them.

A structure has the fields of all versions in snake case; those that a version lacks keep their defaults. The classes of
nested structures are attributes of the enclosing class.
"""

from __future__ import annotations

import json
import re
from functools import cache
from importlib import resources
from typing import Any, ClassVar, Final, NamedTuple

import msgspec

from logcluster.protocols.kafka.codec import descriptions
from logcluster.protocols.kafka.codec.field_types import Coding, default_of, scalar_coding
from logcluster.protocols.kafka.codec.primitives import TAGS_MAX, Buffer, Reader, read_unsigned, size, unsigned

_WORD_START: Final = re.compile(r"\B(?=[A-Z])")
_VERSIONS_END: Final = 1 << 15
_MARKER: Final = scalar_coding("int8", is_flexible=False)
"""Precedes a structure that may be null, and is negative if it is."""


class Field(NamedTuple):
    """A field of a structure. For an array, `kind` and `data_class` describe the elements."""

    name: str
    kind: str
    is_array: bool
    data_class: Any
    """None for a scalar."""
    versions: range
    nullable_versions: range
    tag: int | None
    default: Any


class Structure(msgspec.Struct):
    """A message, or a part of one."""

    fields: ClassVar[dict[str, Field]]
    flexible_versions: ClassVar[range]
    structure_arrays: ClassVar[list[str]]
    """The names of the fields that are arrays of structures."""

    def encode(self, version: int) -> bytes:
        """The bytes, without a header."""
        return layout_of(type(self), version).write(self)

    @classmethod
    def decode(cls, data: Buffer, version: int, start: int = 0) -> Any:
        """Read a message. Raises one of `READ_ERRORS` if it is malformed."""
        layout = layout_of(cls, version)
        message = layout.read(Reader(data, start, is_flexible=layout.is_flexible))
        message.version = version
        return message


@cache
def message_class(name: str) -> Any:
    """The class of a request or response, with its `api_key` and `version_max`. A decoded message has a `version`."""
    described = json.loads(resources.files(descriptions).joinpath(f"{name}.json").read_bytes())
    shared = {one["name"]: one["fields"] for one in described.get("commonStructs", ())}

    def build(kind: str, rows: list[Any], *more: tuple[str, Any, Any]) -> Any:
        fields = list(map(field_of, rows))
        namespace = {field.kind: field.data_class for field in fields if field.data_class}
        namespace["fields"] = {field.name: field for field in fields}
        namespace["flexible_versions"] = _versions(described["flexibleVersions"])
        namespace["structure_arrays"] = [field.name for field in fields if field.is_array and field.data_class]
        attributes: list[Any] = [*((field.name, Any, field.default) for field in fields), *more]
        return msgspec.defstruct(kind, attributes, bases=(Structure,), namespace=namespace)

    def field_of(row: dict[str, Any]) -> Field:
        kind = row["type"].removeprefix("[]")
        rows = row.get("fields") or shared.get(kind)
        return Field(
            name=_WORD_START.sub("_", row["name"]).lower(),
            kind=kind,
            is_array=kind != row["type"],
            data_class=build(kind, rows) if rows else None,
            versions=_versions(row["versions"]),
            nullable_versions=_versions(row.get("nullableVersions", "none")),
            tag=row.get("tag"),
            default=default_of(row["type"], row.get("default", "")),
        )

    message = build(name, described["fields"], ("version", Any, None))
    message.api_key, message.version_max = described["apiKey"], _versions(described["validVersions"])[-1]
    return message


def _versions(text: str) -> range:
    """Parses `none`, `3`, `3-5` and `3+`."""
    if text == "none":
        return range(0)
    first, _, last = text.removesuffix("+").partition("-")
    return range(int(first), _VERSIONS_END if text.endswith("+") else int(last or first) + 1)


class Slot(NamedTuple):
    """A field in one version."""

    field: Field
    whole: Coding
    element: Coding
    """The same as `whole`, unless the field is an array."""
    inner: Layout | None


class Layout:
    """One version of a structure.

    Attributes:
        slots: the fields without a tag, in their order.
        is_flat: whether all of them are scalars.
    """

    def __init__(self, data_class: Any, version: int) -> None:
        self.data_class = data_class
        self.is_flexible = version in data_class.flexible_versions
        present = [self._slot(field, version) for field in data_class.fields.values() if version in field.versions]
        self.slots = [slot for slot in present if slot.field.tag is None]
        self.is_flat = not any(slot.field.is_array or slot.inner for slot in self.slots)
        self._tagged = dict(sorted((slot.field.tag, slot) for slot in present if slot.field.tag is not None))
        self._readers = [(slot.field.name, slot.whole.read) for slot in self.slots]
        self._writers = [(slot.field.name, slot.whole.write) for slot in self.slots]

    def _slot(self, field: Field, version: int) -> Slot:
        inner = layout_of(field.data_class, version) if field.data_class else None
        element = Coding(inner.read, inner.write) if inner else scalar_coding(field.kind, is_flexible=self.is_flexible)
        if field.is_array:
            return Slot(field, _array(element, is_flexible=self.is_flexible), element, inner)
        if inner and version in field.nullable_versions:
            element = _nullable(element)
        return Slot(field, element, element, inner)

    def read(self, reader: Reader) -> Any:
        """Read the structure. Raises one of `READ_ERRORS` if it is malformed."""
        part = self.data_class()
        for name, read in self._readers:
            setattr(part, name, read(reader))
        self.read_tags(reader, part)
        return part

    def read_tags(self, reader: Reader, part: Any) -> None:
        """Read the end of the structure into `part`. Unknown tags are skipped."""
        if not self.is_flexible:
            return
        count, reader.position = read_unsigned(reader.data, reader.position)
        if count > TAGS_MAX:
            raise ValueError(f"a structure has too many tagged fields ({count:,})")
        for _ in range(count):
            tag, start = read_unsigned(reader.data, reader.position)
            size_bytes, start = read_unsigned(reader.data, start)
            reader.position = end = start + size_bytes
            if end > len(reader.data):
                raise IndexError("a tagged field is truncated")
            if (slot := self._tagged.get(tag)) is not None:
                setattr(part, slot.field.name, slot.whole.read(Reader(reader.data[:end], start, is_flexible=True)))

    def write(self, part: Any) -> bytes:
        """The bytes of the structure."""
        pieces = [write(getattr(part, name)) for name, write in self._writers]
        pieces.append(self.written_tags(part))
        return b"".join(pieces)

    def written_tags(self, part: Any) -> bytes:
        """The end of the structure: the tagged fields that differ from their defaults."""
        if not self._tagged:
            return b"\x00" if self.is_flexible else b""
        pieces = []
        for tag, slot in self._tagged.items():
            if (value := getattr(part, slot.field.name)) != slot.field.default:
                data = slot.whole.write(value)
                pieces.append(unsigned(tag) + unsigned(len(data)) + data)
        return unsigned(len(pieces)) + b"".join(pieces)


layout_of: Final = cache(Layout)


def _array(element: Coding, *, is_flexible: bool) -> Coding:
    read_element, write_element = element

    def read(reader: Reader) -> list[Any] | None:
        length = reader.nullable_size()
        return None if length is None else [read_element(reader) for _ in range(length)]

    def write(values: Any) -> bytes:
        if values is None:
            return size(-1, is_flexible=is_flexible)
        return b"".join((size(len(values), is_flexible=is_flexible), *map(write_element, values)))

    return Coding(read, write)


def _nullable(structure: Coding) -> Coding:
    return Coding(
        lambda reader: None if _MARKER.read(reader) < 0 else structure.read(reader),
        lambda part: _MARKER.write(-1) if part is None else _MARKER.write(1) + structure.write(part),
    )
