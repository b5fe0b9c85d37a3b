"""A node's stores on a small disk of its own that others have filled to the last byte: the next start opens them."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from chaos.targets.base import FILLER_FILE, SmallFilesystems, take_space, why_no_mounts
from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.model.errors import StorageFailure
from logcluster.model.limits import MIB
from logcluster.storage.ballast import BALLAST_FILE
from logcluster.storage.kv_store import Batch, RocksKeyValueStore
from logcluster.storage.log_manager import LogManager
from logcluster.storage.posix_filesystem import PosixFilesystem


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    if why := why_no_mounts():
        pytest.skip(why)
    filesystems = SmallFilesystems()
    filesystems.mount(tmp_path, size_bytes=64 * MIB)
    yield tmp_path
    filesystems.unmount_all()


def start(disk: Path) -> LogManager:
    """What a node opens before its stores."""
    return LogManager.open(
        PosixFilesystem(), str(disk / "data"), cluster_id="c", node_id=1, new_directory_id=lambda: b"d" * 16
    )


def write(store: RocksKeyValueStore, size_bytes: int) -> None:
    batch = Batch()
    batch.put(os.urandom(16), os.urandom(size_bytes))
    store.write(batch, sync=True)


def test_the_quorums_store_opens_on_a_disk_without_a_byte_free(disk: Path) -> None:
    manager = start(disk)
    manager.space.measure()
    assert manager.keep_ballast()
    stores = [disk / "data" / name for name in ("quorum", "coordinators")]
    for path in stores:
        store = RocksKeyValueStore(path)
        for _ in range(15):
            write(store, 100_000)  # in the write-ahead log, to be put into a table by the next start
        store.close()
    manager.close(clean=False)
    take_space(disk, leave_bytes=0)
    with pytest.raises(StorageFailure):
        RocksKeyValueStore(stores[0])

    manager = start(disk)
    assert not (disk / "data" / BALLAST_FILE).exists()
    for path in stores:
        store = RocksKeyValueStore(path)
        write(store, 1_000)
        store.close()
    assert manager.space.measure() is DiskSpaceLevel.CRITICAL
    (disk / FILLER_FILE).unlink()
    assert manager.space.measure() is DiskSpaceLevel.PLENTY
    assert manager.keep_ballast()
    manager.close(clean=False)


RUN_AND_CRASH = """
import os, sys
from pathlib import Path
from logcluster.storage.kv_store import Batch, RocksKeyValueStore
from logcluster.storage.log_manager import LogManager
from logcluster.storage.posix_filesystem import PosixFilesystem

manager = LogManager.open(PosixFilesystem(), sys.argv[1], cluster_id="c", node_id=1, new_directory_id=lambda: b"d" * 16)
manager.space.set_reserve(32 << 20)
stores = [RocksKeyValueStore(Path(sys.argv[1], name)) for name in ("quorum", "coordinators")]
for store in stores:
    batch = Batch()
    batch.put(os.urandom(16), os.urandom(10_000))
    store.write(batch, sync=True)
manager.keep_ballast()
os._exit(0)
"""


@pytest.mark.medium
def test_the_stores_open_several_times_although_every_free_byte_is_taken_after_each_crash(disk: Path) -> None:
    for number in range(8):
        done = subprocess.run(
            [sys.executable, "-c", RUN_AND_CRASH, disk / "data"], capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, f"start {number}: {done.stderr}"
        take_space(disk, leave_bytes=0)
