"""How far the holds of backups and standbys let a deletion go."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from logcluster.broker.replication.holds import HOLD_MS, HOLDS_MAX, DeletionHolds
from logcluster.broker.replication.maintenance import MaintenanceSettings, ReplicaMaintenance
from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.model.errors import InvalidRequest, Overloaded
from logcluster.model.ids import TopicId, TopicIdPartition

HELD, OTHER = (TopicIdPartition(TopicId(b"1" * 16), index) for index in range(2))


def test_the_lowest_hold_counts_until_it_ends_or_expires() -> None:
    holds = DeletionHolds()
    holds.put(b"a" * 16, {HELD: 5}, 0)
    holds.put(b"b" * 16, None, 0)
    assert holds.limit(OTHER, 9, 0) == 0
    holds.put(b"b" * 16, {HELD: 7}, 1)
    assert [holds.limit(HELD, 9, 1), holds.limit(HELD, 4, 1), holds.limit(OTHER, 9, 1)] == [5, 4, 9]
    assert holds.limit(HELD, 9, HOLD_MS) == 7
    holds.put(b"b" * 16, {}, HOLD_MS)
    assert holds.limit(HELD, 9, HOLD_MS) == 9


def test_holds_are_bounded() -> None:
    holds = DeletionHolds()
    for number in range(HOLDS_MAX):
        holds.put(number.to_bytes(16), None, 0)
    holds.put(bytes(16), None, 0)
    with pytest.raises(Overloaded):
        holds.put(b"a" * 16, None, 0)
    with pytest.raises(InvalidRequest):
        holds.put(b"a", None, 0)


@pytest.mark.parametrize(("room", "expected"), [(DiskSpaceLevel.PLENTY, 0), (max(DiskSpaceLevel), 9)])
def test_a_hold_yields_to_a_filling_disk(room: DiskSpaceLevel, expected: int) -> None:
    fake: Any = SimpleNamespace(
        space=SimpleNamespace(room=room), monotonic_ms=lambda: 0, log_start_offset=0, topic_id_partition=HELD
    )
    maintenance = ReplicaMaintenance(
        fake, MaintenanceSettings(), log_manager=fake, flusher=fake, isr_updates=fake, clock=fake, disk=fake
    )
    maintenance.holds.put(bytes(16), None, 0)
    assert maintenance.unheld_offset(fake, 9) == expected
