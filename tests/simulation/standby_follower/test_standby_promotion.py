"""Planned and forced promotions of a simulated standby."""

import asyncio
from unittest import mock

import pytest
from support.sim.backups import send
from support.sim.standby_pair import deny_handover, play

from logcluster.apps.standby import copier, journal, promoting
from logcluster.client.producer import Producer
from logcluster.model import errors
from logcluster_sim.standby.traps import Trap, Traps


class Interrupted(Exception):
    pass


async def transact(producer, value, topics=("a", "b")):
    async with producer.transaction() as txn:
        for topic in topics:
            await txn.send(topic, value)


async def create(side, *topics):
    for topic in topics:
        await side.admin.create_topic(topic, partitions=1)


async def work(side, count):
    """Finish jobs of the queue, and return their values."""
    async with side.client.queue("jobs", group="workers", prefetch=1) as queue:
        deliveries, values = aiter(queue), []
        for _ in range(count):
            delivery = await anext(deliveries)
            values.append(delivery.value)
            await delivery.ack()
    return values


def interrupt(monkeypatch, owner, name):
    """Make the next call of a function fail."""
    original = getattr(owner, name)

    async def fail(*arguments, **options):
        monkeypatch.setattr(owner, name, original)
        raise Interrupted

    monkeypatch.setattr(owner, name, fail)


def test_a_planned_switch_and_the_way_back_lose_and_repeat_nothing():
    async def script(east, west):
        await create(east, "a", "b", "jobs", "timed")
        await send(east.client, "jobs", [b"1", b"2", b"3"])
        await send(east.client, "timed", [b"soon"], delay_ms=20_000)
        await send(east.client, "timed", [b"late"], delay_ms=60_000)
        async with west.following(east) as follower:
            async with east.client.producer(transactional_id="t") as producer:
                await transact(producer, b"east")
            assert await work(east, 1) == [b"1"]
            await east.admin.groups.alter_offsets("g", {("a", 0): 1})
            promotion = await west.promote(east)
            assert isinstance(await follower, errors.StandbyFenced)
        assert promotion.is_planned and not promotion.warnings
        assert await west.logs() == await east.logs()
        assert await west.offsets("g") == {("a", 0): 1}
        with pytest.raises(errors.TopicReadOnly):
            await send(east.client, "a", [b"refused"])
        with pytest.raises(errors.StandbyRefused, match="has been promoted"):
            await west.follow_once(east)

        async with west.client.producer(transactional_id="t") as producer:
            await transact(producer, b"west")
        assert await work(west, 1) == [b"2"]
        await west.world.sleep_ms(20_000)
        topic_id = (await east.admin.describe_topic("a")).topic_id
        await east.follow_once(west)
        await east.promote(west)
        assert (await east.admin.describe_topic("a")).topic_id == topic_id
        assert await east.committed("b") == [b"east", b"west"]
        assert await work(east, 1) == [b"3"]
        await east.world.sleep_ms(45_000)
        assert await east.committed("timed") == [b"late", b"soon"]
        await west.follow_once(east)
        assert await west.logs() == await east.logs()

    play(script)


def test_a_planned_switch_aborts_a_transaction_that_stays_open_and_freezes_a_new_topic(monkeypatch):
    async def script(east, west):
        await create(east, "a")
        await west.follow_once(east)
        async with east.client.producer(transactional_id="t") as producer:
            with pytest.raises((errors.TransactionAborted, errors.ProducerFenced)):
                async with producer.transaction() as txn:
                    await txn.send("a", b"open")
                    switch = asyncio.ensure_future(west.promote(east))
                    await west.world.sleep_ms(3_000)
                    assert (await west.status()).state == "switching"
                    with pytest.raises(errors.StandbyRefused, match="being promoted"):
                        await west.follow_once(east)
                    await create(east, "new")
                    await send(east.client, "new", [b"1"])
                    await switch
        assert await west.logs() == await east.logs()
        assert await west.committed("a") == []
        assert await east.overrides("new") == {"standby.source": "west"}

    deny_handover(monkeypatch)
    play(script)


class Withholding:
    """A source whose topic `b` stops arriving."""

    is_on = False

    def __call__(self, source):
        fetch = source.fetch

        async def withhold(leader_id, wanted, *, wait_ms):
            fetched = await fetch(leader_id, wanted, wait_ms=wait_ms)
            return [one for one in fetched if not (self.is_on and one.partition.topic == "b")]

        source.fetch = withhold
        return source


def test_a_forced_promotion_shows_no_part_of_a_transaction():
    async def script(east, west):
        await create(east, "a", "b")
        withholding = Withholding()
        async with west.following(east, wrap=withholding), east.client.producer(transactional_id="t") as producer:
            await transact(producer, b"whole")
            await west.caught_up()
            withholding.is_on = True
            await transact(producer, b"half")
            status = await west.status(lambda status: status.state == "stalled")
            assert status.lag_records == 3
            assert await west.committed("a") == [b"whole"]
            promotion = await west.promote()
        assert promotion.counts["ended_transactions"] == 1 and not promotion.is_planned
        await send(west.client, "a", [b"z"])
        assert await west.committed("a") == [b"whole", b"z"]
        assert await west.committed("b") == [b"whole"]

    play(script)


