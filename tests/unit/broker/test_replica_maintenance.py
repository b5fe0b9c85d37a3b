"""What a broker does every now and then, whether or not anybody asks."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast

import pytest

from logcluster.broker.replication import maintenance
from logcluster.broker.replication.maintenance import (
    EPOCHS_PAUSE_MS,
    ROLE_CHANGES_MANY,
    MaintenanceSettings,
    ReplicaMaintenance,
)
from logcluster.storage.disk_space import DiskSpace
from logcluster.testing.simulated_disk import SimulatedDisk


class Clock:
    """Ends the work after a while."""

    now = 0

    def monotonic_ms(self) -> int:
        return self.now

    async def sleep_ms(self, delay_ms: int) -> None:
        self.now += delay_ms
        if self.now > 1_000:
            raise asyncio.CancelledError


class Disk:
    async def run(self, work: Callable[[], Any]) -> Any:
        return work()


def make(**parts: Any) -> ReplicaMaintenance:
    """One that hosts nothing, on a disk with room; it works for a second once it runs."""
    log_manager: Any = SimpleNamespace(journal=None,
        failure=None, space=DiskSpace(SimulatedDisk(), "/"),
        collect_trash=list, keep_ballast=lambda: True,
    )  # fmt: skip
    hosted: Any = []
    rest: Any = {"flusher": SimpleNamespace(has_backlog=False), "clock": Clock(), **parts}
    settings = MaintenanceSettings(checkpoint_interval_ms=200, in_sync_check_interval_ms=100_000)
    return ReplicaMaintenance(hosted, settings, log_manager=log_manager, isr_updates=None, disk=Disk(), **rest)


async def test_queues_of_the_kernel_are_given_back_soon(monkeypatch: pytest.MonkeyPatch) -> None:
    """While a killed process has one, nobody learns of its death for another 30 ms."""
    looks: list[int] = []
    clock = Clock()
    syncer = SimpleNamespace(has_idle_queues=False, release_unused=lambda: looks.append(clock.now))
    monkeypatch.setattr(maintenance, "SYNCER", syncer)
    work = make(clock=clock)
    for syncer.has_idle_queues, expected in ((False, []), (True, [1_000])):
        clock.now = 0
        with pytest.raises(asyncio.CancelledError):
            await work.run()
        assert looks == expected


async def test_epochs_wait_while_many_roles_change() -> None:
    written: list[tuple[int, Any]] = []
    clock = Clock()
    flusher = SimpleNamespace(has_backlog=False, write_epochs=lambda partition: written.append((clock.now, partition)))
    for role_changes, begin_ms in ((ROLE_CHANGES_MANY - 1, 100), (ROLE_CHANGES_MANY, 500)):
        work = make(clock=clock, flusher=flusher)
        partition: Any = "a partition"
        work._unwritten_epochs = [partition]
        clock.now = 500 - EPOCHS_PAUSE_MS
        work.note_role_changes(role_changes)
        clock.now = 0
        with pytest.raises(asyncio.CancelledError):
            await work.run()
        assert written.pop() == (begin_ms, partition)


@pytest.mark.parametrize(("offset", "released"), [(10, 0), (11, 11)])
def test_a_full_disk_overrides_readers_only_for_records_that_are_on_it_and_never_queues(
    offset: int, released: int
) -> None:
    work = make()
    work._log_manager = cast(
        Any, SimpleNamespace(journal=None, space=SimpleNamespace(room=max(maintenance.DiskSpaceLevel)))
    )
    work.read_offset = lambda *_: 0
    partition: Any = SimpleNamespace(log=SimpleNamespace(log_start_offset=10, topic_id_partition=None))
    assert work.released_offset(partition, offset) == released
    work.release = lambda *_: 0
    assert work.released_offset(partition, offset) == 0
