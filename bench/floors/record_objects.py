"""The least that record objects cost in Python, beside the client's decoding of a batch of 100 B records.

    python -m bench.floors.record_objects

The prototypes parse and verify nothing. They only create and free what the API promises for each record: a named tuple,
an offset, a value and a list of headers.
"""

from __future__ import annotations

import gc
import statistics
import time
from collections.abc import Callable
from itertools import repeat
from struct import Struct

from bench.ratios import rounded, table
from logcluster.client.record_columns import RecordColumns
from logcluster.client.records import ConsumerRecord
from logcluster.record.batch import read_header
from logcluster.record.builder import build_batch
from logcluster.record.columns import decode_columns, make_many

COUNT = 4_500
BATCH = build_batch([(1, None, bytes(100), ())] * COUNT)
VALUES = Struct("100s" * COUNT)


def decoded() -> object:
    return RecordColumns("topic", 0, decode_columns(BATCH, 0, read_header(BATCH))).records()


def only_objects() -> object:
    values, headers = VALUES.unpack_from(BATCH), map(list.copy, repeat([]))
    fields = zip(repeat("topic"), repeat(0), range(COUNT), repeat(1), repeat(None), values, headers)
    return make_many(COUNT, lambda: list(map(tuple.__new__, repeat(ConsumerRecord), fields)))


def records_per_s(make: Callable[[], object], *, collects: bool) -> float:
    (gc.enable if collects else gc.disable)()
    begin = time.thread_time()
    for _ in range(20):
        _batch = make(), set()  # any allocation of the application starts the postponed collection
    return 20 * COUNT / (time.thread_time() - begin)


def main() -> None:
    sides = {"client": (decoded, True), "prototype": (only_objects, True), "prototype, gc off": (only_objects, False)}
    rounds = [[records_per_s(make, collects=collects) for make, collects in sides.values()] for _ in range(11)]
    medians = [rounded(statistics.median(rates)) for rates in zip(*rounds, strict=True)]
    print(table(["Decoder", "Records per CPU second"], list(zip(sides, medians, strict=True))))


if __name__ == "__main__":
    main()
