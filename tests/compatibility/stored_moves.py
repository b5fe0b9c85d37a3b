"""The data directories of two brokers, one of which is being decommissioned while a throttle holds up its move.

Run as a program, it writes them with the installed version of the package, for `scripts/record-release`.
`tests/e2e/test_released_versions.py` opens them with the current version, and lets the move finish.
"""

from __future__ import annotations

import asyncio
import json
import sys
from pathlib import Path
from typing import Any

from compatibility import endings

from logcluster.testing import Cluster

CLUSTER_ID = "stored-moves"
VALUES = [b"%04d" % number * 25_000 for number in range(40)]
THROTTLE_BYTES_PER_SECOND = 1_024
"""The move would take more than an hour."""


async def write(directory: Path, ending: str) -> dict[str, Any]:
    """Start the decommission in a new cluster below `directory`, end the brokers, and return what was running."""
    settings = endings.settings_for(ending, {"node": {"machine": "machine-0"}})
    cluster = Cluster(brokers=1, directory=directory, settings=settings)
    cluster.cluster_id = CLUSTER_ID
    async with cluster, cluster.client() as client, asyncio.timeout(60):
        await cluster.add()
        await client.admin.create_topic("moving", assignments=[[1]], config={"retention.ms": "-1"})
        async with client.producer(compression="none") as producer:
            for value in VALUES:
                await producer.send("moving", value)
        await client.admin.decommission_broker(1, throttle_bytes_per_second=THROTTLE_BYTES_PER_SECOND)
        while not await client.admin.list_moves():
            await asyncio.sleep(0.1)
        await endings.prepare(ending, cluster.bootstrap)
        contents = await read(client)
        for broker_id in (1, 0):
            await (cluster.kill(broker_id) if endings.is_kill(ending) else cluster.stop(broker_id))
    return contents


async def read(client: Any) -> dict[str, Any]:
    """The moves and decommissions that are running."""
    return {
        "moves": [
            [one.topic, [*one.original], [*one.target], one.throttle_bytes_per_second]
            for one in await client.admin.list_moves()
        ],
        "decommissions": [
            [one.broker_id, one.throttle_bytes_per_second]
            for one in (await client.admin.describe_balance()).decommissions
        ],
    }


if __name__ == "__main__":
    print(json.dumps(asyncio.run(write(Path(sys.argv[1]), sys.argv[2]))))
