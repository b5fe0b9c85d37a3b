"""What the three codecs share: the subject, the registration of their schema, and the lookup of writers' schemas."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, ClassVar, Final, TypeVar

import msgspec

from logcluster.codecs import Codec, CodecContext, LookupNeeded
from logcluster.model.errors import InvalidConfig
from logcluster.runtime.clock import SystemClock
from logcluster.schemas.cache import BoundedCache
from logcluster.schemas.classes import is_model
from logcluster.schemas.descriptions import TYPE_NAMES, Reference, Schema
from logcluster.schemas.errors import IncompatibleSchema, RegistryAccessDenied, SchemaNotFound
from logcluster.schemas.extra import require_schemas_extra
from logcluster.schemas.formats import InvalidSchema, SchemaType, parse_schema
from logcluster.schemas.loading import load_schema
from logcluster.schemas.registry import CACHE_SIZE_BYTES, UNKNOWN_ID_MS, UNKNOWN_IDS_MAX, SchemaRegistry
from logcluster.schemas.wire_format import PREFIX_SIZE_BYTES, prefix_of, read_schema_id

Item = TypeVar("Item")
Reader = Callable[[bytes], Any]
"""Decodes a whole key or value, including its prefix."""

_READER_SIZE_BYTES: Final = 16_384
"""What a reader counts against the cache in addition to its schema's text."""
_PERMISSION_MISSING: Final = 40301
"""The registry's code for a valid login. A bare 403 may come from a proxy, and says nothing about one schema."""


class RegistryCodec[Item](ABC):
    """The base class of the codecs whose schemas are in a registry. One object can serve many clients and topics."""

    _schema_type: ClassVar[SchemaType]

    def __init__(self, *, subject: str | None, auto_register: bool, registry: SchemaRegistry | None) -> None:
        require_schemas_extra()
        given: tuple[object, object] = subject, registry
        if not (given[0] is None or (isinstance(subject, str) and subject and subject.isprintable())):
            raise InvalidConfig(f"{subject!r} is not a subject name", hint="use a name such as orders-value")
        if not isinstance(given[1], SchemaRegistry | None):
            raise InvalidConfig("`registry` must be a SchemaRegistry", hint="write `registry=SchemaRegistry(URL)`")
        self._subject = subject
        self._auto_register = auto_register
        self._registry = registry
        self._message_indexes: Sequence[int] | None = None
        self._is_ready = True
        """False until `_prepare` has fetched the references of the codec's own schema."""

    def bind(self, context: CodecContext, /) -> Codec[Item]:
        """Return the codec for one topic. The client calls this.

        Args:
            context: The client, the topic, and whether keys or values are converted.

        Raises:
            InvalidConfig: Neither the codec nor the client has a registry.
        """
        subject = self._subject or f"{context.topic}-{'key' if context.is_key else 'value'}"
        return _BoundCodec(self, self._registry or SchemaRegistry.for_client(context.client), subject)

    async def _prepare(self, registry: SchemaRegistry) -> None:  # noqa: B027 - optional
        """Fetch what the codec needs before it can convert values."""

    async def _identify(self, registry: SchemaRegistry, subject: str, schema: Schema) -> int:
        """The id of a schema in a subject, after registering it if that is allowed."""
        try:
            if self._auto_register:
                return await registry.register(subject, schema)
            return (await registry.find(subject, schema)).schema_id
        except IncompatibleSchema as error:
            message = f"{self!r} is incompatible with subject {subject}: {error.message}"
            raise IncompatibleSchema(message, hint=error.hint, subject=subject, **error.facts) from None
        except SchemaNotFound as error:
            if self._auto_register:
                raise
            raise SchemaNotFound(
                f"the schema of {self!r} is not registered in subject {subject}, and auto_register is off",
                hint="save the codec's `schema.text` in a file, and run `logcluster schema register SUBJECT FILE`",
                subject=subject,
                **error.facts,
            ) from None

    @abstractmethod
    async def _own_schema(self, registry: SchemaRegistry) -> Schema:
        """The schema to write with."""

    @abstractmethod
    def _payload(self, value: Item) -> bytes:
        """Validate and encode a value."""

    @abstractmethod
    async def _reader(self, registry: SchemaRegistry, writer: Schema) -> Reader:
        """The reader for data of a schema. Raises `ValueError` if there can be none."""


