"""The calls that a standby's follower and its promotion make on the brokers of a simulated cluster."""

from logcluster.client.admin.calls import AdminCalls
from logcluster.client.connections import call
from logcluster.model.errors import NotReady
from logcluster.record.builder import BatchBuilder
from logcluster.record.compression import Compression
from logcluster.record.header import read_header, seal
from logcluster.wire.gen.logcluster.v1.backup_state_pb2 import ClearStateRequest
from logcluster.wire.gen.logcluster.v1.restore_pb2 import AppendBatchesRequest

SOURCE = "Other_cluster.1"


def batch(offset, *values, key=b"k", **fields):
    """A stored batch of another cluster. `fields` replace those of its header."""
    builder = BatchBuilder(compression=Compression.NONE, size_bytes_max=1 << 20)
    for value in values:
        builder.append(key=key, value=value, headers=(), timestamp_ms=1_000)
    data = builder.build()
    return seal(read_header(data)._replace(base_offset=offset, leader_epoch=77, **fields), data[61:])


async def demote(world, client, *topics):
    for topic in topics:
        await client.admin.alter_topic(topic, {"standby.source": SOURCE})
    await world.sleep_ms(200)


async def promote(world, client, *topics):
    for topic in topics:
        await client.admin.alter_topic(topic, unset=["standby.source"])
    await world.sleep_ms(200)


async def _leader(client, topic, partition):
    leader_id = (await client.admin.describe_topic(topic)).partitions[partition].leader_id
    return client._open().connections.stubs(leader_id)


async def mirror(client, batches=b"", *, topic="t", **fields):
    """Append as the follower. Without batches, it asks whether the log end is final."""
    request = AppendBatchesRequest(**{"topic": topic, "standby_source": SOURCE, "batches": batches, **fields})
    return await call((await _leader(client, topic, 0)).restore.AppendBatches, request, timeout_ms=5_000)


async def clear(world, client, topic, source=SOURCE):
    """Clear every partition of an internal topic."""
    for partition in (await client.admin.describe_topic(topic)).partitions:
        request = ClearStateRequest(topic=topic, partition=partition.partition, standby_source=source)
        stubs = await _leader(client, topic, partition.partition)
        for _ in range(20):
            try:
                await call(stubs.backup_state.ClearState, request, timeout_ms=5_000)
                break
            except NotReady:
                await world.sleep_ms(200)
        else:
            raise AssertionError(f"{topic} was not cleared")


async def ask(client, service, method, request):
    """Make a call that any broker accepts."""
    return await AdminCalls(client._open()).ask(lambda stubs: getattr(getattr(stubs, service), method), request)
