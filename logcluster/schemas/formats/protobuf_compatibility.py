"""Decides whether one Protobuf schema can read another's messages. Fields are matched by number."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from google.protobuf.descriptor_pb2 import DescriptorProto, FieldDescriptorProto, FileDescriptorProto

from logcluster.schemas.formats.limits import Budget
from logcluster.schemas.formats.protobuf_text import messages_of, oneof_index, type_name

_Field = FieldDescriptorProto
_INT32_READERS: Final = (_Field.TYPE_INT32, _Field.TYPE_ENUM, _Field.TYPE_INT64)
_OTHER_READERS: Final = {
    _Field.TYPE_BOOL: (*_INT32_READERS, _Field.TYPE_UINT32, _Field.TYPE_UINT64),
    _Field.TYPE_INT32: _INT32_READERS,
    _Field.TYPE_ENUM: _INT32_READERS,
    _Field.TYPE_UINT32: (_Field.TYPE_INT64, _Field.TYPE_UINT64),
    _Field.TYPE_SINT32: (_Field.TYPE_SINT64,),
    _Field.TYPE_STRING: (_Field.TYPE_BYTES,),
    _Field.TYPE_BYTES: (_Field.TYPE_STRING,),
}
"""By the writer's type, the types with the same encoding that do not truncate its values or change their sign."""
_NESTED: Final = (_Field.TYPE_MESSAGE, _Field.TYPE_GROUP)
_NEVER_PACKED: Final = (*_NESTED, _Field.TYPE_STRING, _Field.TYPE_BYTES)


class _Message(NamedTuple):
    name: str  # without the package
    proto: DescriptorProto
    proto3: bool


def compare(
    reader: Sequence[FileDescriptorProto], writer: Sequence[FileDescriptorProto], budget: Budget
) -> Iterator[str]:
    """Yield why `reader` cannot read data of `writer`, within `budget`. Each is a file preceded by its imports."""
    return _Comparison(reader, writer, budget).run(reader[-1], writer[-1])


def _full_name(file: FileDescriptorProto, name: str) -> str:
    return f".{file.package}.{name}" if file.package else f".{name}"


def _index(files: Sequence[FileDescriptorProto]) -> dict[str, _Message]:
    return {
        _full_name(file, name): _Message(name, message, file.syntax == "proto3")
        for file in files
        for name, message in messages_of(file)
    }


def _label(field: FieldDescriptorProto, message: _Message) -> str | None:
    """Return the label as it is written, which is None for a plain proto3 field and for a member of a oneof."""
    if field.label != _Field.LABEL_OPTIONAL:
        return "repeated" if field.label == _Field.LABEL_REPEATED else "required"
    return "optional" if field.proto3_optional or not (message.proto3 or field.HasField("oneof_index")) else None


def _oneof(field: FieldDescriptorProto, message: _Message) -> str | None:
    index = oneof_index(field)
    return None if index is None else message.proto.oneof_decl[index].name


def _describe(field: FieldDescriptorProto, messages: dict[str, _Message]) -> str:
    if field.type not in _NESTED:
        return type_name(field).lstrip(".")
    entry = messages[field.type_name].proto
    if entry.options.map_entry:
        return f"map<{', '.join(type_name(part).lstrip('.') for part in entry.field)}>"
    return f"{'group' if field.type == _Field.TYPE_GROUP else 'message'} {field.type_name[1:]}"


class _Comparison:
    def __init__(
        self, reader: Sequence[FileDescriptorProto], writer: Sequence[FileDescriptorProto], budget: Budget
    ) -> None:
        self._readers, self._writers = _index(reader), _index(writer)
        self._budget = budget
        self._pending: list[tuple[str, str]] = []

    def run(self, reader: FileDescriptorProto, writer: FileDescriptorProto) -> Iterator[str]:
        if reader.package != writer.package:
            new, old = reader.package or "absent", writer.package or "absent"
            yield f"the package is {new} in the reader and {old} in the writer"
        kept = {name for name, message in messages_of(reader) if not message.options.map_entry}
        for name, message in messages_of(writer):
            if name in kept:
                self._pending.append((_full_name(reader, name), _full_name(writer, name)))
            elif not message.options.map_entry:
                yield f"message {name}: the reader lacks this message, and records may have been written with it"
        seen: set[tuple[str, str]] = set()
        for pair in self._pending:
            if pair not in seen:
                seen.add(pair)
                yield from self._messages(self._readers[pair[0]], self._writers[pair[1]])

    def _messages(self, reader: _Message, writer: _Message) -> Iterator[str]:
        self._budget.spend(1 + len(reader.proto.field) + len(writer.proto.field))
        read = {field.number: field for field in reader.proto.field}
        written = {field.number: field for field in writer.proto.field}
        oneofs = {_oneof(field, reader) for field in read.values()} - {None}
        for number, field in (written | read).items():
            where = f"message {reader.name}, field {field.name} = {number}"
            old, new = written.get(number), read.get(number)
            if new is not None and _label(new, reader) == "required":
                if old is None or _label(old, writer) != "required":
                    yield f"{where}: the reader requires this field, but the writer may omit it"
                    continue
            elif old is not None and new is None and _label(old, writer) == "required":
                yield f"{where}: the writer requires this field, but the reader lacks it"
            if old is None:
                continue
            if (oneof := _oneof(old, writer)) in oneofs and (new is None or _oneof(new, reader) != oneof):
                yield f"{where}: the field is in the writer's oneof {oneof}, but not in the reader's"
            if new is None:
                continue
            labels = _label(new, reader), _label(old, writer)
            if not self._reads(new, old):
                types = _describe(new, self._readers), _describe(old, self._writers)
                yield f"{where}: the reader's {types[0]} cannot read the writer's {types[1]}"
            elif new.type not in _NEVER_PACKED and labels[0] != labels[1] and (all(labels) or labels[1] == "repeated"):
                yield f"{where}: the reader's number is {labels[0] or 'singular'}, but the writer's is {labels[1]}"
            elif labels[1] == "repeated" != labels[0]:
                yield f"{where}: the reader keeps only one of the writer's repeated values"
        yield from _merged_oneofs(reader, writer, written)

    def _reads(self, new: FieldDescriptorProto, old: FieldDescriptorProto) -> bool:
        """Compare two types. The contents of two messages of the same name are compared later."""
        if new.type != old.type and new.type not in _OTHER_READERS.get(old.type, ()):
            return False
        if new.type not in _NESTED:
            return True
        reader, writer = self._readers[new.type_name], self._writers[old.type_name]
        if reader.proto.options.map_entry != writer.proto.options.map_entry:
            return False
        if reader.proto.options.map_entry:
            return all(map(self._reads, reader.proto.field, writer.proto.field, strict=False))
        if reader.name == writer.name:
            self._pending.append((new.type_name, old.type_name))
        return reader.name == writer.name


def _merged_oneofs(reader: _Message, writer: _Message, written: dict[int, FieldDescriptorProto]) -> Iterator[str]:
    """Find the reader's oneofs that hold fields which the writer can set together."""
    origins: dict[str, dict[str | int, str]] = {}
    for field in reader.proto.field:
        if (oneof := _oneof(field, reader)) is not None and field.number in written:
            origin = _oneof(written[field.number], writer) or field.number
            origins.setdefault(oneof, {}).setdefault(origin, field.name)
    for oneof, fields in origins.items():
        if len(fields) > 1:
            yield (
                f"message {reader.name}, oneof {oneof}: the reader keeps only one of the fields "
                f"{', '.join(fields.values())}, but the writer can set them together"
            )
