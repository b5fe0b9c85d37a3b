"""An AMQP transaction takes effect as a whole or not at all."""

import asyncio
import itertools
import random
from contextlib import suppress

import pytest
from pamqp.body import ContentBody
from pamqp.commands import Basic, Channel, Connection, Queue, Tx
from pamqp.header import ContentHeader
from support.sim.amqp_teams import with_pools

from logcluster.broker.relay.relay import BrokerRelay
from logcluster.broker.relay.transaction_ids import TransactionIds
from logcluster.model.errors import RequestTimedOut
from logcluster.model.routing import entries

FULL = {"x-max-length": 1, "x-overflow": "reject-publish"}


async def transactional(scene, via=0):
    client = await scene.connect("ann", via, confirms=False)
    await client.call(Tx.SelectOk, Tx.Select())
    return client


async def get(client, name, *, no_ack=True):
    """Return the size of the next message, or None."""
    if isinstance(await client.call((Basic.GetOk, Basic.GetEmpty), Basic.Get(0, name, no_ack)), Basic.GetEmpty):
        return None
    await client.call(ContentHeader)
    return len((await client.call(ContentBody)).value)


async def drain(client, name):
    sizes = []
    while (size := await get(client, name)) is not None:
        sizes.append(size)
    return sizes


async def transfer(scene, via):
    """Begin a transaction that acknowledges a job, and publishes to a durable queue and to an exclusive one."""
    bob = await scene.connect("bob", (via + 1) % 3)
    for name in ("jobs", "results"):
        await bob.declare(name)
    await bob.declare("replies", exclusive=True)
    assert await bob.is_stored("jobs", 1)
    ann = await transactional(scene, via)
    assert await get(ann, "jobs", no_ack=False) == 1
    ann.send(Basic.Ack(1))
    ann.publish("results", 2)
    ann.publish("replies", 3)
    return ann, bob


async def contents(client):
    return [await drain(client, name) for name in ("jobs", "results", "replies")]


def stall_decision(scene, *, is_made):
    """Let the first commit hang just before or after its decision. Return an event that is set then."""
    reached, end = asyncio.Event(), TransactionIds.end

    async def stall(ids, transaction, wanted):
        if wanted == "commit" and not reached.is_set():
            if is_made:
                await end(ids, transaction, wanted)
            reached.set()
            await asyncio.Event().wait()
        return await end(ids, transaction, wanted)

    scene.patch(TransactionIds, "end", stall)
    return reached


@with_pools(brokers=3)
async def test_a_commit_is_visible_everywhere_when_it_returns(scene):
    ann, bob = await transfer(scene, 0)
    await ann.call(Tx.CommitOk, Tx.Commit())
    assert await contents(bob) == [[], [2], [3]]
    for size in range(1, 6):
        for name in ("results", "results", "replies"):
            ann.publish(name, size)
        await ann.call(Tx.CommitOk, Tx.Commit())
        assert await ann.declare("results", passive=True) == 2 * size
    await ann.call(Channel.CloseOk, Channel.Close(200, "", 0, 0))
    assert await contents(bob) == [[], sorted([*range(1, 6)] * 2), [*range(1, 6)]]
    assert len(await scene.root.admin.transactions.list()) == 1


@pytest.mark.parametrize("overflow", ["reject-publish", "reject-publish-dlx"])
@pytest.mark.parametrize("kind", ["durable", "remote", "local"])
def test_a_refused_commit_leaves_nothing(kind, overflow, tmp_path, monkeypatch):
    @with_pools(brokers=3)
    async def script(scene):
        ann, bob = await transfer(scene, 0)
        owner = await scene.connect("bob", 0 if kind == "local" else 2)
        letters = {"x-overflow": overflow, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "results"}
        await owner.declare("full", exclusive=kind != "durable", arguments=FULL | letters)
        ann.publish("full", 4)
        ann.publish("full", 5)
        assert (await ann.call(Channel.Close, Tx.Commit())).reply_code == 406
        again = await transactional(scene)
        again.publish("full", 6)
        await again.call(Tx.CommitOk, Tx.Commit())
        await scene.world.sleep_ms(1_000)
        assert (await contents(bob), await drain(owner, "full")) == ([[1], [], []], [6])

    script(tmp_path, monkeypatch)


