"""Scenarios of replicas that truncate their logs at the wrong offset or act in a stale epoch (P2).

Kafka needed two proposals to define where a follower may truncate: not at its high watermark (KIP-101), and not at an
offset whose epoch is unknown (KIP-279).
"""

from __future__ import annotations

from typing import Any, Final

from logcluster.broker.replication.leadership import Leadership
from logcluster.client.client import Client
from logcluster_sim.ablations import ABLATIONS
from logcluster_sim.scenarios.scenario import Scenario
from logcluster_sim.scenarios.stage import ADMIN, Stage, StageOptions

_ELECTS_AT_ONCE: Final[dict[str, Any]] = {"unclean_leader_election_enable": True}
"""Otherwise, a replica that returns alone from a crash waits for the other one."""


async def _cut_at_high_watermark(stage: Stage) -> None:
    first, second, third = stage.others(stage.controller())
    await stage.create_topic("orders", [first, second, third])
    writer = await stage.writer()
    await stage.send(writer, "orders")
    for follower in (second, third):
        # Records arrive, and are reported at once; that they are committed is not known before the leader is dead.
        stage.slow_link(first, follower, 60)
    await stage.acked(writer.send_many("orders", 10))
    stage.cut(second, third)
    stage.cut(second, first)
    stage.crash(first)
    await stage.wait_until(lambda: stage.leader_of("orders") == second, "the second replica is the leader")
    await stage.wait_until(
        lambda: stage.replica(third, "orders").leader_id == second, "the third replica follows the new leader"
    )
    await stage.running(first)
    stage.crash(second)
    await stage.wait_until(lambda: stage.leader_of("orders") not in (None, second), "another node is the leader")
    await stage.send(writer, "orders")


async def _epoch_unknown_to_the_leader(stage: Stage) -> None:
    first, second = stage.others(stage.controller())
    await stage.create_topic("orders", [first, second], **_ELECTS_AT_ONCE)
    writer = await stage.writer(acks=1)
    await stage.send(writer, "orders", 3)
    await stage.wait_until(lambda: stage.log_end(second, "orders") == 3, "both replicas have three records")
    stage.cut(first, second)
    await stage.send(writer, "orders", 2)
    stage.crash(first)
    await stage.wait_until(lambda: stage.leader_of("orders") == second, "the second replica is the leader")
    await stage.send(writer, "orders", 4)
    await stage.running(first)
    stage.crash(second)
    await stage.wait_until(lambda: stage.leader_of("orders") == first, "the first replica is the leader again")
    await stage.send(writer, "orders")
    stage.join(first, second)
    await stage.running(second)


async def _same_epoch_again(stage: Stage) -> None:
    leader, follower = stage.others(stage.controller())
    await stage.create_topic("orders", [leader, follower], **_ELECTS_AT_ONCE)
    writer = await stage.writer()
    await stage.send(writer, "orders", 5)
    stage.slow_disk(leader, 5_000)
    hasty = await stage.writer("hasty", acks=1)
    await stage.send(hasty, "orders")
    await stage.wait_until(lambda: stage.log_end(follower, "orders") == 6, "the follower has the sixth record")
    stage.crash(follower)
    stage.power_off(leader)
    stage.slow_disk(leader, 0.2)
    await stage.running(leader)
    await stage.wait_until(lambda: stage.log_is_there(leader, "orders"), "the replica knows its role")
    await stage.wait_until(lambda: stage.leader_of("orders") == leader, "the replica is the leader again")
    await stage.send(hasty, "orders")
    await stage.running(follower)
    await stage.sleep(300)


async def _deposed_leader_changes_the_set(stage: Stage) -> None:
    controller = stage.controller()
    new, old = stage.others(controller)
    await stage.create_topic("orders", [new, old, controller])
    writer = await stage.writer()
    await stage.send(writer, "orders")
    stage.crash(new)
    await stage.wait_until(lambda: stage.leader_of("orders") == old, "the other replica is the leader")
    await stage.running(new)
    await stage.wait_until(lambda: len(stage.in_sync("orders")) == 3, "all replicas are in sync")
    stage.hold(old, controller)
    stage.cut(old, new)
    doubtful = writer.send("orders")
    await stage.wait_until(lambda: _has_proposal(stage, old), "the old leader proposes a smaller ISR")

    async def elect_preferred(client: Client) -> None:
        await client.admin.elect_leaders([("orders", 0)])

    stage.cut(old, ADMIN)
    await stage.ask(elect_preferred)
    await stage.wait_until(lambda: stage.leader_of("orders") == new, "the preferred replica is the leader")
    await stage.acked([doubtful, *writer.send_many("orders", 5)])
    stage.release(old, controller)
    await stage.sleep(300)


