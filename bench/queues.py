"""Measures a leader's cost of delivering queue records, without network or disk. Prints one JSON object.

python bench/queues.py [--records N] [--sessions N] [--batch N] [--keys N] [--batch-records N] [--profile]

Workers take turns: each accepts what it has, and acquires up to `--batch` records. Stored batches are cut into
records before, and what a worker gets is put together again. The state is written for every 250 accepted records,
as with 46,000 a second and writes of five milliseconds.

With an order by key at most one record of each key is in flight. `ordered` gives each worker a whole batch as long as
there is one, and the others wait; `ordered_shared` gives each its share, so that all have work, in small portions.

`us_per_record` is CPU time of all that, and of this program's own work. `parts` says where it goes, by the
clock on the wall: other programs make them longer.
"""

from __future__ import annotations

import argparse
import cProfile
import json
import pstats
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Callable
from typing import TypeVar

from logcluster.core.queues.deliveries import Settlement
from logcluster.core.queues.queue_partition import QueuePartitionState
from logcluster.model.queues import QueuePolicy, StoredQueue
from logcluster.record.builder import build_batch
from logcluster.record.header import read_header, stamp
from logcluster.record.queue_records import CutBatch, cut_batch, join_records

T = TypeVar("T")
WRITE_RECORDS = 250
VALUE = bytes(100)


class Run:
    """One queue, from the first record to the last."""

    def __init__(
        self, options: argparse.Namespace, keys: int, *, is_shared: bool = False, is_timed: bool = False
    ) -> None:
        self._is_shared = is_shared
        self._is_timed = is_timed
        self.parts: dict[str, float] = defaultdict(float)
        self._size = options.batch_records
        self._batches = [
            stamp(
                build_batch(
                    [
                        (
                            1_000_000 + first + index,
                            b"key-%d" % ((first + index) * 7_919 % keys) if keys else None,
                            VALUE,
                            (),
                        )
                        for index in range(self._size)
                    ]
                ),
                base_offset=first,
                leader_epoch=0,
            )
            for first in range(0, options.records, self._size)
        ]
        self._cut: dict[int, CutBatch] = {}
        self._sessions = [f"session-{number}" for number in range(options.sessions)]
        self._count_max = options.batch
        self._queue = QueuePartitionState(
            StoredQueue(),
            policy=QueuePolicy(),
            order="key" if keys else "none",
            start_offset=0,
            end_offset=len(self._batches) * self._size,
            random=lambda: 0.5,
            now_ms=0,
        )

    def _timed(self, part: str, work: Callable[..., T], *arguments: object, **more: object) -> T:
        if not self._is_timed:
            return work(*arguments, **more)
        begin = time.perf_counter()
        result = work(*arguments, **more)
        self.parts[part] += time.perf_counter() - begin
        return result

    def _read(self) -> None:
        queue = self._queue
        while queue.room() and queue.read_offset < queue.end_offset:
            data = self._batches[queue.read_offset // self._size]
            cut = self._timed("cut", cut_batch, data, read_header(data))
            self._cut[cut.header.base_offset] = cut
            self._timed("add", queue.add, cut.offsets, cut.key_hashes, next_offset=cut.header.next_offset)

    def _join(self, offsets: list[int]) -> int:
        by_batch: dict[int, list[int]] = defaultdict(list)
        for offset in offsets:
            by_batch[offset - offset % self._size].append(offset)
        return sum(len(join_records(self._cut[base], chosen)) for base, chosen in by_batch.items())

    def _write(self) -> None:
        if self._queue.written_change < self._queue.pending_change:
            self._queue.on_written()
        self._queue.take_change()

    def __call__(self) -> tuple[float, float]:
        """Microseconds a record, and how many a worker got at once."""
        queue, begin = self._queue, time.process_time()
        for session_id in self._sessions:
            queue.open_session(session_id)
        queue.take_change()
        held: dict[str, list[int]] = {}
        total = len(self._batches) * self._size
        turn = deliveries = done = written = 0
        while done < total:
            session_id = self._sessions[turn % len(self._sessions)]
            turn += 1
            offsets = held.pop(session_id, None)
            if offsets:
                self._timed("settle", queue.settle, session_id, Settlement(offsets, 1, "accept"), turn, turn)
                done += len(offsets)
            if done >= written + WRITE_RECORDS or not held:
                self._timed("write", self._write)
                written = done
            self._read()
            count = queue.ready_count
            if self._is_shared:
                count = -(-count // (len(self._sessions) - len(held)))
            if not count:
                continue
            count = min(count, self._count_max)
            acquired = self._timed("acquire", queue.acquire, session_id, count, turn, turn)
            if acquired.offsets:
                held[session_id] = acquired.offsets
                deliveries += 1
                self._timed("join", self._join, acquired.offsets)
        return (time.process_time() - begin) * 1e6 / total, total / deliveries


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--records", type=int, default=200_000)
    parser.add_argument("--sessions", type=int, default=100)
    parser.add_argument("--batch", type=int, default=100, help="records per worker request")
    parser.add_argument("--keys", type=int, default=1_000, help="number of keys; 0: unordered")
    parser.add_argument("--batch-records", type=int, default=500, help="records per stored batch")
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--profile", action="store_true", help="print a profile on stderr")
    options = parser.parse_args()
    if options.profile:
        profile = cProfile.Profile()
        profile.runcall(Run(options, options.keys))
        pstats.Stats(profile, stream=sys.stderr).sort_stats("tottime").print_stats(25)
    figures = {}
    for name, keys, is_shared in (
        ("ordered", options.keys, False),
        ("ordered_shared", options.keys, True),
        ("unordered", 0, False),
    ):
        costs = [Run(options, keys, is_shared=is_shared)() for _ in range(options.runs)]
        median = statistics.median(cost for cost, _ in costs)
        timed = Run(options, keys, is_shared=is_shared, is_timed=True)
        timed()
        figures[name] = {
            "us_per_record": round(median, 2),
            "records_per_s": round(1e6 / median),
            "records_per_delivery": round(costs[0][1], 1),
            "parts": {part: round(seconds * 1e6 / options.records, 2) for part, seconds in timed.parts.items()},
        }
    print(json.dumps(figures, indent=2))


if __name__ == "__main__":
    main()
