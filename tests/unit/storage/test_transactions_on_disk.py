"""What a log's files say of aborted transactions: never nothing where there is something."""

from __future__ import annotations

from typing import Any

import pytest

from logcluster.core.compaction.plan import CompactionPolicy
from logcluster.model.limits import MIB
from logcluster.model.probes import counting
from logcluster.record.batch import stamp
from logcluster.record.builder import build_batch
from logcluster.record.control import ControlType, build_control_batch
from logcluster.runtime.failpoints import CrashNow, install
from logcluster.storage.checkpoints import PARTITION_METADATA_FILE, read_checked
from logcluster.storage.indexes import SparseIndex


def transaction(storage: Any, outcome: ControlType, *, producer_id: int, size: int = 300) -> int:
    """Append one batch of a transaction, and its marker; returns the offset of the batch."""
    first = storage.log.log_end_offset
    batch = build_batch(
        [(5, b"k", b"v" * size, [])], producer_id=producer_id, producer_epoch=0, base_sequence=0, is_transactional=True
    )
    storage.log.append(stamp(batch, base_offset=first, leader_epoch=0))
    marker = build_control_batch(
        outcome,
        producer_id=producer_id,
        producer_epoch=1,
        coordinator_epoch=0,
        timestamp_ms=5,
        base_offset=first + 1,
        leader_epoch=0,
        first_offset=first,
        stable_offset=first + 2,
    )
    storage.log.append(marker)
    return int(first)


def fill(storage: Any, count: int = 40) -> list[tuple[int, int]]:
    """Plain batches and transactions over several segments; returns the aborted ones."""
    aborted = []
    storage.append(20)
    for number in range(count):
        outcome = ControlType.ABORT if number % 3 else ControlType.COMMIT
        first = transaction(storage, outcome, producer_id=number)
        if outcome is ControlType.ABORT:
            aborted.append((number, first))
        storage.append(1)
    assert len(storage.segments()) > 3
    return aborted


def found(storage: Any) -> list[tuple[int, int]]:
    """The aborted transactions, as asked for batch after batch, and at once."""
    log = storage.log
    piecemeal: list[tuple[int, int]] = []
    for offset in range(log.log_end_offset):
        read = log.read(offset, size_bytes_max=1, end_offset=log.log_end_offset)
        if log.transactions.may_concern(read.data, read.next_offset):
            piecemeal += log.transactions.find(offset, read.next_offset)
    together = list(log.transactions.find(0, log.log_end_offset))
    assert sorted(set(piecemeal)) == sorted(together)
    return together


def test_every_start_knows_what_was_aborted(storage: Any) -> None:
    aborted = fill(storage)
    assert found(storage) == aborted
    storage.log.flush()
    storage.manager.close(clean=True, broker_epoch=1)
    storage.open()
    assert found(storage) == aborted
    storage.kill()
    storage.open()
    assert found(storage) == aborted
    storage.log.flush()
    storage.lose_power()
    storage.open()
    assert found(storage) == aborted


@pytest.mark.parametrize("damage", ["missing", "flipped", "of an older program"])
def test_an_index_that_says_nothing_is_made_again(storage: Any, damage: str) -> None:
    aborted = fill(storage)
    storage.log.flush()
    storage.manager.close(clean=True, broker_epoch=1)
    for name in storage.disk.list(storage.directory):
        path = f"{storage.directory}/{name}"
        if not name.endswith(".index"):
            continue
        if damage == "missing":
            storage.disk.remove(path)
        elif damage == "flipped":
            storage.disk.flip_bit(path, 8 * 150)
        else:
            file = storage.disk.open(path)
            decoded = SparseIndex.decode(file.read_at(0, file.size()))
            assert decoded is not None
            data = decoded[0].encode(decoded[1])
            file.truncate(0)
            file.write_at(0, data)
            file.close()
    storage.open()
    assert found(storage) == aborted


@pytest.mark.fails_without("indexes-show-transactions")
@pytest.mark.parametrize("is_missing", [False, True])
def test_aborted_transactions_survive_the_loss_of_the_partition_file(storage, is_missing):
    aborted = fill(storage)
    storage.log.flush()
    storage.manager.close(clean=True, broker_epoch=1)
    path = f"{storage.directory}/{PARTITION_METADATA_FILE}"
    if is_missing:
        storage.disk.remove(path)
    else:
        storage.disk.flip_bit(path, 8 * 40)
    storage.open()
    assert found(storage) == aborted
    storage.manager.close(clean=True, broker_epoch=1)
    assert read_checked(storage.disk, storage.directory, PARTITION_METADATA_FILE)["transactions_from"] <= aborted[0][1]


def test_an_index_is_made_again_once(storage: Any) -> None:
    """Also that of a segment without transactions, in a log that has some."""
    transaction(storage, ControlType.ABORT, producer_id=1)
    storage.append(60)
    storage.log.flush()
    storage.manager.close(clean=True, broker_epoch=1)
    for name in storage.disk.list(storage.directory):
        if name.endswith(".index"):
            storage.disk.remove(f"{storage.directory}/{name}")
    rebuilt = []
    for _ in range(2):
        with counting() as hits:
            storage.open()
        rebuilt.append(hits.get("storage.index.rebuilt_at_start", 0))
        storage.manager.close(clean=True, broker_epoch=1)
    assert rebuilt[0] > 2 and rebuilt[1] == 0


