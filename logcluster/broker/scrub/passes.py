"""The periodic pass of the scrub over all hosted logs, and its progress across restarts."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Final

from logcluster.broker.replication.replica_manager import ReplicaManager
from logcluster.broker.scrub.reader import ScrubReader
from logcluster.broker.scrub.repairs import Repairs
from logcluster.config.sections import ScrubSection
from logcluster.runtime.event_log import get_logger
from logcluster.runtime.loop_budget import in_turns
from logcluster.runtime.ticks import wait_for_tick
from logcluster.storage.filesystem import Filesystem
from logcluster.storage.log import PartitionLog
from logcluster.storage.scrub.progress import ScrubProgress

log = get_logger("scrub")

START_DELAY_MS: Final = 60_000
"""A broker that has just started needs its disk to catch up."""
TICK_MS: Final = 1_000
SAVE_INTERVAL_MS: Final = 10_000


class ScrubPasses:
    """Starts a pass every `scrub.interval_ms`. Call `run` in a task scope.

    Args:
        settings: returns the current settings.
        is_active: whether the broker has joined the cluster, and so hosts all its replicas.
    """

    def __init__(
        self,
        replicas: ReplicaManager,
        reader: ScrubReader,
        repairs: Repairs,
        *,
        filesystem: Filesystem,
        settings: Callable[[], ScrubSection],
        is_active: Callable[[], bool],
    ) -> None:
        self.progress = ScrubProgress()
        self._replicas = replicas
        self._reader = reader
        self._repairs = repairs
        self._filesystem = filesystem
        self._settings = settings
        self._is_active = is_active
        self._clock = replicas.clock
        self._saved = ScrubProgress()
        self._saved_ms = 0

    async def run(self) -> None:
        """Work until cancelled."""
        clock, directory = self._clock, self._replicas.log_manager.directory
        self.progress = await self._replicas.disk.run(partial(ScrubProgress.read, self._filesystem, directory))
        began_ms = clock.monotonic_ms()
        while (
            clock.monotonic_ms() - began_ms < min(START_DELAY_MS, self._settings().interval_ms) or not self._may_work()
        ):
            await wait_for_tick(clock, TICK_MS)
        await self._find_known_damage()
        while True:
            if self._may_work() and self._is_due():
                await self._continue_pass()
            await self._save()
            await wait_for_tick(clock, TICK_MS)

    def _may_work(self) -> bool:
        return self._settings().enabled and self._is_active() and self._replicas.failure is None

    def _is_due(self) -> bool:
        age_ms = self._clock.now_ms() - self.progress.started_ms  # negative if the clock was set back
        return self.progress.directory is not None or not 0 <= age_ms < self._settings().interval_ms

    async def _logs(self) -> dict[str, PartitionLog]:
        logs: dict[str, PartitionLog] = {}
        async for some in in_turns(list(self._replicas.partitions), self._clock):
            logs.update((one.log.directory_name, one.log) for one in some if one.log.segment_count)
        return logs

    async def _find_known_damage(self) -> None:
        """Return to the damage that was still unrepaired when the broker stopped."""
        logs = await self._logs() if self.progress.damaged else {}
        for name, offset in self.progress.damaged.items():
            if name in logs:
                scrub = self._reader.begin(logs[name], start_offset=offset)
                await self._reader.finish(scrub)
                self._repairs.report(scrub)

    async def _continue_pass(self) -> None:
        progress = self.progress
        if progress.directory is None:
            progress.started_ms, progress.directory, progress.offset = self._clock.now_ms(), "", 0
        logs, first = await self._logs(), progress.directory
        for name in sorted(name for name in logs if name >= first):
            progress.directory, progress.offset = name, progress.offset if name == first else 0
            scrub = self._reader.begin(logs.pop(name), start_offset=progress.offset)
            while await self._reader.advance(scrub):
                progress.offset = scrub.offset
                if not self._may_work():
                    return
                if self._clock.monotonic_ms() - self._saved_ms >= SAVE_INTERVAL_MS:
                    await self._save()
            self._repairs.report(scrub)
        progress.completed_ms, progress.directory, progress.offset = self._clock.now_ms(), None, 0
        log.info(
            "scrub_completed",
            duration_ms=progress.completed_ms - progress.started_ms,
            damaged_logs=len(self._repairs.damaged),
        )

    async def _save(self) -> None:
        damaged = {stored.directory_name: scrub.offset for stored, scrub in self._repairs.damaged.items()}
        current = replace(self.progress, damaged=damaged)
        if current != self._saved and self._replicas.failure is None:
            self._saved, self._saved_ms = current, self._clock.monotonic_ms()
            await self._replicas.disk.run(
                partial(current.write, self._filesystem, self._replicas.log_manager.directory)
            )
