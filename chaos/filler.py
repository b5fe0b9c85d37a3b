"""`python -m chaos.filler ACTION …`: fills brokers' disks with records, as a client, and makes room again.

    fill     a topic with a partition on each broker is written to until every one refuses for want of room
    drop     the topic is deleted
    delete   the same
    trim     its retention is made short; it is deleted when that has made room

The last two end when no broker's disk is full any more. Exit code 1, with the reason, when that does not come about.
"""

from __future__ import annotations

import argparse
import asyncio
import random
import sys
from collections.abc import Sequence
from typing import Final

import logcluster
from chaos.parents import die_with_parent
from logcluster.model.errors import DiskFull, LeaderNotAvailable, LogClusterError
from logcluster.model.limits import MIB

ACTIONS: Final = ("fill", "drop", "delete", "trim")
VALUE_BYTES: Final = 250_000
RECORDS_MAX: Final = 4_000
"""A gigabyte: who takes that has no small disk."""
ROOM_TIMEOUT_S: Final = 60
POLL_S: Final = 0.2


class NotDone(Exception):
    """What was to happen did not; says why."""


async def fill(client: logcluster.Client, topic: str, brokers: Sequence[int]) -> None:
    """Write to every broker until its disk is full.

    Raises:
        NotDone: a disk takes more than it should have.
    """
    config = {"segment.bytes": str(2 * MIB), "retention.ms": "-1", "min.insync.replicas": "1"}
    await client.admin.create_topic(topic, assignments=[[broker_id] for broker_id in brokers], config=config)
    value = random.Random(topic).randbytes(VALUE_BYTES)
    async with client.producer(compression="none") as producer:
        for partition, broker_id in enumerate(brokers):
            for _ in range(RECORDS_MAX):
                try:
                    await producer.send(topic, value, partition=partition)
                except DiskFull, LeaderNotAvailable:
                    break
            else:
                raise NotDone(f"the disk of broker {broker_id} is not full after {RECORDS_MAX * VALUE_BYTES} bytes")


async def wait_for_room(client: logcluster.Client, brokers: Sequence[int]) -> None:
    """Wait until these brokers take records again.

    Raises:
        NotDone: they do not.
    """
    full: list[int] = []
    try:
        async with asyncio.timeout(ROOM_TIMEOUT_S):
            while True:
                known = await client.admin.list_brokers()
                full = [broker.broker_id for broker in known if broker.is_disk_full and broker.broker_id in brokers]
                if not full:
                    return
                await asyncio.sleep(POLL_S)
    except TimeoutError:
        raise NotDone(f"the disks of brokers {full} are still full {ROOM_TIMEOUT_S} s after space was freed") from None


async def run(action: str, bootstrap: str, topic: str, brokers: Sequence[int]) -> None:
    """Do one of `ACTIONS`.

    Raises:
        NotDone, LogClusterError: it did not come about.
    """
    async with logcluster.connect(*bootstrap.split(",")) as client:
        if action == "fill":
            await fill(client, topic, brokers)
            return
        if action == "trim":
            await client.admin.alter_topic(topic, {"retention.bytes": str(2 * MIB)})
        else:
            await client.admin.delete_topic(topic)
        if action != "drop":
            await wait_for_room(client, brokers)
        if action == "trim":
            await client.admin.delete_topic(topic)


def main() -> int:
    """Returns the exit code."""
    parser = argparse.ArgumentParser(prog="python -m chaos.filler")
    parser.add_argument("action", choices=ACTIONS)
    parser.add_argument("--bootstrap", required=True)
    parser.add_argument("--topic", required=True)
    parser.add_argument("--brokers", required=True, help="comma-separated broker ids")
    parser.add_argument("--parent", type=int, required=True)
    arguments = parser.parse_args()
    die_with_parent(arguments.parent)
    brokers = [int(text) for text in arguments.brokers.split(",")]
    try:
        asyncio.run(run(arguments.action, arguments.bootstrap, arguments.topic, brokers))
    except (NotDone, LogClusterError) as error:
        print(error, file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
