"""Measures the speed and memory of backup and restore. Prints one JSON object.

python bench/backup.py [--megabytes N] [--partitions N] [--brokers N] [--location FOLDER_OR_URL]

A cluster is filled with incompressible records of 1,000 bytes, and backed up twice. The backup is then verified, and
restored into a new cluster. Each step runs the `logcluster backup` command in its own process, so the times include its
start, and the restore includes its verification. `peak_rss_mb` and `cpu_s` are those of that process.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import random
import subprocess
import sys
import tempfile
import time

import logcluster
from logcluster.testing import Cluster

VALUE_SIZE_BYTES = 1_000


async def fill(bootstrap: str, megabytes: int, partitions: int) -> None:
    share = 10 if partitions <= 10 * megabytes else 1_000
    generator = random.Random(1)
    values = [generator.randbytes(VALUE_SIZE_BYTES) for _ in range(1_000 // share)]
    async with logcluster.connect(bootstrap) as client:
        await client.admin.create_topic("bench", partitions=partitions)
        async with client.producer(compression="none") as producer:
            for first in range(0, megabytes, 8):
                sends = (
                    producer.send_many("bench", values, partition=n % partitions)
                    for n in range(first * share, min(first + 8, megabytes) * share)
                )
                await asyncio.gather(*sends)


def run(megabytes: int, *arguments: str) -> dict[str, float]:
    """Run one command. It reports its own peak memory, because a child inherits that of its parent."""
    program = (
        "import atexit, sys\n"
        "atexit.register(lambda: sys.stderr.write(open('/proc/self/status').read()))\n"
        "from logcluster.__main__ import main\n"
        "main()"
    )
    before, began = os.times(), time.perf_counter()
    done = subprocess.run(
        [sys.executable, "-c", program, "backup", *arguments], capture_output=True, text=True, check=False
    )
    seconds, after = time.perf_counter() - began, os.times()
    if done.returncode:
        sys.exit(done.stderr.partition("Name:")[0])
    return {
        "seconds": round(seconds, 2),
        "mb_per_s": round(megabytes / seconds),
        "cpu_s": round(sum(after[2:4]) - sum(before[2:4]), 2),
        "peak_rss_mb": round(int(done.stderr.partition("VmHWM:")[2].split()[0]) * 1024 / 1e6),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=2_000)
    parser.add_argument("--partitions", type=int, default=12)
    parser.add_argument("--brokers", type=int, default=3)
    parser.add_argument("--location", help="an empty folder or S3 prefix (default: a temporary folder)")
    options = parser.parse_args()
    size = options.megabytes
    figures: dict[str, object] = {"megabytes": size, "partitions": options.partitions, "brokers": options.brokers}
    with tempfile.TemporaryDirectory(prefix="logcluster-backup-") as folder:
        location = options.location or folder
        with Cluster.sync(brokers=options.brokers) as source:
            asyncio.run(fill(source.bootstrap, size, options.partitions))
            figures["create"] = run(size, "create", location, "--bootstrap", source.bootstrap)
            figures["create_again"] = run(0, "create", location, "--bootstrap", source.bootstrap)
        figures["verify"] = run(size, "verify", location)
        with Cluster.sync(brokers=options.brokers) as target:
            figures["restore"] = run(size, "restore", location, "--bootstrap", target.bootstrap)
    print(json.dumps(figures, indent=2))


if __name__ == "__main__":
    main()
