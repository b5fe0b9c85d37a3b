"""Message move tasks in simulated clusters."""

import asyncio

import pytest
from support.sim.cloud_queues import CloudCluster

from logcluster.model import errors
from logcluster.model.cloud.messages import NewMessage
from logcluster.model.cloud.queues import Redrive
from logcluster.model.rights import QuotaKey
from logcluster.protocols.sqs.queues import moves


async def with_dead_letters(cluster, numbers_by_queue, *, dead="dead", **options):
    """Create the queues, and let their messages become dead letters in this order."""
    attributes = {"is_content_deduplicated": True} if dead.endswith(".fifo") else {}
    queue = await cluster.create(dead)
    for name, numbers in numbers_by_queue.items():
        await cluster.create(name, redrive=Redrive(dead, 1), **attributes)
        await cluster.send(name, numbers, **options)
        await cluster.fail(name)
    return queue


def test_a_task_returns_messages_to_their_queues_or_takes_them_to_another():
    async def scenario(cluster):
        await with_dead_letters(cluster, {"a": range(700), "b": [700]})
        started = await cluster.ask("start_move", "dead", None, None)
        ended = await cluster.ended_move("dead")
        assert (started.total_count, ended.status, ended.moved_count) == (701, "COMPLETED", 701)
        assert (await cluster.drain("a"), await cluster.counts("dead")) == (list(range(700)), (0, 0, 0))
        (message,) = await cluster.receive("b", hidden_s=0)
        assert (message.receive_count, message.source_queue, message.deduplication_id) == (1, None, None)

        await cluster.fail("b")
        await cluster.create("elsewhere")
        for _ in range(9):
            await cluster.messages("send", "dead", [NewMessage(b"0" * (1 << 20))])
        await cluster.ask("start_move", "dead", "elsewhere", None)
        assert (await cluster.ended_move("dead")).moved_count == 10
        assert await cluster.counts("elsewhere") == (10, 0, 0)
        assert [task.destination for task in await cluster.ask("moves", "dead")] == ["elsewhere", None]

    CloudCluster(brokers=1).run(scenario)


def test_a_task_keeps_its_rate_and_can_be_cancelled():
    async def scenario(cluster):
        await with_dead_letters(cluster, {"q": range(50)})
        await cluster.create("other.fifo")
        for request, error in [
            (("q", None, None), errors.InvalidRequest),
            (("dead", "dead", None), errors.InvalidRequest),
            (("dead", "other.fifo", None), errors.InvalidRequest),
            (("dead", None, 0), errors.InvalidRequest),
            (("dead", "absent", None), errors.QueueNotFound),
        ]:
            with pytest.raises(error):
                await cluster.ask("start_move", *request)
        task = await cluster.ask("start_move", "dead", None, 5)
        with pytest.raises(errors.PreconditionFailed):
            await cluster.ask("start_move", "dead", None, None)
        await cluster.world.sleep_ms(2_500)
        assert (await cluster.ask("cancel_move", task.handle)).moved_count == 15
        ended = await cluster.ended_move("dead")
        assert (ended.status, ended.moved_count) == ("CANCELLED", 15)
        assert (await cluster.counts("q"), await cluster.counts("dead")) == ((15, 0, 0), (35, 0, 0))
        with pytest.raises(errors.PreconditionFailed):
            await cluster.ask("cancel_move", task.handle)
        for handle in ("", "made up", "00.dead", "00.absent"):
            with pytest.raises(errors.QueueNotFound, match=r"task|absent"):
                await cluster.ask("cancel_move", handle)

    CloudCluster(brokers=1).run(scenario)


def test_a_task_waits_for_hidden_messages_and_leaves_those_that_come_later():
    async def scenario(cluster):
        await with_dead_letters(cluster, {"q": range(3)})
        await cluster.receive("dead", count_max=1, hidden_s=5)
        await cluster.ask("start_move", "dead", None, None)
        assert (await cluster.ended_move("dead")).status == "COMPLETED"
        assert await cluster.counts("q") == (3, 0, 0)

        await cluster.fail("q")
        await cluster.ask("start_move", "dead", "q", 1)
        await cluster.send("dead", [9])
        await cluster.ended_move("dead")
        assert await cluster.drain("dead") == [9]

        await cluster.fail("q")
        await cluster.ask("start_move", "dead", "q", 1)
        await cluster.messages("purge", "dead")
        assert (await cluster.ended_move("dead")).status == "COMPLETED"

    CloudCluster(brokers=1).run(scenario)


