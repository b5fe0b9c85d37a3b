"""Scenarios of retries: records that are duplicated, reordered, or reported as failed although written (P4, P9).

Idempotence has two parts: the producer state on every replica, and what a producer may conclude from an error. In each
of these bugs, one part assumed too much about the other.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from logcluster_sim.ablations import ABLATIONS
from logcluster_sim.scenarios.scenario import Scenario
from logcluster_sim.scenarios.stage import Stage, StageOptions


async def _retry_after_failover(stage: Stage) -> None:
    leader, follower = stage.others(stage.controller())
    await stage.create_topic("orders", [leader, follower, stage.controller()])
    writer = await stage.writer()
    await stage.send(writer, "orders")
    stage.hold(leader, writer.host)
    sent = writer.send_many("orders", 3)
    await stage.wait_until(lambda: stage.replica(leader, "orders").high_watermark == 4, "the records are committed")
    stage.crash(leader)
    await stage.wait_until(lambda: stage.leader_of("orders") == follower, "the follower is the leader")
    await stage.acked(sent)


async def _retry_after_restart(stage: Stage) -> None:
    replicas = stage.others()
    await stage.create_topic("orders", replicas)
    writer = await stage.writer()
    await stage.send(writer, "orders")
    for node in replicas:
        stage.hold(node, writer.host)
    sent = writer.send_many("orders", 3)
    await stage.wait_until(
        lambda: stage.replica(replicas[0], "orders").high_watermark == 4, "the records are committed"
    )
    stage.crash(*replicas)
    for node in replicas:
        stage.release(node, writer.host)
    await stage.running(*replicas)
    await stage.acked(sent)


async def _reset_while_in_doubt(stage: Stage) -> None:
    leader, follower = stage.others(stage.controller())
    await stage.create_topic("orders", [leader, follower, stage.controller()])
    writer = await stage.writer(delivery_timeout_ms=1_000)
    await stage.send(writer, "orders")
    stage.hold(leader, writer.host)
    first = writer.send("orders")
    await stage.sleep(300)
    second = writer.send("orders")
    await stage.wait_until(lambda: stage.replica(leader, "orders").high_watermark == 3, "both records are committed")
    stage.cut(follower, writer.host)
    stage.crash(leader)
    await stage.wait_until(lambda: first.is_done, "the first record has timed out")
    stage.join(follower, writer.host)
    stage.release(leader, writer.host)
    await stage.wait_until(lambda: second.is_done, "the second record's outcome is known")


async def _behind_a_failed_one(stage: Stage, *, is_first: bool = False) -> None:
    leader, follower = stage.others(stage.controller())
    await stage.create_topic("orders", [leader, follower])
    writer = await stage.writer()
    if is_first:  # the producer is ready to send, but the partition has no state for it
        await stage.create_topic("invoices", [leader, follower])
        await writer.look_up("orders")
    await stage.send(writer, "invoices" if is_first else "orders")
    stage.crash(follower)
    await stage.wait_until(lambda: stage.in_sync("orders") == (leader,), "too few replicas are in sync")
    stage.hold(leader, writer.host)
    first = writer.send("orders")
    await stage.sleep(20)  # by now it was refused, which the client does not know
    await stage.running(follower)
    await stage.wait_until(lambda: len(stage.in_sync("orders")) == 2, "enough replicas are in sync")
    second = writer.send("orders")
    await stage.sleep(20)
    stage.release(leader, writer.host)
    await stage.acked([first, second])


async def _producer_forgotten(stage: Stage) -> None:
    await stage.create_topic("orders", stage.others())
    writer = await stage.writer()
    await stage.send(writer, "orders", 3)
    leader = stage.leader_of("orders")
    assert leader is not None
    await stage.wait_until(
        lambda: len(stage.replica(leader, "orders").producers) == 0,
        "the producer's state has expired",
        timeout_ms=30_000,
    )
    late = writer.send("orders")
    await stage.wait_until(lambda: late.is_done, "the record's outcome is known")
    stage.expect(late.is_acked, "script-refused", f"a valid record was rejected: {late.error!r}")


async def _doubt_forgotten(stage: Stage) -> None:
    leader, follower = stage.others(stage.controller())
    await stage.create_topic("orders", [leader, follower])
    writer = await stage.writer(idempotent=False, delivery_timeout_ms=1_500)
    await stage.send(writer, "orders")
    stage.hold(leader, writer.host)
    sent = writer.send("orders")
    await stage.wait_until(lambda: stage.replica(leader, "orders").high_watermark == 2, "the record is committed")
    stage.crash(leader)
    await stage.wait_until(
        lambda: stage.leader_of("orders") == follower, "the follower is the leader and the only in-sync replica"
    )
    await stage.wait_until(lambda: sent.is_done, "the record's outcome is known")


async def _isr_shrinks_after_append(stage: Stage) -> None:
    leader, follower = stage.others(stage.controller())
    await stage.create_topic("orders", [leader, follower])
    writer = await stage.writer(idempotent=False, delivery_timeout_ms=1_500)
    await stage.send(writer, "orders")
    stage.cut(leader, follower)
    sent = writer.send("orders")
    await stage.wait_until(lambda: stage.log_end(leader, "orders") == 2, "the record is appended")
    stage.crash(follower)
    await stage.wait_until(lambda: sent.is_done, "the record's outcome is known")


SCENARIOS: Final = (
    Scenario(
        name="retry-after-failover",
        title=("A leader fails before it acknowledges, and the new leader has no producer state and appends the retry"),
        source="Redpanda #3039; KIP-98",
        safeguard="every replica tracks producer state, so that a new leader recognizes a retry",
        ablation="producer-state-on-followers",
        expected=frozenset({"duplicate"}),
        play=_retry_after_failover,
    ),
    Scenario(
        name="retry-after-restart",
        title="All brokers restart between a write and its retry, and lose their producer state",
        source="Redpanda #3039; KIP-98",
        safeguard="producer state is restored from the snapshot and the log at startup",
        ablation="producer-state-at-recovery",
        expected=frozenset({"duplicate"}),
        play=_retry_after_restart,
    ),
    Scenario(
        name="reset-while-in-doubt",
        title="A producer abandons a batch, takes a new identity, and resends batches whose outcome is unknown",
        source="KAFKA-14034; Redpanda #5355",
        safeguard="a producer starts a new epoch only when the outcome of every sent batch is known",
        ablation="no-new-epoch-while-in-doubt",
        expected=frozenset({"duplicate"}),
        play=_reset_while_in_doubt,
    ),
    Scenario(
        name="behind-a-failed-batch",
        title=(
            "A batch is rejected and the next one arrives; it must be rejected too, and both must be resent in order"
        ),
        source="librdkafka #4953; KIP-98",
        safeguard="a batch is rejected while an earlier one is missing, and the client resends them in order",
        ablation="sequence-check",
        expected=frozenset({"int-nonmonotonic-send", "nonmonotonic-send"}),
        play=_behind_a_failed_one,
    ),
    Scenario(
        name="producer-forgotten",
        title="A broker expires an idle producer and rejects its next record as out of order",
        source="Redpanda #22670; KIP-360",
        safeguard="an unknown producer may continue, and a client resets after a rejection if no outcome is unknown",
        ablation="unknown-producer-goes-on",
        expected=frozenset({"script-refused"}),
        play=_producer_forgotten,
        options=StageOptions(
            settings={"broker.producer_id_expiration_ms": 1_000, "broker.retention_check_interval_ms": 300}
        ),
        # Both halves, because one is enough: a client that is refused begins a new epoch where nothing is in doubt.
    ),
    Scenario(
        name="doubt-forgotten",
        title=(
            "A write is applied, its response is lost and its retry is rejected; the client reports it as not applied"
        ),
        source="Jepsen on Redpanda 21.10.1; Redpanda #5355",
        safeguard="a rejection after an attempt that may have been applied is reported as an unknown outcome",
        ablation="doubt-is-remembered",
        expected=frozenset({"G1a"}),
        play=_doubt_forgotten,
    ),
    Scenario(
        name="behind-a-failed-first-batch",
        title="A producer's first batch is rejected, and a broker without state for it accepts the second",
        source="KIP-360",
        safeguard=ABLATIONS["first-batch-alone"].safeguard,
        ablation="first-batch-alone",
        expected=frozenset({"int-nonmonotonic-send", "nonmonotonic-send"}),
        play=partial(_behind_a_failed_one, is_first=True),
    ),
    Scenario(
        name="rejected-after-append",
        title="The ISR shrinks after an append, and a record that is committed later is reported as not applied",
        source="Jepsen on Redpanda 21.10.1",
        safeguard=ABLATIONS["indefinite-after-append"].safeguard,
        ablation="indefinite-after-append",
        expected=frozenset({"G1a"}),
        play=_isr_shrinks_after_append,
    ),
)
