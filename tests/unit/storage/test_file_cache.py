"""Handles keep their file and its write errors, although few of them have a descriptor."""

import errno
import os
import random
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from logcluster.storage import log_flush
from logcluster.storage.exhaustion import is_exhausted
from logcluster.storage.file_cache import SPARES, FileCache, sync_together
from logcluster.storage.posix_filesystem import PosixFilesystem
from logcluster.testing.simulated_disk import SimulatedDisk

on_linux = pytest.mark.skipif(sys.platform != "linux", reason="only Linux pins files")


@pytest.fixture
def disk():
    disk = SimulatedDisk()
    disk.make_dir("/d")
    disk.make_dir("/other")
    return disk


@pytest.fixture
def cache(disk):
    return FileCache(disk, files_max=2)


def written(cache, path, data=b"data"):
    file = cache.open(path, create=True)
    file.write_at(0, data)
    return file


def push_out(cache):
    """Make every idle handle lose its descriptor."""
    for file in [cache.open(f"/other/{number}.log", create=True) for number in range(cache.files_max)]:
        file.close()


def test_the_bound_holds_without_a_sync(disk, cache):
    files = [written(cache, f"/d/{number}.log", b"%d" % number) for number in range(20)]
    assert [file.read_at(0, 9) for file in files] == [b"%d" % number for number in range(20)]
    assert (disk.descriptor_count, disk.counters.counts.get("sync")) == (2, None)


@pytest.mark.parametrize(
    "change",
    [
        lambda cache: cache.rename("/d/a.log", "/d/a.log.deleted"),
        lambda cache: cache.rename("/d/new", "/d/a.log"),
        lambda cache: cache.rename("/d", "/e"),
        lambda cache: cache.remove("/d/a.log"),
        lambda cache: cache.remove_tree("/d"),
    ],
)
def test_a_handle_keeps_its_file_when_the_name_changes(cache, change):
    written(cache, "/d/new", b"new").close()
    file = written(cache, "/d/a.log", b"old")
    push_out(cache)
    change(cache)
    cache.make_dir("/d")
    successor = written(cache, "/d/a.log", b"new")
    push_out(cache)
    assert (file.read_at(0, 9), successor.read_at(0, 9)) == (b"old", b"new")


def test_a_closed_handle_is_not_opened_again(cache):
    file = written(cache, "/d/a.log")
    push_out(cache)
    file.close()
    with pytest.raises(OSError, match="closed"):
        file.write_at(0, b"x")
    assert cache.open_count == 0


@pytest.mark.fails_without("unsynced-file-pinned")
def test_a_write_error_outlives_the_descriptor(disk, cache):
    file = written(cache, "/d/a.log")
    push_out(cache)
    disk.fail_write_back("/d/a.log")
    with pytest.raises(OSError, match="Input/output"):
        file.sync()


@pytest.mark.fails_without("write-error-of-a-released-file")
def test_a_write_error_that_another_handle_has_received_is_not_missed(disk, cache):
    file = written(cache, "/d/a.log")
    push_out(cache)
    disk.fail_write_back("/d/a.log")
    with closing(cache.open("/d/a.log")) as other, pytest.raises(OSError, match="Input/output"):
        other.sync()
    with pytest.raises(OSError, match="Input/output"):
        file.sync()


def test_a_sync_waits_for_one_that_may_have_taken_its_error(cache):
    file = written(cache, "/d/a.log")
    push_out(cache)
    other = cache.open("/d/a.log")
    other.begin_sync()
    with ThreadPoolExecutor(1) as thread:
        syncing = thread.submit(file.sync)
        with pytest.raises(TimeoutError):
            syncing.result(0.02)
        other.end_sync(is_done=True, error=OSError(errno.EIO, "lost"))
        with pytest.raises(OSError, match="lost"):
            syncing.result()


def test_a_file_that_a_batch_left_out_stays_pinned(disk, cache):
    file = written(cache, "/d/a.log")
    assert sync_together([file], lambda _: {}) == {}
    push_out(cache)
    disk.fail_write_back("/d/a.log")
    with pytest.raises(OSError, match="Input/output"):
        file.sync()


def test_a_sync_that_lacked_memory_must_not_be_repeated(disk, cache):
    file = written(cache, "/d/a.log")
    disk.fail_next("sync", errno.ENOMEM)
    with pytest.raises(OSError, match="memory") as failure:
        file.sync()
    assert not is_exhausted(failure.value)


def test_without_pins_unsynced_files_stay_open_and_further_ones_are_refused(disk, cache, monkeypatch):
    monkeypatch.setattr(disk, "pin", lambda _: None)
    first, second, third = (cache.open(f"/d/{number}.log", create=True) for number in range(3))
    second.write_at(0, b"x")
    third.write_at(0, b"x")
    assert first.size() == 0
    with pytest.raises(OSError, match="unsynced") as refusal:
        push_out(cache)
        first.write_at(0, b"x")
    assert is_exhausted(refusal.value)
    second.sync()
    first.write_at(0, b"x")


def test_spare_descriptors_serve_when_others_have_taken_all(disk, cache):
    cache.restore_spares()
    disk.descriptors_max = disk.descriptor_count
    for number in range(3 * SPARES):
        written(cache, f"/d/{number}.json").close()
        cache.sync_dir("/d")
        assert disk.descriptor_count == disk.descriptors_max  # nobody else can take the one that was used
    cache.close()
    assert disk.descriptor_count == 0


def mappings_of(directory):
    return Path("/proc/self/maps").read_text().count(str(directory))


@on_linux
def test_real_files_are_pinned_until_a_batch_syncs_them(tmp_path):
    cache, before = FileCache(PosixFilesystem(), files_max=2), len(os.listdir("/proc/self/fd"))
    files = [written(cache, f"{tmp_path}/{number}.log") for number in range(12)]
    assert len(os.listdir("/proc/self/fd")) - before <= 2 + SPARES
    assert mappings_of(tmp_path) == 10
    log_flush.sync_files(files)
    assert mappings_of(tmp_path) == 0
    for file in files:
        file.write_at(0, b"more")
        file.close()
    cache.close()
    assert (mappings_of(tmp_path), cache.open_count) == (0, 0)


@on_linux
def test_threads_never_reach_the_wrong_file(tmp_path):
    cache = FileCache(PosixFilesystem(), files_max=2)
    files = [written(cache, f"{tmp_path}/{number}.log", b"%d" % number) for number in range(8)]
    renaming = threading.Lock()

    def work(seed):
        rng = random.Random(seed)
        for _ in range(400):
            number = rng.randrange(len(files))
            files[number].write_at(0, b"%d" % number)
            assert files[number].read_at(0, 9) == b"%d" % number
            if rng.random() < 0.003:
                with renaming:
                    written(cache, f"{tmp_path}/new", b"new").close()
                    cache.rename(f"{tmp_path}/new", f"{tmp_path}/{number}.log")

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(work, range(4)))
    for file in files:
        file.close()
    cache.close()
    assert (mappings_of(tmp_path), cache.open_count) == (0, 0)


def test_a_batch_of_syncs_stays_within_the_bound(cache):
    files = [written(cache, f"/d/{number}.log") for number in range(10)]

    def sync(descriptors):
        assert cache.open_count == cache.files_max
        return dict.fromkeys(range(len(descriptors)))

    assert list(sync_together(files, sync)) == [0, 1]
