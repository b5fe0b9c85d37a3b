"""An object store in virtual time, shared by all nodes.

`Bucket` holds the objects and outlives the nodes. `StoreClient` is one node's `ObjectStore`. A write or deletion that
has been sent takes effect at its own time, even if its caller has failed, was cancelled or has crashed.
"""

from __future__ import annotations

import random
import sys
import zlib
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Literal, Protocol, get_args

from logcluster.model.tiering.errors import RemoteStorageUnavailable
from logcluster_sim.clock import sleep

if TYPE_CHECKING:
    from logcluster_sim.world import World

TIMEOUT_MS: Final = 1_500
SLOW_MS_MAX: Final = 2_000
LATE_MS_MAX: Final = 4_000

OutageKind = Literal["slow", "down", "denied", "throttled", "late", "missing", "damaged"]
OUTAGE_KINDS: Final[tuple[OutageKind, ...]] = get_args(OutageKind)
"""With "late", writes and deletions fail and take effect afterwards. The last two affect some of the objects."""


@dataclass(frozen=True, slots=True, eq=False)
class Outage:
    """A fault of the store, as one node or (with None) every node sees it. `salt` selects the affected objects."""

    kind: OutageKind
    node_id: int | None = None
    salt: int = 0

    def affects(self, name: str) -> bool:
        return zlib.crc32(f"{self.salt}/{name}".encode()) % 7 < 3


class BucketListener(Protocol):
    """Observes the changes of a bucket."""

    def on_upload(self, node_id: int, name: str, data: bytes) -> None:
        """A node has sent an object, which may be stored later or never."""

    def on_deleted(self, node_id: int, name: str) -> None:
        """An object has been deleted at a node's request."""


class Bucket:
    """The objects of a world, and the faults in effect."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.rng: random.Random = world.stream("object-store")
        self.latency_ms_max = self.rng.choice((1, 10, 60))
        self.objects: dict[str, bytes] = {}
        self._outages: list[Outage] = []
        self.listeners: list[BucketListener] = []
        self.has_had_damage = False
        """Whether objects have ever been missing or damaged."""
        self.reader_ids: set[int] = set()
        """The nodes that have ever read an object."""
        self.pending_count = 0
        """The writes and deletions that have been sent, and will take effect."""

    @contextmanager
    def suffering(self, outage: Outage) -> Iterator[None]:
        """The block in which a fault is in effect."""
        self.has_had_damage |= outage.kind in {"missing", "damaged"}
        self._outages.append(outage)
        try:
            yield
        finally:
            self._outages.remove(outage)

    def outage(self, node_id: int, kind: OutageKind) -> Outage | None:
        """Return a fault of this kind that the node sees now."""
        return next((one for one in self._outages if one.kind == kind and one.node_id in {None, node_id}), None)

    def change_later(self, delay_ms: float, change: Callable[[], None]) -> None:
        """Apply a change outside the sender's process, so that its crash or pause does not stop it."""

        def apply() -> None:
            self.pending_count -= 1
            change()

        self.pending_count += 1
        self.world.loop.call_later(delay_ms / 1000, apply, context=self.world.driver.context.copy())


class StoreClient:
    """Implements `objects.store.ObjectStore` for one node."""

    def __init__(self, bucket: Bucket, node_id: int) -> None:
        self._bucket = bucket
        self._node_id = node_id

    async def put(self, name: str, parts: AsyncIterator[bytes]) -> None:
        data = b"".join([part async for part in parts])
        for listener in self._bucket.listeners:
            listener.on_upload(self._node_id, name, data)
        await self._request(lambda: self._bucket.objects.update({name: data}))

    async def get(self, name: str) -> bytes | None:
        return await self.get_range(name, 0, sys.maxsize)

    async def get_range(self, name: str, position: int, size_bytes: int) -> bytes | None:
        await self._request()
        data = self._read(name, position, size_bytes)
        if data is not None:
            self._bucket.reader_ids.add(self._node_id)
        await self._sleep(self._latency_ms())
        return data

    async def names(self, folder: str) -> AsyncIterator[str]:
        await self._request()
        names = [name for name in self._bucket.objects if name.startswith(f"{folder}/") and not self._is_hidden(name)]
        self._bucket.rng.shuffle(names)
        await self._request()  # a listing has several pages, so it can be out of date when it ends
        for name in names:
            yield name

    async def folders(self, folder: str) -> AsyncIterator[str]:
        paths = [name.removeprefix(f"{folder}/") async for name in self.names(folder)]
        for part in dict.fromkeys(path.partition("/")[0] for path in paths if "/" in path):
            yield part

    async def delete(self, names: Sequence[str]) -> None:
        bucket, chosen = self._bucket, tuple(names)

        def delete() -> None:
            for name in chosen:
                if bucket.objects.pop(name, None) is not None:
                    for listener in bucket.listeners:
                        listener.on_deleted(self._node_id, name)

        await self._request(delete)

    async def close(self) -> None:
        """There is nothing to release."""

    async def _request(self, change: Callable[[], None] | None = None) -> None:
        """Take the time of one request, and raise the error of a fault."""
        bucket, rng = self._bucket, self._bucket.rng
        latency_ms = self._latency_ms()
        if self._has("denied") or (self._has("throttled") and rng.random() < 0.6):
            await self._sleep(latency_ms)
            raise RemoteStorageUnavailable(f"the store answered {403 if self._has('denied') else 503}")
        if self._has("down"):
            await self._sleep(rng.choice((latency_ms, TIMEOUT_MS)))
            raise RemoteStorageUnavailable("the store cannot be reached")
        if change is not None and self._has("late"):
            bucket.change_later(rng.choice((0, rng.uniform(0, LATE_MS_MAX))), change)
            await self._sleep(latency_ms)
            raise RemoteStorageUnavailable("the connection to the store was reset")
        if self._has("slow"):
            latency_ms += rng.uniform(0, SLOW_MS_MAX)
        if change is not None:
            bucket.change_later(latency_ms * rng.uniform(0.1, 0.9), change)
        await self._sleep(min(latency_ms, TIMEOUT_MS))
        if latency_ms > TIMEOUT_MS:
            raise RemoteStorageUnavailable("the store did not answer in time")

    def _read(self, name: str, position: int, size_bytes: int) -> bytes | None:
        """Damage affects single ranges, so that a reader can get past the index to a damaged block."""
        if name not in self._bucket.objects or self._is_hidden(name):
            return None
        data = self._bucket.objects[name][position : position + size_bytes]
        damage = self._bucket.outage(self._node_id, "damaged")
        if not data or damage is None or not damage.affects(f"{name}@{position}"):
            return data
        index = damage.salt % len(data)
        if damage.salt % 4 == 0:
            return data[:index]
        return data[:index] + bytes([data[index] ^ 0x10]) + data[index + 1 :]

    def _is_hidden(self, name: str) -> bool:
        missing = self._bucket.outage(self._node_id, "missing")
        return missing is not None and missing.affects(name)

    def _has(self, kind: OutageKind) -> bool:
        return self._bucket.outage(self._node_id, kind) is not None

    def _latency_ms(self) -> float:
        return self._bucket.rng.uniform(0.1, self._bucket.latency_ms_max)

    async def _sleep(self, delay_ms: float) -> None:
        await sleep(self._bucket.world.loop, delay_ms / 1000)
