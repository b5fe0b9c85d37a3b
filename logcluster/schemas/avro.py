"""The codec for Avro."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final, TypeVar, overload

from logcluster.codecs.fidelity import Shape
from logcluster.model.errors import InvalidConfig
from logcluster.schemas.classes import from_plain, has_excluded_fields, is_model, plain_writer, to_plain, union_members
from logcluster.schemas.codec import Reader, TextSchemaCodec
from logcluster.schemas.derivation import avro_schema_of
from logcluster.schemas.descriptions import Reference, Schema
from logcluster.schemas.loading import load_schema, on_thread
from logcluster.schemas.registry import SchemaRegistry
from logcluster.schemas.wire_format import prefix_of

if TYPE_CHECKING:
    from logcluster.schemas.formats.avro_schema import ParsedAvro

Item = TypeVar("Item")
_ANY_PREFIX: Final = prefix_of(1)


class Avro(TextSchemaCodec[Item]):
    """Avro in Confluent's wire format, for `value_type` or `key_type`.

    Data that was written with another schema is resolved against this one by Avro's rules.

    Args:
        definition: A dataclass, msgspec Struct or pydantic model, from which the schema is derived. Or the schema
            itself, as text or parsed JSON; records are then dictionaries.
        schema: The schema to use with a class, instead of the derived one.
        references: The subjects that define types which the schema uses.
        subject: The subject of the schema. Defaults to `TOPIC-value` or `TOPIC-key`.
        auto_register: Register the schema before the first record. If false, it must be registered already.
        registry: The registry. Defaults to the client's `registry_url`, with the client's credentials.

    Raises:
        InvalidConfig: The schema is invalid or cannot be derived, or the `schemas` extra is not installed.
    """

    _schema_type = "AVRO"

    @overload
    def __init__(
        self,
        definition: type[Item],
        *,
        schema: str | dict[str, Any] | None = None,
        references: Sequence[Reference] = (),
        subject: str | None = None,
        auto_register: bool = True,
        registry: SchemaRegistry | None = None,
    ) -> None: ...

    @overload
    def __init__(
        self: Avro[Any],
        definition: str | dict[str, Any] | list[Any],
        *,
        references: Sequence[Reference] = (),
        subject: str | None = None,
        auto_register: bool = True,
        registry: SchemaRegistry | None = None,
    ) -> None: ...

    def __init__(
        self,
        definition: Any,
        *,
        schema: str | dict[str, Any] | None = None,
        references: Sequence[Reference] = (),
        subject: str | None = None,
        auto_register: bool = True,
        registry: SchemaRegistry | None = None,
    ) -> None:
        super().__init__(subject=subject, auto_register=auto_register, registry=registry)
        self._class: type | None = definition if is_model(definition) else None
        self._has_class_and_text = schema is not None
        self._builders = {} if self._class is None else union_members(definition)
        self._to_plain = plain_writer(self._class) if schema is None else to_plain
        self._shape = Shape(self._class)
        self._set_schema(definition, schema, references, avro_schema_of)
        try:
            self._build = None if self._class is None else from_plain(definition)
        except (TypeError, NameError) as error:
            raise InvalidConfig(f"{self!r} could not read its values: {error}") from None

    def _use(self, parsed: ParsedAvro) -> None:
        from logcluster.schemas.avro_data import AvroData
        from logcluster.schemas.avro_defaults import with_defaults
        from logcluster.schemas.avro_promotion import prefer_own_types

        self._parsed = parsed
        self._data = AvroData(parsed, builders=self._builders)
        self._reader_schema = with_defaults(parsed, for_reading=True)
        self._has_text_unions = prefer_own_types(self._reader_schema)
        self._reads_back = (
            self._has_class_and_text
            or has_excluded_fields(self._class)
            or '"logicalType"' in json.dumps(parsed.expanded)
        )
        """Whether a reader may get other values than those that were written."""

    def _payload(self, value: Item) -> bytes:
        if self._class is not None and not isinstance(value, self._class):
            raise TypeError(f"expected {self._class.__name__}, got {type(value).__name__}")
        plain = value if self._class is None else self._to_plain(value)
        payload = self._data.write(plain, names_branches=self._class is None, source=self._class and value)
        # Avro's types are wider than logical types and annotations: any string passes as a UUID.
        try:
            read = self._data.read(_ANY_PREFIX + payload) if self._reads_back or self._builders else plain
            if self._build is not None:
                read = self._build(read)
                if self._reads_back and not self._has_class_and_text:
                    self._build(plain)  # a number in place of a time would be read as a time
        except (ValueError, ArithmeticError) as error:
            raise ValueError(f"the value could not be read back: {error}") from None
        if self._build is not None:
            self._shape.check(value, read, may_round=self._has_class_and_text, serialize=self._to_plain)
        return payload

    async def _reader(self, registry: SchemaRegistry, writer: Schema) -> Reader:
        from logcluster.schemas.avro_data import AvroData

        parsed: ParsedAvro = await load_schema(registry, writer)
        written = await on_thread(lambda: AvroData(parsed, builders=self._builders))
        if self._has_text_unions:
            await on_thread(written.keep_text_types)
        read, build = written.read, self._build
        own = None if parsed.expanded == self._parsed.expanded else self._reader_schema
        return (lambda data: read(data, own)) if build is None else (lambda data: build(read(data, own)))
