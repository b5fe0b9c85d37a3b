"""The floor for `bench/schedules.py`: the processor time that the formats require for each scheduled record.

python bench/floors/schedules.py [--requests N]

One process does the work of the client, the coordinator and one replica in bare loops, without a network, a log,
validation or futures. The rate is computed for three replicas on two fully used cores. Prints one JSON object.
"""

from __future__ import annotations

import argparse
import json
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing, contextmanager

import rocksdict

from logcluster.model.hashing import murmur2
from logcluster.record.batch import decode_records
from logcluster.record.builder import build_batch
from logcluster.record.compression import Compression
from logcluster.storage.kv_store import _options
from logcluster.wire.gen.logcluster.v1 import schedules_pb2 as pb

RECORDS_PER_REQUEST = 1_000
PARTITIONS = 12
REPLICAS = 3
CORES = 2
VALUE = bytes(100)


def encode(first: int) -> bytes:
    """The client hashes the keys and builds a request."""
    request = pb.ScheduleRecordsRequest()
    for number in range(first, first + RECORDS_PER_REQUEST):
        key = b"%d" % number
        murmur2(key)
        item = request.records.add()
        item.id, item.deliver_at_ms = number.to_bytes(16, "big"), number
        record = item.record
        record.key, record.value = key, VALUE
    return request.SerializeToString()


def coordinate(request: bytes, prefix: bytes, store: rocksdict.Rdict) -> bytes:
    """The coordinator looks for duplicates and builds a batch."""
    records = [
        (0, prefix + item.deliver_at_ms.to_bytes(8, "big") + item.id, item.record.SerializeToString(), ())
        for item in pb.ScheduleRecordsRequest.FromString(request).records
    ]
    store.get([record[1] for record in records])
    return build_batch(records, compression=Compression.LZ4)


def apply(batch: bytes, store: rocksdict.Rdict) -> None:
    """A replica writes the batch to its state store."""
    changes = rocksdict.WriteBatch(raw_mode=True)
    for record in decode_records(batch):
        changes.put(record.key or b"", record.value)
    store.write(changes)


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--requests", type=int, default=200)
    requests = parser.parse_args().requests
    spent_us: dict[str, float] = defaultdict(float)

    @contextmanager
    def timed(step: str) -> Iterator[None]:
        before_s = time.thread_time()
        yield
        spent_us[step] += 1e6 * (time.thread_time() - before_s) / (requests * RECORDS_PER_REQUEST)

    others_s = time.process_time() - time.thread_time()
    with tempfile.TemporaryDirectory() as directory, closing(rocksdict.Rdict(directory, _options())) as store:
        for number in range(requests):
            with timed("client"):
                request = encode(number * RECORDS_PER_REQUEST)
            with timed("coordinator"):
                batch = coordinate(request, b"%058d" % (number % PARTITIONS), store)
            with timed("replica"):
                apply(batch, store)
    compaction_s = time.process_time() - time.thread_time() - others_s
    spent_us["replica"] += 1e6 * compaction_s / (requests * RECORDS_PER_REQUEST)
    total_us = spent_us["client"] + spent_us["coordinator"] + REPLICAS * spent_us["replica"]
    figures = {f"processor_us_of_{step}": round(value, 1) for step, value in spent_us.items()}
    print(json.dumps({**figures, "scheduled_per_s_max": round(CORES * 1e6 / total_us)}))


if __name__ == "__main__":
    main()
