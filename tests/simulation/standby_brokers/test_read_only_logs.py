"""Only the follower changes the log of a standby's topic, and a demoted topic gets a final log end."""

import pytest
from support.sim.backup_scene import settings, values
from support.sim.backups import EAGER, log_of, play, send
from support.sim.standby_topics import SOURCE, ask, batch, demote, mirror, promote

from logcluster.broker.replication.role_changes import RoleChanges
from logcluster.broker.replication.transactions import TransactionEnd
from logcluster.model import errors
from logcluster.record.header import TRANSACTIONAL_FLAG, read_header
from logcluster.record.restored import RESTORED_PRODUCER_ID_MIN
from logcluster.wire.gen.logcluster.v1 import admin_pb2

COPIED_ID = RESTORED_PRODUCER_ID_MIN + 7


def play_with_topic(script, *, brokers=1, **config):
    async def main(world, client):
        await client.admin.create_topic("t", partitions=1, config=config)
        await script(world, client)

    play(main, brokers=brokers, settings={**settings(1), **EAGER})


def leadership_of(world):
    return world.nodes[0].node.replicas.partition("t", 0).require_leader()


def transactional(offset, producer_id):
    return batch(
        offset, b"open", attributes=TRANSACTIONAL_FLAG, producer_id=producer_id, producer_epoch=0, base_sequence=0
    )


def test_a_demoted_topic_is_read_but_not_written_until_it_is_promoted():
    async def script(world, client):
        async with client.producer() as producer:
            await producer.send("t", b"own")
            await demote(world, client, "t")
            began_ms = world.now_ms
            with pytest.raises(errors.TopicReadOnly, match="'t' is read-only"):
                await producer.send("t", b"refused")
            assert world.now_ms - began_ms < 1_000
            with pytest.raises(errors.TopicReadOnly):
                await client.admin.delete_records({("t", 0): 1})
            assert (await mirror(client, batch(1, b"copied"))).log_end_offset == 2
            async with client.consumer("t", group="g", start="earliest") as consumer:
                assert [(await anext(aiter(consumer))).value for _ in range(2)] == [b"own", b"copied"]
                await consumer.commit()
            await promote(world, client, "t")
            assert (await producer.send("t", b"again")).offset == 2

    play_with_topic(script)


def test_a_retry_of_a_stored_batch_is_not_refused_by_a_read_only_topic():
    async def script(world, client):
        def append(sequence):
            data = batch(0, b"x", producer_id=5, producer_epoch=0, base_sequence=sequence)
            return leadership_of(world).append(data, read_header(data), acks_all=True)

        world.nodes[0].process.call(append, 0)
        await demote(world, client, "t")
        assert append(0).base_offset == 0
        with pytest.raises(errors.TopicReadOnly):
            append(1)

    play_with_topic(script)


def test_only_the_current_follower_appends():
    async def script(world, client):
        with pytest.raises(errors.OffsetNotAvailable):
            await mirror(client)
        await demote(world, client, "t")
        with pytest.raises(errors.OffsetNotAvailable) as refusal:
            await mirror(client, batch(0, b"x"), standby_source="Other_cluster.0")
        assert refusal.value.facts["standby_source"] == SOURCE
        with pytest.raises(errors.InvalidRequest):
            await mirror(client, batch(0, b"x"), restore_id="r")
        await client.admin.alter_topic("t", {"restore.id": "r"})
        with pytest.raises(errors.TopicReadOnly):
            await mirror(client, batch(0, b"x"), restore_id="r", standby_source="")
        with pytest.raises(errors.TopicBeingRestored):
            await mirror(client, batch(0, b"x"))
        await client.admin.alter_topic("t", unset=["restore.id"])
        data = batch(0, b"a", b"b", producer_id=COPIED_ID, producer_epoch=0, base_sequence=4)
        assert (await mirror(client, data, producer_ids=[3, COPIED_ID])).last_sequences == [-1, 5]

    play_with_topic(script)


def test_a_transaction_from_before_the_demotion_ends_and_then_the_log_end_is_final():
    async def script(world, client):
        async with client.producer(transactional_id="shop") as producer:
            async with producer.transaction() as txn:
                await txn.send("t", b"paid")
                await demote(world, client, "t")
                assert (await mirror(client)).open_transaction_count == 1
                with pytest.raises(errors.ConcurrentTransactions):
                    await mirror(client, batch(1, b"x"))
            await world.sleep_ms(500)
            final = await mirror(client)
            assert (final.log_end_offset, final.open_transaction_count) == (2, 0)
            with pytest.raises(errors.TopicReadOnly):
                async with producer.transaction() as txn:
                    await txn.send("t", b"refused")
            await world.sleep_ms(500)
            assert await mirror(client) == final
            await promote(world, client, "t")
            async with producer.transaction() as txn:
                await txn.send("t", b"later")
        assert set(await values(client, "t")) == {b"paid", b"later"}

    play_with_topic(script)


