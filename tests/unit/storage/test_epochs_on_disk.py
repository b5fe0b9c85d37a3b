"""Leader epochs reach the disk after the batches written in them; no restart may take the older file for the truth."""

from __future__ import annotations

import random
from typing import Any

import pytest

from logcluster.storage.checkpoints import LEADER_EPOCHS_FILE


def flush_as_brokers_do(storage: Any, *, with_epochs: bool = False) -> None:
    """Without waiting for what only the checkpoint needs."""
    pending = storage.log.prepare_flush(with_epochs=with_epochs)
    if pending is not None:
        pending.run()
        storage.log.complete_flush(pending)


def commit(storage: Any) -> None:
    storage.log.high_watermark = storage.log.flushed_offset


def test_a_record_in_a_new_epoch_waits_for_one_sync(storage: Any) -> None:
    storage.append(2, leader_epoch=1)
    storage.log.flush()
    storage.log.assign_leader_epoch(2)
    storage.append(1, leader_epoch=2)
    before = dict(storage.disk.counters.counts)
    flush_as_brokers_do(storage)
    asked = {name: count - before.get(name, 0) for name, count in storage.disk.counters.counts.items()}
    assert {name: count for name, count in asked.items() if count} == {"sync": 1}
    assert storage.log.flushed_offset == 6


def test_the_checkpoint_promises_nothing_of_an_epoch_that_is_not_described(storage: Any) -> None:
    storage.append(2, leader_epoch=1)
    storage.log.flush()
    commit(storage)
    assert (storage.log.recovery_point, storage.log.is_held_back) == (4, False)
    storage.append(2, leader_epoch=2)
    flush_as_brokers_do(storage)
    commit(storage)
    assert (storage.log.recovery_point, storage.log.is_held_back) == (4, True)
    flush_as_brokers_do(storage, with_epochs=True)
    assert (storage.log.recovery_point, storage.log.is_held_back) == (8, False)


@pytest.mark.parametrize("power_loss", [False, True], ids=["process", "power"])
def test_a_crash_before_the_epochs_are_written_loses_neither_them_nor_records(storage: Any, power_loss: bool) -> None:
    """With a recovery point beyond them, sound batches would count as damage."""
    storage.append(3, leader_epoch=1)
    storage.log.flush()
    storage.append(30, leader_epoch=2)
    storage.append(3, leader_epoch=5)
    flush_as_brokers_do(storage)
    commit(storage)
    storage.manager.checkpoint()
    stored, entries = storage.read_all(), storage.log.leader_epochs.entries
    storage.disk.crash(power_loss=power_loss, rng=random.Random(1))
    storage.open()
    assert storage.manager.quarantined == {}
    assert storage.log.leader_epochs.entries == entries == ((1, 0), (2, 6), (5, 66))
    assert storage.read_all() == stored


def test_an_epoch_that_begins_while_others_are_written_waits_for_the_next_time(storage: Any) -> None:
    storage.append(2, leader_epoch=1)
    pending = storage.log.prepare_flush(with_epochs=True)
    storage.append(2, leader_epoch=2)
    assert storage.log.recovery_point == 0
    pending.run()
    storage.log.complete_flush(pending)
    flush_as_brokers_do(storage)
    commit(storage)
    assert (storage.log.flushed_offset, storage.log.recovery_point) == (8, 4)
    assert storage.log.is_held_back


@pytest.mark.parametrize("seed", range(60))
def test_whatever_happens_records_and_epochs_agree_after_a_crash(storage: Any, seed: int) -> None:
    rng = random.Random(seed)
    epoch, pending = 0, None
    for _ in range(60):
        match rng.randrange(8):
            case 0:
                epoch += rng.randint(1, 3)
                storage.log.assign_leader_epoch(epoch)
            case 1 | 2 | 3:
                storage.append(rng.randint(1, 6), leader_epoch=epoch)
            case 4 if pending is None:
                pending = storage.log.prepare_flush(with_epochs=rng.random() < 0.4)
            case 5 if pending is not None:
                pending.run()
                storage.log.complete_flush(pending)
                pending = None
            case 6:
                commit(storage)
                storage.manager.checkpoint()
            case 7 if pending is None and rng.random() < 0.8:
                storage.log.truncate_to(rng.randint(storage.log.high_watermark, storage.log.log_end_offset))
    committed = storage.log.high_watermark
    written = {header.base_offset: header.leader_epoch for header in storage.log.headers_from(0)}
    storage.disk.crash(power_loss=rng.random() < 0.5, rng=rng)
    storage.open()
    assert storage.manager.quarantined == {}
    assert storage.log.log_end_offset >= committed
    for header in storage.log.headers_from(0):
        assert header.leader_epoch == written[header.base_offset]
        assert storage.log.leader_epochs.epoch_at(header.base_offset) == header.leader_epoch


@pytest.mark.parametrize("batches", [2, 300], ids=["small", "large"])
@pytest.mark.parametrize("has_older_file", [False, True])
@pytest.mark.parametrize("has_empty_epoch", [False, True])
def test_a_clean_stop_leaves_every_epoch(
    storage: Any, batches: int, has_older_file: bool, has_empty_epoch: bool
) -> None:
    """What a small log tells by itself needs no file; an older one would make sound batches look damaged."""
    storage.append(2, leader_epoch=1)
    flush_as_brokers_do(storage, with_epochs=has_older_file)
    storage.append(batches, leader_epoch=2)
    if has_empty_epoch:
        storage.log.assign_leader_epoch(7)
    entries, stored = storage.log.leader_epochs.entries, storage.read_all()
    assert storage.manager.close(clean=True, broker_epoch=1)
    is_told = batches == 2 and not has_older_file and not has_empty_epoch
    assert storage.disk.exists(f"{storage.directory}/{LEADER_EPOCHS_FILE}") != is_told
    storage.lose_power()
    for _ in range(2):
        storage.open()
        assert storage.manager.quarantined == {}
        assert storage.log.leader_epochs.entries == entries
        assert storage.read_all() == stored
        assert storage.manager.close(clean=True, broker_epoch=1)
