"""The broker's side of a restore: batches at their own offsets, in a topic that nobody else can use."""

import pytest
from support.sim.backups import EAGER, log_of, play, send
from support.sim.standby_topics import batch

from logcluster.apps.backup.appending import PartitionAppender, Writer
from logcluster.apps.backup.leaders import PartitionLeader
from logcluster.broker.replication.transactions import TransactionEnd
from logcluster.client.connections import call
from logcluster.model import errors
from logcluster.record.restored import RESTORED_PRODUCER_ID_MIN, padding_batch
from logcluster.runtime.window import Window
from logcluster.wire.gen.logcluster.v1.restore_pb2 import AppendBatchesRequest


async def closed_topic(client, **config):
    return await client.admin.create_topic("t", partitions=1, config={"restore.id": "r", **config})


async def append(client, batches, **fields):
    leader_id = (await client.admin.describe_topic("t")).partitions[0].leader_id
    request = AppendBatchesRequest(**{"topic": "t", "restore_id": "r", "batches": batches, **fields})
    return await call(client._open().connections.stubs(leader_id).restore.AppendBatches, request, timeout_ms=5_000)


async def open_topic(world, client):
    await client.admin.alter_topic("t", unset=["restore.id"])
    await world.sleep_ms(200)


def test_repeated_batches_are_skipped_and_invalid_ones_write_nothing():
    async def script(world, client):
        await closed_topic(client, **{"retention.ms": -1})
        first = batch(5, b"a", b"b")
        assert (await append(client, first)).log_end_offset == 7
        assert (await append(client, first + batch(9, b"c"))).log_end_offset == 10
        good = batch(10, b"x")
        for error, batches, fields in [
            (errors.OffsetNotAvailable, batch(12, b"x"), {"previous_end_offset": 12}),
            (errors.OffsetNotAvailable, good, {"restore_id": "other"}),
            (errors.UnknownTopicId, good, {"topic_id": b"x" * 16}),
            (errors.InvalidRequest, batch(9, b"x", b"y"), {}),
            (errors.InvalidRequest, batch(2**32, b"x"), {}),
            (errors.CorruptMessage, good + batch(11, b"x")[:-1] + b"!", {}),
            (errors.CorruptMessage, good[:-1], {}),
            (errors.InvalidRecord, good + good, {}),
            (errors.InvalidRecord, batch(10, b"x", producer_id=RESTORED_PRODUCER_ID_MIN - 1), {}),
            (errors.InvalidRecord, b"".join(padding_batch(11 + n) for n in range(4_097)), {}),
        ]:
            with pytest.raises(error):
                await append(client, batches, **fields)
        await open_topic(world, client)
        for restore_id in ("r", ""):
            with pytest.raises((errors.OffsetNotAvailable, errors.InvalidRequest)):
                await append(client, good, restore_id=restore_id)
        _, end, records = await log_of(client, "t")
        assert (end, [(record[0], record[3]) for record in records]) == (10, [(5, b"a"), (6, b"b"), (9, b"c")])

    play(script)


@pytest.mark.parametrize("policy", ["delete", "compact"])
def test_clients_retention_and_compaction_wait_for_the_end_of_the_restore(policy):
    async def script(world, client):
        await closed_topic(client, **{"cleanup.policy": policy, "retention.ms": 1, "segment.bytes": 1 << 20})
        for offset in range(5):
            await append(client, batch(offset, bytes(600_000)))
        with pytest.raises(errors.TopicBeingRestored):
            await log_of(client, "t")
        with pytest.raises(errors.LogClusterError, match="being restored"):
            async with client.producer(delivery_timeout_ms=1_000) as producer:
                await producer.send("t", b"x")
        with pytest.raises(errors.TopicBeingRestored):
            await client.admin.delete_records({("t", 0): 2})
        partition = world.nodes[0].node.replicas.partition("t", 0)
        (refusal,) = partition.require_leader().transactions.end([TransactionEnd(1, 0, 0, "abort")])
        assert isinstance(refusal, errors.TopicBeingRestored)
        await world.sleep_ms(15_000)
        assert partition.log.size_bytes > 3_000_000
        await open_topic(world, client)
        await world.sleep_ms(15_000)
        assert len((await log_of(client, "t"))[2]) < 5

    play(script, settings=EAGER)


@pytest.mark.parametrize("batches", [b"", batch(5 * 2**31, b"a", b"b")], ids=["empty", "records"])
def test_a_start_offset_beyond_a_segment_reaches_a_replica_that_was_down(batches):
    start = 5 * 2**31 + 1
    end = start + bool(batches)

    async def script(world, client):
        topic = await closed_topic(client, **{"retention.ms": -1})
        late = world.nodes[topic.partitions[0].replicas[-1]]
        await late.stop()
        leader = PartitionLeader(client._open(), "t", topic.topic_id, 0, timeout_ms=30_000)
        async with Window(count_max=8, size_bytes_max=1 << 20) as requests:
            appender = PartitionAppender(leader, Writer("r"), requests, start_offset=start)
            await appender.append(batches)
            await appender.extend_to(end)
            await appender.finish()
        await open_topic(world, client)
        late.start()
        await world.sleep_ms(6_000)
        for node in world.nodes.values():
            assert len((await client.admin.describe_topic("t")).partitions[0].in_sync_replicas) == 3
            node.crash(power_loss=True)
            node.start()
            await world.sleep_ms(4_000)
            found = await log_of(client, "t")
            assert (found[:2], [record[3] for record in found[2]]) == ((start, end), [b"b"] * bool(batches))
        await send(client, "t", [b"next"])
        assert (await log_of(client, "t"))[2][-1][0] == end

    play(script, brokers=3)
