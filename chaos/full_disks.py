"""The fault `fill-disk`: brokers' disks are full, and get room again in one of the ways in which people make it.

files      other programs' files fill them, far into what brokers leave free, and are removed
topic      records fill them; their topic is deleted
retention  records fill them; the retention of their topic is made short
restart    records fill them; their topic is deleted, and the brokers are killed and started at once
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from chaos.interfaces import FaultFailed, Target
from logcluster.model.limits import MIB

if TYPE_CHECKING:
    from chaos.kinds import ActiveFault

ROOT: Final = Path(__file__).parents[1]
LEFT_BYTES: Final = 4 * MIB
"""A quorum's store that cannot be written at all ends its node."""
TOPIC_PREFIX: Final = "filler-"
ROOM_BY: Final = ("files", "topic", "retention", "restart")


async def fill_disk(active: ActiveFault) -> str:
    """Fill the disks of the selected brokers, and arrange to free the space as the `room_by` option specifies."""
    room_by, brokers, target = active.options["room_by"], list(active.brokers), active.target
    if room_by not in ROOM_BY:
        raise FaultFailed(f"room_by must be one of {', '.join(ROOM_BY)}, not {room_by!r}")
    if room_by == "files":
        for broker_id in brokers:
            active.undo.append(partial(target.free_disk, broker_id))
            await target.fill_disk(broker_id, leave_bytes=LEFT_BYTES)
        return "disk filled with other files"
    topic = f"{TOPIC_PREFIX}{active.rng.getrandbits(32):08x}"
    action = {"topic": "delete", "retention": "trim", "restart": "drop"}[room_by]
    active.undo.append(partial(_filler, target, action, topic, brokers))
    if room_by == "restart":
        active.undo += [partial(_kill_and_start, target, broker_id) for broker_id in brokers]
    await _filler(target, "fill", topic, brokers)
    return f"disk filled with records; space freed by: {room_by}"


async def _kill_and_start(target: Target, broker_id: int) -> None:
    await target.kill(broker_id)
    await target.start_broker(broker_id, wait=False)


async def _filler(target: Target, action: str, topic: str, brokers: Sequence[int]) -> None:
    """Run `chaos.filler` where clients live."""
    command = [sys.executable, "-m", "chaos.filler", action, "--bootstrap", target.bootstrap(), "--topic", topic]
    command += ["--brokers", ",".join(map(str, brokers)), "--parent", str(os.getpid())]
    process = await asyncio.create_subprocess_exec(
        *target.client_command(command),
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.DEVNULL,
        stderr=asyncio.subprocess.PIPE,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
    )
    _, said = await process.communicate()
    if process.returncode:
        raise FaultFailed(f"{action} of {topic}: {said.decode(errors='replace').strip()[-500:]}")