@pytest.mark.parametrize("is_made", [False, True])
@pytest.mark.parametrize("via", range(3))
def test_the_death_of_the_broker_splits_no_commit_and_blocks_no_queue(via, is_made, tmp_path, monkeypatch):
    @with_pools(brokers=3)
    async def script(scene):
        ann, bob = await transfer(scene, via)
        reached = stall_decision(scene, is_made=is_made)
        ann.send(Tx.Commit())
        await scene.world.wait(reached.is_set, timeout_ms=5_000, what="the commit reaches its decision")
        scene.nodes[via].crash()
        await scene.world.sleep_ms(7_000)
        assert await bob.is_stored("results", 9)
        assert await contents(bob) == ([[], [2, 9], [3]] if is_made else [[1], [9], []])

    script(tmp_path, monkeypatch)


@pytest.mark.parametrize("victim", [0, 1, 2])
def test_a_commit_outlasts_the_death_of_another_broker(victim, tmp_path, monkeypatch):
    @with_pools(brokers=3)
    async def script(scene):
        ann, bob = await transfer(scene, (victim + 1) % 3)
        scene.nodes[victim].crash()
        await ann.call(Tx.CommitOk, Tx.Commit())
        assert await contents(bob) == [[], [2], [3]]

    script(tmp_path, monkeypatch)


@pytest.mark.parametrize("arguments", [{}, {"x-max-priority": 5}], ids=["plain", "priorities"])
def test_messages_from_a_former_leader_are_acknowledged_in_a_commit(arguments, tmp_path, monkeypatch):
    @with_pools(brokers=3)
    async def script(scene):
        first = await scene.connect("bob")
        await first.declare("jobs", arguments=arguments)
        for size in range(1, 6):
            assert await first.is_stored("jobs", size, priority=size)
        leader_id = scene.nodes[0].node.context.image().topic_by_name("amqp.jobs").partitions[0].leader_id
        ann = await transactional(scene, (leader_id + 1) % 3)
        taken = [await get(ann, "jobs", no_ack=False) for _ in range(3)]
        scene.nodes[leader_id].crash()
        ann.send(Basic.Ack(2, multiple=True), Basic.Reject(3, requeue=True))
        ann.publish("jobs", 9)
        await ann.call(Tx.CommitOk, Tx.Commit())
        assert sorted(await drain(ann, "jobs")) == sorted({1, 2, 3, 4, 5, 9} - set(taken[:2]))

    script(tmp_path, monkeypatch)


@with_pools(brokers=3, unconfirmed_messages=2_000_000)
async def test_a_commit_larger_than_its_share_outlasts_the_deletion_of_a_queue(scene):
    bob, ann = await scene.connect("bob", 1), await transactional(scene)
    names = await bob.fan_out(6)
    await bob.declare("doomed")
    unreachable = scene.cut_off("doomed")
    ann.publish("doomed")
    for _ in range(10):
        ann.publish("", 100_000, "amq.fanout")
    ann.send(Basic.Publish(routing_key="nowhere", mandatory=True), ContentHeader(0, 0), Tx.Commit())
    await scene.world.sleep_ms(1_000)
    await bob.call(Queue.DeleteOk, Queue.Delete(queue="doomed"))
    unreachable.clear()
    for expected in (Basic.Return, ContentHeader, Tx.CommitOk):
        await ann.call(expected)
    assert [await bob.declare(name, passive=True) for name in names] == [10] * 6


@with_pools(brokers=3)
async def test_an_unknown_outcome_closes_the_connection(scene):
    ann, bob = await transfer(scene, 0)
    end = TransactionIds.end

    async def lose_response(ids, transaction, wanted):
        outcome = await end(ids, transaction, wanted)
        if wanted == "commit":
            raise RequestTimedOut("no response")
        return outcome

    scene.patch(TransactionIds, "end", lose_response)
    assert (await ann.call(Connection.Close, Tx.Commit())).reply_code == 320
    assert await contents(bob) == [[], [2], [3]]


@with_pools()
async def test_delayed_messages_belong_to_their_transaction(scene):
    later = entries.Exchange(name="later", type="x-delayed-message", arguments={"x-delayed-type": "fanout"})
    await scene.bob.admin.routing.declare_exchange(later)
    bob = await scene.connect("bob")
    await bob.declare("results")
    await bob.call(Queue.BindOk, Queue.Bind(queue="results", exchange="later"))

    async def commit(expected, *delays, size):
        ann = await transactional(scene)
        for delay in delays:
            ann.publish("", size, "later", headers={"x-delay": delay})
        await ann.call(expected, Tx.Commit())

    await commit(Channel.Close, 100, "soon", size=1)
    await commit(Tx.CommitOk, 2_000, 2_000, size=2)
    await scene.world.sleep_ms(1_500)
    assert await drain(bob, "results") == []
    await scene.world.sleep_ms(2_000)
    assert await drain(bob, "results") == [2, 2]
    await commit(Tx.CommitOk, 2_000, 2_000, size=3)
    async with scene.denied("amqp.later"):
        await scene.world.sleep_ms(4_000)
        assert await drain(bob, "results") == []


