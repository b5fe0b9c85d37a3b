"""A small data directory with transactions, queues, schedules, users and a compacted topic (release 0.2.0 and later).

Run as a program, it writes the directory with the installed version of the package, for `scripts/record-release`.
`tests/e2e/test_released_versions.py` opens it with the current version, compares what `read` returns, and continues
the unfinished work. With the ending `backup`, it also writes a full and an incremental backup to the folder `backup`.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

from compatibility import endings
from compatibility.commands import ADMIN, run_command

import logcluster
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX
from logcluster.testing import Cluster

CLUSTER_ID = "stored-state"
READER = {"user": "reader", "password": "the password of reader"}
FINGERPRINT = "ab" * 32
DAY_MS = 86_400_000
SOON_MS = 20_000
"""Longer than writing the directory takes, so the broker ends before a timeout or a schedule is due."""
SETTINGS = {
    "data": {"segment_bytes_max": 16_384, "checkpoint_interval_ms": 100},
    "broker": {"compaction_check_interval_ms": 100},
    **{section: {"partitions": 2} for section in ("groups", "transactions", "queues", "schedules")},
}
if FEATURE_LEVEL_MAX == 2:  # the tail cache of 0.2.0 still serves what compaction has removed
    SETTINGS["data"]["tail_cache_bytes_max"] = 0
KEPT = {"retention.ms": "-1"}


async def write(directory: Path, ending: str) -> dict[str, Any]:
    """Fill a new cluster of one broker below `directory`, end it, and return what it held."""
    cluster = Cluster(brokers=1, directory=directory, settings=endings.settings_for(ending, SETTINGS))
    cluster.cluster_id = CLUSTER_ID
    async with cluster:
        async with cluster.client() as anonymous:
            await anonymous.admin.create_user(ADMIN["user"], ADMIN["password"])
        # Never closed: that would abort the open transaction and release the job in flight.
        unfinished = AsyncExitStack()
        client = await unfinished.enter_async_context(cluster.client(**ADMIN))
        for topic in ("payments", "outbox", "unfinished", "jobs", "reminders"):
            await client.admin.create_topic(topic, partitions=1, replication_factor=1, config=KEPT)
        await fill_rights(client)
        await fill_compacted(client)
        if ending == "unplugged":  # a checkpoint would empty the journal
            await client.admin.alter_settings(set={"data.checkpoint_interval_ms": str(DAY_MS)})
        await fill_transactions(client)
        if ending == "backup":
            await asyncio.to_thread(run_command, directory, cluster, "backup", "create", "backup")
        await fill_queue(client, unfinished)
        schedules = await fill_schedules(client)
        await leave_transaction_open(client, unfinished)
        if ending == "backup":
            await asyncio.to_thread(run_command, directory, cluster, "backup", "create", "backup")
        await endings.prepare(ending, cluster.bootstrap, **ADMIN)
        contents = {"lasting": await read(client), "schedules": schedules}
        assert (await client.admin.transactions.describe("open"))[0].state == "ongoing"
        assert await values(client, "reminders") == []
        await (cluster.kill(0) if endings.is_kill(ending) else cluster.stop(0))
    return contents


async def fill_rights(client: Any) -> None:
    """A user with a role, rules that allow and deny, a quota and a blocked certificate."""
    read, topic = logcluster.AclOperation.READ, logcluster.ResourceType.TOPIC
    await client.admin.create_user(READER["user"], READER["password"], roles=["readers"])
    await client.admin.create_acls(
        [
            logcluster.Acl.allow("Role:readers", read, topic, "*"),
            logcluster.Acl.deny("User:reader", read, topic, "jobs"),
        ]
    )
    await client.admin.set_quotas({logcluster.QuotaKey(user="reader"): {"consumer_byte_rate": 1_000_000}})
    await client.admin.block_certificates({FINGERPRINT: 2**53})


async def fill_compacted(client: Any) -> None:
    """Overwritten and deleted keys, compacted until only the last record of each key is left."""
    config = {"cleanup.policy": "compact", "delete.retention.ms": str(2**53), "min.cleanable.dirty.ratio": "0"}
    await client.admin.create_topic("table", partitions=1, replication_factor=1, config=config)
    async with client.producer(compression="none") as producer:
        for number in range(12):
            await producer.send("table", b"version %d" % number, key=b"key-%d" % (number % 3))
        await producer.send("table", None, key=b"key-0")
        for number in range(3):  # these close the segment
            await producer.send("table", b"x" * 9_000, key=b"filler-%d" % number)
    while len(await values(client, "table")) > 6:
        await asyncio.sleep(0.1)


async def fill_transactions(client: Any) -> None:
    """Committed with a group's offset, aborted, and two that are prepared."""
    async with client.producer(transactional_id="finished") as producer:
        async with client.consumer("table", group="billing") as consumer:
            await consumer.read(2, timeout_ms=10_000)
            async with producer.transaction(consumer) as transaction:
                await transaction.send("payments", b"committed")
        async with producer.transaction() as transaction:
            await transaction.send("payments", b"aborted")
            await transaction.abort()
        async with producer.transaction() as transaction:
            await transaction.send("payments", b"committed later")
    async with client.producer(transactional_id="prepared") as producer:
        for name in ("to-commit", "to-abort"):
            async with producer.transaction(prepare=True) as transaction:
                await transaction.send("outbox", name.encode())
                await transaction.prepare(name)