@pytest.mark.parametrize("successor", ["follower", "promotion"])
def test_a_cut_that_was_sealed_but_not_applied_is_completed(monkeypatch, successor):
    async def script(east, west):
        await create(east, "a", "b")
        await west.follow_once(east)
        async with east.client.producer(transactional_id="t") as producer:
            await transact(producer, b"1")
            await transact(producer, b"2")
        await east.world.sleep_ms(200)
        original = copier.apply_seal

        async def apply_seal(journal, seal, logs):
            if seal.staged:
                raise Interrupted
            await original(journal, seal, logs)

        with monkeypatch.context() as patch, pytest.raises(Interrupted):
            patch.setattr(copier, "apply_seal", apply_seal)
            await west.follow_once(east)
        assert await west.committed("a") == []
        await (west.follow_once(east) if successor == "follower" else west.promote())
        assert await west.logs() == await east.logs()

    play(script)


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 6))])
def test_a_forced_promotion_under_load_keeps_transactions_and_their_offsets_together(seed, monkeypatch):
    monkeypatch.setattr(journal, "CHUNK_SIZE_BYTES", 100)
    monkeypatch.setattr(journal, "READ_SIZE_BYTES", 300)

    async def pipeline(east, name):
        async with (
            east.client.producer(transactional_id=name) as producer,
            east.client.consumer("in", group=name, start="earliest", isolation="read_committed") as consumer,
        ):
            async for record in consumer:
                async with producer.transaction(consumer) as txn:
                    for topic in ("a", "b"):
                        await txn.send(topic, name.encode() + record.value)
                await east.world.sleep_ms(40)

    async def script(east, west):
        await create(east, "in", "a", "b")
        values = [b"%03d" % number for number in range(100)]
        await send(east.client, "in", values)
        process, _ = west.start_follower(east)
        await west.caught_up()
        tasks = [asyncio.ensure_future(pipeline(east, name)) for name in "pq"]
        while not all([await east.offsets(name) for name in "pq"]):
            assert not any(task.done() and task.result() for task in tasks)
            await east.world.sleep_ms(100)
        await west.caught_up()
        await east.world.sleep_ms(seed * 97)
        process.kill()
        await west.promote()
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
        done = {name: (await west.offsets(name))["in", 0] for name in "pq"}
        assert all(0 < count < 100 for count in done.values())
        expected = [name.encode() + value for name in "pq" for value in values[: done[name]]]
        assert await west.committed("a") == await west.committed("b") == expected

    play(script, seed=seed)


def test_an_interrupted_promotion_is_repeated_without_touching_open_topics(monkeypatch):
    async def script(east, west):
        await create(east, "a", "b")
        await send(east.client, "a", [b"1", b"2"])
        await east.admin.groups.alter_offsets("g", {("a", 0): 1})
        await west.follow_once(east)
        interrupt(monkeypatch, promoting._Promoter, "_import_state")
        with pytest.raises(Interrupted):
            await west.promote()
        assert (await west.status()).problem.message == "the promotion was interrupted"
        with pytest.raises(errors.StandbyRefused, match="being promoted"):
            await west.follow_once(east)
        alter_topic = promoting.alter_topic

        async def open_only_a(client, name, config, **options):
            if name == "b":
                raise Interrupted
            await alter_topic(client, name, config, **options)

        with monkeypatch.context() as patch, pytest.raises(Interrupted):
            patch.setattr(promoting, "alter_topic", open_only_a)
            await west.promote()
        await west.admin.groups.alter_offsets("g", {("a", 0): 2})
        interrupt(monkeypatch, promoting._Promoter, "_import_state")  # it must not be called again
        await west.promote()
        assert await west.offsets("g") == {("a", 0): 2}
        assert await west.overrides("b") == {}
        assert (await west.promote()).warnings == ("the cluster had already been promoted",)

    play(script)


def test_a_promotion_before_the_first_complete_copy_is_refused():
    async def script(east, west):
        await create(east, "b")
        await send(east.client, "b", [b"1"])
        withholding = Withholding()
        withholding.is_on = True
        _, follower = west.start_follower(east, wrap=withholding)
        await west.status(lambda status: status.lag_records == 1)
        with pytest.raises(errors.StandbyRefused, match="first copy"):
            await west.promote()
        withholding.is_on = False
        await west.caught_up()
        assert not follower.done()

    play(script)


def test_a_follower_that_was_paused_changes_nothing_after_a_promotion():
    async def script(east, west):
        await create(east, "a", "b")
        await send(east.client, "a", [b"1"])
        process, follower = west.start_follower(east)
        await west.caught_up()
        process.pause()
        await west.promote()
        await send(east.client, "a", [b"2"])
        await east.admin.delete_topic("b")
        await east.admin.groups.alter_offsets("g", {("a", 0): 1})
        process.resume()
        assert isinstance(await follower, errors.StandbyFenced)
        assert await west.committed("a") == [b"1"]
        assert await west.overrides("a") == await west.overrides("b") == {}
        assert (await west.status()).state == "promoted"

    play(script)


