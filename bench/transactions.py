"""Measures commit latency, transactions per second, and throughput relative to a plain producer.

python -m bench.transactions [--flush-mode async] [commit] [many] [batches]

Three real broker processes on this machine, the client in this one. Prints one JSON object per part.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import time
from statistics import median

import psutil

from logcluster.client.client import Client
from logcluster.client.producer import Producer
from logcluster.testing import Cluster

PARTITIONS = 3
RECORDS = 10
VALUE = b"v" * 100
COMMITS = 500
PRODUCERS = 20
SECONDS = 6
BATCH_RECORDS = 1_000
ROUNDS = 7
ROUND_BATCHES = 100


def report(part: str, **figures: object) -> None:
    """Print what was measured."""
    print(json.dumps({"part": part, **figures}), flush=True)


async def create(client: Client, topic: str, flush_mode: str) -> None:
    """The topic, and the coordinators' own, with this `flush.mode`."""
    config = {"flush.mode": flush_mode}
    await client.admin.create_topic(topic, partitions=PARTITIONS, replication_factor=3, config=config)
    async with client.producer(transactional_id="first"):  # makes the topic of the coordinators
        await client.admin.alter_topic("__transaction_state", config)


async def write(producer: Producer, topic: str) -> None:
    """One transaction, from its begin to the answer that it is committed."""
    async with producer.transaction() as txn:
        for number in range(RECORDS):
            txn.send_nowait(topic, VALUE, partition=number % PARTITIONS)


async def commit(_cluster: Cluster, client: Client, flush_mode: str) -> None:
    """How long one producer takes for a transaction of 10 records in 3 partitions; with a pause, and one by one."""
    await create(client, "commit", flush_mode)
    async with client.producer(transactional_id="commit") as producer:
        for _ in range(50):
            await write(producer, "commit")
        for pause_s in (0.02, 0):
            times: list[float] = []
            for _ in range(COMMITS):
                begun = time.perf_counter()
                await write(producer, "commit")
                times.append(1000 * (time.perf_counter() - begun))
                await asyncio.sleep(pause_s)
            report(
                "commit",
                flush_mode=flush_mode,
                pause_ms=round(1000 * pause_s),
                p50_ms=round(median(times), 2),
                p99_ms=round(sorted(times)[-COMMITS // 100], 2),
            )


def spent_ms(cluster: Cluster) -> tuple[float, float]:
    """CPU time so far: of all brokers, and of this process."""
    brokers = [psutil.Process(cluster.pid(broker_id)).cpu_times() for broker_id in cluster.broker_ids]
    return 1000 * sum(times.user + times.system for times in brokers), 1000 * time.process_time()


async def many(cluster: Cluster, client: Client, flush_mode: str) -> None:
    """Transactions a second from 20 producers, each of 10 records in 3 partitions; and what one costs."""
    await create(client, "many", flush_mode)
    done = 0
    all_done = 0
    end = time.perf_counter() + SECONDS + 1

    async def work(number: int) -> None:
        nonlocal done, all_done
        async with client.producer(transactional_id=f"many-{number}") as producer:
            while (now := time.perf_counter()) < end:
                await write(producer, "many")
                done += now >= end - SECONDS
                all_done += 1

    before = spent_ms(cluster)
    await asyncio.gather(*(work(number) for number in range(PRODUCERS)))
    brokers_ms, client_ms = (after - earlier for after, earlier in zip(spent_ms(cluster), before, strict=True))
    report(
        "many",
        flush_mode=flush_mode,
        producers=PRODUCERS,
        transactions_per_s=round(done / SECONDS),
        processor_ms_of_brokers=round(brokers_ms / all_done, 2),
        processor_ms_of_client=round(client_ms / all_done, 2),
    )


async def batches(_cluster: Cluster, client: Client, flush_mode: str) -> None:
    """Records a second in batches of 1,000: a transaction for each, one for all, and none."""
    await create(client, "batches", flush_mode)
    values = [VALUE] * BATCH_RECORDS
    rates: dict[str, list[float]] = {"idempotent": [], "one_transaction": [], "transaction_each": []}

    def note(kind: str, begun: float) -> None:
        rates[kind].append(ROUND_BATCHES * BATCH_RECORDS / (time.perf_counter() - begun))

    async with client.producer() as plain, client.producer(transactional_id="batches") as producer:
        for _ in range(ROUNDS):  # in turns, because the machine is not equally quick all the time
            begun = time.perf_counter()
            for _ in range(ROUND_BATCHES):
                await plain.send_many("batches", values)
            note("idempotent", begun)
            begun = time.perf_counter()
            async with producer.transaction() as txn:
                for _ in range(ROUND_BATCHES):
                    await txn.send_many("batches", values)
            note("one_transaction", begun)
            begun = time.perf_counter()
            for _ in range(ROUND_BATCHES):
                async with producer.transaction() as txn:
                    await txn.send_many("batches", values)
            note("transaction_each", begun)
    medians = {kind: median(found[1:]) for kind, found in rates.items()}
    report(
        "batches",
        flush_mode=flush_mode,
        **{f"{kind}_per_s": round(rate) for kind, rate in medians.items()},
        **{f"{kind}_ratio": round(rate / medians["idempotent"], 2) for kind, rate in medians.items()},
    )


PARTS = {"commit": commit, "many": many, "batches": batches}


async def main(flush_mode: str, parts: list[str]) -> None:
    """Measure the parts, one after the other, with one cluster."""
    async with Cluster(brokers=3) as cluster, cluster.client() as client:
        for part in parts or PARTS:
            await PARTS[part](cluster, client, flush_mode)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--flush-mode", choices=("async", "sync"), default="async", help="default: async")
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"{', '.join(PARTS)}; default: all")
    options = parser.parse_args()
    asyncio.run(main(options.flush_mode, options.parts))
