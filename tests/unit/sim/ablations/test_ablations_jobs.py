"""The ablation of jobs in transactions takes its safeguard away: shown on one queue at the bench."""

from __future__ import annotations

from support.broker.coordinator_bench import in_virtual_time
from support.broker.queue_broker import QueueBroker
from support.broker.queue_transactions import accept, begin
from support.sim.ablations_support import proves_async


@in_virtual_time
async def test_the_coordinator_is_asked_first() -> None:
    async def is_kept() -> bool:
        async with QueueBroker() as bench:
            await begin(bench)
            await accept(bench, 0)
            return len(bench.coordinator.asked) == 1

    await proves_async("queue-enrolment", is_kept)
