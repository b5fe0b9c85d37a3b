"""A worker that bills flights. Some fail for a while; those that never arrived do until somebody repairs that.

It prints each row that it has billed.

python tests/e2e/job_worker.py BOOTSTRAP TOPIC GROUP broken|repaired
"""

from __future__ import annotations

import asyncio
import json
import signal
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import logcluster

FAILS_FOR_A_WHILE = 37
"""Every 37th flight fails once. The killed worker can add a second failure, which must stay below the limit."""


class TowerBusyError(Exception):
    """It passes."""


async def main(bootstrap: str, topic: str, group: str, state: str) -> None:
    async def bill(delivery: logcluster.Delivery) -> None:
        flight = json.loads(delivery.value or b"{}")
        await asyncio.sleep(0.002)
        if flight["arr_time"] is None and state == "broken":
            raise ValueError(f"flight {flight['row']} has never arrived")
        if flight["row"] % FAILS_FOR_A_WHILE == 0 and delivery.failure_count == 0:
            raise TowerBusyError("the tower does not answer")
        print(flight["row"], flush=True)

    async with logcluster.connect(bootstrap) as client, client.queue(topic, group=group, ordered="key") as queue:
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, queue.stop)
        await queue.process(bill, concurrency=20)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