def _has_proposal(stage: Stage, node: int) -> bool:
    leader = stage.replica(node, "orders").leader
    return leader is not None and leader.pending is not None


async def _late_data_of_a_deposed_leader(stage: Stage) -> None:
    deposed, successor, follower = stage.others(stage.controller())
    await stage.create_topic("orders", [deposed, successor, follower])
    await stage.create_topic("invoices", [deposed, follower])  # keeps their stream open
    writer = await stage.writer()
    await stage.send(writer, "orders")
    stage.hold(deposed, successor)
    stage.hold(deposed, follower)
    writer.send("orders")
    await stage.wait_until(lambda: stage.log_end(deposed, "orders") == 2, "the record is appended")
    writer.kill()

    async def depose(client: Client) -> None:
        await client.admin.move_partitions({("orders", 0): [successor, deposed, follower]})
        await client.admin.elect_leaders([("orders", 0)])

    def is_subscribed() -> bool:
        role = stage.replica(successor, "orders").role
        return isinstance(role, Leadership) and follower in role.subscriptions

    await stage.ask(depose)
    await stage.wait_until(is_subscribed, "the follower has agreed with the new leader")
    await stage.sleep(5)
    stage.cut(successor, follower)
    stage.release(deposed, follower)
    sent = (await stage.writer("later")).send("orders")
    await stage.wait_until(lambda: stage.log_end(successor, "orders") == 2, "another record has the same offset")
    stage.release(deposed, successor)
    stage.release(follower, successor)
    await stage.sleep(50)
    stage.release(successor, follower)
    await stage.acked([sent])


SCENARIOS: Final = (
    Scenario(
        name="kip-101",
        title=(
            "Two consecutive failovers lose acknowledged records because followers truncate at their high watermark"
        ),
        source="KIP-101; KAFKA-1211",
        safeguard="a follower truncates its log where it diverges from the leader's, never at its high watermark",
        ablation="truncation-by-epoch",
        expected=frozenset({"lost-write"}),
        play=_cut_at_high_watermark,
        options=StageOptions(brokers=4),
    ),
    Scenario(
        name="kip-279",
        title=(
            "After fast failovers, the leader does not know the follower's epoch and returns the end offset of another"
        ),
        source="KIP-279; KAFKA-6361",
        safeguard=(
            "the leader returns the epoch with its end offset, and the follower truncates to the largest common epoch"
        ),
        ablation="epoch-in-lookup-reply",
        expected=frozenset({"log-divergence"}),
        play=_epoch_unknown_to_the_leader,
    ),
    Scenario(
        name="same-epoch-again",
        title="A leader restarts, loses records that it had sent, and writes different records in the same epoch",
        source="KAFKA-15021 (the discussion of epochs); Raft paper §5.2",
        safeguard="a restarted leader resumes only in a new epoch",
        ablation="new-epoch-after-restart",
        expected=frozenset({"log-divergence"}),
        play=_same_epoch_again,
    ),
    Scenario(
        name="deposed-leader-changes-the-set",
        title="A leader is deposed while its ISR change is still in flight",
        source="KIP-497; Kafka's AlterPartition",
        safeguard="the controller accepts ISR changes only with the current leader epoch and partition epoch",
        ablation="stale-leader-fencing",
        expected=frozenset({"committed-record-lost"}),
        play=_deposed_leader_changes_the_set,
        options=StageOptions(settings={"broker.replica_lag_time_max_ms": 300, "broker.session_timeout_ms": 6_000}),
    ),
    Scenario(
        name="late-data-of-deposed-leader",
        title="A follower appends a deposed leader's delayed batch after it has agreed with the new leader",
        source="KIP-320",
        safeguard=ABLATIONS["deposed-leader-stream"].safeguard,
        ablation="deposed-leader-stream",
        expected=frozenset({"log-divergence"}),
        play=_late_data_of_a_deposed_leader,
        options=StageOptions(brokers=4),
    ),
)
