"""Takes a backup during the faults, restores it at the end, and reports the messages that the new cluster lacks."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Sequence
from contextlib import AbstractContextManager
from dataclasses import replace
from typing import Final, Protocol
from unittest.mock import patch

from logcluster.apps.backup import create_backup, restore_backup, tiered, verify_backups
from logcluster.core.metadata.topic_config import REMOTE_STORAGE_KEY
from logcluster.model.errors import LogClusterError, UnknownServerError
from logcluster.objects.store import ObjectStore
from logcluster_sim.faults.plan import Plan
from logcluster_sim.standby.store import MemoryStore
from logcluster_sim.workload.actor import CLIENT_OPTIONS
from logcluster_sim.workload.ledger import Ledger
from logcluster_sim.world import World

ANOMALIES: Final = {
    "backup-message-lost": "a restored cluster has every message that was confirmed before its backup began, and was "
    "not finished before the backup ended",
    "backup-stuck": "after the faults, a backup succeeds, passes its verification, and can be restored",
}
"""The rule that each finding violates."""
TIMEOUT_MS: Final = 60_000
STALL_MS: Final = 10_000
RETRY_MS: Final = 300
WRITE_MS_MAX: Final = (1, 30, 300)
"""Each run has one of these. With the longest, queues come and go during the backup."""


class Messages(Protocol):
    """The messages of one protocol."""

    name: str

    def begin(self) -> None:
        """A backup begins. This replaces an earlier attempt."""

    def end(self) -> None:
        """The backup is complete."""

    async def check(self, restored: World) -> tuple[int, list[str]]:
        """Return how many messages the restored cluster owes, and those that it does not deliver."""


class _SlowStore(MemoryStore):
    def __init__(self, world: World, rng: random.Random) -> None:
        super().__init__()
        self._world, self._rng = world, rng
        self.write_ms_max = rng.choice(WRITE_MS_MAX)

    async def put(self, name: str, data: bytes) -> None:
        await self._world.sleep_ms(self._rng.randint(0, self.write_ms_max))
        await super().put(name, data)


class BackupWorkload:
    """The backups of one run. All methods are called in the driver's process; findings go to the ledger.

    Attributes:
        derived: describes what was drawn from the seed.
    """

    def __init__(self, world: World, ledger: Ledger, plan: Plan, protocols: Sequence[Messages]) -> None:
        self._world, self._ledger, self._protocols = world, ledger, protocols
        self._process = world.process("client-backup")
        rng = world.stream("workload/backup")
        self._store = _SlowStore(world, rng)
        # The last backup is restored. It builds on the first, if there are two.
        self._starts_ms = sorted(rng.randint(plan.duration_ms // 5, plan.duration_ms * 3 // 4) for _ in range(2))
        del self._starts_ms[: rng.randint(0, 1)]
        self._brokers = rng.choice((1, 1, len(world.nodes)))
        self._last_error: LogClusterError | None = None
        self._task: asyncio.Task[None]
        self.derived = (
            f"backups at {self._starts_ms} ms, with writes of up to {self._store.write_ms_max} ms, "
            f"restored to {self._brokers} brokers",
        )

    def lowered(self) -> AbstractContextManager[object]:
        """Let backups read the simulated object store, in the whole interpreter."""

        def open_store(_url: str, *, endpoint: str) -> ObjectStore:
            assert self._world.open_object_store is not None
            return self._world.open_object_store(0)

        return patch.object(tiered, "open_object_store", open_store)

    def clients(self) -> list[str]:
        """Return the name of the backup's process on the network."""
        return [self._process.name]

    def start(self) -> None:
        """Call it when the faults begin."""
        self._task = self._process.spawn(self._run(self._world.now_ms), name="backup")

    async def complete(self) -> None:
        """After the faults, wait for the backup. The other clients have not emptied their queues yet."""
        await asyncio.wait([self._task], timeout=TIMEOUT_MS / 1000)

    async def finish(self) -> None:
        """Restore the backup and judge it. The clients must have the outcomes of their requests."""
        if not self._task.done():
            self._report("backup-stuck", f"no backup has succeeded; last error: {self._last_error!r}")
            return
        self._task.result()
        world = self._world
        options = replace(world.options, cluster_id="restored", node_prefix="restored", brokers=self._brokers)
        settings = {key: value for key, value in options.settings.items() if key != "tiering.url"}
        restored = World(world.seed, replace(options, settings=settings, machines=0, racks=0), beside=world)
        restored.on_unexpected = world.on_unexpected
        await restored.start()
        try:
            for status in await verify_backups(self._store):
                for problem in status.problems:
                    self._report("backup-stuck", f"backup {status.backup_id}: {problem}")
            async with restored.connect(world.driver, options=CLIENT_OPTIONS) as client:
                config = {REMOTE_STORAGE_KEY: False} if world.open_object_store else {}
                result = await restore_backup(client, self._store, config=config)
            world.timeline.note("restored", counts=dict(sorted(result.counts.items())), warnings=result.warnings)
            for protocol in self._protocols:
                owed_count, lost = await protocol.check(restored)
                self._ledger.counts[f"backup.owed.{protocol.name}"] = owed_count
                if lost:
                    self._report("backup-message-lost", f"{protocol.name}: {lost[0]}, and {len(lost) - 1} more")
        except LogClusterError as error:
            self._report("backup-stuck", f"the restored cluster cannot be used: {error!r}")

    async def _run(self, started_ms: int) -> None:
        for at_ms in self._starts_ms:
            await self._world.sleep_ms(max(0, started_ms + at_ms - self._world.now_ms))
            while not await self._attempt():
                await self._world.sleep_ms(RETRY_MS)

    async def _attempt(self) -> bool:
        world = self._world
        try:
            async with world.connect(self._process, options=CLIENT_OPTIONS) as client:
                world.timeline.note("backing-up")
                for protocol in self._protocols:
                    protocol.begin()
                # An excused topic may have lost a partition, which rightly fails every backup that includes it.
                excused = self._ledger.excused_topics()
                facts = await create_backup(client, self._store, exclude=excused, timeout_ms=STALL_MS)
                for protocol in self._protocols:
                    protocol.end()
        except LogClusterError as error:
            self._last_error = error
            self._ledger.count("backup", type(error).__name__)
            world.timeline.note("backup-failed", error=repr(error))
            if isinstance(error, UnknownServerError):
                self._ledger.find("internal-error", f"backup: {error!r}", "crash")
            return False
        self._ledger.count("backup", "ok")
        world.timeline.note("backed-up", warnings=facts.warnings)
        return True

    def _report(self, name: str, detail: str) -> None:
        self._world.timeline.note("finding", name=name, detail=detail)
        self._ledger.find(name, detail, "liveness" if name == "backup-stuck" else "history")
