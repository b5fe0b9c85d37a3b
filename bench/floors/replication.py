"""The least that replication costs in Python: a minimal prototype, measured in turn with logcluster.

    python -m bench.floors.replication [--spread]

The prototype has one leader and two followers on asyncio. Each receives batches of a fixed size, computes a checksum
and writes them to six preallocated files. It has no framing, validation, index or failure handling, and it syncs on the
event loop. With `journal`, it also writes every batch to a seventh file, and syncs only that one.

With --spread, only the prototype runs: 200 callers write 1 KiB each to a random one of 100 or 1,000 logs. In the
`deferred` modes, batches go to the journal and reach their logs in writes of 64 KiB, or at a checkpoint every five
seconds. The callers send together and cost almost no CPU time, so compare the servers' CPU time rather than the rate.
"""

from __future__ import annotations

import argparse
import asyncio
import multiprocessing
import os
import random
import resource
import socket
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from functools import partial
from itertools import cycle, product
from typing import Any

import logcluster
from bench.ratios import processor_s, rounded, table
from logcluster.record.checksum import crc32c
from logcluster.testing import Cluster

LOGS = 6
KIB = 1024
WORKS = {"one 1 KiB batch at a time": (1, 1), "100 batches of 1 KiB": (1, 100), "1 KiB records in bulk": (500, 40)}
"""Records per batch, and batches in flight."""
CALLERS = 200
SPREAD_LOGS = (100, 1000)
SPREAD_MODES = ("async", "sync", "deferred async", "deferred sync")
DEFERRED_BYTES = 64 * KIB
CHECKPOINT_S = 5
PREALLOCATED_BYTES = 768 * KIB * KIB
"""For the journal, and for all logs together."""
Figures = tuple[float, float, float]


class Replica(asyncio.BufferedProtocol):
    """Stores what it receives, and acknowledges each batch with a byte once its followers have."""

    def __init__(self, files: list[int], size: int, mode: str) -> None:
        self.followers: list[Follower] = []
        self._journal, *self._logs = files
        self._size, self._mode = size, mode
        self._targets = cycle(self._logs if len(self._logs) == LOGS else random.Random(0).choices(self._logs, k=50_000))
        self._buffer = memoryview(bytearray(4096 * KIB))
        self._filled = self._stored = self._acknowledged = 0

    def connection_made(self, transport: Any) -> None:
        self._transport = transport

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer[self._filled :]

    def buffer_updated(self, nbytes: int) -> None:
        count, self._filled = divmod(self._filled + nbytes, self._size)
        if count:
            data = self._buffer[: count * self._size]
            copy = bytes(data) if self.followers else b""  # a transport may keep what it cannot send at once
            for follower in self.followers:
                follower.transport.write(copy)
            self._store(data)
            self._buffer[: self._filled] = self._buffer[len(data) : len(data) + self._filled]
            self.acknowledge()

    def _store(self, data: memoryview) -> None:
        batches = defaultdict(list)
        for start in range(0, len(data), self._size):
            batch = data[start : start + self._size]
            crc32c(batch)
            batches[next(self._targets)].append(batch)
            self._stored += 1
        self._write(batches, data)

    def _write(self, batches: dict[int, list[memoryview]], data: memoryview) -> None:
        for file, parts in batches.items():
            os.writev(file, parts)
            if self._mode == "sync":
                os.fdatasync(file)
        if self._mode == "journal":
            os.write(self._journal, data)
            os.fdatasync(self._journal)

    def acknowledge(self) -> None:
        committed = min([self._stored, *(follower.stored for follower in self.followers)])
        self._transport.write(bytes(committed - self._acknowledged))
        self._acknowledged = committed


class DeferringReplica(Replica):
    """Writes to the journal at once, and to the logs later."""

    def __init__(self, files: list[int], size: int, mode: str) -> None:
        super().__init__(files, size, mode)
        self._pending = {file: bytearray() for file in self._logs}
        self._checkpoint_at = time.monotonic() + CHECKPOINT_S

    def _write(self, batches: dict[int, list[memoryview]], data: memoryview) -> None:
        os.write(self._journal, data)
        self._sync(self._journal)
        for file, parts in batches.items():
            pending = self._pending[file]
            for part in parts:
                pending += part
            if len(pending) >= DEFERRED_BYTES:
                self._flush(file)
        if time.monotonic() >= self._checkpoint_at:
            self._checkpoint_at += CHECKPOINT_S
            for file in self._logs:
                self._flush(file)
                self._sync(file)
            os.lseek(self._journal, 0, os.SEEK_SET)

    def _flush(self, file: int) -> None:
        os.write(file, self._pending[file])
        self._pending[file].clear()

    def _sync(self, file: int) -> None:
        if self._mode == "deferred sync":
            os.fdatasync(file)


class Follower(asyncio.Protocol):
    """The leader's connection to a follower."""

    def __init__(self, leader: Replica) -> None:
        self.stored = 0
        self._leader = leader

    def connection_made(self, transport: Any) -> None:
        self.transport = transport
        self._leader.followers.append(self)

    def data_received(self, data: bytes) -> None:
        self.stored += len(data)
        self._leader.acknowledge()