async def leave_transaction_open(client: Any, unfinished: AsyncExitStack) -> None:
    """An open transaction, and a plain record behind it."""
    producer = await unfinished.enter_async_context(
        client.producer(transactional_id="open", transaction_timeout_ms=SOON_MS)
    )
    transaction = await unfinished.enter_async_context(producer.transaction())
    await transaction.send("unfinished", b"open")
    async with client.producer() as plain:
        await plain.send("unfinished", b"behind the open one")


async def fill_queue(client: Any, unfinished: AsyncExitStack) -> None:
    """Jobs that are accepted, rejected, failed once, and in flight."""
    await client.admin.alter_group_config("workers", set={"queue.delivery.count.limit": "5"})
    names = (b"accepted", b"failed", b"rejected", b"in flight", b"accepted out of order")
    async with client.producer() as producer:
        await producer.send_many("jobs", names)
    queue = await unfinished.enter_async_context(client.queue("jobs", group="workers", prefetch=len(names)))
    jobs: dict[bytes, Any] = {}
    while len(jobs) < len(names):
        jobs.update({delivery.value: delivery for delivery in await queue.read(len(names), timeout_ms=10_000)})
    await queue.ack([jobs[b"accepted"], jobs[b"accepted out of order"]])
    await jobs[b"failed"].nack(delay_ms=SOON_MS, reason="no connection")
    await jobs[b"rejected"].reject(reason="malformed")
    while (await client.admin.queues.describe("workers")).partitions[0].archiving_count:
        await asyncio.sleep(0.1)
    await client.admin.alter_topic("dlq.workers", KEPT)


async def fill_schedules(client: Any) -> dict[str, int]:
    """One record due soon, one due in 360 days and one cancelled; returns when the first two are due."""
    async with client.producer() as producer:
        await producer.send("reminders", b"soon", delay_ms=SOON_MS)
        await producer.send("reminders", b"next year", delay_ms=360 * DAY_MS)
        await producer.cancel((await producer.send("reminders", b"cancelled", delay_ms=SOON_MS)).schedule_id)
    return {one.value.decode(): one.deliver_at_ms async for one in client.admin.schedules.list("reminders")}


async def values(client: Any, topic: str, isolation: str = "read_committed") -> list[str | None]:
    """The values of a topic, in order."""
    async with client.consumer(topic, start="earliest", until="end", isolation=isolation) as consumer:
        return [None if record.value is None else record.value.decode() async for record in consumer]


async def read(client: Any) -> dict[str, Any]:
    """The state that does not change as time passes."""
    transactions = await client.admin.transactions.describe("finished", "open")
    producer_ids = {facts.transactional_id: facts.producer_id for facts in transactions}
    return {**await read_backed_up(client), "producer_ids": producer_ids}


async def read_backed_up(client: Any) -> dict[str, Any]:
    """The part of that state that a backup has too."""
    admin = client.admin
    async with client.consumer("table", start="earliest", until="end") as consumer:
        table = [[one.offset, one.key.decode(), one.value and one.value[:20].decode()] async for one in consumer]
    policy = await admin.describe_group_config("workers")
    return {
        "users": sorted([one.name, one.is_super, [*one.roles], [*one.mechanisms]] for one in await admin.users()),
        "acls": sorted(
            [one.principal, one.permission.name, one.operation.name, one.resource_name] for one in await admin.acls()
        ),
        "quotas": {key.user: quotas for key, quotas in (await admin.quotas()).items()},
        "blocked_certificates": sorted(await admin.blocked_certificates()),
        "table": table,
        "payments": await values(client, "payments"),
        "payments_uncommitted": await values(client, "payments", "read_uncommitted"),
        "outbox": await values(client, "outbox"),
        "billing": [one.offset for one in (await admin.groups.offsets("billing")).values()],
        "prepared": sorted([one.token, one.record_count] for one in await admin.transactions.prepared()),
        "policy": {key: entry.value for key, entry in policy.items() if not entry.is_default},
        "dead_letters": [
            [one.record.value.decode(), one.history.topic, one.history.offset, one.history.reason, one.history.error]
            async for one in client.dead_letters.read("workers")
        ],
    }


async def main(directory: Path, ending: str) -> None:
    """Print the contents and exit at once, so that the client's unfinished work is not cleaned up."""
    print(json.dumps(await write(directory, ending), indent=1), flush=True)
    os._exit(0)


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]), sys.argv[2]))
