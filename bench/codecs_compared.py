"""Compares the codecs of record batches by CPU time and size.

python -m bench.codecs_compared [--cluster]

Faster implementations of gzip are included if they are installed: `pip install isal zlib-ng`.
"""

from __future__ import annotations

import argparse
import asyncio
import importlib
import json
import random
import statistics
import time
import zlib
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any

import psutil

from logcluster.record.builder import build_batch
from logcluster.record.compression import Compression, compress, decompress
from logcluster.testing import Cluster

Step = Callable[[bytes], bytes]
GZIP_WINDOW_BITS = 31


def samples() -> dict[str, list[bytes]]:
    rng = random.Random(1)

    def order(number: int) -> bytes:
        state, customer = rng.choice(["paid", "open", "shipped"]), f"{rng.getrandbits(48):012x}"
        fields = {"order": number, "customer": customer, "state": state, "cents": rng.randrange(10**5), "unit": "EUR"}
        return json.dumps(fields).encode()

    return {
        "JSON, 100 B": [order(number) for number in range(5_000)],
        "half random, 1 KiB": [rng.randbytes(512) + b"abcdefgh" * 64 for _ in range(1_000)],
        "random, 1 KiB": [rng.randbytes(1024) for _ in range(1_000)],
    }


def codecs() -> Iterator[tuple[str, Step, Step]]:
    for codec in Compression:
        yield codec.config_name, partial(compress, codec), partial(decompress, codec, size_bytes_max=1 << 24)
    libraries: list[tuple[Any, int]] = [(zlib, 1)]
    for module, level in (("zlib_ng.zlib_ng", 1), ("zlib_ng.zlib_ng", 2), ("isal.isal_zlib", 1)):
        with suppress(ImportError):
            libraries.append((importlib.import_module(module), level))
    for library, level in libraries:
        yield (
            f"gzip ({library.__name__.partition('.')[0]} {level})",
            partial(library.compress, level=level, wbits=GZIP_WINDOW_BITS),
            partial(library.decompress, wbits=GZIP_WINDOW_BITS),
        )


def cpu_ns(step: Step, data: bytes, repeats: int) -> float:
    """Return the CPU time of one call in the fastest of five rounds."""
    rounds = []
    for _ in range(5):
        start = time.process_time_ns()
        for _ in range(repeats):
            step(data)
        rounds.append((time.process_time_ns() - start) / repeats)
    return min(rounds)


async def compare_in_cluster() -> None:
    """Print the CPU time of a producer and of three brokers, as the median of three rounds of about 30 MB."""
    print("| Records | Codec | Producer, ms per MB | Brokers, ms per MB |\n|---|---|---|---|")
    async with Cluster(settings={"broker": {"session_timeout_ms": 9_000}}) as cluster, cluster.client() as client:
        await client.admin.create_topic("bench", partitions=3)
        brokers = psutil.Process().children(recursive=True)

        def cpu_s() -> tuple[float, float]:
            return time.process_time(), sum(sum(broker.cpu_times()[:2]) for broker in brokers)

        for name, sample in samples().items():
            values = sample * (30_000_000 // sum(map(len, sample)))
            rounds: dict[str, list[list[float]]] = {"none": [], "gzip": [], "zstd": []}
            for codec in [*rounds] * 3:
                before = cpu_s()
                async with client.producer(compression=codec) as producer:
                    await producer.send_many("bench", values)
                rounds[codec].append([end - start for start, end in zip(before, cpu_s(), strict=True)])
            for codec, times in rounds.items():
                own, others = (statistics.median(one) * 1e9 / sum(map(len, values)) for one in zip(*times, strict=True))
                print(f"| {name} | {codec} | {own:.1f} | {others:.1f} |")


def compare_alone() -> None:
    print("| Batch | Codec | Size | Compress, ms per MB | Decompress, ms per MB |\n|---|---|---|---|---|")
    for name, values in samples().items():
        plain = build_batch([(0, None, value, []) for value in values])
        for codec, pack, unpack in codecs():
            packed, repeats = pack(plain), 2_000_000 // len(plain)
            assert unpack(packed) == plain
            packing, unpacking = cpu_ns(pack, plain, repeats) / len(plain), cpu_ns(unpack, packed, repeats) / len(plain)
            print(f"| {name} | {codec} | {len(packed) / len(plain):.0%} | {packing:.1f} | {unpacking:.1f} |")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--cluster", action="store_true", help="measure a producer and three brokers")
    if parser.parse_args().cluster:
        asyncio.run(compare_in_cluster())
    else:
        compare_alone()
