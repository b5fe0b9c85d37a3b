"""Three queue workers process flights while some jobs fail, and one worker and one broker are killed.

python -m examples.flights_queue [--rows 20000]

Each flight is a job that is acknowledged individually, so a failing job does not block the others.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import signal
import subprocess
import sys
from collections import Counter

import logcluster
from examples.flights_data import read_flights
from logcluster.testing import Cluster

TOPIC = "flights"
GROUP = "billing"
PARTITIONS = 2
WORKERS = 3
"""A queue can have more workers than partitions."""


class TowerBusyError(Exception):
    """A service that the job needs is temporarily unavailable."""


async def bill(delivery: logcluster.Delivery) -> None:
    """Process one job. One job in 200 fails on its first attempt."""
    flight = json.loads(delivery.value or b"{}")
    await asyncio.sleep(0.002)  # stands for a call to another service
    if flight["row"] % 200 == 0 and delivery.failure_count == 0:
        raise TowerBusyError(f"{flight['origin']} is not responding")
    print(flight["row"], delivery.failure_count, flush=True)


async def be_worker(bootstrap: str) -> None:
    """Run one worker until it receives SIGTERM."""
    async with logcluster.connect(bootstrap) as client, client.queue(TOPIC, group=GROUP) as queue:
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, queue.stop)
        await queue.process(bill, concurrency=20)


class Workers:
    """The worker processes and the jobs that they have completed."""

    def __init__(self, bootstrap: str) -> None:
        self.done: Counter[int] = Counter()
        self.tried_again = 0
        self.processes: list[asyncio.subprocess.Process] = []
        self._bootstrap = bootstrap

    async def start(self, readers: asyncio.TaskGroup) -> None:
        """Start one worker process."""
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            *("-m", "examples.flights_queue", "--worker", self._bootstrap),
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,  # the client logs every job that fails
        )
        self.processes.append(process)
        readers.create_task(self._read(process))

    async def _read(self, process: asyncio.subprocess.Process) -> None:
        assert process.stdout is not None
        async for line in process.stdout:
            if line.endswith(b"\n"):  # the last line of a killed process may be incomplete
                row, failure_count = map(int, line.split())
                self.done[row] += 1
                self.tried_again += failure_count > 0

    async def until(self, count: int, what: str) -> None:
        """Wait until `count` jobs are done, then print the next step."""
        async with asyncio.timeout(120):
            while len(self.done) < count:
                await asyncio.sleep(0.02)
        print(f"{len(self.done):,} jobs done: {what}")

    async def stop(self) -> None:
        """Stop all workers and wait for them to exit."""
        for process in self.processes:
            if process.returncode is None:
                process.terminate()
        await asyncio.gather(*(process.wait() for process in self.processes))


async def main(rows: int) -> bool:
    """Run the scenario, and return whether every job was done and the queue is empty."""
    async with Cluster(brokers=3) as cluster, cluster.client() as client:
        await client.admin.create_topic(TOPIC, partitions=PARTITIONS, replication_factor=3)
        async with client.producer() as producer:
            count = len(await producer.send_many(TOPIC, [row.value for row in read_flights(rows)]))
        print(f"{count:,} jobs in {PARTITIONS} partitions; {WORKERS} workers in group {GROUP!r}")
        workers = Workers(cluster.bootstrap)
        async with asyncio.TaskGroup() as tasks:
            for _ in range(WORKERS):
                await workers.start(tasks)
            await workers.until(count // 4, "killing one worker")
            os.kill(workers.processes[0].pid, signal.SIGKILL)
            await workers.until(count // 2, "killing the leader of a partition")
            await cluster.kill(await cluster.leader_of(TOPIC, 0))
            await workers.until(count, "finished")
            await workers.stop()
        async with client.queue(TOPIC, group=GROUP) as queue:
            left = len(await queue.read(count, timeout_ms=2_000))
        twice = sum(workers.done.values()) - len(workers.done)
        print(f"lost={count - len(workers.done)} left={left} done_twice={twice} tried_again={workers.tried_again}")
        return len(workers.done) == count and left == 0


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=20_000, help="how many flights to read (default: 20000)")
    parser.add_argument("--worker", metavar="BOOTSTRAP", help="run as a worker (used internally)")
    options = parser.parse_args()
    if options.worker is not None:
        asyncio.run(be_worker(options.worker))
    else:
        sys.exit(0 if asyncio.run(main(options.rows)) else 1)
