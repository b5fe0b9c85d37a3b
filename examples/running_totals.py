"""Compute running totals exactly once: transactions keep them correct although the processing fails twice.

logcluster dev up -n 3 --detach
python -m examples.running_totals 127.0.0.1:7070
"""

from __future__ import annotations

import asyncio
import sys
from collections import Counter

import logcluster

ORDERS, TOTALS = "example-paid-orders", "example-totals"


async def keep_totals(client: logcluster.Client, *, fail_after: int) -> Counter[bytes]:
    """Write the customer's new total for each order, resuming from the last committed transaction."""
    totals: Counter[bytes] = Counter()
    async with client.producer(transactional_id="example-totals") as producer:  # fences the previous producer
        async with client.consumer(TOTALS, start="earliest", until="end") as written:
            async for record in written:
                totals[record.key or b""] = int(record.value or 0)
        async with client.consumer(ORDERS, group="example-totals") as orders:
            while records := await orders.read(100, timeout_ms=2_000):
                changed = totals.copy()
                async with producer.transaction(orders) as txn:  # commits totals and offsets atomically
                    for record in records:
                        changed[record.key or b""] += int(record.value or 0)
                        txn.send_nowait(TOTALS, b"%d" % changed[record.key or b""], key=record.key)
                    fail_after -= len(records)
                    if fail_after < 0:
                        raise RuntimeError("simulated crash")
                totals = changed
    return totals


async def main(bootstrap: str) -> bool:
    """Send 1,000 orders, add them up in three attempts, and return whether the totals are correct."""
    async with logcluster.connect(bootstrap) as client:
        for topic in (ORDERS, TOTALS):
            await client.admin.create_topic(topic, partitions=3, exist_ok=True)
        async with client.producer() as producer:
            await producer.send_many(
                ORDERS, [(b"customer-%d" % (number % 5), b"%d" % number) for number in range(1_000)]
            )
        for fail_after in (300, 400):
            try:
                await keep_totals(client, fail_after=fail_after)
            except RuntimeError as error:
                print(f"{error}; restarting")
        totals = await keep_totals(client, fail_after=1_000_000)
        expected: Counter[bytes] = Counter()
        async with client.consumer(ORDERS, start="earliest", until="end") as orders:
            async for record in orders:
                expected[record.key or b""] += int(record.value or 0)
    for customer, total in sorted(totals.items()):
        print(f"{customer.decode()}: {total}, expected {expected[customer]}")
    return totals == expected


if __name__ == "__main__":
    sys.exit(0 if asyncio.run(main(sys.argv[1] if len(sys.argv) > 1 else "127.0.0.1:7070")) else 1)
