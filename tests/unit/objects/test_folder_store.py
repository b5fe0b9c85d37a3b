"""The object store in a folder: durability, leftovers, and a mount that is absent or hangs."""

import asyncio
import os
import threading
from pathlib import Path

import pytest
from support.object_stores import check_store_contract, listed, parts_of

from logcluster.model.errors import RemoteStorageUnavailable
from logcluster.objects import folder_store
from logcluster.objects.folder_store import THREADS_MAX, FolderStore


@pytest.fixture
async def store(tmp_path):
    opened = FolderStore(tmp_path)
    yield opened
    await opened.close()


async def until_empty(folder):
    while os.listdir(folder):
        await asyncio.sleep(0.01)


async def test_a_folder_is_an_object_store_and_keeps_no_empty_folders(store, tmp_path):
    await check_store_contract(store)
    await until_empty(tmp_path)


@pytest.mark.parametrize(("root_mode", "expected"), [(0o755, 0o00), (0o775, 0o40)])
async def test_only_a_group_that_may_write_to_the_folder_can_read_objects(store, tmp_path, root_mode, expected):
    tmp_path.chmod(root_mode)
    umask = os.umask(0o022)
    try:
        await store.put("a/x", parts_of(b"data"))
    finally:
        os.umask(umask)
    assert [(tmp_path / name).stat().st_mode & 0o46 for name in ("a", "a/x")] == [expected, expected]


async def test_the_file_is_synced_before_it_has_its_name_and_the_folders_afterwards(store, tmp_path, monkeypatch):
    synced, path = [], tmp_path / "a" / "b" / "x"
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.append((os.fstat(descriptor).st_ino, path.exists())))
    await store.put("a/b/x", parts_of(b"data"))
    folders = [(folder.stat().st_ino, True) for folder in (path.parent, path.parent.parent, tmp_path)]
    assert synced == [(path.stat().st_ino, False), *folders]


async def test_a_write_whose_source_fails_has_freed_its_name_when_it_returns(store, tmp_path, monkeypatch):
    discard = folder_store._Writer.discard
    monkeypatch.setattr(folder_store._Writer, "discard", lambda self: (threading.Event().wait(0.05), discard(self)))
    with pytest.raises(OSError, match="local disk"):
        await store.put("a/x", parts_of(b"data", OSError("the local disk failed")))
    assert not os.listdir(tmp_path)


async def test_a_cancelled_write_leaves_nothing(store, tmp_path):
    written = asyncio.Event()

    async def endless():
        yield b"data"
        written.set()
        await asyncio.Event().wait()

    writing = asyncio.create_task(store.put("a/b/x", endless()))
    await written.wait()
    assert await store.get("a/b/x") is None
    writing.cancel()
    await until_empty(tmp_path)


async def test_what_a_crash_left_is_listed_and_deleted(store, tmp_path):
    (tmp_path / "a" / "empty").mkdir(parents=True)
    (tmp_path / "a" / "x.part").write_bytes(b"half")
    assert await listed(store.names("a")) == ["a/x"]
    assert await store.get("a/x") is None
    await store.delete(["a/x"])
    assert not os.listdir(tmp_path)


async def test_a_write_survives_the_removal_of_its_empty_folder(store, monkeypatch):
    original = folder_store.PartialFile

    def raced(path, **options):
        monkeypatch.undo()
        path.parent.rmdir()
        return original(path, **options)

    monkeypatch.setattr(folder_store, "PartialFile", raced)
    await store.put("a/x", parts_of(b"data"))
    assert await store.get("a/x") == b"data"


async def test_an_absent_folder_is_neither_created_nor_taken_for_an_empty_one(store, tmp_path):
    tmp_path.rmdir()
    for work in (store.put("a/x", parts_of(b"x")), store.get("a/x"), listed(store.names("a")), store.delete(["a/x"])):
        with pytest.raises(RemoteStorageUnavailable, match="does not exist") as caught:
            await work
        assert "mount its file system" in caught.value.hint
    assert not tmp_path.exists()


@pytest.mark.parametrize("name", ["../x", "a/../../x", "/x"])
async def test_a_name_cannot_leave_the_folder(store, name):
    with pytest.raises(ValueError, match="not a valid object name"):
        await store.get(name)


async def test_a_hanging_mount_times_out_and_collects_no_abandoned_work(tmp_path, monkeypatch):
    store, released, reads = FolderStore(tmp_path, timeout_s=0.05), threading.Event(), []

    def hang(path: Path, *_range):
        reads.append(path.name)
        released.wait()

    monkeypatch.setattr(store, "_read", hang)
    errors = await asyncio.gather(*(store.get("old") for _ in range(5 * THREADS_MAX)), return_exceptions=True)
    assert {type(error) for error in errors} == {RemoteStorageUnavailable}
    assert "no response within" in errors[0].message

    released.set()
    monkeypatch.setattr(store, "_timeout_s", 60)
    await store.get("new")
    assert reads.count("old") <= THREADS_MAX

    released.clear()
    reading = asyncio.create_task(store.get("last"))
    while "last" not in reads:
        await asyncio.sleep(0.01)
    await store.close()  # would never return if it waited for the thread
    released.set()
    await reading