def serve(upstream: socket.socket, downstream: list[socket.socket], size: int, mode: str, logs: int) -> None:
    """Run a replica until its process is killed."""
    resource.setrlimit(resource.RLIMIT_NOFILE, resource.getrlimit(resource.RLIMIT_NOFILE)[1:] * 2)
    files = [os.open(tempfile.gettempdir(), os.O_TMPFILE | os.O_WRONLY) for _ in range(1 + logs)]
    for file in files:
        os.posix_fallocate(file, 0, PREALLOCATED_BYTES // (1 if file == files[0] else logs))
    kind = DeferringReplica if mode.startswith("deferred") else Replica
    loop, replica = asyncio.new_event_loop(), kind(files, size, mode)
    for connection in downstream:
        loop.run_until_complete(loop.create_connection(lambda: Follower(replica), sock=connection))
    loop.run_until_complete(loop.create_connection(lambda: replica, sock=upstream))
    loop.run_forever()


def connected_pair(stack: ExitStack) -> list[socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as server:
        pair = [socket.create_connection(server.getsockname()), server.accept()[0]]
    for end in pair:
        stack.enter_context(end).setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return pair


async def measure(step: Callable[[], Awaitable[object]], records: int, pids: list[int], seconds: float) -> Figures:
    """Repeat a step. Returns records per second, the servers' CPU per record in µs, and the median step in ms."""
    await step()
    used_s, durations, end = processor_s(pids), [], time.perf_counter() + seconds
    while (begin := time.perf_counter()) < end:
        await step()
        durations.append(time.perf_counter() - begin)
    total = records * len(durations)
    return total / sum(durations), (processor_s(pids) - used_s) / total * 1e6, statistics.median(durations) * 1e3


async def prototype(records: int, in_flight: int, mode: str, seconds: float, logs: int = LOGS) -> Figures:
    with ExitStack() as stack:
        (client, leader), (to_first, first), (to_second, second) = (connected_pair(stack) for _ in range(3))
        pids = []
        for links in ((leader, [to_first, to_second]), (first, []), (second, [])):
            process = multiprocessing.get_context("forkserver").Process(
                target=serve, args=(*links, records * KIB, mode, logs)
            )
            process.start()
            stack.callback(process.join)
            stack.callback(process.kill)
            pids.append(process.pid)
        loop, data = asyncio.get_running_loop(), os.urandom(records * KIB) * in_flight
        client.setblocking(False)

        async def step() -> None:
            await loop.sock_sendall(client, data)
            left = in_flight
            while left:
                left -= len(await loop.sock_recv(client, left))

        if logs in SPREAD_LOGS:
            await measure(step, in_flight, pids, seconds / 10)  # moves the first checkpoint into the measurement
        return await measure(step, records * in_flight, pids, seconds)


async def run(rounds: int, seconds: float) -> None:
    results: dict[tuple[str, str, str], list[Figures]] = defaultdict(list)
    value = os.urandom(KIB)
    async with Cluster(brokers=3) as cluster, logcluster.connect(cluster.bootstrap) as client:
        pids = [cluster.pid(broker_id) for broker_id in cluster.broker_ids]
        for mode in ("async", "sync"):
            await client.admin.create_topic(mode, partitions=LOGS, config={"flush.mode": mode})
        async with client.producer(compression="none") as producer:
            for work, (records, in_flight) in [*WORKS.items()] * rounds:
                for mode in ("async", "sync", "journal") if in_flight > 1 else ("async", "sync"):
                    results[work, mode, "prototype"].append(await prototype(records, in_flight, mode, seconds))
                    if in_flight == 1:
                        step = partial(producer.send, mode, value)
                    elif records > 1 and mode != "journal":
                        step = partial(producer.send_many, mode, [value] * records * in_flight)
                    else:
                        continue
                    results[work, mode, "logcluster"].append(await measure(step, records * in_flight, pids, seconds))
    show(results)


async def run_spread(rounds: int, seconds: float) -> None:
    results: dict[tuple[str, str, str], list[Figures]] = defaultdict(list)
    for _, logs, mode in product(range(rounds), SPREAD_LOGS, SPREAD_MODES):
        os.sync()
        figures = await prototype(1, CALLERS, mode, seconds, logs)
        results[f"{CALLERS} callers, {logs:,} logs", mode, "prototype"].append(figures)
    show(results)


def show(results: dict[tuple[str, str, str], list[Figures]]) -> None:
    rows = [
        [*key, *(rounded(statistics.median(one)) for one in zip(*runs, strict=True))] for key, runs in results.items()
    ]
    print(table(["Work", "Mode", "System", "Records/s", "Servers' CPU per record, µs", "p50, ms"], rows))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, help="of each measurement; default: 0.7, or 5 with --spread")
    parser.add_argument("--spread", action="store_true", help="many logs and callers")
    options = parser.parse_args()
    multiprocessing.set_forkserver_preload(["bench.ratios", "logcluster.record.checksum", "logcluster.testing"])
    main, default_s = (run_spread, CHECKPOINT_S) if options.spread else (run, 0.7)
    asyncio.run(main(options.rounds, options.seconds or default_s))
