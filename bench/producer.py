"""What one record costs the Python producer: the real client and its lane, and a broker in the same process that
acknowledges at once.

    python bench/producer.py [--way many --way nowait …] [--size 100] [--records 200000] [--rounds 15]

Prints one JSON object: nanoseconds of CPU time for each record, the least of all rounds. The broker's share is
that of a request, not of a record; `requests` says how many there were. Instruction counts repeat within 1 % on a busy
machine; the difference of two runs is that of their records:

    valgrind --tool=cachegrind --cache-sim=no python bench/producer.py --way many --rounds 1 --records 200000

| way | what the program does |
|---|---|
| many | `send_many` with a list of values |
| pairs | `send_many` with pairs of key and value |
| nowait | `send_nowait`, not awaited |
| keyed | the same with a key |
| tasks | 200 tasks that each await one `send` after the other |
| alone | one `send` after the other |
"""

from __future__ import annotations

import argparse
import asyncio
import json
import random
import ssl
import time
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

from logcluster.client.client import Client
from logcluster.client.context import ClientOptions
from logcluster.client.producer import Producer
from logcluster.model.ids import Endpoint
from logcluster.rpc.channels import ChannelPool
from logcluster.rpc.lane import frames
from logcluster.runtime.clock import SystemClock
from logcluster.wire.gen.logcluster.v1 import data_pb2, metadata_pb2

TOPIC = "bench"
PARTITIONS = 6
KEYS = [b"customer-%d" % number for number in range(1_000)]
TASKS = 200
Way = Callable[[Producer, list[bytes], int], Awaitable[None]]


def fields(message: memoryview) -> Iterator[tuple[int, Any]]:
    """The fields of a protobuf message, numbers and bytes; parts are looked at where they are."""
    position = 0

    def varint() -> int:
        nonlocal position
        number = shift = 0
        while True:
            byte = message[position]
            position += 1
            number |= (byte & 0x7F) << shift
            shift += 7
            if byte < 0x80:
                return number

    while position < len(message):
        tag, number = varint(), varint()
        if tag & 7 == 2:
            position += number
            yield tag >> 3, message[position - number : position]
        else:
            yield tag >> 3, number


class Broker(asyncio.Transport):
    """The other end of a lane connection: answers each call in the next turn of the loop."""

    requests = 0

    def __init__(self, protocol: asyncio.BufferedProtocol) -> None:
        super().__init__()
        self._protocol = protocol
        self._loop = asyncio.get_running_loop()
        self._methods: dict[int, str] = {}
        self._space: Any = memoryview(bytearray(b"\x01" * (32 << 20)))
        self._size = 0
        self._answers: list[bytes] = []
        self._is_greeted = False
        self._answers.append(frames.encode_preface(stream_credit_bytes=1 << 20, frame_size_bytes_max=1 << 26))
        self._loop.call_soon(self._answer)

    def write(self, data: Any) -> None:
        # As the kernel does: one copy, into memory that is there.
        size = len(data)
        self._space[self._size : self._size + size] = data
        self._size += size
        position = 0
        if not self._is_greeted:
            if self._size < frames.PREFACE.size:
                return
            self._is_greeted, position = True, frames.PREFACE.size
        while self._size - position >= frames.FRAME_HEADER_SIZE_BYTES:
            length, call_id, kind = frames.FRAME_HEADER.unpack_from(self._space, position)
            end = position + frames.FRAME_HEADER_SIZE_BYTES + length
            if end > self._size:
                break
            if kind == frames.OPEN:
                self._open(call_id, self._space[position + frames.FRAME_HEADER_SIZE_BYTES : end])
            position = end
        if position:
            rest = bytes(self._space[position : self._size])
            self._space[: len(rest)] = rest
            self._size = len(rest)

    def _open(self, call_id: int, payload: memoryview) -> None:
        flags, method_id, _deadline_ms = frames.OPEN_FIELDS.unpack_from(payload)
        position = frames.OPEN_FIELDS.size
        for flag, size in ((frames.HAS_NAME, frames.SIZE_U16), (frames.HAS_METADATA, frames.SIZE_U32)):
            if flags & flag:
                start = position + size.size
                position = start + size.unpack_from(payload, position)[0]
                if flag == frames.HAS_NAME:
                    self._methods[method_id] = bytes(payload[start:position]).decode().rpartition("/")[2]
        answer = getattr(self, f"_{self._methods[method_id]}")(payload[position:])
        message = answer.SerializeToString()
        if not self._answers:
            self._loop.call_soon(self._answer)
        self._answers.append(frames.FRAME_HEADER.pack(len(message), call_id, frames.ANSWER) + message)

    def _answer(self) -> None:
        data, self._answers = b"".join(self._answers), []
        while data:
            buffer: Any = self._protocol.get_buffer(-1)
            part, data = data[: len(buffer)], data[len(buffer) :]
            buffer[: len(part)] = part
            self._protocol.buffer_updated(len(part))

    def _GetMetadata(self, _message: memoryview) -> Any:  # noqa: N802
        response = metadata_pb2.GetMetadataResponse(cluster_id="bench", controller_id=0, metadata_offset=1)
        response.brokers.add(
            broker_id=0, host="bench", grpc_port=7070, lane_port=7071, broker_epoch=1,
            state=metadata_pb2.BROKER_STATE_ACTIVE,
        )  # fmt: skip
        topic = response.topics.add(name=TOPIC, topic_id=bytes(range(16)))
        for partition in range(PARTITIONS):
            topic.partitions.add(partition=partition, leader_id=0, replicas=[0], in_sync_replicas=[0])
        return response

    def _InitProducerId(self, _message: memoryview) -> Any:  # noqa: N802
        return data_pb2.InitProducerIdResponse(producer_id=1, producer_epoch=0)

    def _Produce(self, message: memoryview) -> Any:  # noqa: N802
        Broker.requests += 1
        response = data_pb2.ProduceResponse()
        for number, item in fields(message):
            if number == data_pb2.ProduceRequest.PARTITIONS_FIELD_NUMBER:
                partition = dict(fields(item)).get(data_pb2.PartitionProduce.PARTITION_FIELD_NUMBER, 0)
                response.partitions.add(topic=TOPIC, partition=partition, log_append_time_ms=-1)
        return response

    def is_closing(self) -> bool:
        return False

    def close(self) -> None:
        self._loop.call_soon(self._protocol.connection_lost, None)

    abort = close

    def get_write_buffer_size(self) -> int:
        return 0

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """There is no buffer."""


