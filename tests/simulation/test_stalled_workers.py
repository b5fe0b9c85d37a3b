"""A queue worker that cannot make progress says why, and recovers without being reopened."""

from __future__ import annotations

import asyncio

import pytest
from support.sim.secured_cluster import ROOT, allow, play

from logcluster.broker.queues import sessions
from logcluster.model.errors import GroupAuthorizationFailed, GroupMaxSizeReached, TopicAuthorizationFailed
from logcluster.model.rights import AclOperation, ResourceType

RIGHTS = {
    TopicAuthorizationFailed: ("orders", ResourceType.TOPIC),
    GroupAuthorizationFailed: ("g", ResourceType.GROUP),
}


@pytest.mark.parametrize("refusal", RIGHTS)
def test_a_worker_reports_a_withdrawn_right_and_resumes_when_it_is_given_back(refusal, caplog):
    async def script(world, client, broker):
        async with client.producer() as producer:
            await producer.send_many("orders-eu", [b"more"] * 3)
        broker.publish([ROOT, *(allow(AclOperation.READ, *resource) for resource in RIGHTS.values())])
        async with client.queue("orders-eu", group="g", prefetch=10) as queue:
            (first,) = await queue.read(1)
            broker.publish([allow(AclOperation.READ, *RIGHTS[refusal], is_removed=True)])
            await asyncio.sleep(5)
            began_ms = world.now_ms
            with pytest.raises(refusal):
                await first.ack()
            for _ in range(3):  # and no prefetched record comes in between
                with pytest.raises(refusal):
                    await queue.read(1)
            assert world.now_ms - began_ms < 10_000
            assert isinstance(queue.last_error, refusal)
            assert caplog.text.count("cannot receive records for group g from broker 0") == 1

            await asyncio.sleep(5)
            broker.publish([allow(AclOperation.READ, *RIGHTS[refusal])])
            await asyncio.sleep(5)
            assert queue.last_error is None
            assert "can receive records for group g from broker 0 again" in caplog.text
            seen = []
            while deliveries := await queue.read(10, timeout_ms=5_000):
                await queue.ack(deliveries)
                seen += [delivery.offset for delivery in deliveries]
            assert sorted(seen) == [0, 1, 2, 3]

    play(script)


def test_a_worker_beyond_the_limit_is_refused_at_once(monkeypatch):
    monkeypatch.setattr(sessions, "QUEUE_SESSIONS_MAX", 1)

    async def script(world, client, broker):
        async with client.queue("orders-eu", group="g"):
            began_ms = world.now_ms
            with pytest.raises(GroupMaxSizeReached, match="1 workers") as caught:
                await client.queue("orders-eu", group="g").__aenter__()
            assert caught.value.definite and world.now_ms - began_ms < 1_000

    play(script)


def test_a_worker_that_leaves_logs_no_stall(caplog):
    async def script(world, client, broker):
        for _ in range(5):
            async with client.queue("orders-eu", group="g") as queue:
                await queue.ack(await queue.read(10, timeout_ms=1_000))
                await asyncio.sleep(1)
        assert "receive records" not in caplog.text

    play(script)
