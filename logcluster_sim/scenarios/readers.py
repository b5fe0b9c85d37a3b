"""Scenarios of invalid reads, and of leaders that do not know that they were deposed (P3).

A read is a guarantee, like an acknowledgement: a record that was read must not disappear.
"""

from __future__ import annotations

from typing import Final

from logcluster_sim.scenarios.scenario import Scenario
from logcluster_sim.scenarios.stage import Stage, StageOptions


async def _seen_before_replicated(stage: Stage) -> None:
    leader, follower = stage.others(stage.controller())
    await stage.create_topic("orders", [leader, follower])
    hasty = await stage.writer("hasty", acks=1)
    writer = await stage.writer("writer", acks=1)
    early = await stage.reader("early", "orders")
    stage.cut(leader, follower)
    await stage.send(hasty, "orders", 3)
    await early.poll(timeout_ms=100)
    early.kill()
    stage.crash(leader)
    await stage.wait_until(lambda: stage.leader_of("orders") == follower, "the follower is the leader")
    await stage.send(writer, "orders", 3)
    stage.join(leader, follower)
    await stage.running(leader)


async def _seen_on_one_follower(stage: Stage) -> None:
    leader, behind, near = stage.others(stage.controller())
    await stage.create_topic("orders", [leader, behind, near])
    hasty = await stage.writer("hasty", acks=1)
    writer = await stage.writer("writer")
    await stage.send(writer, "orders")
    early = await stage.reader("early", "orders", rack=stage.world.rack_of(near))
    await early.poll()
    stage.cut(leader, behind)
    await stage.send(hasty, "orders", 3)
    await early.poll(timeout_ms=800)
    early.kill()
    stage.crash(leader)
    await stage.wait_until(lambda: stage.leader_of("orders") == behind, "the follower that is behind is the leader")
    await stage.send(writer, "orders", 3)
    stage.join(leader, behind)
    await stage.running(leader)


async def _end_forgotten(stage: Stage) -> None:
    first, second, third, _ = stage.others(stage.controller())  # the second must still reach most voters
    await stage.create_topic("orders", [first, second, third])
    writer = await stage.writer()
    reader = await stage.reader("reader", "orders")
    await stage.send(writer, "orders")
    for follower in (second, third):
        stage.slow_link(first, follower, 60)
    await stage.acked(writer.send_many("orders", 10))
    stage.cut(second, third)
    stage.crash(first)
    await stage.wait_until(lambda: stage.leader_of("orders") == second, "the second replica is the leader")
    question = stage.world.driver.spawn(reader.latest(), name="question")
    await stage.sleep(200)
    stage.join(second, third)
    await question


async def _leader_wakes_up(stage: Stage) -> None:
    controller = stage.controller()
    leader, follower = stage.others(controller)
    await stage.create_topic("orders", [leader, follower, controller])
    writer = await stage.writer("writer", delivery_timeout_ms=6_000)
    other = await stage.writer("other")
    await stage.send(writer, "orders")
    for node in (controller, follower):
        stage.cut(node, writer.host)
    stage.machine(leader).pause()
    stage.hold(controller, leader)  # it finds the request in its socket before it finds the news
    doubtful = writer.send("orders")
    await stage.wait_until(lambda: stage.leader_of("orders") == follower, "another node is the leader")
    await stage.acked(other.send_many("orders", 3), timeout_ms=20_000)
    stage.machine(leader).resume()
    await stage.wait_until(lambda: stage.log_end(leader, "orders") == 2, "the leader has received the request")
    await stage.sleep(100)
    stage.release(controller, leader)
    await stage.wait_until(lambda: doubtful.is_done, "the outcome is known", timeout_ms=20_000)


SCENARIOS: Final = (
    Scenario(
        name="seen-before-replicated",
        title=(
            "With acks=1, a consumer reads unreplicated records; the leader fails, and other records take their offsets"
        ),
        source="Redpanda #14794, #15330",
        safeguard="consumers receive only records below the high watermark, regardless of the producer's acks",
        ablation="reads-below-high-watermark",
        expected=frozenset({"inconsistent-offsets"}),
        play=_seen_before_replicated,
    ),
    Scenario(
        name="seen-on-one-follower",
        title="A consumer reads records that only its follower has; the leader fails, and the follower truncates them",
        source="KIP-392",
        safeguard="a follower serves consumers only the records that it knows to be committed",
        ablation="follower-reads-below-high-watermark",
        expected=frozenset({"inconsistent-offsets"}),
        play=_seen_on_one_follower,
        options=StageOptions(brokers=4, racks=4),
    ),
    Scenario(
        name="end-forgotten",
        title="A new leader reports a latest offset below records that were already acknowledged and read",
        source="KIP-207; Redpanda #5090",
        safeguard="a new leader reports the latest offset only after its high watermark has reached its epoch's start",
        ablation="latest-offset-of-own-epoch",
        expected=frozenset({"stale-list-offsets"}),
        play=_end_forgotten,
        options=StageOptions(brokers=5),
    ),
    Scenario(
        name="leader-wakes-up",
        title="A leader is paused, another is elected, and the first resumes with a pending request",
        source="etcd #20418 (a pause outlives the assumption of leadership)",
        safeguard="a leader acknowledges only records that the whole ISR has reported in its epoch",
        ablation="high-watermark-covers-isr",
        expected=frozenset({"lost-write"}),
        play=_leader_wakes_up,
    ),
)
