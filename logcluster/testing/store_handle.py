"""A key-value store in memory that shares the fate of a `SimulatedDisk`."""

from __future__ import annotations

from collections.abc import Iterator

from logcluster.model.errors import StorageFailure
from logcluster.storage.kv_store import Batch, MemoryKeyValueStore
from logcluster.testing.simulated_disk import SimulatedDisk


class StoreHandle:
    """A `KeyValueStore` opened by one incarnation of a node. A crash of the disk invalidates it."""

    def __init__(self, store: MemoryKeyValueStore, disk: SimulatedDisk, path: str = "") -> None:
        self._path = path
        self._store = store
        self._disk = disk
        self._incarnation = disk.incarnation
        self._is_closed = False
        disk.before_sync(path)  # RocksDB syncs when it is opened, and when it is closed

    def get(self, key: bytes) -> bytes | None:
        self._check()
        return self._store.get(key)

    def scan(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        self._check()
        return self._store.scan(start, end, reverse=reverse)

    def write(self, batch: Batch, *, sync: bool) -> None:
        self._check()
        self._disk.before_change("store_write", self._path)
        if sync:
            self._disk.before_sync(self._path)
        self._store.write(batch, sync=sync)

    def close(self) -> None:
        self._is_closed = True
        self._disk.before_sync(self._path)

    def _check(self) -> None:
        if self._is_closed or self._incarnation != self._disk.incarnation:
            raise StorageFailure("the key-value store is closed")