class Network:
    """Connects to nobody but `Broker`."""

    async def connect(
        self, factory: Callable[[], Any], endpoint: Endpoint, *, ssl_context: ssl.SSLContext | None
    ) -> Any:
        protocol = factory()
        protocol.connection_made(Broker(protocol))
        return protocol

    async def listen(self, *_: Any, **__: Any) -> Any:
        raise AssertionError("a client does not listen")


async def many(producer: Producer, values: list[bytes], count: int) -> None:
    for _ in range(count // len(values)):
        await producer.send_many(TOPIC, values)


async def pairs(producer: Producer, values: list[bytes], count: int) -> None:
    records = [(KEYS[number % len(KEYS)], value) for number, value in enumerate(values)]
    for _ in range(count // len(values)):
        await producer.send_many(TOPIC, records)


async def nowait(producer: Producer, values: list[bytes], count: int) -> None:
    for _ in range(count // len(values)):
        for value in values:
            producer.send_nowait(TOPIC, value)
        await producer.flush()


async def keyed(producer: Producer, values: list[bytes], count: int) -> None:
    for _ in range(count // len(values)):
        for number, value in enumerate(values):
            producer.send_nowait(TOPIC, value, KEYS[number % 1_000])
        await producer.flush()


async def tasks(producer: Producer, values: list[bytes], count: int) -> None:
    async def send(number: int) -> None:
        for _ in range(count // TASKS):
            await producer.send(TOPIC, values[number])

    async with asyncio.TaskGroup() as group:
        for number in range(TASKS):
            group.create_task(send(number))


async def alone(producer: Producer, values: list[bytes], count: int) -> None:
    for number in range(count // 10):
        await producer.send(TOPIC, values[number % len(values)])


WAYS: dict[str, Way] = {way.__name__: way for way in (many, pairs, nowait, keyed, tasks, alone)}


async def measure(
    names: list[str], *, size_bytes: int, mixed: bool, records: int, rounds: int, compression: Any
) -> dict[str, Any]:
    clock = SystemClock()
    generator = random.Random(1)
    sizes = [generator.randrange(size_bytes // 2, size_bytes * 3 // 2) if mixed else size_bytes for _ in range(10_000)]
    values = [generator.randbytes(size) for size in sizes]
    pool: Any = ChannelPool(clock=clock, network=Network())
    figures: dict[str, Any] = {}
    # Long enough for valgrind.
    options = ClientOptions(connect_timeout_ms=60_000)
    sources: dict[Any, Any] = {"lane": pool, "grpc": pool}
    client = Client([Endpoint("bench", 7070)], sources=sources, generator=generator, options=options)
    async with client, client.producer(compression=compression) as producer:
        await producer.send(TOPIC, b"warm-up")
        for name in names:
            least_ns, count = float("inf"), records // 10 if name == "alone" else records
            before = Broker.requests
            for _ in range(rounds):
                began_ns = time.process_time_ns()
                await WAYS[name](producer, values, records)
                least_ns = min(least_ns, time.process_time_ns() - began_ns)
            requests = (Broker.requests - before) / rounds
            figures[name] = {"ns_per_record": round(least_ns / count), "requests": round(requests)}
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description="Measure the CPU time per record of the Python producer.")
    parser.add_argument("--way", action="append", choices=list(WAYS), help="default: all")
    parser.add_argument("--size", type=int, default=100)
    parser.add_argument("--mixed", action="store_true", help="vary sizes from 0.5 to 1.5 times --size")
    parser.add_argument("--compression", default="none")
    parser.add_argument("--records", type=int, default=200_000)
    parser.add_argument("--rounds", type=int, default=15)
    given = parser.parse_args()
    figures = asyncio.run(
        measure(
            given.way or list(WAYS),
            size_bytes=given.size,
            mixed=given.mixed,
            records=given.records,
            rounds=given.rounds,
            compression=given.compression,
        )
    )
    print(json.dumps({"size_bytes": given.size, **figures}))


if __name__ == "__main__":
    main()
