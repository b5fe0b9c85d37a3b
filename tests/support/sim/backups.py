"""Simulated clusters that are backed up to a real folder, and what tests compare between them."""

from logcluster.apps.backup.stores.folder import FolderStore
from logcluster.client.connections import call
from logcluster.model.errors import LogClusterError
from logcluster.record.batch import decode_records
from logcluster.record.header import iterate_headers
from logcluster.runtime.disk import InlineDisk
from logcluster.wire.gen.logcluster.v1 import data_pb2
from logcluster.wire.status import error_from_detail
from logcluster_sim.world import World, WorldOptions

EAGER = {"broker.compaction_check_interval_ms": 500, "broker.retention_check_interval_ms": 500}


def folder(path):
    """A store without threads, which simulated time cannot wait for."""
    return FolderStore(path, disk=InlineDisk())


def play(script, *, seed=1, brokers=1, **options):
    """Run `script(world, client)` on a new cluster at the newest feature level, and return its result."""
    world = World(seed, WorldOptions(brokers=brokers, **options))

    async def main():
        await world.start()
        async with world.connect(world.driver) as client:
            while True:
                try:
                    await client.admin.create_topic("probe", config={"restore.id": "x"}, validate_only=True)
                    break
                except LogClusterError:
                    await world.sleep_ms(200)
            return await script(world, client)

    return world.run(main)


async def send(client, topic, values, *, partition=0, **options):
    """Write each value in a batch of its own."""
    async with client.producer() as producer:
        for value in values:
            await producer.send(topic, value, partition=partition, **options)


async def until_removed(world, client, topic, offset):
    """Wait until the first partition has no record at this offset."""
    for _ in range(120):
        if all(record[0] != offset for record in (await log_of(client, topic))[2]):
            return
        await world.sleep_ms(1_000)
    raise AssertionError(f"offset {offset} is still there")


async def log_of(client, topic, partition=0):
    """The start offset, the end offset, and every record and marker as (offset, time, key, value, attributes)."""
    start = (await client.admin.list_offsets(topic, "earliest"))[partition]
    end = (await client.admin.list_offsets(topic, "latest"))[partition]
    leader_id = (await client.admin.describe_topic(topic)).partitions[partition].leader_id
    stubs, offset, records = client._open().connections.stubs(leader_id), start, []
    while offset < end:
        request = data_pb2.FetchRequest(partitions=[{"topic": topic, "partition": partition, "fetch_offset": offset}])
        (answer,) = (await call(stubs.data.Fetch, request, timeout_ms=5_000)).partitions
        if answer.HasField("error"):
            raise error_from_detail(answer.error)
        for position, header in iterate_headers(answer.batches):
            records += [
                (record.offset, record.timestamp, record.key, record.value, header.attributes)
                for record in decode_records(answer.batches[position : position + header.size_bytes])
                if record.offset >= start
            ]
        offset = answer.next_offset
    return start, end, records


async def logs_of(client):
    """`log_of` every partition of every user topic."""
    return {
        (name, partition.partition): await log_of(client, name, partition.partition)
        for name, topic in (await client.admin.list_topics()).items()
        for partition in topic.partitions
    }


FINISHING = {"queue.group": "workers", "queue.delete.finished": "true", "queue.delete.delay.ms": 0}
"""The settings of a topic that deletes its finished jobs at once."""


async def work(client, count, *, topic="jobs"):
    """Finish jobs, and write each to the topic `results`."""
    async with client.producer() as producer, client.queue(topic, group="workers") as queue:
        while count:
            jobs = await queue.read(count)
            count -= len(jobs)
            await producer.send_many("results", [job.value for job in jobs])
            await queue.ack(jobs)


async def values_of(client, topic):
    return [record[3] for record in (await log_of(client, topic))[2]]


async def start_of(client, topic):
    return (await client.admin.list_offsets(topic, "earliest"))[0]
