"""Whoever dies between two steps of a transaction: it is whole or not there, and the next one works."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from logcluster.model.internal_topics import GROUP_TOPIC, TRANSACTION_TOPIC
from logcluster_sim.scenarios.scenario import Scenario
from logcluster_sim.scenarios.stage import Stage, StageOptions
from logcluster_sim.scenarios.transactional_actor import TransactionalActor

OPTIONS = StageOptions(settings={"transactions.partitions": 1, "groups.partitions": 1})
STEPS = [
    # Each broker comes by its failpoints in this order.
    ("debits", "produce.after_enrolment", 1),
    ("debits", "produce.after_append", 1),
    ("debits", "produce.before_answer", 1),
    ("debits", "transactions.before_marker", 1),
    ("debits", "transactions.after_marker", 1),
    # The transaction begins; has a second partition; has a group; is decided.
    *((TRANSACTION_TOPIC, "coordinator.append.after", hits) for hits in (1, 2, 3, 4)),
    # Offsets are held back; they count.
    *((GROUP_TOPIC, "coordinator.append.after", hits) for hits in (1, 2)),
]


async def transfer(actor: TransactionalActor) -> bool:
    """Read what there is, and write to two partitions; whether it was committed."""
    is_whole = await actor.begin()
    is_whole = is_whole and await actor.process_some("debits", timeout_ms=500) >= 0 and actor.error is None
    is_whole = is_whole and await actor.send("debits") and await actor.send("credits")
    if is_whole:
        return await actor.commit()
    await actor.abort()
    return False


def play(strike: Callable[[Stage], int]) -> list[str]:
    """Three transactions, the second of which is struck; returns what was found."""

    async def script(stage: Stage) -> None:
        await stage.create_topic("orders", [2, 0, 1])
        await stage.create_topic("debits", [0, 1, 2])
        await stage.create_topic("credits", [1, 2, 0])
        writer = await stage.writer()
        await stage.send(writer, "orders", 2)
        actor = TransactionalActor(stage.world, stage.ledger, "teller", source="orders")
        await actor.open()
        stage.expect(await transfer(actor), "script-refused", f"the first one failed: {actor.error!r}")
        await stage.send(writer, "orders", 2)
        victim = strike(stage)
        await transfer(actor)
        # Partitions and groups may hear of the end after the client.
        await stage.wait_until(lambda: stage.machine(victim).state == "down", "somebody was struck", timeout_ms=2_000)
        await stage.running(victim)
        done = await transfer(actor) or await transfer(actor)  # the first one may learn of the strike
        stage.expect(done, "script-refused", f"the last one failed: {actor.error!r}")

    scenario = Scenario(
        name="steps",
        title="",
        source="",
        safeguard="",
        ablation="fsync-before-ack",
        expected=frozenset(),
        play=script,
        options=OPTIONS,
    )
    return [str(finding) for finding in scenario.run(ablated=False)]


@pytest.mark.parametrize(("topic", "failpoint", "hits"), STEPS)
def test_a_broker_dies_within_a_transaction(topic: str, failpoint: str, hits: int) -> None:
    def strike(stage: Stage) -> int:
        leader = stage.leader_of(topic)
        assert leader is not None
        stage.crash_at(leader, failpoint, hits=hits)
        return leader

    assert play(strike) == []
