"""Scenarios of replicas that were elected, or counted as in sync, without all acknowledged records (P1).

Most come from Kafka. They cover an ISR of one replica, the choice of its successor, and who may change the ISR.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from logcluster_sim.ablations import ABLATIONS
from logcluster_sim.scenarios.scenario import Scenario
from logcluster_sim.scenarios.stage import SHORT_WAITS, Stage, StageOptions

SHORT_LAG: Final = StageOptions(settings={"broker.replica_lag_time_max_ms": 300})


async def _last_replica_standing(stage: Stage) -> None:
    leader, follower = stage.others(stage.controller())
    await stage.create_topic("orders", [leader, follower], flush_mode="async")
    writer = await stage.writer()
    await stage.send(writer, "orders")
    stage.slow_disk(leader, 200)
    await stage.acked(writer.send_many("orders", 20))
    await stage.wait_until(lambda: stage.log_end(follower, "orders") == 21, "the follower has all records")
    await stage.machine(follower).stop()
    await stage.wait_until(lambda: stage.in_sync("orders") == (leader,), "the leader is the only in-sync replica")
    stage.power_off(leader)
    await stage.running(leader)
    await stage.sleep(500)
    await stage.running(follower)


async def _leader_acks_alone(stage: Stage) -> None:
    leader, follower = stage.others(stage.controller())
    await stage.create_topic("orders", [leader, follower])
    writer = await stage.writer(delivery_timeout_ms=1_500)
    await stage.send(writer, "orders")
    stage.cut(leader, follower)
    doubtful = writer.send_many("orders", 5)
    await stage.wait_until(
        lambda: stage.in_sync("orders") == (leader,), "the leader has removed its follower from the ISR"
    )
    late = writer.send_many("orders", 5)
    await stage.wait_until(lambda: all(record.is_done for record in (*doubtful, *late)), "an outcome is known")
    stage.crash(leader)
    await stage.wait_until(lambda: stage.leader_of("orders") == follower, "the follower is the leader")
    stage.join(leader, follower)
    await stage.running(leader)


async def _quick_reboot(stage: Stage) -> None:
    controller = stage.controller()
    leader, follower, *_quorum = stage.others(controller)
    await stage.create_topic("orders", [leader, follower], min_insync_replicas=1)
    writer = await stage.writer()
    await stage.send(writer, "orders", 3)
    stage.crash(follower)
    await stage.wait_until(lambda: stage.in_sync("orders") == (leader,), "the follower is out of sync")
    await stage.send(writer, "orders", 5)
    stage.hold(leader, controller)
    await stage.running(follower)
    await stage.wait_until(lambda: _proposes(stage, leader), "the leader proposes adding the follower to the ISR")
    stage.crash(follower)
    stage.machine(follower).wipe()
    stage.cut(leader, follower)
    await stage.running(follower)
    stage.release(leader, controller)
    await stage.sleep(100)
    stage.crash(leader)
    await stage.sleep(1_000)


async def _in_sync_while_leaving(stage: Stage) -> None:
    controller = stage.controller()
    leader, leaving, slow = stage.others(controller)
    await stage.create_topic("orders", [leader, leaving])
    writer = await stage.writer()
    await stage.send(writer, "orders", 3)
    stage.slow_link(controller, slow, 300)  # everybody must know of the shutdown before it goes on
    stage.world.driver.spawn(stage.machine(leaving).stop(), name="stop")
    await stage.wait_until(lambda: stage.in_sync("orders") == (leader,), "the broker has left the ISR")
    is_back = False
    while stage.machine(leaving).state == "stopping":
        is_back = is_back or leaving in stage.in_sync("orders")
        await stage.sleep(1)
    stage.expect(not is_back, "script-in-sync-while-leaving", f"node-{leaving} is in sync again while it shuts down")


def _proposes(stage: Stage, leader: int) -> bool:
    state = stage.replica(leader, "orders").leader
    return state is not None and state.pending is not None


async def _disk_replaced(stage: Stage) -> None:
    leader, follower, *_ = stage.others(stage.controller())
    await stage.create_topic("orders", [leader, follower])
    writer = await stage.writer()
    await stage.send(writer, "orders", 5)
    stage.crash(follower)
    await stage.wait_until(lambda: stage.in_sync("orders") == (leader,), "the leader is the only in-sync replica")
    stage.cut(leader, follower)
    stage.machine(follower).wipe()
    await stage.running(follower)
    stage.crash(leader)
    await stage.wait_until(lambda: stage.leader_of("orders") != leader, "the leader is fenced")
    await stage.sleep(1_000)


async def _only_a_laggard_is_left(stage: Stage) -> None:
    leader, laggard = stage.others(stage.controller())
    await stage.create_topic("orders", [leader, laggard], min_insync_replicas=1)
    stage.cut(leader, laggard)
    await stage.send(await stage.writer(), "orders", 3)
    stage.crash(leader)
    await stage.wait_until(lambda: stage.leader_of("orders") != leader, "the leader is fenced")
    await stage.sleep(500)


async def _joins_at_a_stale_high_watermark(stage: Stage) -> None:
    leader, successor, laggard = stage.others(stage.controller())
    await stage.create_topic("orders", [leader, successor, laggard])
    writer = await stage.writer()
    stage.cut(leader, laggard)
    stage.slow_link(leader, successor, 60)  # it has the record, but does not learn that it is committed
    sent = writer.send("orders")
    await stage.acked([sent])
    stage.hold(leader, successor)
    stage.slow_link(successor, laggard, 100)
    stage.crash(leader)
    await stage.wait_until(lambda: laggard in stage.in_sync("orders"), "the lagging replica is in sync")


async def _minimum_raised_unseen(stage: Stage) -> None:
    leader, follower, laggard, *_quorum = stage.others(stage.controller())
    await stage.create_topic("orders", [leader, follower, laggard])
    writer = await stage.writer(delivery_timeout_ms=1_500)
    await stage.send(writer, "orders")
    stage.stall_metadata(leader)
    await stage.ask(lambda client: client.admin.alter_topic("orders", {"min.insync.replicas": "3"}))
    stage.cut(leader, laggard)
    doubtful = writer.send("orders")
    await stage.wait_until(lambda: doubtful.is_done, "an outcome is known")
    stage.crash(leader, follower)
    await stage.wait_until(lambda: stage.leader_of("orders") == laggard, "the eligible replica is the leader")


SCENARIOS: Final = (
    Scenario(
        name="last-replica-standing",
        title="The only in-sync replica loses its page cache in a power failure and is elected again",
        source="KIP-966",
        safeguard=(
            "a replica that leaves an ISR below min.insync.replicas stays eligible, and is preferred to a "
            "last replica that shut down uncleanly"
        ),
        ablation="eligible-leader-replicas",
        expected=frozenset({"lost-write", "unsafe-election"}),
        play=_last_replica_standing,
    ),
    Scenario(
        name="leader-acks-alone",
        title="A leader removes all followers from the ISR, acknowledges writes alone, and crashes",
        source="Jepsen on Kafka 0.8, 2013",
        safeguard="with fewer than min.insync.replicas in sync, acks=all writes are rejected and nothing is committed",
        ablation="min-insync-replicas",
        expected=frozenset({"lost-write"}),
        play=_leader_acks_alone,
        options=SHORT_LAG,
    ),
    Scenario(
        name="kip-903",
        title="A broker reboots with an empty disk while the leader's request to add it to the ISR is in flight",
        source="KIP-903; KAFKA-14139",
        safeguard="a broker joins the ISR only with the broker epoch that the leader's request names",
        ablation="progress-per-process",
        expected=frozenset({"lost-write"}),
        play=_quick_reboot,
        options=StageOptions(brokers=5, settings={"broker.session_timeout_ms": 6_000}),
    ),
    Scenario(
        name="in-sync-while-leaving",
        title="A broker keeps fetching during its shutdown, is added back to the ISR, and exits",
        source="KAFKA-15021; KIP-841",
        safeguard="neither the leader nor the controller adds a broker to the ISR while it is fenced or shutting down",
        ablation="shutting-down-stays-out",
        expected=frozenset({"core-check", "script-in-sync-while-leaving"}),
        play=_in_sync_while_leaving,
        options=StageOptions(brokers=4),
        # Both, because leader and controller each keep such a broker out.
    ),
    Scenario(
        name="replaced-disk",
        title="A replica restarts with an empty replacement disk and is elected",
        source="KIP-858; Jepsen on TigerBeetle 0.16.11 (a replica whose data is lost)",
        safeguard="a replica whose disk was replaced is treated as empty, regardless of what its broker had before",
        ablation="lost-disk-detection",
        expected=frozenset({"unsafe-election"}),
        play=_disk_replaced,
        options=StageOptions(brokers=5),  # the quorum outlasts the loss of both replicas
    ),
    Scenario(
        name="unclean-election",
        title="The only in-sync replica fails, and a replica without the acknowledged records is elected",
        source="Jepsen on Kafka 0.8, 2013",
        safeguard=ABLATIONS["unclean-election-off"].safeguard,
        ablation="unclean-election-off",
        expected=frozenset({"lost-write"}),
        play=_only_a_laggard_is_left,
        options=SHORT_LAG,
    ),
    Scenario(
        name="join-at-stale-high-watermark",
        title="A replica joins the ISR at a new leader's high watermark, which is behind the committed records",
        source="Kafka's Partition.isFollowerInSync",
        safeguard=ABLATIONS["isr-join-after-epoch-start"].safeguard,
        ablation="isr-join-after-epoch-start",
        expected=frozenset({"isr-member-incomplete"}),
        play=_joins_at_a_stale_high_watermark,
        options=replace(SHORT_LAG, brokers=4),
    ),
    Scenario(
        name="minimum-raised-unseen",
        title="A leader commits by the old min.insync.replicas, while the new one keeps a removed replica eligible",
        source="KIP-966",
        safeguard="a leader commits nothing after a response that reports eligible replicas, until its metadata has it",
        ablation="freeze-by-response",
        expected=frozenset({"lost-write"}),
        play=_minimum_raised_unseen,
        options=StageOptions(brokers=5, settings=SHORT_WAITS),
    ),
)