@pytest.mark.parametrize("number", [None, 1])
def test_a_skipped_marker_still_keeps_a_late_batch_from_opening_its_transaction(number):
    async def script(world, client):
        data, transactions = transactional(0, 5), leadership_of(world).transactions
        transactions.ask(read_header(data)).grant(number or 0)
        await demote(world, client, "t")
        assert transactions.end([TransactionEnd(5, 0, 0, "abort", number=number)]) == [None]
        assert leadership_of(world).replica.log.log_end_offset == 0
        assert transactions.must_ask(read_header(data))

    play_with_topic(script)


def test_the_log_start_follows_the_source_and_retention_waits():
    async def script(world, client):
        await demote(world, client, "t")
        for offset in range(4):
            await mirror(client, batch(offset, bytes(600_000)))
        await mirror(client, transactional(4, COPIED_ID) + batch(5, b"x"))
        await world.sleep_ms(5_000)
        assert (await mirror(client)).log_start_offset == 0
        assert (await mirror(client, log_start_offset=2)).log_start_offset == 2
        found = await mirror(client, log_start_offset=100)
        assert (found.log_start_offset, found.open_transaction_count) == (4, 0)
        (refusal,) = leadership_of(world).transactions.end([TransactionEnd(COPIED_ID, 0, 0, "abort")])
        assert isinstance(refusal, errors.TopicReadOnly)

    play_with_topic(script, **{"retention.ms": 1, "segment.bytes": 1 << 20})


def test_a_standby_topic_is_compacted():
    async def script(world, client):
        await demote(world, client, "t")
        for offset in range(5):
            await mirror(client, batch(offset, bytes(600_000)))
        await world.sleep_ms(15_000)
        _, end, records = await log_of(client, "t")
        assert end == 5 > len(records)

    play_with_topic(script, **{"cleanup.policy": "compact", "segment.bytes": 1 << 20})


def test_a_new_leader_is_read_only_even_if_it_is_behind_with_settings(monkeypatch):
    work = RoleChanges._apply_pending

    def only_roles(self):
        waiting, self._deferred_work = self._deferred_work, _Postponed(self._deferred_work)
        work(self)
        self._deferred_work = waiting

    async def script(world, client):
        await send(client, "t", [b"own"])
        leader = world.nodes[(await client.admin.describe_topic("t")).partitions[0].leader_id]
        with monkeypatch.context() as patch:
            patch.setattr(RoleChanges, "_apply_pending", only_roles)
            patch.setattr(RoleChanges, "_has_work", property(lambda self: bool(self._pending)))
            await demote(world, client, "t")
            await leader.stop()
            with pytest.raises(errors.TopicReadOnly):
                await send(client, "t", [b"refused"])

    play_with_topic(script, brokers=3)


class _Postponed(dict):
    """Work that is known, but for which no turn has room."""

    def __bool__(self):
        return False


def test_a_stale_follower_neither_changes_nor_deletes_a_promoted_topic():
    async def script(world, client):
        def alter(expected, **changes):
            request = admin_pb2.AlterTopicConfigRequest(topic="t", if_standby_source=expected, **changes)
            return ask(client, "admin", "AlterTopicConfig", request)

        async def delete():
            request = admin_pb2.DeleteTopicsRequest(names=["t"], if_standby_source=SOURCE)
            return (await ask(client, "admin", "DeleteTopics", request)).topics[0].error.code

        await alter("", set={"standby.source": SOURCE})
        for _ in range(2):
            await alter(SOURCE, unset=["standby.source"])
        with pytest.raises(errors.PreconditionFailed):
            await alter(SOURCE, set={"retention.ms": "1"})
        assert await delete() == errors.PreconditionFailed.code
        await demote(world, client, "t")
        assert await delete() == 0

    play_with_topic(script, brokers=3)


def test_invalid_standby_sources_are_refused():
    async def script(_world, client):
        await client.admin.groups.alter_offsets("g", {("t", 0): 0})
        for topic, value in (("t", "host:9092"), ("t", "x" * 101), ("__consumer_offsets", SOURCE)):
            with pytest.raises(errors.InvalidConfig, match=r"standby\.source"):
                await client.admin.alter_topic(topic, {"standby.source": value})

    play_with_topic(script)
