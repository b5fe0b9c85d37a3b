"""The floor for `bench/versions.py --work transactions`: the messages and writes of continued transactions.

python bench/floors/transactions.py [--seconds N] [--producers N]

Three asyncio processes each lead one partition and coordinate a third of the producers. A transaction appends three
batches, one decision and three markers, each to three replicas. Batches are built and validated by the product's code.
There is no protobuf, producer state, index, state store, timeout or error handling. Prints one JSON object.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import json
import multiprocessing
import socket
import struct
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from typing import IO, cast

import psutil

from logcluster.record.batch import validate_batch, validate_records
from logcluster.record.builder import build_batch

BROKERS = 3
RECORDS_PER_PARTITION = (4, 3, 3)
FRAME = struct.Struct("<BIHI")
"""Kind, call number, log and payload size. The logs after those of the partitions hold decisions."""
RESPONSE, PRODUCE, END, MARKER, REPLICATE = range(5)
Done = Callable[[], None]


def after(count: int, done: Done) -> Done:
    """Return a function that calls `done` on its `count`th call."""
    calls = itertools.count(1)
    return lambda: done() if next(calls) == count else None


class Link(asyncio.Protocol):
    """A connection that sends the frames of one turn of the event loop together."""

    def __init__(self, broker: Broker | None = None) -> None:
        self.broker = broker
        self.calls: dict[int, Done] = {}
        self.numbers = itertools.count()
        self.received = b""
        self.unsent: list[bytes] = []

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        transport.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def call(self, kind: int, log: int, payload: bytes, done: Done) -> None:
        number = next(self.numbers)
        self.calls[number] = done
        self.send(kind, number, log, payload)

    def send(self, kind: int, number: int, log: int, payload: bytes) -> None:
        if not self.unsent:
            asyncio.get_running_loop().call_soon(self.flush)
        self.unsent += (FRAME.pack(kind, number, log, len(payload)), payload)

    def flush(self) -> None:
        self.transport.write(b"".join(self.unsent))
        self.unsent.clear()

    def data_received(self, data: bytes) -> None:
        data, start = self.received + data, 0
        while start + FRAME.size <= len(data):
            kind, number, log, size_bytes = FRAME.unpack_from(data, start)
            end = start + FRAME.size + size_bytes
            if end > len(data):
                break
            if self.broker is None:
                self.calls.pop(number)()
            else:
                self.broker.handle(
                    kind, log, data[end - size_bytes : end], partial(self.send, RESPONSE, number, 0, b"")
                )
            start = end
        self.received = data[start:]


class Broker:
    """Appends, replicates and sends markers."""

    def __init__(self, broker_id: int, peers: list[Link]) -> None:
        self.broker_id = broker_id
        self.peers = peers
        self.files: dict[int, IO[bytes]] = defaultdict(partial(tempfile.TemporaryFile, buffering=0))

    def handle(self, kind: int, log: int, payload: bytes, done: Done) -> None:
        if kind == PRODUCE:
            validate_records(payload, validate_batch(payload, size_bytes_max=len(payload)))
            self.append(log, payload, done)
        elif kind == END:
            self.append(log, build_batch([(0, bytes(10), bytes(80), ())] * 2), partial(self.decided, done))
        elif kind == MARKER:
            self.append(self.broker_id, build_batch([(0, bytes(4), bytes(26), ())]), done)
        else:
            self.files[log].write(payload)
            done()

    def append(self, log: int, batch: bytes, done: Done) -> None:
        self.files[log].write(batch)
        replicated = after(len(self.peers), done)
        for peer in self.peers:
            peer.call(REPLICATE, log, batch, replicated)

    def decided(self, done: Done) -> None:
        for peer in self.peers:
            peer.call(MARKER, 0, b"", lambda: None)
        self.handle(MARKER, 0, b"", lambda: None)
        done()


async def connect(listeners: list[socket.socket]) -> list[Link]:
    """Connect to each listener."""
    loop = asyncio.get_running_loop()
    return [(await loop.create_connection(Link, *listener.getsockname()))[1] for listener in listeners]


def serve(broker_id: int, listeners: list[socket.socket]) -> None:
    """Run one broker until its process is ended."""

    async def run() -> None:
        own = listeners.pop(broker_id)
        broker = Broker(broker_id, await connect(listeners))
        server = await asyncio.get_running_loop().create_server(partial(Link, broker), sock=own)
        await server.serve_forever()

    asyncio.run(run())


async def produce(listeners: list[socket.socket], producers: int, seconds: float) -> int:
    """Return the number of committed transactions."""
    links, end = await connect(listeners), time.perf_counter() + seconds

    async def work(number: int) -> int:
        count = 0
        while time.perf_counter() < end:
            written, decided = asyncio.Event(), asyncio.Event()
            acknowledged = after(BROKERS, written.set)
            for partition, records in enumerate(RECORDS_PER_PARTITION):
                links[partition].call(
                    PRODUCE, partition, build_batch([(0, None, bytes(100), ())] * records), acknowledged
                )
            await written.wait()
            links[number % BROKERS].call(END, BROKERS + number, b"", decided.set)
            await decided.wait()
            count += 1
        return count

    return sum(await asyncio.gather(*map(work, range(producers))))


def main() -> None:
    """Start the brokers, measure and print."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--seconds", type=float, default=5)
    parser.add_argument("--producers", type=int, default=20)
    options = parser.parse_args()
    listeners = [socket.create_server(("127.0.0.1", 0)) for _ in range(BROKERS)]
    fork = multiprocessing.get_context("fork")
    brokers = [fork.Process(target=serve, args=(broker_id, listeners), daemon=True) for broker_id in range(BROKERS)]
    for broker in brokers:
        broker.start()
    before_s = time.process_time()
    count = asyncio.run(produce(listeners, options.producers, options.seconds))
    brokers_s = sum(sum(psutil.Process(broker.pid).cpu_times()[:2]) for broker in brokers)
    figures = {
        "transactions_per_s": round(count / options.seconds),
        "processor_ms_of_brokers": round(1000 * brokers_s / count, 2),
        "processor_ms_of_client": round(1000 * (time.process_time() - before_s) / count, 2),
    }
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
