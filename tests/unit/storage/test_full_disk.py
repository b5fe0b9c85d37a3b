"""A disk without a byte free: what can be undone is, nothing doubtful counts, and what makes room works."""

import errno
import zlib
from typing import Any

import pytest

from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.model.errors import DiskFull, StorageFailure
from logcluster.storage.ballast import BALLAST_FILE, keep_ballast


def fill(storage: Any, free_bytes: int = 0) -> None:
    storage.disk.capacity_bytes = storage.disk.used_bytes() + free_bytes


def make_room(storage: Any) -> None:
    storage.disk.capacity_bytes = None


def append_until_full(storage: Any) -> int:
    """Returns the log end that was left."""
    with pytest.raises(DiskFull):
        storage.append(100)
    return int(storage.log.log_end_offset)


def test_an_append_that_found_no_room_leaves_nothing_and_the_log_goes_on(storage: Any) -> None:
    storage.append(5)
    fill(storage, 1_000)
    end = append_until_full(storage)
    assert storage.failures == []
    storage.log.check()
    assert storage.log.flush() == end
    make_room(storage)
    storage.append(20)
    whole = storage.read_all()
    storage.log.flush()
    storage.kill()
    storage.open()
    assert storage.read_all() == whole


def test_half_a_batch_is_cut_off(storage: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """The disk takes the first sectors of a write and no more."""
    storage.append(3)
    path = f"{storage.directory}/{storage.segments()[0]}"
    file = storage.log._segments.active.open_for_append()
    size_bytes = storage.log.size_bytes

    class Half:
        def __getattr__(self, name: str) -> Any:
            return getattr(file, name)

        def write_at(self, position: int, data: bytes) -> None:
            file.write_at(position, data[: len(data) // 2])
            raise OSError(errno.ENOSPC, "full", path)

    storage.log._segments.active.file = Half()
    with pytest.raises(DiskFull):
        storage.append()
    assert len(storage.disk.content(path)) == size_bytes
    storage.log._segments.active.file = file
    storage.append()
    storage.log.flush()
    storage.kill()
    storage.open()
    assert storage.log.log_end_offset == 8


def test_epochs_of_a_refused_append_are_forgotten(storage: Any, batch: Any) -> None:
    storage.append(3, leader_epoch=1)
    fill(storage)
    storage.log._segments.active.trim()
    fill(storage)
    with pytest.raises(DiskFull):
        storage.log.append(batch(6, leader_epoch=1) + batch(8, leader_epoch=2))
    storage.log.check()
    assert storage.log.leader_epochs.latest == 1
    make_room(storage)
    storage.append(leader_epoch=1)
    storage.log.check()


def test_a_segment_that_cannot_be_made_is_tried_again(storage: Any) -> None:
    storage.append(10)
    storage.disk.fail_next("open", errno.ENOSPC, path_contains=".log")
    end = append_until_full(storage)
    assert storage.failures == []
    storage.append(10)
    assert storage.log.log_end_offset == end + 20
    storage.log.check()
    storage.log.flush()
    storage.manager.close(clean=True, broker_epoch=1)
    storage.open()
    assert storage.log.log_end_offset == end + 20


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EMFILE])
@pytest.mark.parametrize("file", [".index", "leader-epochs", "checkpoint", "clean-shutdown"])
def test_a_shutdown_without_room_is_unclean_but_no_failure(storage: Any, file: str, number: int) -> None:
    storage.append(200, leader_epoch=1)
    whole = storage.read_all()
    storage.disk.fail_next("open", number, path_contains=file)
    assert not storage.manager.close(clean=True, broker_epoch=1)
    assert storage.failures == []
    storage.open()
    assert storage.read_all() == whole


def test_a_sync_that_found_no_room_is_a_failed_sync(storage: Any) -> None:
    """The bytes were taken in and never reached the disk: nothing of the kind can be undone (P8)."""
    storage.append()
    storage.disk.fail_next("sync", errno.ENOSPC, path_contains=".log")
    with pytest.raises(StorageFailure):
        storage.log.flush()
    assert storage.failures


def test_records_do_not_count_before_the_files_that_describe_them_are_written(storage: Any) -> None:
    storage.append()
    storage.disk.fail_next("write", errno.ENOSPC, path_contains=".json", count=1)
    assert storage.log.flush() == 0
    assert storage.log.is_dirty
    assert storage.failures == []
    assert storage.log.flush() == 2
    assert storage.disk.exists(f"{storage.directory}/leader-epochs.json")
    assert storage.disk.exists(f"{storage.directory}/partition.json")


def test_what_can_be_rebuilt_is_left_out(storage: Any) -> None:
    storage.log.on_roll = lambda offset: storage.log.write_producer_snapshot(offset, b"state")
    storage.disk.fail_next("write", errno.ENOSPC, path_contains=".snapshot")
    storage.disk.fail_next("write", errno.ENOSPC, path_contains=".index")
    storage.append(20)
    assert storage.log.flush() == 40
    storage.log.high_watermark = 40
    storage.disk.fail_next("write", errno.ENOSPC, path_contains="checkpoint.json")
    storage.manager.checkpoint()
    assert storage.failures == []
    storage.kill()
    storage.open()
    assert storage.log.log_end_offset == 40


def test_a_topic_can_be_deleted_without_a_byte_free(storage: Any) -> None:
    storage.append(20)
    storage.log.flush()
    storage.manager.checkpoint()
    used_bytes = storage.disk.used_bytes()
    storage.disk.capacity_bytes = used_bytes
    assert storage.manager.delete(storage.key)
    storage.manager.remove_paths(storage.manager.collect_trash())
    assert storage.failures == []
    assert storage.disk.used_bytes() < used_bytes / 2


def test_a_log_is_not_cut_while_the_checkpoint_cannot_say_so(storage: Any) -> None:
    storage.append(20)
    storage.log.high_watermark = storage.log.flush()
    storage.manager.checkpoint()
    storage.disk.fail_next("write", errno.ENOSPC, path_contains="checkpoint.json", count=2)
    for _ in range(2):
        with pytest.raises(DiskFull):
            storage.log.truncate_to(10)
    assert storage.log.log_end_offset == 40
    assert storage.log.truncate_to(10) == 10
    storage.kill()
    storage.open()
    assert storage.failures == []
    assert storage.log.log_end_offset == 10


def test_nothing_is_reserved_ahead_when_room_is_short(storage: Any) -> None:
    storage.append()
    fill(storage, 30_000)
    assert storage.manager.space.measure() is DiskSpaceLevel.PLENTY
    storage.manager.space.reserve_bytes, storage.manager.space._is_share = 20_000, False
    assert storage.manager.space.measure() is DiskSpaceLevel.SHORT
    storage.append(10)
    path = f"{storage.directory}/{storage.segments()[-1]}"
    assert len(storage.disk.content(path)) == storage.log._segments.active.size_bytes


def test_a_start_removes_deleted_files_before_it_opens_anything(storage: Any) -> None:
    storage.append(20)
    storage.log.flush()
    storage.manager.delete(storage.key)
    storage.append(20)  # under the same name and id, so that there is something to open
    storage.log.flush()
    storage.log.apply_retention(10**15, high_watermark=40, retention_ms=None, retention_bytes=1)
    storage.log.flush()
    storage.kill()
    seen: list[str] = []
    opened = storage.disk.open

    def watch(path: str, *, create: bool = False) -> Any:
        if path.endswith(".json"):
            seen.extend(name for name in storage.disk.list(storage.root) if ".deleted" in name)
            seen.extend(name for name in storage.disk.list(storage.directory) if name.endswith(".deleted"))
        return opened(path, create=create)

    assert any(name.endswith(".deleted") for name in storage.disk.list(storage.directory))
    identity = f"{storage.root}/identity.json"
    assert storage.disk.exists(identity)
    storage.disk.open = watch
    storage.disk.capacity_bytes = 1 << 20
    storage.open()
    assert seen == []


def test_the_ballast_is_given_up_by_a_start_without_room_and_takes_back_what_is_left(storage: Any) -> None:
    path = f"{storage.root}/{BALLAST_FILE}"
    assert keep_ballast(storage.disk, storage.root, 40_000, seed=b"")
    storage.kill()
    storage.open()
    assert len(storage.disk.content(path)) == 20_000
    for _ in range(3):
        fill(storage)
        storage.kill()
        storage.open()
        assert not storage.disk.exists(path)
        assert not keep_ballast(storage.disk, storage.root, 40_000, seed=b"")
        assert storage.disk.free_bytes(storage.root) <= 5_000
    make_room(storage)
    assert keep_ballast(storage.disk, storage.root, 40_000, seed=b"")
    assert len(storage.disk.content(path)) == 20_000


def test_ballasts_can_be_neither_compressed_nor_shared_and_one_of_zeros_is_replaced(storage: Any) -> None:
    storage.disk.make_dir("/other")
    storage.disk.open(f"/other/{BALLAST_FILE}", create=True).preallocate(10_000)
    content = b""
    for directory in (storage.root, "/other"):
        assert keep_ballast(storage.disk, directory, 20_000, seed=directory.encode())
        content += storage.disk.content(f"{directory}/{BALLAST_FILE}")
    assert len(zlib.compress(content)) >= 20_000
