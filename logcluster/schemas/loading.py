"""Fetches the references of a schema from the registry, and parses it without blocking the event loop."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from logcluster.runtime.disk import ThreadedDisk
from logcluster.schemas.descriptions import Schema
from logcluster.schemas.formats import InvalidSchema, ParsedSchema, parse_schema
from logcluster.schemas.formats.limits import REFERENCES_MAX, TOTAL_BYTES_MAX
from logcluster.schemas.registry import SchemaRegistry


async def on_thread[Result](work: Callable[[], Result]) -> Result:
    """Run blocking work on a thread that ends with it. This happens too rarely to keep a pool."""
    executor = ThreadedDisk(threads_max=1, name="schema")
    try:
        return await executor.run(work)
    finally:
        executor.close(wait=False)


async def load_schema(registry: SchemaRegistry, schema: Schema) -> Any:
    """The `ParsedSchema` of the schema's type.

    Raises:
        InvalidSchema: The schema is invalid, or its references are circular or exceed a limit.
        LogClusterError: A reference cannot be fetched.
    """
    return await _Loader(registry).load(schema)


class _Loader:
    """Loads one schema, and each of its direct and indirect references once."""

    def __init__(self, registry: SchemaRegistry) -> None:
        self._registry = registry
        self._loaded: dict[tuple[str, int], ParsedSchema | None] = {}
        self._size_bytes = 0

    async def load(self, schema: Schema) -> ParsedSchema:
        self._size_bytes += len(schema.text)
        if len(self._loaded) > REFERENCES_MAX or self._size_bytes > 2 * TOTAL_BYTES_MAX:
            raise InvalidSchema("the schema has too many references, or they are too large")
        references = {}
        for reference in schema.references:
            place = reference.subject, reference.version
            if place not in self._loaded:
                self._loaded[place] = None
                found = await self._registry.version(*place, deleted=True, serialized=schema.schema_type == "PROTOBUF")
                self._loaded[place] = await self.load(found)
            parsed = self._loaded[place]
            if parsed is None:
                raise InvalidSchema(f"version {reference.version} of subject {reference.subject} refers to itself")
            references[reference.name] = parsed
        return await on_thread(partial(parse_schema, schema.schema_type, schema.text, references))
