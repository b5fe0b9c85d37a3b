"""A second cluster that follows the cluster of a run, and takes over when that is lost."""

from __future__ import annotations

import asyncio
import os
import sys
import time
from functools import partial
from typing import Final

from chaos.interfaces import ClusterOptions, FaultFailed, RunFiles, Target
from chaos.operations.restored import Backup
from chaos.parents import die_with_parent
from chaos.processes import ClientProcesses
from chaos.targets.processes import ProcessTarget
from logcluster.apps.standby import read_status
from logcluster.client.client import connect
from logcluster.model.errors import LogClusterError
from logcluster.testing.devcluster.processes import log_tail

CATCH_UP_TIMEOUT_S: Final = 180
PROMOTE_TIMEOUT_S: Final = 120


class Standby:
    """The standby's brokers and its follower, as processes on this machine.

    Args:
        files: those of the run that continues on the standby.
    """

    def __init__(self, source: Target, files: RunFiles) -> None:
        self.target = ProcessTarget()
        self._source = source
        self._files = files
        self._log_path = files.directory / "follower.log"
        self._follower: asyncio.subprocess.Process | None = None

    async def start(self, options: ClusterOptions) -> None:
        """Start the brokers and the follower."""
        self._files.directory.mkdir(parents=True, exist_ok=True)
        await self.target.start(options, self._files.nodes)
        await self.start_follower()

    async def start_follower(self) -> None:
        """Start `logcluster standby follow`."""
        addresses = ("--source", self._source.bootstrap(), "--bootstrap", self.target.bootstrap())
        with self._log_path.open("ab") as log:
            self._follower = await asyncio.create_subprocess_exec(
                *(sys.executable, "-m", "logcluster", "standby", "follow", *addresses),
                stdin=asyncio.subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                preexec_fn=partial(die_with_parent, os.getpid()),
            )

    def _running_follower(self) -> asyncio.subprocess.Process:
        assert self._follower is not None
        if self._follower.returncode is not None:
            said = log_tail(self._log_path, lines_max=3)
            raise FaultFailed(f"the follower exited with status {self._follower.returncode}: {said}")
        return self._follower

    async def kill_follower(self) -> None:
        """Kill the follower.

        Raises:
            FaultFailed: it had exited by itself.
        """
        follower = self._running_follower()
        follower.kill()
        await follower.wait()

    async def catch_up(self) -> None:
        """Wait until the standby has everything that the source has now.

        Raises:
            FaultFailed: the follower has exited, or does not get there in time.
        """
        try:
            await self._wait_for_cut(after_ms=time.time_ns() // 1_000_000)
        finally:
            self._running_follower()  # its exit is the better explanation

    async def _wait_for_cut(self, *, after_ms: int) -> int:
        """Return the time of the newest complete cut, once it is late enough."""
        deadline_s, state = time.monotonic() + CATCH_UP_TIMEOUT_S, ""
        while time.monotonic() < deadline_s:
            try:
                async with connect(self.target.bootstrap()) as client:
                    status = await read_status(client)
            except LogClusterError as error:  # a broker of the standby may be down
                state = error.message
            else:
                if status.cut_time_ms is not None and status.cut_time_ms >= after_ms:
                    return status.cut_time_ms
                state = f"{status.state}, {status.problem}"
            await asyncio.sleep(0.3)
        raise FaultFailed(f"the standby did not catch up: {state}")

    async def take_over(self) -> Backup:
        """Kill the follower and all source brokers under load, and promote. The source is then started again.

        Returns:
            The span from the cut that `status` last reported to the loss of the source.

        Raises:
            FaultFailed: the standby did not catch up, or could not be promoted.
        """
        source = self._source
        await self.target.wait_ready()
        await self.catch_up()
        await asyncio.gather(self.kill_follower(), *map(source.kill, source.broker_ids))
        lost_ns = time.monotonic_ns()
        cut_time_ms = await self._wait_for_cut(after_ms=0)
        commands = ClientProcesses(self.target, self._files.histories)
        await commands.run_command("standby", "promote", "--force", timeout_s=PROMOTE_TIMEOUT_S, attempt_s=60)
        for broker_id in source.broker_ids:
            await source.start_broker(broker_id, wait=False)
        cut_ns = cut_time_ms * 1_000_000 - (time.time_ns() - time.monotonic_ns())
        return Backup(self._files.directory, cut_ns, lost_ns)

    async def stop(self) -> None:
        """Leave nothing running."""
        if self._follower is not None and self._follower.returncode is None:
            await self.kill_follower()
        await self.target.stop()
