"""Measures queues on three real brokers. Prints one JSON object per part.

python -m bench.queue_cluster [batches] [single] [asleep] [killed] [--sessions 100] [--keys 1000] [--seconds 6]

One partition with three replicas; workers with a session each, in two processes; order by key.

batches  accept whatever comes together, records written before
single   accept one by one, each worker the next when the last one is accepted
asleep   records come at a steady pace, and wait for a worker; in turns with and without one key whose worker sleeps;
         `held_up` are records with other keys that never got to an application
killed   the process of half of the workers is killed with -9: until another worker has what they held

`us_per_record` is CPU time: of the broker that leads the partition, of the one that keeps the queue's state, of
the third one, and of all workers.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import time
from asyncio.subprocess import PIPE, Process, create_subprocess_exec
from pathlib import Path
from statistics import median
from sys import executable
from typing import Any, Self

import psutil

from bench.queue_workers import SENT
from logcluster.cli.bench.report import percentile
from logcluster.client.client import Client
from logcluster.model.hashing import partition_of
from logcluster.testing import Cluster

Figures = dict[str, Any]
PROCESSES = 2
FILL = 20_000
KEY_STEP = 7_919
VALUE = bytes(100 - SENT.size)
WARM_S = 1.5
ROUNDS = 5
HELD = 500


def report(part: str, **figures: object) -> None:
    """Print what was measured."""
    print(json.dumps({"part": part, **figures}), flush=True)


class WorkerProcess:
    """One process with workers; see `queue_workers.py`."""

    def __init__(self, *arguments: object) -> None:
        self._arguments = [str(argument) for argument in arguments]
        self.process: Process | None = None

    async def __aenter__(self) -> Self:
        path = Path(__file__).with_name("queue_workers.py")
        self.process = await create_subprocess_exec(
            executable, str(path), *self._arguments, stdin=PIPE, stdout=PIPE, limit=1 << 26
        )
        assert self.process.stdout is not None
        if await self.process.stdout.readline() != b"open\n":
            raise SystemExit("workers did not open their sessions")
        return self

    async def __aexit__(self, *_: object) -> None:
        assert self.process is not None
        if self.process.returncode is None:
            self.process.kill()
        await self.process.wait()

    async def look(self) -> Figures:
        """What its workers did until now."""
        assert self.process is not None and self.process.stdin is not None and self.process.stdout is not None
        self.process.stdin.write(b"\n")
        found: Figures = json.loads(await self.process.stdout.readline())
        return found


class Bench:
    """One cluster, and what is asked of it."""

    def __init__(self, cluster: Cluster, client: Client, options: argparse.Namespace) -> None:
        self._cluster, self._client, self._options = cluster, client, options
        self._made = 0
        self._roles: dict[str, int] = {}

    async def topic(self, part: str) -> str:
        """A new topic whose partition is led by another broker than that which keeps the state of its queues."""
        admin = self._client.admin
        if not self._made:
            await admin.create_topic("first", partitions=1, replication_factor=3)
            async with self._client.queue("first", group="first"):  # makes the topic for the state
                pass
            await admin.alter_topic("__queue_state", {"flush.mode": self._options.flush_mode})
        while True:
            self._made += 1
            name = f"{part}-{self._made}"
            topic = await admin.create_topic(name, partitions=1, replication_factor=3)
            states = (await admin.describe_topic("__queue_state")).partitions
            keeper = states[partition_of(f"{topic.topic_id.hex()}-0", len(states))].leader_id
            leader = topic.partitions[0].leader_id
            if keeper is not None and leader is not None and keeper != leader:
                (other,) = set(self._cluster.broker_ids) - {keeper, leader}
                self._roles = {"leader": leader, "keeper": keeper, "other": other}
                return name

    async def write(self, topic: str, count: int, *, per_s: float = 0, first: int = 0) -> None:
        """Write records, as fast as that goes or at a steady pace."""
        begin = time.perf_counter()
        async with self._client.producer() as producer:
            for number in range(first, first + count):
                key = number * KEY_STEP % self._options.keys
                producer.send_nowait(topic, SENT.pack(time.time(), key) + VALUE, key=b"key-%d" % key)
                if per_s:
                    await asyncio.sleep(begin + (number - first) / per_s - time.perf_counter())
                elif number % FILL == 0:
                    await producer.flush()

    def workers(
        self, topic: str, kind: str, *, sessions: int = 0, prefetch: int = 0, asleep: int = -1
    ) -> WorkerProcess:
        """A process with its part of the workers."""
        count = sessions or self._options.sessions // PROCESSES
        return WorkerProcess(self._cluster.bootstrap, topic, count, kind, prefetch, asleep)

    def _spent_s(self) -> dict[str, float]:
        """CPU time of each broker so far, by what it does."""
        times = {role: psutil.Process(self._cluster.pid(number)).cpu_times() for role, number in self._roles.items()}
        return {role: time.user + time.system for role, time in times.items()}

    async def accept(self, kind: str) -> None:
        """Let workers accept what was written before."""
        topic = await self.topic(kind)
        await self.write(topic, self._options.records)
        async with (
            self.workers(topic, kind, prefetch=self._options.prefetch) as one,
            self.workers(topic, kind, prefetch=self._options.prefetch) as two,
        ):
            await asyncio.sleep(WARM_S)
            spent, before, begin = self._spent_s(), [await one.look(), await two.look()], time.perf_counter()
            await asyncio.sleep(self._options.seconds)
            after, seconds = [await one.look(), await two.look()], time.perf_counter() - begin
            spent = {role: spent_s - spent[role] for role, spent_s in self._spent_s().items()}

        def more(name: str) -> float:
            return float(sum(look[name] for look in after) - sum(look[name] for look in before))

        count = more("count")
        if sum(look["count"] for look in after) >= self._options.records:
            raise SystemExit("the workers finished too early: use more --records")
        spent["workers"] = more("cpu_s")
        report(
            kind,
            accepted_per_s=round(count / seconds),
            us_per_record={role: round(spent_s * 1e6 / count, 1) for role, spent_s in spent.items()},
            records_per_batch=round(count / more("batches"), 1) if kind == "batches" else 1,
        )

    async def asleep(self) -> None:
        """Compare waits with and without a sleeping key."""
        awake, asleep = await self.topic("awake"), await self.topic("asleep")
        found: dict[str, list[list[float]]] = {awake: [], asleep: []}
        async with self.workers(awake, "paced") as one, self.workers(asleep, "paced", asleep=0) as two:
            count = int(self._options.pace * self._options.seconds / 2)
            for number in range(ROUNDS + 1):
                for topic, process in (awake, one), (asleep, two):
                    await self.write(topic, count, per_s=self._options.pace, first=number * count)
                    await asyncio.sleep(0.2)
                    found[topic].append(sorted((await process.look())["ages_ms"]))
        p99s = {topic: median(percentile(ages, 99) for ages in rounds[1:]) for topic, rounds in found.items()}
        p50s = {topic: median(percentile(ages, 50) for ages in rounds[1:]) for topic, rounds in found.items()}
        keys = [number * KEY_STEP % self._options.keys for number in range(count * (ROUNDS + 1))]
        taken = sum(len(ages) for ages in found[asleep])
        report(
            "asleep",
            held_up=len(keys) - keys.count(0) - taken,
            p50_ms=round(p50s[awake], 2),
            p50_asleep_ms=round(p50s[asleep], 2),
            p99_ms=round(p99s[awake], 2),
            p99_asleep_ms=round(p99s[asleep], 2),
            ratio=round(p99s[asleep] / p99s[awake], 2),
        )

    async def killed(self) -> None:
        """How long until others have what killed workers held."""
        waits: list[tuple[float, float]] = []
        for _ in range(ROUNDS):
            topic = await self.topic("killed")
            await self.write(topic, HELD)
            async with self.workers(topic, "hold") as victim:
                while (await victim.look())["count"] < HELD:
                    await asyncio.sleep(0.1)
                async with self.workers(topic, "hold") as heir:
                    assert victim.process is not None
                    killed = time.time()
                    victim.process.kill()
                    again: list[float] = []
                    while len(again) < HELD:
                        await asyncio.sleep(0.1)
                        again += (await heir.look())["again"]
            waits.append((min(again) - killed, max(again) - killed))
        report(
            "killed",
            records=HELD,
            first_s=round(median(first for first, _ in waits), 2),
            last_s=round(median(last for _, last in waits), 2),
            worst_s=round(max(last for _, last in waits), 2),
        )


async def main(options: argparse.Namespace) -> None:
    """Measure the parts, one after the other, with one cluster."""
    async with Cluster(brokers=3) as cluster, cluster.client() as client:
        bench = Bench(cluster, client, options)
        for part in options.parts or ("batches", "single", "asleep", "killed"):
            if part in ("batches", "single"):
                await bench.accept(part)
            else:
                await {"asleep": bench.asleep, "killed": bench.killed}[part]()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="PART", help="batches, single, asleep, killed; default: all")
    parser.add_argument("--sessions", type=int, default=100)
    parser.add_argument("--keys", type=int, default=1_000)
    parser.add_argument("--records", type=int, default=600_000, help="records written before the measurement")
    parser.add_argument("--seconds", type=float, default=6)
    parser.add_argument("--pace", type=float, default=500, help="records per second in the part `asleep`")
    parser.add_argument("--flush-mode", choices=("sync", "async"), default="sync", help="flush mode of the queue state")
    parser.add_argument("--prefetch", type=int, default=0, help="0: use the client's default")
    asyncio.run(main(parser.parse_args()))
