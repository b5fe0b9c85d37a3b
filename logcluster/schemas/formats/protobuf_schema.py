"""Validates Protobuf schemas, given as `.proto` text or as a base64 descriptor, and provides both forms."""

from __future__ import annotations

import base64
import binascii
import re
from collections.abc import Iterable, Mapping
from functools import cached_property
from typing import Any, Final, Self

from google.protobuf.descriptor import FileDescriptor
from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message import DecodeError

from logcluster.schemas.formats.limits import PROTOBUF_NAME_CHARACTERS_MAX, PROTOBUF_NESTING_MAX, Budget
from logcluster.schemas.formats.parsed import InvalidSchema, ParsedSchema, checked_size
from logcluster.schemas.formats.protobuf_builtins import builtin_files
from logcluster.schemas.formats.protobuf_compatibility import compare
from logcluster.schemas.formats.protobuf_maps import mark_entries, without_entry_options
from logcluster.schemas.formats.protobuf_text import default_json_name, messages_of, normalize, render
from logcluster.schemas.formats.protoc import compile_proto, has_protoc

_BASE64: Final = re.compile(r"[A-Za-z0-9+/]+={0,2}")


class ParsedProtobuf(ParsedSchema):
    """A Protobuf schema. Its canonical text is `.proto` text that keeps every message at its index."""

    schema_type = "PROTOBUF"
    file: FileDescriptorProto
    """The descriptor, with full type names. Its file name is `default`, whatever the original was called."""
    imports: list[FileDescriptorProto]
    """The files that it imports directly or indirectly, each after its own imports."""
    pool: DescriptorPool
    """A private pool that holds `imports` and `file`."""
    descriptor: FileDescriptor
    """The file in `pool`. `message_factory.GetMessageClass` makes classes of its messages."""

    def _parse(self, text: str) -> str:
        available = dict(builtin_files())
        for name, reference in self.all_references.items():
            available[name] = FileDescriptorProto()
            available[name].CopyFrom(reference.file)
            available[name].name = name
        name = next(name for n in range(len(available)) if (name := f"default{n or ''}") not in available)
        try:
            if not _BASE64.fullmatch(text.strip()):
                text, entries = without_entry_options(text)
                self._load(compile_proto(name, text, available.values()), available)
                if entries:
                    mark_entries(self.file, entries)
                    self._load(compile_proto(name, render(self.file, self.pool), self.imports), available)
                return render(self.file, self.pool)
            file = _decode(text.strip())
            file.name = name
            self._load(file, available)
            canonical = render(self.file, self.pool)
            if not has_protoc():
                return canonical
            # The runtime accepts descriptors that protoc refuses. A registry must not store text that it cannot load.
            checked_size(canonical, "the canonical text of the schema")
            return render(compile_proto(name, canonical, self.imports), self.pool)
        except DecodeError as error:
            raise InvalidSchema(f"the Protobuf descriptor is malformed or nested too deeply: {error}") from None

    def _load(self, file: FileDescriptorProto, available: Mapping[str, FileDescriptorProto]) -> None:
        if file.syntax not in ("", "proto2", "proto3"):
            raise InvalidSchema(f"the syntax {file.syntax!r} is not supported; use proto2 or proto3")
        _check_nesting(file)
        file.ClearField("source_code_info")
        self.file = file
        self.imports = _imports_of(file, available)
        self.pool = DescriptorPool()
        try:
            for each in (*self.imports, file):
                self.pool.AddSerializedFile(each.SerializeToString())
            self.descriptor = self.pool.FindFileByName(file.name)
            _resolve_names(file, self.pool)
        except (TypeError, KeyError, ValueError) as error:
            reason = str(error).removeprefix("Couldn't build proto file into descriptor pool: ")
            raise InvalidSchema(f"the Protobuf schema is invalid: {reason}") from None

    @cached_property
    def serialized(self) -> str:
        """The descriptor in base64, which the registry returns for `format=serialized`."""
        return base64.b64encode(self.file.SerializeToString(deterministic=True)).decode()

    def _normalize(self) -> str:
        return render(normalize(self.file), self.pool)

    def _compare(self, writer: Self, budget: Budget) -> Iterable[str]:
        return compare([*self.imports, self.file], [*writer.imports, writer.file], budget)


def _decode(text: str) -> FileDescriptorProto:
    try:
        return FileDescriptorProto.FromString(base64.b64decode(text, validate=True))
    except binascii.Error, DecodeError:
        raise InvalidSchema("the schema is neither .proto text nor a FileDescriptorProto in base64") from None


def _check_nesting(file: FileDescriptorProto) -> None:
    """Limit the depth of messages, and the length of full names, which the pool repeats for every member."""
    level: list[tuple[int, Any]] = [(len(file.package), each) for each in (*file.message_type, *file.service)]
    for _ in range(PROTOBUF_NESTING_MAX):
        level = [(length + 1 + len(each.name), each) for length, each in level]
        if max([len(file.package), *(length for length, _ in level)]) > PROTOBUF_NAME_CHARACTERS_MAX:
            raise InvalidSchema(f"a full name has more than {PROTOBUF_NAME_CHARACTERS_MAX:,} characters")
        level = [(length, nested) for length, each in level for nested in getattr(each, "nested_type", ())]
    if level:
        raise InvalidSchema(f"messages are nested more than {PROTOBUF_NESTING_MAX} levels deep")


def _imports_of(file: FileDescriptorProto, available: Mapping[str, FileDescriptorProto]) -> list[FileDescriptorProto]:
    ordered: dict[str, FileDescriptorProto] = {}
    entered: set[str] = set()

    def visit(importer: FileDescriptorProto) -> None:
        for name in importer.dependency:
            if name in ordered:
                continue
            if name not in available:
                raise InvalidSchema(f"the import {name!r} is not among the references")
            if name in entered:
                raise InvalidSchema(f"the reference {name!r} imports itself, directly or indirectly")
            entered.add(name)
            visit(available[name])
            ordered[name] = available[name]

    visit(file)
    return list(ordered.values())


def _resolve_names(file: FileDescriptorProto, pool: DescriptorPool) -> None:
    """Spell out type names, which Java leaves relative, and drop the JSON names that protoc derives."""
    prefix = f"{file.package}." if file.package else ""
    for extension in file.extension:
        _resolve_field(extension, pool.FindExtensionByName(prefix + extension.name))
    for name, message in messages_of(file):
        resolved = pool.FindMessageTypeByName(prefix + name)
        for field in message.field:
            _resolve_field(field, resolved.fields_by_number[field.number])
        for extension in message.extension:
            _resolve_field(extension, resolved.extensions_by_name[extension.name])
    for service in file.service:
        methods = pool.FindServiceByName(prefix + service.name).methods_by_name
        for method in service.method:
            method.input_type = f".{methods[method.name].input_type.full_name}"
            method.output_type = f".{methods[method.name].output_type.full_name}"


def _resolve_field(field: FieldDescriptorProto, resolved: Any) -> None:
    field.type = resolved.type
    field.label = field.label  # an absent label means optional
    if named := resolved.message_type or resolved.enum_type:
        field.type_name = f".{named.full_name}"
    if resolved.is_extension:
        field.extendee = f".{resolved.containing_type.full_name}"
    if field.json_name == default_json_name(field.name):
        field.ClearField("json_name")