def test_logs_without_transactions_have_the_index_that_older_programs_read(storage: Any) -> None:
    storage.append(40)
    storage.log.flush()
    storage.manager.close(clean=True, broker_epoch=1)
    names = [name for name in storage.disk.list(storage.directory) if name.endswith(".index")]
    assert len(names) > 1
    for name in names:
        assert storage.disk.open(f"{storage.directory}/{name}").read_at(0, 4) == b"LCX2"


def test_a_cut_takes_what_was_aborted_behind_it(storage: Any) -> None:
    aborted = fill(storage)
    for producer_id, first in reversed(aborted):
        storage.log.truncate_to(first + 1)
        aborted.remove((producer_id, first))
        assert found(storage) == aborted
    transaction(storage, ControlType.ABORT, producer_id=99)
    assert found(storage)[-1][0] == 99


def test_deleted_segments_take_theirs_along(storage: Any) -> None:
    aborted = fill(storage)
    log = storage.log
    log.flush()
    log.apply_retention(10**13, high_watermark=log.log_end_offset, retention_ms=None, retention_bytes=6000)
    left = [item for item in aborted if item[1] >= log.log_start_offset]
    assert 0 < len(left) < len(aborted)
    assert list(log.transactions.find(log.log_start_offset, log.log_end_offset)) == left


def noted(storage: Any) -> Any:
    """What the file beside the log says of the first transaction."""
    content = read_checked(storage.disk, storage.directory, PARTITION_METADATA_FILE)
    return None if content is None else content.get("transactions_from")


def flush(storage: Any) -> None:
    """As the flusher does it: only what is urgent."""
    pending = storage.log.prepare_flush()
    pending.run()
    storage.log.complete_flush(pending)


def test_the_first_transaction_is_noted_before_its_records_count(storage: Any) -> None:
    storage.append(3)
    flush(storage)
    first = transaction(storage, ControlType.ABORT, producer_id=1)
    flush(storage)
    storage.lose_power()
    assert noted(storage) == first


def test_a_note_that_a_crash_took_is_written_with_the_next_records(storage: Any) -> None:
    storage.append(3)
    flush(storage)
    first = transaction(storage, ControlType.ABORT, producer_id=1)
    storage.kill()
    assert noted(storage) is None
    storage.open()
    storage.append(1)
    flush(storage)
    assert noted(storage) == first


def test_a_transaction_that_begins_while_compaction_notes_gaps_is_noted_too(storage: Any) -> None:
    storage.append(60)
    storage.log.flush()
    policy = CompactionPolicy(min_cleanable_dirty_ratio=0.01)
    compaction = storage.log.compaction.begin(
        policy, storage.config, start_offset=0, below_offset=storage.log.log_end_offset, now_ms=lambda: 10**12
    )
    first = None

    def strike(name: str) -> None:
        nonlocal first
        if name == "storage.small_file.before_rename" and first is None:
            first = storage.log.log_end_offset
            transaction(storage, ControlType.ABORT, producer_id=1)
            flush(storage)

    install(strike)
    try:
        compaction.take_turn()
    finally:
        install(None)
    assert first is not None and noted(storage) == first


SITES = [
    "storage.log.append.after_write",
    "storage.log.roll.before_trim",
    "storage.log.roll.before_create",
    "storage.log.flush.before_sync",
    "storage.log.flush.after_sync",
    "storage.small_file.before_rename",
    "storage.small_file.after_rename",
    "storage.log.flush.before_sync_dir",
]


@pytest.mark.parametrize("has_power", [True, False])
@pytest.mark.parametrize("site", SITES)
def test_a_crash_anywhere_leaves_no_aborted_record_unnamed(storage: Any, site: str, has_power: bool) -> None:
    """Whatever batches are there afterwards, the aborted ones among them are named."""
    for hits in (1, 3, 7):
        left = hits

        def crash(name: str) -> None:
            nonlocal left
            if name == site:
                left -= 1
                if not left:
                    raise CrashNow(name)

        install(crash)
        try:
            for number in range(150):
                transaction(storage, ControlType.ABORT, producer_id=number)
                storage.log.flush()
        except CrashNow:
            pass
        finally:
            install(None)
        assert left <= 0, "the crash came"
        if has_power:
            storage.kill()
        else:
            storage.lose_power(hits)
        storage.open()
        log = storage.log
        ended = [
            (marker.producer_id, marker.first_offset)
            for _, marker in log.transactions.batches_from(0)
            if marker is not None and marker.first_offset >= 0
        ]
        assert list(log.transactions.find(0, log.log_end_offset)) == ended
        data = log.read(0, size_bytes_max=MIB, end_offset=log.log_end_offset).data
        assert log.transactions.may_concern(data, log.log_end_offset) == bool(ended or data)
