"""Shows keys and values in Confluent's wire format as JSON, for `consume` and the console.

Any bytes may look like that format, and showing them must never fail. So nothing is raised, a registry that is down is
left alone for a while, and lookups that find nothing are rationed.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from logcluster.model.errors import LogClusterError
from logcluster.model.limits import KIB
from logcluster.runtime.clock import Clock, SystemClock
from logcluster.runtime.time_limit import time_limit
from logcluster.schemas.cache import BoundedCache
from logcluster.schemas.descriptions import TYPE_NAMES
from logcluster.schemas.errors import RegistryUnavailable, RegistryUnreachable, SchemaNotFound
from logcluster.schemas.formats import InvalidSchema, SchemaType
from logcluster.schemas.loading import load_schema, on_thread
from logcluster.schemas.registry import CACHE_SIZE_BYTES, UNKNOWN_IDS_MAX, SchemaRegistry
from logcluster.schemas.rendering import render_json, renderer_of
from logcluster.schemas.wire_format import find_schema_id

LOOKUP_MS_MAX: Final = 5_000
PAUSE_MS: Final = 10_000
"""How long an unavailable registry, or an id that it does not have, is not asked for."""
MISSES_MAX: Final = 100
"""How many lookups may find nothing within `PAUSE_MS`."""
_INLINE_SIZE_BYTES_MAX: Final = 16 * KIB
_RENDERER_SIZE_BYTES: Final = 16 * KIB


class Decoded(NamedTuple):
    """A key or value as JSON."""

    schema_id: int
    schema_type: SchemaType
    """`AVRO`, `JSON` or `PROTOBUF`."""
    json_text: str
    """On one line."""

    @property
    def label(self) -> str:
        """The type and id, for people."""
        return f"{TYPE_NAMES[self.schema_type]}, id {self.schema_id}"


class SchemaDecoder:
    """Decodes data with whichever schema it names."""

    def __init__(self, registry: SchemaRegistry, *, clock: Clock | None = None) -> None:
        self._registry = registry
        self._clock = clock or SystemClock()
        self._renderers = BoundedCache[int, tuple[SchemaType, Callable[[bytes], str]]](CACHE_SIZE_BYTES)
        self._unknown_until_ms = BoundedCache[int, int](UNKNOWN_IDS_MAX)
        self._paused_until_ms = self._misses_until_ms = self._clock.monotonic_ms()
        self._miss_count = 0
        self.failure: LogClusterError | None = None
        """Why the latest lookup failed, if the registry was unavailable or refused it, or why lookups are paused."""

    async def decode(self, data: bytes | None) -> Decoded | None:
        """Return the data as JSON, or None unless it names a known schema and all of it decodes."""
        schema_id = None if data is None else find_schema_id(data)
        if schema_id is not None and self.needs_lookup(schema_id):
            await self.look_up(schema_id)
        return await self.decode_known(data)

    async def decode_known(self, data: bytes | None) -> Decoded | None:
        """As `decode`, but without asking the registry."""
        if data is None or (schema_id := find_schema_id(data)) is None:
            return None
        if (known := self._renderers.get(schema_id)) is None:
            return None
        schema_type, render = known
        try:
            text = render(data) if len(data) <= _INLINE_SIZE_BYTES_MAX else await on_thread(partial(render, data))
        except Exception:  # noqa: BLE001 - the libraries raise many types for bad data, which is then shown as it is
            return None
        return Decoded(schema_id, schema_type, text)

    def is_known(self, schema_id: int) -> bool:
        """Whether the schema has been loaded."""
        return self._renderers.get(schema_id) is not None

    def needs_lookup(self, schema_id: int) -> bool:
        """Whether the schema is not loaded, and the registry may be asked for it now."""
        if self.is_known(schema_id):
            return False
        until_ms = max(self._paused_until_ms, self._unknown_until_ms.get(schema_id) or self._paused_until_ms)
        return self._clock.monotonic_ms() >= until_ms

    async def look_up(self, schema_id: int) -> None:
        """Load a schema, or remember that this failed."""
        try:
            async with time_limit(LOOKUP_MS_MAX):
                await self._load(schema_id)
            self.failure = None
        except TimeoutError:
            self._pause(RegistryUnreachable(f"the schema registry did not respond within {LOOKUP_MS_MAX // 1000} s"))
        except RegistryUnavailable as error:
            self._pause(error)
        except SchemaNotFound, InvalidSchema, ImportError:
            self._miss(schema_id, None)
        except LogClusterError as error:
            self._miss(schema_id, error)

    async def _load(self, schema_id: int) -> None:
        schema = await self._registry.schema(schema_id, serialized=True)
        render: Callable[[bytes], str] = render_json
        if schema.schema_type != "JSON":
            render = await on_thread(partial(renderer_of, await load_schema(self._registry, schema)))
        self._renderers.put(schema_id, (schema.schema_type, render), _RENDERER_SIZE_BYTES + len(schema.text))

    def _pause(self, failure: LogClusterError) -> None:
        self.failure = failure
        self._paused_until_ms = self._clock.monotonic_ms() + PAUSE_MS

    def _miss(self, schema_id: int, failure: LogClusterError | None) -> None:
        self.failure = failure
        now_ms = self._clock.monotonic_ms()
        self._unknown_until_ms.put(schema_id, now_ms + PAUSE_MS)
        if now_ms >= self._misses_until_ms:
            self._misses_until_ms, self._miss_count = now_ms + PAUSE_MS, 0
        self._miss_count += 1
        if self._miss_count >= MISSES_MAX:
            self._paused_until_ms = self._misses_until_ms
            self.failure = failure or SchemaNotFound(
                f"schema lookups are paused after {MISSES_MAX} unknown ids",
                hint="the topic may hold binary data that starts with a zero byte",
            )
