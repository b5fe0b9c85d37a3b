"""Records what clients of Apache Kafka and a broker say to each other: `python tests/golden/kafka/record.py`.

One pair of request and answer is kept for each API and version, the shortest, without sizes. Clients that this machine
does not have are left out, and said so: what they alone send is then missing from the file.
"""

from __future__ import annotations

import asyncio
import json
import random
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

ROOT = Path(__file__).parents[3]
sys.path.insert(0, str(ROOT))

from chaos.foreign.clients import KINDS, Unavailable  # noqa: E402 - found by the path above
from chaos.foreign.conversation import ForeignClient, ForeignError  # noqa: E402
from logcluster.component_list import COMPONENTS  # noqa: E402
from logcluster.config import load  # noqa: E402
from logcluster.node.node import Node  # noqa: E402
from logcluster.protocols.kafka.connection import KafkaConnection  # noqa: E402
from logcluster.testing.devcluster.layout import free_ports  # noqa: E402

FRAMES = Path(__file__).with_name("frames.jsonl")
RECORDS = [[number % 2, None, f"k{number}", f"v{number}", [], 1_700_000_000_000 + number] for number in range(4)]
POLLS_MAX = 60


class Pair(NamedTuple):
    """What was asked, and what was answered."""

    key: int
    api: str
    version: int
    client: str
    request: bytes
    answer: bytes

    @property
    def size_bytes(self) -> int:
        return len(self.request) + len(self.answer)


@contextmanager
def recorded() -> Iterator[dict[tuple[int, int], Pair]]:
    """Every listener of this process tells what it hears and says."""
    pairs: dict[tuple[int, int], Pair] = {}
    asked: dict[int, Any] = {}
    start, put = KafkaConnection._start, KafkaConnection._put

    def note_request(connection: Any, request: Any, served: Any) -> None:
        asked[request.correlation_id, id(connection)] = request  # type: ignore[index]
        start(connection, request, served)

    def note_answer(connection: Any, exchange: Any, answer: Sequence[bytes] | None) -> None:
        request = asked.pop((exchange.correlation_id, id(connection)))  # type: ignore[call-overload]
        if answer is not None and request.version >= 0:
            said = b"".join(answer)
            key, name = request.api.key, request.api.name
            pair = Pair(key, name, request.version, connection.caller.client_id, bytes(request.frame), said)
            known = pairs.get((key, request.version))
            if known is None or pair.size_bytes < known.size_bytes:
                pairs[key, request.version] = pair
        put(connection, exchange, answer)

    KafkaConnection._start, KafkaConnection._put = note_request, note_answer  # type: ignore[method-assign]
    try:
        yield pairs
    finally:
        KafkaConnection._start, KafkaConnection._put = start, put  # type: ignore[method-assign]


def work(kind: str, bootstrap: str) -> None:
    """Have a client do all it can."""
    topic, group = f"topic-{kind}", f"group-{kind}"
    with ForeignClient(kind, bootstrap) as client:

        def ask(do: str, **request: Any) -> Any:
            try:
                return client.ask(do, **request)
            except ForeignError as error:
                print(f"  {do}: {error}"[:200])
                return None

        ask("create", topic=topic, partitions=2)
        while ask("partitions", topic=topic) != 2:
            pass  # not every broker knows yet
        ask("send", topic=topic, records=RECORDS)
        for isolation in ("read_uncommitted", "read_committed"):
            ask("read", topic=topic, partitions=[0, 1], count=4, isolation=isolation)
        for protocol in KINDS[kind].protocols:
            ask("join", group=f"{group}-{protocol}", topic=topic, protocol=protocol, id=f"id-{kind}")
            told: list[Any] = []
            for _ in range(POLLS_MAX):
                told += (ask("poll") or {"records": []})["records"]
                if len(told) == len(RECORDS):
                    break
            offsets = [(0, 2), (1, 2)]
            ask("commit", offsets=offsets)
            for is_committed in (True, False):
                ask("transact", topic=topic, records=RECORDS[:1], offsets=offsets, commit=is_committed)
            ask("leave")
            ask("committed", group=f"{group}-{protocol}", topic=topic, partitions=[0, 1])
            ask("groups")
            ask("forget", group=f"{group}-{protocol}")
        ask("configure", topic=topic, name="retention.ms", value="123456")
        ask("configured", topic=topic, name="retention.ms")
        ask("ends", topic=topic, partitions=[0, 1])
        ask("truncate", topic=topic, partition=0, offset=1)
        ask("grow", topic=topic, partitions=3)
        ask("delete", topic=topic)


async def start(stack: AsyncExitStack, directory: str) -> str:
    """Three brokers in this process; returns where Kafka's clients find the first."""
    all_ports = free_ports(3, random.Random())
    voters = [f"{number}@127.0.0.1:{ports.lane}" for number, ports in enumerate(all_ports)]
    nodes = []
    for number, ports in enumerate(all_ports):
        settings = {
            "cluster.id": "golden",
            "node.id": number,
            "data.dir": f"{directory}/{number}",
            "listeners.grpc_port": ports.grpc,
            "listeners.lane_port": ports.lane,
            "listeners.http_port": ports.http,
            "listeners.kafka_port": ports.kafka,
            "quorum.voters": voters,
        }
        nodes.append(Node(load(None, [f"{key}={value}" for key, value in settings.items()]), COMPONENTS))
    for node in nodes:
        await stack.enter_async_context(node)
    for node in nodes:
        await node.lifecycle.wait_active(timeout_ms=30_000)
    return f"127.0.0.1:{all_ports[0].kafka}"


async def main() -> None:
    """Start brokers, let each client work, and write the file."""
    with tempfile.TemporaryDirectory() as directory, recorded() as pairs:
        async with AsyncExitStack() as stack:
            bootstrap = await start(stack, directory)
            for kind in KINDS:
                print(kind)
                try:
                    await asyncio.to_thread(work, kind, bootstrap)
                except Unavailable as error:
                    print(f"  LEFT OUT: {error}")
        lines = [
            json.dumps({**pair._asdict(), "request": pair.request.hex(), "answer": pair.answer.hex()})
            for _, pair in sorted(pairs.items())
        ]
    FRAMES.write_text("\n".join(lines) + "\n", encoding="utf-8")
    print(f"{len(lines)} pairs")


if __name__ == "__main__":
    asyncio.run(main())