@pytest.mark.parametrize("method", ["CreateTopics", "CreatePartitions"])
def test_a_delayed_follower_adds_no_topic_or_partition_to_a_promoted_cluster(method):
    traps, trap = Traps(), Trap(method)

    async def script(east, west):
        await east.admin.create_topic("a", partitions=1)
        process, follower = west.start_follower(east)
        await west.caught_up()
        traps.set(process, trap)
        await (east.admin.create_topic("b") if method == "CreateTopics" else east.admin.create_partitions("a", 2))
        await west.world.wait(lambda: trap.has_sprung, timeout_ms=5_000, what="the follower copies the change")
        await west.promote()
        process.resume()
        assert isinstance(await follower, errors.StandbyFenced)
        await west.world.sleep_ms(300)
        assert list(await west.logs()) == [("a", 0)]

    with traps.listening():
        play(script)


def test_the_old_primary_has_diverged_after_a_forced_promotion_until_it_is_copied_again():
    async def script(east, west):
        await create(east, "a", "b")
        await west.follow_once(east)
        await send(east.client, "a", [b"lost"])
        await west.promote()
        await send(west.client, "a", [b"kept"])
        with pytest.raises(errors.StandbyDiverged, match=r"a topic of its own.*so have b"):
            await east.follow_once(west)
        assert (await east.status()).state == "none"

        for topic in "ab":
            await east.admin.alter_topic(topic, {"standby.source": "west"})
        with pytest.raises(errors.StandbyDiverged, match="other records at offset 0"):
            await east.follow_once(west)
        assert (await east.status()).state == "diverged"
        await west.admin.delete_records({("a", 0): 1})
        with pytest.raises(errors.StandbyDiverged, match="other records at offset 0"):
            await east.follow_once(west)
        assert await east.committed("a") == [b"lost"]
        topic_id = (await east.admin.describe_topic("b")).topic_id
        await east.follow_once(west, recopy=["*"])
        assert await east.logs() == await west.logs()
        assert (await east.admin.describe_topic("b")).topic_id == topic_id

    play(script)


@pytest.mark.parametrize("extra", [1, 2])
def test_a_copy_that_is_longer_than_its_source_has_diverged(extra):
    async def script(east, west):
        await create(east, "a")
        await create(west, "a")
        await send(west.client, "a", [b"1"] * extra)
        await west.admin.alter_topic("a", {"standby.source": "east"})
        with pytest.raises(errors.StandbyDiverged):
            await west.follow_once(east)

    play(script)


def test_a_failed_write_of_a_blob_is_not_blamed_on_the_source(monkeypatch):
    send_record, failures = Producer.send, []

    def fail_once(producer, *arguments, **options):
        if options.get("partition") == journal.BLOBS and not failures:
            failures.append(errors.OutOfOrderSequenceNumber("the log is shorter than it was"))
            raise failures[0]
        return send_record(producer, *arguments, **options)

    async def script(primary, standby):
        await primary.admin.create_topic("t", partitions=1)
        async with standby.following(primary):
            monkeypatch.setattr(Producer, "send", fail_once)
            with mock.patch.object(copier.Copier, "close", autospec=True, side_effect=copier.Copier.close) as close:
                await primary.admin.alter_group_config("g", {"queue.end.action": "drop"})
                await standby.caught_up()
            assert (len(failures), close.call_count) == (1, 1)

    play(script)


def test_a_promotion_reports_a_log_that_ends_before_its_sealed_mark():
    async def script(primary, standby):
        await primary.admin.create_topic("t", partitions=1)
        await send(primary.client, "t", [b"kept"])
        await standby.follow_once(primary)
        async with journal.claim_journal(standby.client, lambda head: head) as claimed:
            seal = claimed.head.seal
            marks = {topic_id: (mark._replace(end_offset=3),) for topic_id, (mark,) in seal.marks.items()}
            await claimed.write(seal=seal._replace(marks=marks))
        (warning,) = (await standby.promote()).warnings
        assert warning.startswith("t-0 lacks the records from offset 1 to 2")

    play(script)


def test_a_journal_that_has_lost_heads_restarts_the_copy():
    async def script(primary, standby):
        await primary.admin.create_topic("t", partitions=1)
        with mock.patch.object(journal.Journal, "write", autospec=True, side_effect=journal.Journal.write) as write:
            async with standby.following(primary):
                with mock.patch.object(copier.Copier, "close", autospec=True, side_effect=copier.Copier.close) as close:
                    await standby.caught_up()
                    assert close.call_count == 0
                    write.call_args.args[0]._head_offset += 100  # as after a rollback of the standby
                    await standby.caught_up()
                    await standby.caught_up()
                    assert close.call_count == 1

    play(script)
