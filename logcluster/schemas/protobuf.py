"""The codec for Protobuf."""

from __future__ import annotations

import base64
from collections.abc import Sequence
from typing import Any, Final, TypeVar

from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.message import DecodeError, Message

from logcluster.model.errors import InvalidConfig
from logcluster.schemas.codec import Reader, RegistryCodec
from logcluster.schemas.descriptions import Reference, Schema
from logcluster.schemas.registry import SchemaRegistry
from logcluster.schemas.wire_format import read_message_indexes

_BUILT_IN: Final = ("google/protobuf/", "google/type/", "confluent/")
"""Registries know these files, so they are not registered as references."""

Item = TypeVar("Item", bound=Message)


class Protobuf(RegistryCodec[Item]):
    """Protobuf in Confluent's wire format, for `value_type` or `key_type`.

    The schema is the file that defines the message. Each file that it imports is a reference, in a subject that is
    named after the import path. A record that was written as a message with another name is refused.

    Args:
        message_type: A message class that `protoc` generated.
        subject: The subject of the schema. Defaults to `TOPIC-value` or `TOPIC-key`.
        auto_register: Register the schema and its imports before the first record. If false, they must be registered
            already.
        registry: The registry. Defaults to the client's `registry_url`, with the client's credentials.

    Raises:
        InvalidConfig: `message_type` is not a message class, or the `schemas` extra is not installed.
    """

    _schema_type = "PROTOBUF"

    def __init__(
        self,
        message_type: type[Item],
        *,
        subject: str | None = None,
        auto_register: bool = True,
        registry: SchemaRegistry | None = None,
    ) -> None:
        super().__init__(subject=subject, auto_register=auto_register, registry=registry)
        given: Any = message_type
        if not (isinstance(given, type) and issubclass(given, Message) and given.DESCRIPTOR is not None):
            raise InvalidConfig(
                f"Protobuf requires a message class, not {getattr(given, '__name__', type(given).__name__)}",
                hint="give a class from a module that protoc generated, such as `order_pb2.Order`",
            )
        self._class = message_type
        self._descriptor: Any = message_type.DESCRIPTOR
        self._message_indexes = _indexes_of(self._descriptor)

    def __repr__(self) -> str:
        return f"Protobuf({self._descriptor.full_name})"

    async def _own_schema(self, registry: SchemaRegistry) -> Schema:
        return await self._file_schema(registry, self._descriptor.file, {})

    async def _file_schema(self, registry: SchemaRegistry, file: Any, known: dict[str, Reference]) -> Schema:
        imports = [one for one in file.dependencies if not one.name.startswith(_BUILT_IN)]
        for one in imports:
            if one.name not in known:
                schema = await self._file_schema(registry, one, known)
                await self._identify(registry, one.name, schema)
                known[one.name] = Reference(one.name, one.name, (await registry.find(one.name, schema)).version)
        text = base64.b64encode(file.serialized_pb).decode()
        return Schema(text, "PROTOBUF", tuple(known[one.name] for one in imports))

    def _payload(self, value: Item) -> bytes:
        if not isinstance(value, self._class):
            raise TypeError(f"expected {self._descriptor.full_name}, got {type(value).__name__}")
        return value.SerializeToString()

    async def _reader(self, registry: SchemaRegistry, writer: Schema) -> Reader:
        try:
            file = FileDescriptorProto.FromString(base64.b64decode(writer.text, validate=True))
        except ValueError, DecodeError:
            raise InvalidConfig(
                f"{registry!r} does not return Protobuf schemas as descriptors",
                hint="use a registry that supports `format=serialized`",
            ) from None
        parse, own_name = self._class.FromString, self._descriptor.full_name
        own_name = own_name.removeprefix(f"{self._descriptor.file.package}.")

        def read(data: bytes) -> Item:
            indexes, position = read_message_indexes(data)
            # Protobuf would parse most other messages without an error. The package may change between versions.
            if (name := ".".join(message_path(file, indexes))) != own_name:
                raise ValueError(f"the data is a message of type {name}, not {own_name}")
            return parse(data[position:])

        return read


def message_path(file: FileDescriptorProto, indexes: Sequence[int]) -> list[str]:
    """The names of the messages that the indexes select, from the outermost to the record's own."""
    names, messages = [], file.message_type
    for index in indexes:
        if index >= len(messages):
            raise ValueError(f"the schema has no message at the indexes {list(indexes)}")
        names.append(messages[index].name)
        messages = messages[index].nested_type
    return names


def _indexes_of(descriptor: Any) -> list[int]:
    file = FileDescriptorProto.FromString(descriptor.file.serialized_pb)
    indexes, messages = [], file.message_type
    for name in descriptor.full_name.removeprefix(f"{file.package}.").split("."):
        indexes.append([message.name for message in messages].index(name))
        messages = messages[indexes[-1]].nested_type
    return indexes
