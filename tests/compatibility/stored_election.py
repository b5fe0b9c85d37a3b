"""The data directories of three brokers after an unclean election, which the former leader has yet to learn of.

Run as a program, it writes them with the installed version of the package, for `scripts/record-release`.
`tests/e2e/test_released_versions.py` opens them with the current version. The former leader must then give up a
committed record, which it does only because the metadata remembers the election.
"""

from __future__ import annotations

import asyncio
import json
import sys
from pathlib import Path
from typing import Any

from compatibility import endings

from logcluster.testing import Cluster

CLUSTER_ID = "stored-election"
FORMER_LEADER, LEADER = 1, 2


async def write(directory: Path, ending: str) -> list[str]:
    """Hold the election in a new cluster below `directory`, end the brokers, and return the leader's records."""
    settings = endings.settings_for(ending, {"node": {"machine": "machine-0"}})
    cluster = Cluster(brokers=1, directory=directory, settings=settings)
    cluster.cluster_id = CLUSTER_ID
    async with cluster, cluster.client() as client, asyncio.timeout(120):
        await cluster.add()
        await cluster.add()
        config = {"retention.ms": "-1", "min.insync.replicas": "1"}
        await client.admin.create_topic("elected", assignments=[[FORMER_LEADER, LEADER]], config=config)
        await send(client, b"on both")
        await cluster.stop(LEADER)
        await send(client, b"given up")
        await cluster.stop(FORMER_LEADER)
        await cluster.start(LEADER)
        await client.admin.elect_leaders([("elected", 0)], unclean=True)
        await send(client, b"after the election")
        contents = await read(client)
        assert contents == ["on both", "after the election"]
        await endings.prepare(ending, cluster.node(0).grpc_endpoint)
        for broker_id in (LEADER, 0):
            await (cluster.kill(broker_id) if endings.is_kill(ending) else cluster.stop(broker_id))
    return contents


async def send(client: Any, value: bytes) -> None:
    async with client.producer() as producer:
        await producer.send("elected", value)


async def read(client: Any) -> list[str]:
    async with client.consumer("elected", start="earliest", until="end") as consumer:
        return [record.value.decode() async for record in consumer]


if __name__ == "__main__":
    print(json.dumps(asyncio.run(write(Path(sys.argv[1]), sys.argv[2]))))
