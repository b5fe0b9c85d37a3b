"""Many logs get their files on threads, in groups, while the event loop goes on."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from logcluster.broker.replication.new_logs import GROUP_MAX, THREADS_MAX, NewLogs
from logcluster.runtime.scope import TaskScope
from logcluster.storage.disk_space import DiskSpace
from logcluster.testing.simulated_disk import SimulatedDisk


class Disk:
    """Lets work go on when told."""

    def __init__(self) -> None:
        self.waiting: list[asyncio.Future[None]] = []

    async def run(self, work: Callable[[], Any]) -> Any:
        future = asyncio.get_running_loop().create_future()
        self.waiting.append(future)
        await future
        return work()

    async def let_all_go_on(self) -> None:
        waiting, self.waiting = self.waiting, []
        for future in waiting:
            future.set_result(None)
        for _ in range(5):
            await asyncio.sleep(0)


class Log:
    """A log, its files and its first segment in one."""

    directory = "/log"
    log_end_offset, config, space, failure, is_there = 0, None, None, None, False

    def __init__(self) -> None:
        self.made_count = 0

    @property
    def files(self) -> Log:
        return self

    def prepare_first_segment(self, *_: object) -> Log:
        return self

    def make(self) -> None:
        self.made_count += 1


async def test_many_are_made_in_groups() -> None:
    disk, logs = Disk(), [Log() for _ in range(3 * GROUP_MAX)]
    async with TaskScope("test") as scope:
        new_logs: Any = NewLogs(disk, scope, DiskSpace(SimulatedDisk(), "/"))
        assert not new_logs.is_busy
        made = [new_logs.make(log) for log in logs]
        assert new_logs.make(logs[0]) is made[0]
        await asyncio.sleep(0)
        assert new_logs.is_busy and len(disk.waiting) == THREADS_MAX
        await disk.let_all_go_on()
        assert sum(future.done() for future in made) == THREADS_MAX * GROUP_MAX
        await disk.let_all_go_on()
        await asyncio.gather(*made)
        assert [log.made_count for log in logs] == [1] * len(logs)
        assert not new_logs.is_busy
