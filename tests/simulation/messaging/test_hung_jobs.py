"""The time limit of a queue's policy, and what operators see of workers and their long jobs."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from unittest import mock

from logcluster.apps.console.pages.queues.diagnosis import diagnose
from logcluster.apps.overview import backlog_checks
from logcluster.broker.queues import worker_descriptions
from logcluster.broker.queues.reported_workers import WORKER_SIZE_BYTES
from logcluster.node.components.queues import Queues
from logcluster.node.metrics.queue_depths import QueueDepths
from logcluster.wire.gen.logcluster.v1 import messaging_pb2 as pb
from tests.support.sim.work import scenario, seen

LIMITED = {"delivery_time_limit_ms": 10_000, "retry_errors": "TimeLimitExceeded=reject"}


def worker(name, **fields):
    return pb.WorkerInfo(id=f"id-{name}", process=f"{name}:1", **fields)


async def act(scene, info, action, leases, *, via=None, **fields):
    actions = [pb.ReceiptAction(receipt=one.receipt, action=f"SETTLE_ACTION_{action}", **fields) for one in leases]
    request = pb.SettleRequest(group="g", topic="jobs", actions=actions, worker=info)
    await scene.clients[scene.entry if via is None else via].stub.Settle(request, timeout=30)


async def letters(scene):
    await scene.wait(lambda: scene.core().is_empty)
    return [
        (one.record.value, one.history.error.partition(":")[0]) async for one in scene.client.dead_letters.read("g")
    ]


@scenario(**LIMITED)
async def test_extensions_and_a_failover_do_not_restart_the_time_limit(scene):
    await scene.send("hung")
    response = await scene.ask()
    began_ms = scene.world.now_ms
    assert response.time_limit_ms == 10_000
    await scene.world.sleep_ms(4_000)
    await scene.fail_over()
    while await scene.settle("extend", *response.leases, delay_ms=3_600_000) == "done":
        assert scene.world.now_ms - began_ms < 13_500
        await scene.world.sleep_ms(200)
    assert scene.world.now_ms - began_ms >= 11_900
    assert await letters(scene) == [(b"hung", "TimeLimitExceeded")]


@scenario(**LIMITED)
async def test_the_rule_for_the_time_limit_spares_what_a_crashed_worker_had_prefetched(scene):
    await scene.send("a", "b")
    await scene.receive(lease_ms=3_600_000, worker=worker("w", concurrency=1))
    response = await scene.ask(max_wait_ms=14_000, worker=worker("x", concurrency=1))
    assert (seen(response.leases), response.may_prefetch) == ([("a", 2)], False)
    await scene.settle("acknowledge", *await scene.receive())
    await scene.world.sleep_ms(13_500)
    assert await letters(scene) == [(b"a", "TimeLimitExceeded")]


@scenario(**LIMITED)
async def test_the_time_for_which_a_response_was_lost_does_not_count(scene):
    await scene.send("a")
    await scene.receive(attempt_id="x")
    await scene.world.sleep_ms(9_000)
    (lease,) = await scene.receive(attempt_id="x", is_retry=True)
    await scene.world.sleep_ms(9_000)
    assert await scene.settle("extend", lease) == "done"


@scenario(**LIMITED)
async def test_the_time_limit_ends_a_plain_lease(scene):
    await scene.send("a")
    await scene.client.leases("jobs", group="g").receive(1, visibility_timeout_ms=3_600_000)
    await scene.world.sleep_ms(13_500)
    assert await letters(scene) == [(b"a", "TimeLimitExceeded")]


@scenario(**LIMITED, record_lock_duration_ms=1_000, retry_backoff_ms=0)
async def test_the_leader_isolates_the_hung_record_of_a_session_that_only_renews(scene):
    await scene.send("hung", "innocent")
    async with scene.client.queue("jobs", group="g", prefetch=2) as queue:
        for failure_count in (0, 1):
            jobs = await queue.read(2, timeout_ms=14_000)
            assert [job.failure_count for job in jobs] == [failure_count] * 2
        for _ in range(2):
            (job,) = await queue.read(2, timeout_ms=14_000)
            assert job.last_reason.startswith("TimeLimitExceeded")
            if job.value == b"innocent":
                await job.ack()
        assert await letters(scene) == [(b"hung", "TimeLimitExceeded")]


@scenario(**LIMITED)
async def test_a_python_handler_is_cancelled_and_its_prefetched_records_do_not_fail(scene):
    done = []

    async def handle(job):
        await asyncio.sleep(3_600 if job.value == b"hung" else 9)
        done.append(job.failure_count)
        if len(done) == 3:
            queue.stop()

    await scene.send("hung", *"abc")
    async with scene.client.queue("jobs", group="g", prefetch=10) as queue:
        await queue.process(handle)
    assert (done, queue.failed_count) == ([0, 0, 0], 1)
    assert await letters(scene) == [(b"hung", "TimeLimitExceeded")]


@scenario()
async def test_operators_learn_of_a_long_job_that_no_limit_will_end(scene):
    async def found():
        facts = await scene.client.admin.queues.describe("g")
        checks = [one for one in backlog_checks.queues([facts], 0) if one.name == "queues-long-jobs"]
        assert len(checks) == sum(one.label == "Long job" for one in diagnose(facts, paused=False))
        return checks

    await scene.send("limited", "visible", "timed")
    limited = worker("a", time_limit_ms=7_200_000)
    held = await scene.receive(1, lease_ms=3_600_000, worker=limited)
    await scene.client.leases("jobs", group="g").receive(1, visibility_timeout_ms=3_600_000)
    with mock.patch.object(worker_descriptions, "LONG_DELIVERY_MS", 3_000):
        async with scene.client.queue("jobs", group="g", processing_timeout_ms=60_000) as queue:
            timed = await queue.read(1)
            await scene.world.sleep_ms(4_000)
            assert await found() == []
            await queue.ack(timed)
        await scene.send("hung")
        hung = await scene.receive(max_wait_ms=5_000, worker=worker("b"))
        assert await found() == []
        await scene.world.sleep_ms(3_000)
        await scene.fail_over()
        await act(scene, worker("b"), "EXTEND", hung)
        await act(scene, limited, "EXTEND", held)
        (check,) = await found()
        assert check.found.startswith("worker b:1/id-b has held the job at offset 3 of jobs-0 for ")
        key, value = check.next_step.partition("--config ")[2].partition("`")[0].split("=")
        await scene.client.admin.alter_group_config("g", {key: value})
        await scene.world.sleep_ms(100)
        assert await found() == []


async def listed(scene):
    """The workers of `describe`, after checking that the metrics count each of them once."""
    samples = []
    for number, member in scene.nodes.items():
        host, context = member.node.components.require(Queues).host, member.node.context
        depths = QueueDepths(host, has_queues=lambda: True, clock=context.clock, disk=context.disk, series_max=9)
        await scene.on(number, depths.look())
        depths.collect(SimpleNamespace(put=lambda *sample: samples.append(sample)))
    counts = [sample[1] for sample in samples if sample[0] == "logcluster_queue_workers"]
    facts = await scene.client.admin.queues.describe("g")
    assert sum(counts) == max(counts) == facts.consumer_count
    assert all(one.host for one in facts.sessions)
    return {one.client_id: one.in_flight_count for one in facts.sessions}


@scenario(partitions=3)
async def test_workers_are_listed_once_while_they_wait_or_work_at_any_broker(scene):
    await scene.send("a", "b", partition=2)
    held = await scene.receive(lease_ms=120_000, worker=worker("busy"))
    polls = [scene.start(scene.receive(max_wait_ms=60_000, worker=worker("idle"), via=via)) for via in scene.nodes]
    for wait_ms in (500, 20_000):
        await scene.world.sleep_ms(wait_ms)
        assert await listed(scene) == {"busy:1": 2, "idle:1": 0}
    await act(scene, worker("busy"), "ACKNOWLEDGE", held)
    for poll in polls:
        poll.cancel()
    await scene.world.sleep_ms(10_000)
    assert await listed(scene) == {}


@scenario()
async def test_a_busy_worker_is_listed_after_a_failover_and_outlives_its_topic(scene):
    await scene.send("a")
    await scene.receive(lease_ms=120_000, worker=worker("busy"))
    await scene.fail_over()
    await scene.world.sleep_ms(3_000)
    assert [one.client_id for one in (await scene.client.admin.queues.describe("g")).sessions] == ["busy:1"]
    await scene.client.admin.delete_topic("jobs")
    await scene.world.sleep_ms(10_000)
    assert scene.nodes[scene.entry].node.components.require(Queues).host.reported_workers.current() == []


@scenario()
async def test_made_up_workers_take_bounded_memory_and_release_it(scene):
    pools = [member.node.context.pools["queue_workers"] for member in scene.nodes.values()]
    before = [pool.used_bytes for pool in pools]
    with mock.patch("logcluster.broker.leases.presence.QUEUE_SESSIONS_MAX", 5):
        for number in range(50):
            await scene.receive(worker=worker(str(number)))
        await scene.world.sleep_ms(500)
    assert len(await listed(scene)) == 5
    assert sum(pool.used_bytes for pool in pools) - sum(before) < 12 * WORKER_SIZE_BYTES
    await scene.world.sleep_ms(10_000)
    assert await listed(scene) == {}
    assert all(pool.used_bytes <= used for pool, used in zip(pools, before, strict=True))