class TextSchemaCodec(RegistryCodec[Item]):
    """A codec whose schema is JSON text, which is given or derived from a class."""

    schema: Schema
    """The schema that the codec writes with."""

    def _set_schema(
        self, definition: Any, schema: object, references: Sequence[Reference], derive: Callable[[Any], object]
    ) -> None:
        self._name = definition.__name__ if is_model(definition) else "SCHEMA"
        if is_model(definition):
            schema = derive(definition) if schema is None else schema
        elif schema is None:
            schema = definition
        else:
            raise InvalidConfig("`schema` is allowed only together with a class")
        if not isinstance(schema, str | dict | list):
            raise InvalidConfig(
                f"{type(self).__name__} requires a class or a schema, not {getattr(schema, '__name__', schema)!r}",
                hint="give a dataclass, a msgspec Struct or a pydantic model, or the text of a schema",
            )
        text = schema.removeprefix("\ufeff") if isinstance(schema, str) else msgspec.json.encode(schema).decode()
        self.schema = Schema(text, self._schema_type, tuple(references))
        self._is_ready = not references
        if self._is_ready:
            try:
                self._use(parse_schema(self._schema_type, text))
            except InvalidSchema as error:
                raise self._invalid(error) from None

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self._name})"

    async def _prepare(self, registry: SchemaRegistry) -> None:
        if not self._is_ready:
            try:
                self._use(await load_schema(registry, self.schema))
            except InvalidSchema as error:
                raise self._invalid(error) from None
            self._is_ready = True

    def _invalid(self, error: InvalidSchema) -> InvalidConfig:
        return InvalidConfig(f"the schema of {self!r} is invalid: {error}")

    async def _own_schema(self, registry: SchemaRegistry) -> Schema:
        return self.schema

    @abstractmethod
    def _use(self, parsed: Any) -> None:
        """Keep what is needed of the codec's own parsed schema."""


@dataclass(slots=True)
class _Refusal:
    """Why the data of a schema id cannot be read."""

    reason: str
    until_ms: int
    is_reported: bool = False
    """It does not expire before that, or a slow reader would repeat the lookup for ever."""


class _BoundCodec[Item]:
    """A codec for one subject in one registry."""

    def __init__(self, codec: RegistryCodec[Item], registry: SchemaRegistry, subject: str) -> None:
        self._codec = codec
        self._registry = registry
        self._subject = subject
        self._clock = SystemClock()
        self._prefix = b""
        # Separate caches, so that a flood of unknown ids does not evict the readers.
        self._readers = BoundedCache[bytes, Reader](CACHE_SIZE_BYTES)
        self._refusals = BoundedCache[int, _Refusal](UNKNOWN_IDS_MAX)

    def encode(self, value: Item, /) -> bytes:
        payload = self._codec._payload(value) if self._codec._is_ready else b""
        if not self._prefix:
            raise LookupNeeded(self._find_own_id, size_bytes=PREFIX_SIZE_BYTES + len(payload))
        return self._prefix + payload

    async def _find_own_id(self) -> None:
        codec, registry = self._codec, self._registry
        if not self._prefix:
            await codec._prepare(registry)
            schema_id = await codec._identify(registry, self._subject, await codec._own_schema(registry))
            self._prefix = prefix_of(schema_id, codec._message_indexes)

    def decode(self, data: bytes, /) -> Item:
        read: Callable[[bytes], Item] | None = self._readers.get(data[:PREFIX_SIZE_BYTES])
        if read is not None:
            return read(data)
        schema_id = read_schema_id(data)
        refusal = self._refusals.get(schema_id)
        if refusal is not None and (not refusal.is_reported or self._clock.monotonic_ms() < refusal.until_ms):
            refusal.is_reported = True
            raise ValueError(refusal.reason)
        raise LookupNeeded(partial(self._find_reader, schema_id))

    async def _find_reader(self, schema_id: int) -> None:
        codec, registry = self._codec, self._registry
        await codec._prepare(registry)
        try:
            writer = await registry.schema(schema_id, serialized=codec._schema_type == "PROTOBUF")
            if writer.schema_type != codec._schema_type:
                raise ValueError(f"it is {TYPE_NAMES[writer.schema_type]}, not {TYPE_NAMES[codec._schema_type]}")
            reader = await codec._reader(registry, writer)
        except (SchemaNotFound, RegistryAccessDenied, ValueError) as error:
            if isinstance(error, RegistryAccessDenied) and error.facts.get("error_code") != _PERMISSION_MISSING:
                raise
            reason = f"the data names schema {schema_id}, which cannot be used: {error}"
            self._refusals.put(schema_id, _Refusal(reason, self._clock.monotonic_ms() + UNKNOWN_ID_MS))
        else:
            self._readers.put(prefix_of(schema_id), reader, _READER_SIZE_BYTES + len(writer.text))
