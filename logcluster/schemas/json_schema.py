"""The codec for JSON Schema."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, TypeVar, overload

import msgspec

from logcluster.codecs import codec_for
from logcluster.codecs.fidelity import Shape
from logcluster.codecs.json_codecs import check_finite
from logcluster.model.abbreviation import abbreviated
from logcluster.schemas.classes import is_model
from logcluster.schemas.codec import Reader, TextSchemaCodec
from logcluster.schemas.derivation import json_schema_of
from logcluster.schemas.descriptions import Reference, Schema
from logcluster.schemas.registry import SchemaRegistry
from logcluster.schemas.wire_format import PREFIX_SIZE_BYTES

DEPTH_MAX: Final = 100
"""The validator is native code that recurses."""

Item = TypeVar("Item")


class JsonSchema(TextSchemaCodec[Item]):
    """JSON with a JSON Schema in Confluent's wire format, for `value_type` or `key_type`.

    Values are validated against the schema when they are written. When they are read, a class validates them and
    ignores unknown properties; without a class, the codec's own schema validates them.

    Args:
        definition: A dataclass, msgspec Struct or pydantic model, from which the schema is derived. Or the schema
            itself, as text or parsed JSON; objects are then dictionaries.
        schema: The schema to use with a class, instead of the derived one.
        references: The subjects that the schema's `$ref` keywords name.
        subject: The subject of the schema. Defaults to `TOPIC-value` or `TOPIC-key`.
        auto_register: Register the schema before the first record. If false, it must be registered already.
        registry: The registry. Defaults to the client's `registry_url`, with the client's credentials.

    Raises:
        InvalidConfig: The schema is invalid or cannot be derived, or the `schemas` extra is not installed.
    """

    _schema_type = "JSON"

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
        self: JsonSchema[Any],
        definition: str | dict[str, Any],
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
        self._json: Any = codec_for(definition) if is_model(definition) else None
        self._set_schema(definition, schema, references, json_schema_of)

    def _use(self, parsed: Any) -> None:
        self._validator = parsed.validator

    def _payload(self, value: Item) -> bytes:
        if self._json is None:
            payload = msgspec.json.encode(value)
            check_finite(value, payload)
        else:
            payload = self._json.encode(value)
        read = self._validated(payload)
        if self._json is None and read != value:
            Shape().check(value, read)
        return payload

    def _validated(self, payload: bytes) -> Any:
        value = msgspec.json.decode(payload)
        if payload.count(b"[") + payload.count(b"{") > DEPTH_MAX:
            _check_depth(value)
        if not self._validator.is_valid(value):
            try:
                self._validator.validate(value)
            except ValueError as error:
                path = "".join(f"/{part}" for part in getattr(error, "instance_path", ()))
                reason = abbreviated(getattr(error, "message", str(error)), 300)
                raise ValueError(f"the value does not match the JSON Schema at {path or '/'}: {reason}") from None
        return value

    async def _reader(self, registry: SchemaRegistry, writer: Schema) -> Reader:
        decode = self._validated if self._json is None else self._json.decode
        return lambda data: decode(data[PREFIX_SIZE_BYTES:])


def _check_depth(value: Any) -> None:
    level = [value]
    for _ in range(DEPTH_MAX + 1):
        containers = [item for item in level if isinstance(item, dict | list)]
        if not containers:
            return
        level = [item for one in containers for item in (one.values() if isinstance(one, dict) else one)]
    raise ValueError(f"the data is nested more than {DEPTH_MAX} levels deep")
