"""What there is room for on a disk, and when that changes."""

import pytest

from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.storage.disk_space import RESERVE_BYTES_MAX, DiskSpace
from logcluster.testing.simulated_disk import SimulatedDisk

RESERVE = 8_000
DISK = 64_000


class CountingDisk(SimulatedDisk):
    looks = 0

    def free_bytes(self, path: str) -> int:
        self.looks += 1
        return super().free_bytes(path)


@pytest.fixture
def disk() -> CountingDisk:
    return CountingDisk(capacity_bytes=DISK)


def leave(disk: SimulatedDisk, free_bytes: int) -> None:
    """Other programs use all but this."""
    disk.capacity_bytes = DISK
    if disk.exists("/filler"):
        disk.remove("/filler")
    disk.open("/filler", create=True).write_at(0, bytes(DISK - free_bytes))


@pytest.mark.parametrize(
    ("free_bytes", "room"),
    [
        (16_000, DiskSpaceLevel.PLENTY),
        (15_999, DiskSpaceLevel.SHORT),
        (10_000, DiskSpaceLevel.SHORT),
        (9_999, DiskSpaceLevel.FULL),
        (8_000, DiskSpaceLevel.FULL),
        (7_999, DiskSpaceLevel.NONE),
        (4_000, DiskSpaceLevel.NONE),
        (3_999, DiskSpaceLevel.CRITICAL),
        (2_000, DiskSpaceLevel.CRITICAL),
        (1_999, DiskSpaceLevel.EXHAUSTED),
        (0, DiskSpaceLevel.EXHAUSTED),
    ],
)
def test_steps_follow_from_the_reserve(disk: CountingDisk, free_bytes: int, room: DiskSpaceLevel) -> None:
    leave(disk, free_bytes)
    assert DiskSpace(disk, "/", reserve_bytes=RESERVE).measure() is room


@pytest.mark.parametrize(
    ("reached_at", "kept_at", "left_at"),
    [
        (15_999, 17_999, 18_000),
        (9_999, 11_999, 12_000),
        (7_999, 9_999, 10_000),
        (3_999, 4_999, 5_000),
        (0, 2_999, 3_000),
    ],
)
def test_a_step_is_left_only_when_clearly_more_is_free(
    disk: CountingDisk, reached_at: int, kept_at: int, left_at: int
) -> None:
    space = DiskSpace(disk, "/", reserve_bytes=RESERVE)
    leave(disk, reached_at)
    reached = space.measure()
    leave(disk, kept_at)
    assert space.measure() is reached
    leave(disk, left_at)
    assert space.measure() < reached


def test_what_is_taken_counts_before_the_disk_is_asked_again(disk: CountingDisk) -> None:
    leave(disk, 40_000)
    space = DiskSpace(disk, "/", reserve_bytes=RESERVE)
    space.measure()
    looks = disk.looks
    for _ in range(24):
        assert space.take(1_000) is DiskSpaceLevel.PLENTY
    assert disk.looks == looks
    leave(disk, 16_000)
    assert space.take(1_000) is DiskSpaceLevel.SHORT
    assert disk.looks == looks + 1


def test_no_append_takes_the_reserve(disk: CountingDisk) -> None:
    space = DiskSpace(disk, "/", reserve_bytes=RESERVE)
    file = disk.open("/log", create=True)
    while space.take(700) < DiskSpaceLevel.FULL:
        file.write_at(file.size(), bytes(700))
    assert disk.free_bytes("/") >= RESERVE + RESERVE // 4
    while space.take(700) < DiskSpaceLevel.NONE:
        file.write_at(file.size(), bytes(700))
    assert disk.free_bytes("/") >= RESERVE


def test_nothing_is_reserved_ahead_when_that_would_leave_too_little(disk: CountingDisk) -> None:
    leave(disk, 20_000)
    space = DiskSpace(disk, "/", reserve_bytes=RESERVE)
    assert not space.may_reserve(4_001)
    assert space.room is DiskSpaceLevel.PLENTY
    assert space.may_reserve(3_000)
    disk.open("/log", create=True).preallocate(3_000)
    assert not space.may_reserve(3_000)
    leave(disk, 15_000)
    assert space.measure() is DiskSpaceLevel.SHORT
    assert not space.may_reserve(1)


def test_by_default_an_eighth_of_the_disk_stays_free_up_to_a_bound(disk: CountingDisk) -> None:
    space = DiskSpace(disk, "/")
    space.measure()
    assert space.reserve_bytes == DISK // 8
    disk.capacity_bytes = 100 * RESERVE_BYTES_MAX
    space.measure()
    assert space.reserve_bytes == RESERVE_BYTES_MAX


def test_a_disk_that_cannot_be_asked_changes_nothing(disk: CountingDisk, monkeypatch: pytest.MonkeyPatch) -> None:
    leave(disk, 9_000)
    space = DiskSpace(disk, "/", reserve_bytes=RESERVE)
    space.measure()

    def fail(path: str) -> int:
        raise OSError(5, "it does not answer", path)

    monkeypatch.setattr(disk, "free_bytes", fail)
    assert space.measure() is DiskSpaceLevel.FULL
