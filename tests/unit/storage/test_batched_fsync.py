"""Logs that are synced with one system call: each counts as if it had been synced alone."""

from __future__ import annotations

import ctypes
import errno
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from logcluster.model.errors import StorageFailure
from logcluster.model.ids import TopicId, TopicPartition
from logcluster.storage import log_flush
from logcluster.storage.batched_fsync import FILES_MAX, FileSyncer
from logcluster.storage.log import LogConfig, PartitionLog
from logcluster.storage.log_flush import run_batched
from logcluster.storage.log_manager import LogManager
from logcluster.storage.posix_filesystem import PosixFile, PosixFilesystem

CONFIG = LogConfig(segment_bytes=4000)


@pytest.fixture(autouse=True)
def few_are_enough(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_flush, "BATCHED_FILES_MIN", 3)


@pytest.fixture
def logs(tmp_path: Path, batch: Any) -> list[PartitionLog]:
    """Three, each with a record that is not on the disk, and all names on it."""
    manager = LogManager.open(
        PosixFilesystem(), str(tmp_path), cluster_id="c", node_id=1, new_directory_id=lambda: b"d" * 16
    )
    found = [manager.get_or_create(TopicPartition("t", index), TopicId(b"t" * 16), CONFIG) for index in range(3)]
    for log in found:
        log.append(batch(0, records=1))
        log.flush()
        log.append(batch(1, records=1))
    return found


def flush(logs: Sequence[PartitionLog]) -> list[int]:
    """As a broker does; returns what counts as synced afterwards."""
    group = [pending for log in logs if (pending := log.prepare_flush()) is not None]
    try:
        run_batched(group)
    finally:
        offsets = [log.complete_flush(pending) for log, pending in zip(logs, group, strict=True)]
    return offsets


class CountedSyncs:
    """Stands in for the kernel: answers with these error numbers, and leaves out who has none."""

    def __init__(self, errors: dict[int, int]) -> None:
        self.errors = errors
        self.asked: list[int] = []

    def sync(self, descriptors: Sequence[int]) -> dict[int, int]:
        self.asked.append(len(descriptors))
        return self.errors


@pytest.fixture
def alone(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Paths of the files that were synced one by one."""
    found: list[str] = []
    monkeypatch.setattr(PosixFile, "sync", lambda file: found.append(file.path))
    return found


def test_what_was_synced_together_counts_and_is_not_synced_again(
    logs: list[PartitionLog], alone: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    syncer = CountedSyncs({0: 0, 1: 0, 2: 0})
    monkeypatch.setattr(log_flush, "SYNCER", syncer)
    assert flush(logs) == [2, 2, 2]
    assert (syncer.asked, alone) == ([3], [])


def test_a_few_files_are_synced_alone(
    logs: list[PartitionLog], alone: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    syncer = CountedSyncs({0: 0, 1: 0})
    monkeypatch.setattr(log_flush, "SYNCER", syncer)
    assert flush(logs[:2]) == [2, 2]
    assert (syncer.asked, len(alone)) == ([], 2)


def test_what_the_system_does_not_take_is_synced_alone(
    logs: list[PartitionLog], alone: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(log_flush, "SYNCER", CountedSyncs({1: 0}))
    assert flush(logs) == [2, 2, 2]
    assert len(alone) == 2


def test_a_failed_sync_fails_its_log_and_is_not_repeated(
    logs: list[PartitionLog], alone: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(log_flush, "SYNCER", CountedSyncs({0: 0, 1: errno.EIO, 2: 0}))
    with pytest.raises(StorageFailure):
        flush(logs)
    assert logs[1].flushed_offset == 1
    assert logs[1].failure is not None
    assert alone == []


def test_the_kernel_syncs_what_it_can_and_leaves_out_the_rest(tmp_path: Path) -> None:
    descriptors = [os.open(tmp_path / str(number), os.O_RDWR | os.O_CREAT) for number in range(FILES_MAX + 2)]
    reader, writer = os.pipe()
    try:
        syncer = FileSyncer()
        if not syncer.sync(descriptors[:2]):
            pytest.skip("this system cannot sync files together")
        assert syncer.sync(descriptors) == dict.fromkeys(range(FILES_MAX), 0)
        assert syncer.sync([descriptors[0], writer, descriptors[1]]) == {0: 0}, "a pipe has no disk"
        assert syncer.sync([-1]) == {}
    finally:
        for descriptor in (*descriptors, reader, writer):
            os.close(descriptor)


class Kernel:
    """Answers the system calls of one `FileSyncer`: takes all, and tells of them as the test says."""

    def __init__(self, *answers: int | list[tuple[int, int]]) -> None:
        self.answers = list(answers)
        self.destroyed = 0

    def __call__(self, number: Any, *arguments: Any) -> int:
        match number.value:
            case 206:
                return 0
            case 207:
                self.destroyed += 1
                return 0
            case 209:
                return int(arguments[1].value)
        answer = self.answers.pop(0)
        if isinstance(answer, int):
            ctypes.set_errno(answer)
            return -1
        for position, (place, result) in enumerate(answer):
            event = (ctypes.c_int64 * 4).from_address(arguments[3].value + 32 * position)
            event[:] = [place, 0, result, 0]
        return len(answer)


def syncer_on(kernel: Kernel, monkeypatch: pytest.MonkeyPatch) -> FileSyncer:
    monkeypatch.setattr("platform.machine", lambda: "x86_64")
    monkeypatch.setattr("sys.platform", "linux")
    syncer = FileSyncer()
    syncer._syscall = kernel
    return syncer


def test_results_come_in_any_order_and_number(monkeypatch: pytest.MonkeyPatch) -> None:
    kernel = Kernel([(2, 0)], errno.EINTR, [(0, -errno.EIO), (1, 0)])
    assert syncer_on(kernel, monkeypatch).sync([7, 8, 9]) == {0: errno.EIO, 1: 0, 2: 0}
    assert not kernel.destroyed


def test_syncs_of_unknown_outcome_have_failed(monkeypatch: pytest.MonkeyPatch) -> None:
    kernel = Kernel([(1, 0)], errno.EINVAL)
    assert syncer_on(kernel, monkeypatch).sync([7, 8]) == {0: errno.EIO, 1: errno.EIO}
    assert kernel.destroyed == 1


def test_queues_go_back_to_the_kernel_once_nobody_needs_them(monkeypatch: pytest.MonkeyPatch) -> None:
    kernel = Kernel([(0, 0)], [(0, 0)])
    syncer = syncer_on(kernel, monkeypatch)
    syncer.sync([7])
    syncer.release_unused()
    assert (syncer.has_idle_queues, kernel.destroyed) == (True, 0), "one was used a moment ago"
    syncer.release_unused()
    assert (syncer.has_idle_queues, kernel.destroyed) == (False, 1)
    assert syncer.sync([7]) == {0: 0}
