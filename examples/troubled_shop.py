"""A small shop with two problems to find in the web console. It runs until it is interrupted.

logcluster dev up -n 3 --detach
python -m examples.troubled_shop 127.0.0.1:7070

The group `billing` gets stuck at a malformed order. The queue `mailers` collects dead letters during an outage of
the mail server, which lasts for the first 150 emails; most of them succeed when they are sent back.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import logging
import math
import random
import sys
from typing import Any

import logcluster

MALFORMED_ORDER = 400
OUTAGE_EMAILS = 150
CUSTOMERS = ("ann", "bo", "carmen", "dmitri", "eve", "farid", "grace", "haruto")


async def take_orders(client: logcluster.Client) -> None:
    generator = random.Random(1)
    async with client.producer() as producer:

        def send(topic: str, customer: str, value: dict[str, Any]) -> None:
            producer.send_nowait(topic, json.dumps(value).encode(), key=customer.encode(), headers={"source": b"web"})

        for number in itertools.count(1):
            customer = generator.choice(CUSTOMERS)
            total = "12,50 EUR" if number == MALFORMED_ORDER else generator.randrange(500, 20_000) / 100
            send("orders", customer, {"order": number, "customer": customer, "total": total})
            if number % 2:
                send("emails", customer, {"order": number, "to": None if number == 77 else f"{customer}@example.net"})
            for _ in range(generator.randrange(4, 20)):
                send("page-views", customer, {"path": f"/products/{generator.randrange(300)}"})
            await asyncio.sleep(1 / (20 + 8 * math.sin(number / 300)))


async def bill(client: logcluster.Client) -> None:
    async with client.consumer("orders", group="billing", start="earliest") as consumer:
        async for record in consumer:
            while isinstance(json.loads(record.value or b"")["total"], str):
                await asyncio.sleep(1)  # the bug: it retries what can never succeed


async def keep_up(client: logcluster.Client, topic: str, group: str) -> None:
    async with client.consumer(topic, group=group, start="earliest") as consumer:
        async for _ in consumer:
            pass


async def send_emails(client: logcluster.Client) -> None:
    seen: set[int] = set()

    async def send(job: logcluster.Delivery) -> None:
        email = json.loads(job.value or b"")
        if email["to"] is None:
            raise ValueError(f"order {email['order']} has no email address")
        if len(seen) < OUTAGE_EMAILS:
            seen.add(email["order"])
            raise ConnectionError(f"the mail server refused the email for order {email['order']}")

    async with client.queue("emails", group="mailers") as queue:
        await queue.process(send, concurrency=10)


async def main(bootstrap: str) -> None:
    logging.getLogger("logcluster").setLevel(logging.CRITICAL)  # the failures are for the console to show
    async with logcluster.connect(bootstrap) as client, asyncio.TaskGroup() as tasks:
        for topic, partitions in (("orders", 3), ("page-views", 6), ("emails", 2)):
            await client.admin.create_topic(topic, partitions=partitions, exist_ok=True)
        await client.admin.alter_group_config("mailers", {"queue.delivery.count.limit": 2})
        tasks.create_task(take_orders(client))
        tasks.create_task(bill(client))
        tasks.create_task(keep_up(client, "orders", "shipping"))
        tasks.create_task(keep_up(client, "page-views", "analytics"))
        tasks.create_task(send_emails(client))
        print("The shop is open. Its problems show in the console within a minute; Ctrl-C closes it.", flush=True)


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(main(sys.argv[1] if len(sys.argv) > 1 else "127.0.0.1:7070"))