def test_a_failed_task_does_not_use_up_the_receives_of_its_messages():
    async def scenario(cluster):
        await with_dead_letters(cluster, {"q": [0]})
        await cluster.drain("dead")
        await cluster.create("deader")
        await cluster.alter("dead", redrive=Redrive("deader", 1))
        await cluster.send("dead", [1])
        await cluster.ask("start_move", "dead", None, None)
        assert (await cluster.ended_move("dead")).status == "FAILED"
        assert await cluster.drain("dead") == [1]

    CloudCluster(brokers=1).run(scenario)


def test_a_task_that_cannot_move_a_message_fails_and_loses_nothing():
    async def scenario(cluster):
        await with_dead_letters(cluster, {"q": [0]})
        await cluster.create("unrelated")
        async with cluster.world.connect(cluster.world.driver) as client:
            async with client.producer() as producer:
                await producer.send("sqs.dead", b"1", headers=[("dlq.topic", b"sqs.unrelated")])
            await cluster.send("dead", [2, 3])
            await cluster.ask("start_move", "dead", None, None)
            ended = await cluster.ended_move("dead")
            assert (ended.status, ended.moved_count, "'unrelated'" in ended.failure_reason) == ("FAILED", 1, True)
            assert [await cluster.counts(name) for name in ("q", "unrelated")] == [(1, 0, 0), (0, 0, 0)]

            # A new queue of the destination's name is not the one that the user was allowed to write.
            await cluster.ask("start_move", "dead", "unrelated", 1)
            await cluster.world.sleep_ms(100)
            await cluster.ask("delete", "unrelated")
            await cluster.create("unrelated")
            assert "deleted" in (await cluster.ended_move("dead")).failure_reason

            await client.admin.set_quotas({QuotaKey(topic_prefix="sqs.q"): {"storage_bytes": 1}})
            await cluster.wait(
                lambda: cluster.nodes[0].node.context.storage_quotas.has_exhausted_prefixes, timeout_ms=60_000
            )
            await cluster.ask("start_move", "dead", "q", None)
            assert "quota" in (await cluster.ended_move("dead")).failure_reason
        assert await cluster.drain("dead") == [2, 3]

    CloudCluster(brokers=1).run(scenario)


@pytest.mark.parametrize(
    ("seed", "is_cancelled"),
    [(1, False), (2, True), *(pytest.param(seed, seed % 2 == 0, marks=pytest.mark.long) for seed in range(3, 9))],
)
def test_the_next_leader_continues_a_task_in_order_and_without_duplicates(monkeypatch, seed, is_cancelled):
    hits = []

    def stop_at_the_second(name):
        hits.append(name)
        if len(hits) == 2:
            raise asyncio.CancelledError

    async def scenario(cluster):
        dead = await with_dead_letters(cluster, {"q.fifo": range(40)}, dead="dead.fifo", groups=3)
        leader_id = cluster.leader_of(dead)
        via = next(one for one in cluster.nodes if one != leader_id)
        monkeypatch.setattr(moves, "failpoint", stop_at_the_second)
        task = await cluster.ask("start_move", "dead.fifo", None, 10, via=via)
        await cluster.wait(lambda: len(hits) == 2)
        if is_cancelled:
            await cluster.ask("cancel_move", task.handle, via=via)
        cluster.nodes[leader_id].crash()
        ended = await cluster.ended_move("dead.fifo", via=via)
        assert (ended.status, ended.moved_count) == (("CANCELLED", 20) if is_cancelled else ("COMPLETED", 40))
        moved, left = await cluster.drain("q.fifo", via=via), await cluster.drain("dead.fifo", via=via)
        assert len(moved) == ended.moved_count
        assert sorted(moved + left, key=lambda number: number % 3) == sorted(range(40), key=lambda number: number % 3)

    CloudCluster(seed).run(scenario)
