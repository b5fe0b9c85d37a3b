"""Carries out a scenario's `[[operations]]` with the commands that the manual gives operators.

A command that fails, for example because its broker was killed, is repeated until the run's time is over.
"""

from __future__ import annotations

import time
from pathlib import Path
from typing import Final, assert_never, cast

from chaos.interfaces import ResizableTarget, Target
from chaos.object_store.run_store import wait_until_stored
from chaos.operations.restored import Backup
from chaos.processes import ClientProcesses
from chaos.scenario import AddBroker, Command, Decommission, Operation, OutgrowDisks, TakeBackup
from logcluster.client.client import Client
from logcluster.model.limits import MIB

ATTEMPT_S: Final = 120


class Operator:
    """The operator of one run.

    Args:
        backup_location: the folder for backups.
        client: connected as the administrator.
        disk_mib: the size of each broker's filesystem.
    """

    def __init__(
        self, target: Target, clients: ClientProcesses, backup_location: Path, *, client: Client | None, disk_mib: int
    ) -> None:
        self._client = client
        self._disk_mib = disk_mib
        self._target = target
        self._clients = clients
        self._backup_location = backup_location
        self.backup: Backup | None = None
        """The latest backup."""

    async def perform(self, operation: Operation, *, timeout_s: float) -> str:
        """Carry out one operation, and describe it for the report.

        Raises:
            FaultFailed: it did not succeed in time.
        """
        resizable = cast("ResizableTarget", self._target)
        match operation:
            case AddBroker():
                return f"broker {await resizable.add_broker()} joined"
            case Decommission(broker=broker_id):
                text = await self._run(["broker", "decommission", str(broker_id), "--wait"], timeout_s)
                await resizable.retire(broker_id)
                return text
            case Command(words=words):
                return await self._run(words, timeout_s)
            case TakeBackup():
                began_ns = time.monotonic_ns()
                await self._run(["backup", "create", str(self._backup_location)], timeout_s)
                self.backup = Backup(self._backup_location, began_ns, time.monotonic_ns())
                return "logcluster backup create"
            case OutgrowDisks(topic=topic, times=times):
                assert self._client is not None
                disks_mib = self._disk_mib * len(self._target.broker_ids)
                size_bytes = times * disks_mib * MIB
                size_bytes = await wait_until_stored(self._client, topic, size_bytes=size_bytes, timeout_s=timeout_s)
                return f"the store holds {size_bytes // MIB} MiB of {topic}; all disks together have {disks_mib} MiB"
            case _:
                assert_never(operation)

    async def _run(self, words: list[str], timeout_s: float) -> str:
        attempts = await self._clients.run_command(*words, timeout_s=timeout_s, attempt_s=ATTEMPT_S)
        return f"logcluster {' '.join(words)}" + (f" ({attempts} attempts)" if attempts > 1 else "")