@with_pools()
async def test_markers_and_aborted_messages_do_not_count_against_a_limit(scene):
    bob = await scene.connect("bob")
    await bob.declare("newest", arguments={"x-max-length": 4})
    await bob.declare("full", arguments=FULL)
    for size in range(1, 5):
        ann = await transactional(scene)
        ann.publish("newest", size)
        ann.publish("newest", size)
        for _ in range(2 if size == 3 else 0):
            ann.publish("full")
        await ann.call(Channel.Close if size == 3 else Tx.CommitOk, Tx.Commit())
    assert await drain(bob, "newest") == [2, 2, 4, 4]


@with_pools(brokers=3)
async def test_a_commit_works_during_a_rolling_upgrade(scene):
    scene.patch(BrokerRelay, "has_transactions", False)
    ann, bob = await transfer(scene, 0)
    await ann.call(Tx.CommitOk, Tx.Commit())
    assert await contents(bob) == [[], [2], [3]]


@pytest.mark.parametrize("fault", ["none", "before", "after"])
@pytest.mark.parametrize("via", range(3))
def test_a_rejection_belongs_to_its_transaction(via, fault, tmp_path, monkeypatch):
    @with_pools(brokers=3)
    async def script(scene):
        bob = await scene.connect("bob", (via + 1) % 3)
        for name in ("results", "letters"):
            await bob.declare(name)
        await bob.declare("jobs", arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "letters"})
        ann = await transactional(scene, via)
        for size in (1, 2):
            assert await bob.is_stored("jobs", size)
            assert await get(ann, "jobs", no_ack=False) == size
        ann.send(Basic.Reject(1, requeue=False))
        ann.send(Basic.Ack(2))
        ann.publish("results", 3)
        if fault == "none":
            await ann.call(Tx.CommitOk, Tx.Commit())
        else:
            reached = stall_decision(scene, is_made=fault == "after")
            ann.send(Tx.Commit())
            await scene.world.wait(reached.is_set, timeout_ms=5_000, what="the commit reaches its decision")
            scene.nodes[via].crash()
        await scene.world.sleep_ms(10_000)
        found = [await drain(bob, name) for name in ("jobs", "results", "letters")]
        assert found == ([[1, 2], [], []] if fault == "before" else [[], [3], [1]])

    script(tmp_path, monkeypatch)


@pytest.mark.filterwarnings("ignore:coroutine 'Channel._finish' was never awaited")  # it dies with its process
@pytest.mark.parametrize("seed", range(3))
def test_a_crash_at_any_moment_repeats_no_commit(seed, tmp_path, monkeypatch):
    rng, sizes, taken = random.Random(seed), list(range(1, 25)), []

    async def work(scene, via):
        while True:
            with suppress(OSError):
                ann = await transactional(scene, via)
                for tag in itertools.count(1):
                    if (size := await get(ann, "jobs", no_ack=False)) is None:
                        return
                    taken.append(size)
                    ann.publish("results", size)
                    await ann.call(Tx.CommitOk, Basic.Reject(tag, requeue=False), Tx.Commit())
            via = (via + 1) % 3

    @with_pools(brokers=3)
    async def script(scene):
        bob = await scene.connect("bob")
        for name in ("results", "letters"):
            await bob.declare(name)
        await bob.declare("jobs", arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "letters"})
        for size in sizes:
            assert await bob.is_stored("jobs", size)
        workers = asyncio.gather(*(work(scene, rng.randrange(3)) for _ in range(2)))
        count = rng.randint(1, 12)
        await scene.world.wait(lambda: len(taken) >= count, timeout_ms=5_000, what="some commits", poll_ms=1)
        await scene.world.sleep_ms(rng.randint(0, 20))
        victim = scene.nodes[rng.randrange(3)]
        assert not workers.done()
        victim.crash()
        await scene.world.sleep_ms(rng.choice([500, 5_000]))
        victim.start()
        await workers
        await scene.world.sleep_ms(40_000)
        bob = await scene.connect("bob")
        left, results, letters = [sorted(await drain(bob, name)) for name in ("jobs", "results", "letters")]
        assert results == sorted(set(letters))  # a new leader can repeat a letter
        assert sorted(left + results) == sizes

    script(tmp_path, monkeypatch)
