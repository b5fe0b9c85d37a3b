"""Wherever descriptors or memory run out, a step is refused or postponed, and can be repeated."""

import errno
from contextlib import suppress
from itertools import count
from types import SimpleNamespace

import pytest

from logcluster.core.compaction.plan import CompactionPolicy
from logcluster.model.errors import OffsetNotAvailable, Overloaded
from logcluster.storage.file_cache import FileCache

REFUSALS = (Overloaded, OffsetNotAvailable)


class Shortage:
    """Fails the n-th of the disk's operations of some kinds, and the following ones up to `length`."""

    def __init__(self, disk, operations, error_number, *, start, length):
        self.has_struck = False
        numbers, check_fault = count(), disk.check_fault

        def check(operation, path):
            check_fault(operation, path)
            if operation in operations and start <= next(numbers) < start + length:
                self.has_struck = True
                raise OSError(error_number, "ran out", path)

        disk.check_fault = check


def repeat(step):
    for _ in range(50):
        with suppress(*REFUSALS):
            return step()
    raise AssertionError("the step is still refused")


def flush(storage):
    log = storage.log
    written = storage.manager.journal.write([SimpleNamespace(log=log)])
    if written.accepted:
        written.sync()
        log.mark_flushed(*written.accepted[0][1:])
    while log.is_dirty:
        log.flush()


def live(storage, *, with_cuts):
    """Append, roll, flush, read, compact, delete and, if wanted, truncate. Returns what the log holds."""
    log = storage.log
    for _ in range(14):
        repeat(lambda: storage.append(size=600))
        flush(storage)
    log.high_watermark = log.log_end_offset
    log.flush()
    repeat(storage.manager.checkpoint)
    repeat(storage.read_all)
    below_offset = storage.manager.stored_recovery_point(log)
    compaction = repeat(
        lambda: log.compaction.begin(
            CompactionPolicy(), storage.config, start_offset=0, below_offset=below_offset, now_ms=lambda: 10**9
        )
    )
    if compaction is not None:
        compaction.run()
    if with_cuts:
        repeat(lambda: log.truncate_to(log.log_end_offset - 2))
        repeat(lambda: log.apply_retention(0, high_watermark=24, retention_ms=None, retention_bytes=1))
        trash = storage.manager.collect_trash()
        repeat(lambda: storage.manager.remove_paths(trash))
    return repeat(storage.read_all)


def check_every_point(make_storage, operations, error_number, *, length, has_spares):
    for start in count():
        storage = make_storage()
        storage.kill()
        disk = storage.disk
        storage.disk = cache = FileCache(disk, files_max=1)
        storage.open(journal_bytes=1 << 20).space.measure()
        cache.restore_spares()
        if not has_spares:
            cache.close()
        shortage = Shortage(disk, operations, error_number, start=start, length=length)
        held = live(storage, with_cuts=has_spares)
        assert (storage.failures, storage.quarantines) == ([], []), start
        del disk.check_fault
        if not shortage.has_struck:
            return start
        end_offset, storage.disk = storage.log.log_end_offset, disk
        storage.lose_power(start)
        assert not storage.open().quarantined
        assert storage.log.log_end_offset == end_offset, start
        assert storage.read_all()[-600:] == held[-600:]
    raise AssertionError


@pytest.mark.parametrize("error_number", [errno.EMFILE, errno.ENFILE, errno.ENOMEM])
def test_a_shortage_that_spare_descriptors_bridge_stops_nothing(storage, error_number):
    operations = {"open", "sync_dir", "rename", "remove", "make_dir"}
    assert check_every_point(type(storage), operations, error_number, length=3, has_spares=True) > 50


def test_a_lasting_shortage_of_descriptors_refuses_and_postpones(storage):
    assert check_every_point(type(storage), {"open"}, errno.EMFILE, length=5, has_spares=False) > 30


def test_a_read_or_write_without_memory_is_neither_damage_nor_failure(storage):
    assert check_every_point(type(storage), {"read", "write"}, errno.ENOMEM, length=1, has_spares=False) > 30
