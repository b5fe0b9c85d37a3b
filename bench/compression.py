"""Compares the codecs of record batches by CPU time and size.

python -m bench.compression

Faster implementations of gzip are included if they are installed: `pip install isal zlib-ng`.
"""

from __future__ import annotations

import importlib
import json
import random
import time
import zlib
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any

from logcluster.record.builder import build_batch
from logcluster.record.compression import Compression, compress, decompress

Step = Callable[[bytes], bytes]
GZIP_WINDOW_BITS = 31


def payloads() -> Iterator[tuple[str, bytes]]:
    rng = random.Random(1)

    def order(number: int) -> bytes:
        state, customer = rng.choice(["paid", "open", "shipped"]), f"{rng.getrandbits(48):012x}"
        fields = {"order": number, "customer": customer, "state": state, "cents": rng.randrange(10**5), "unit": "EUR"}
        return json.dumps(fields).encode()

    for name, values in (
        ("40 JSON records", [order(number) for number in range(40)]),
        ("2,500 JSON records", [order(number) for number in range(2_500)]),
        ("250 random KiB", [rng.randbytes(1024) for _ in range(250)]),
    ):
        yield name, bytes(build_batch([(0, None, value, []) for value in values]))


def codecs() -> Iterator[tuple[str, Step, Step]]:
    for codec in Compression:
        yield codec.config_name, partial(compress, codec), partial(decompress, codec, size_bytes_max=1 << 24)
    libraries: list[tuple[Any, int]] = [(zlib, 1), (zlib, 6)]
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


def main() -> None:
    print("| Batch | Codec | Size | Compress, ms per MB | Decompress, ms per MB |\n|---|---|---|---|---|")
    for name, plain in payloads():
        for codec, pack, unpack in codecs():
            packed, repeats = pack(plain), 2_000_000 // len(plain)
            assert unpack(packed) == plain
            packing, unpacking = cpu_ns(pack, plain, repeats) / len(plain), cpu_ns(unpack, packed, repeats) / len(plain)
            print(f"| {name} | {codec} | {len(packed) / len(plain):.0%} | {packing:.1f} | {unpacking:.1f} |")


if __name__ == "__main__":
    main()
