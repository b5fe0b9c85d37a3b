"""Three members of a consumer group process flights while one member and then the coordinator are killed.

python -m examples.flights_group [--rows 20000]

The program checks that every row is processed at least once and that committed offsets never decrease. It also prints
the group's events.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import logcluster
from examples.flights_data import read_flights
from logcluster import Client
from logcluster.testing import Cluster

TOPIC = "flights"
GROUP = "delays"
PARTITIONS = 6
MEMBERS = 3


async def be_member(bootstrap: str) -> None:
    """Run one member, which prints the position of each record, until it receives SIGTERM."""
    async with (
        logcluster.connect(bootstrap) as client,
        client.consumer(TOPIC, group=GROUP) as consumer,
    ):
        task = asyncio.current_task()
        assert task is not None
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
        async for record in consumer:
            print(record.partition, record.offset, flush=True)
            await asyncio.sleep(0.0005)


class Members:
    """The member processes and the records that they have processed."""

    def __init__(self, bootstrap: str) -> None:
        self.handled: Counter[tuple[int, int]] = Counter()
        self.by_member: Counter[int] = Counter()
        self.processes: list[asyncio.subprocess.Process] = []
        self._bootstrap = bootstrap

    async def start(self, readers: asyncio.TaskGroup) -> None:
        """Start one member process."""
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "examples.flights_group", "--member", self._bootstrap, stdout=subprocess.PIPE
        )
        self.processes.append(process)
        readers.create_task(self._read(process))

    async def _read(self, process: asyncio.subprocess.Process) -> None:
        assert process.stdout is not None
        async for line in process.stdout:
            if line.endswith(b"\n"):  # the last line of a killed process may be incomplete
                partition, offset = map(int, line.split())
                self.handled[partition, offset] += 1
                self.by_member[process.pid] += 1

    async def stop(self) -> None:
        """Stop all members and wait for them to exit."""
        for process in self.processes:
            if process.returncode is None:
                process.terminate()
        await asyncio.gather(*(process.wait() for process in self.processes))


async def watch_offsets(client: Client, stop: asyncio.Event) -> list[str]:
    """Poll the committed offsets until `stop` is set, and return every decrease."""
    seen: dict[object, int] = {}
    backwards: list[str] = []
    while not stop.is_set():
        for partition, committed in (await client.admin.groups.offsets(GROUP)).items():
            if committed.offset < seen.get(partition, 0):
                backwards.append(f"{partition}: from {seen[partition]} to {committed.offset}")
            seen[partition] = committed.offset
        await asyncio.sleep(0.1)
    return backwards


async def until(count: int, members: Members, what: str) -> None:
    """Wait until `count` rows are processed, then print the next step."""
    async with asyncio.timeout(120):
        while len(members.handled) < count:
            await asyncio.sleep(0.02)
    print(f"{len(members.handled):,} rows processed: {what}")


@asynccontextmanager
async def flights(rows: int) -> AsyncIterator[tuple[Cluster, Client, int]]:
    """Start three brokers and fill the topic. Yields the cluster, a client and the number of rows."""
    async with Cluster(brokers=3) as cluster, cluster.client() as client:
        await client.admin.create_topic(TOPIC, partitions=PARTITIONS, replication_factor=3)
        count = 0
        async with client.producer() as producer:
            for row in read_flights(rows):
                producer.send_nowait(TOPIC, row.value, key=b"%d" % count)
                count += 1
                if count % 1_000 == 0:
                    await producer.flush()
        yield cluster, client, count


async def main(rows: int) -> bool:
    """Run the scenario, and return whether every row was processed and committed, and no offset decreased."""
    async with flights(rows) as (cluster, client, count):
        print(f"{count:,} flights in {PARTITIONS} partitions on 3 brokers; {MEMBERS} processes in group {GROUP!r}")
        members = Members(cluster.bootstrap)
        stop = asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            for _ in range(MEMBERS):
                await members.start(tasks)
            await until(count // 4, members, "killing one member")
            watching = tasks.create_task(watch_offsets(client, stop))
            os.kill(members.processes[0].pid, signal.SIGKILL)
            await until(count // 2, members, "killing the group's coordinator")
            coordinator = (await client.admin.groups.describe(GROUP))[0].coordinator_id
            await cluster.kill(coordinator)
            await until(count, members, "finished")
            await asyncio.sleep(2)  # wait for the last commits
            lags = await client.admin.groups.lag(GROUP)
            (facts,) = await client.admin.groups.describe(GROUP)
            events = await client.admin.groups.events(GROUP)
            stop.set()
            await members.stop()
        backwards = await watching
        lost = count - len(members.handled)
        print(f"group {GROUP}: {facts.state}, {len(facts.members)} members, coordinator {facts.coordinator_id}")
        for event in events:
            print(f"  {event.sequence:3} {event.kind:11} {event.reason}")
        again = sum(members.handled.values()) - len(members.handled)
        behind = sum(lag.records or 0 for lag in lags)
        print(f"lost={lost} handled_again={again} offsets_that_went_back={len(backwards)} not_committed={behind}")
        return lost == 0 and not backwards and behind == 0


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=20_000, help="how many flights to read (default: 20000)")
    parser.add_argument("--member", metavar="BOOTSTRAP", help="run as a member (used internally)")
    options = parser.parse_args()
    if options.member is not None:
        try:
            asyncio.run(be_member(options.member))
        except asyncio.CancelledError:
            sys.exit(0)
    else:
        sys.exit(0 if asyncio.run(main(options.rows)) else 1)
