"""Recovery tells the segments that a log has deleted from those that it has lost."""

import pytest

from logcluster.storage.checkpoints import BOOT_FILE, write_checked
from logcluster.storage.inspection.log_check import Checkpoints, check_log


@pytest.fixture
def filled(storage):
    storage.append(40)
    storage.log.flush()
    return storage


def delete_first(storage):
    end_offset = int(storage.segments()[1].removesuffix(".log"))
    storage.log.apply_retention(10**9, high_watermark=end_offset, retention_ms=1, retention_bytes=None)
    return end_offset


def lose_first(storage):
    storage.disk.remove(f"{storage.directory}/{storage.segments()[0]}")
    return int(storage.segments()[0].removesuffix(".log"))


@pytest.mark.parametrize("seed", range(6))
def test_a_deletion_that_no_checkpoint_has_is_no_damage(filled, seed):
    delete_first(filled)
    filled.lose_power(seed)
    assert not filled.open().quarantined


@pytest.mark.parametrize("has_deleted", [False, True])
@pytest.mark.parametrize("is_clean", [False, True])
def test_a_lost_first_segment_is_damage_until_the_loss_is_accepted(filled, is_clean, has_deleted):
    if has_deleted:
        delete_first(filled)
    if is_clean:
        filled.manager.close(clean=True, broker_epoch=1)
    filled.kill()
    offset = lose_first(filled)
    (finding,) = check_log(filled.disk, filled.directory, Checkpoints.read(filled.disk, filled.root)).findings
    assert (finding.kind, finding.last_offset) == ("damaged_records", offset - 1)
    assert f"to start-{offset})" in filled.open().quarantined[filled.key].message
    filled.kill()
    filled.disk.rename(f"{filled.directory}/quarantined.json", f"{filled.directory}/start-{offset}")
    assert not filled.open().quarantined
    assert filled.log.log_start_offset == offset


def test_a_log_of_an_earlier_release_gets_its_marker(filled):
    filled.kill()
    write_checked(filled.disk, filled.root, BOOT_FILE, {"boot_id": filled.disk.boot_id()})
    lose_first(filled)
    for _ in range(2):
        assert not filled.open().quarantined
        filled.lose_power()


@pytest.mark.fails_without("start-marker-without-boot-file")
def test_a_lost_boot_file_does_not_hide_a_lost_segment(filled):
    filled.kill()
    filled.disk.remove(f"{filled.root}/{BOOT_FILE}")
    lose_first(filled)
    assert filled.open().quarantined
