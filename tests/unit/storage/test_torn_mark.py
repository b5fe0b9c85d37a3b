"""A log that recovery truncated counts as torn until its replica is in sync."""

import errno
from operator import attrgetter

import pytest

from logcluster.model.errors import StorageFailure


@pytest.fixture
def corrupt(storage):
    """Three synced batches above the recovery point, of which the last is corrupt."""
    storage.append(3)
    storage.log.flush()
    storage.flip(storage.log.size_bytes - 10)
    return storage


@pytest.mark.parametrize("failure", ["kill", "lose_power"])
def test_a_truncated_log_stays_torn_through_restarts(corrupt, failure):
    for _ in range(2):
        getattr(corrupt, failure)()
        assert corrupt.open().torn.end_offsets() == {corrupt.key: 4}
    corrupt.append()
    corrupt.manager.close(clean=True, broker_epoch=1)
    assert corrupt.open().torn.end_offsets() == {corrupt.key: 6}


def test_an_intact_log_is_not_torn(storage):
    storage.append(30)
    storage.log.flush()
    storage.lose_power()
    assert storage.open().torn.end_offsets() == {}


def test_a_missing_segment_makes_the_log_torn(storage):
    storage.append(30)
    storage.log.flush()
    storage.lose_power()
    missing = storage.segments()[1]
    storage.disk.remove(f"{storage.directory}/{missing}")
    assert storage.open().torn.end_offsets() == {storage.key: int(missing.removesuffix(".log"))}


@pytest.mark.parametrize("seed", range(12))
def test_the_mark_is_durable_before_the_truncation(corrupt, seed):
    corrupt.lose_power()
    corrupt.disk.fail_next("sync", errno.EIO, path_contains=".log")
    with pytest.raises(StorageFailure):
        corrupt.open()
    corrupt.lose_power(seed)
    assert corrupt.open().torn.end_offsets() == {corrupt.key: 4}


@pytest.mark.parametrize("action", ["torn.clear", "delete"])
def test_the_mark_ends(corrupt, action):
    corrupt.kill()
    attrgetter(action)(corrupt.open())(corrupt.key)
    assert corrupt.manager.torn.end_offsets() == {}
    corrupt.kill()
    assert corrupt.open().torn.end_offsets() == {}


@pytest.mark.fails_without("clean-stop-needs-checkpoints")
@pytest.mark.parametrize("is_lost", [False, True])
def test_a_clean_stop_verifies_no_log_without_the_checkpoints(storage, is_lost):
    storage.append(3)
    storage.manager.unverified.begin([])
    storage.manager.close(clean=True, broker_epoch=1)
    if is_lost:
        storage.disk.remove(f"{storage.root}/checkpoint.json")
    storage.open().unverified.confirm_clean_stop()
    assert (storage.key in storage.manager.unverified) == is_lost
