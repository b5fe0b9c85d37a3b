"""Scenarios of lost acknowledged records: acknowledgement before fsync, failed syncs and power failures (P1, P8).

NATS JetStream synced its streams every two minutes. Kafka relies on replication instead of syncing. Rebello et al.
found that databases treat a failed fsync as merely delayed.
"""

from __future__ import annotations

import errno
from functools import partial
from typing import Final

from logcluster_sim.scenarios.scenario import Scenario
from logcluster_sim.scenarios.stage import SHORT_WAITS, Stage, StageOptions


async def _all_lose_power(stage: Stage) -> None:
    replicas = stage.others()
    await stage.create_topic("orders", replicas)
    writer = await stage.writer()
    await stage.send(writer, "orders")
    for node in replicas:
        stage.slow_disk(node, 100)
    await stage.acked(writer.send_many("orders", 20))
    stage.power_off(*replicas)
    await stage.sleep(1_000)


async def _one_power_failure(stage: Stage) -> None:
    away, failing, last = stage.others()
    await stage.create_topic("orders", [last, failing, away])
    writer = await stage.writer()
    await stage.send(writer, "orders")
    stage.isolate(away)
    await stage.wait_until(lambda: away not in stage.in_sync("orders"), "two replicas are in sync")
    stage.slow_disk(failing, 100)
    await stage.acked(writer.send_many("orders", 20))
    stage.power_off(failing)
    stage.isolate(last)
    stage.join(failing, away)
    await stage.running(failing)
    await stage.sleep(8_000)
    if stage.leader_of("orders") in (failing, away):  # otherwise they wait for the node with all records
        await stage.send(await stage.writer("again"), "orders")


async def _sync_fails(stage: Stage, *, path: str) -> None:
    leader, follower, absent = stage.others()
    await stage.create_topic("orders", [leader, follower, absent])
    writer = await stage.writer(delivery_timeout_ms=1_000)
    await stage.send(writer, "orders")
    stage.crash(absent)
    await stage.wait_until(lambda: absent not in stage.in_sync("orders"), "two replicas are in sync")
    for node in (leader, follower):
        stage.machine(node).disk.fail_next("sync", errno.EIO, path_contains=path)
    doubtful = writer.send_many("orders", 5)
    await stage.wait_until(lambda: all(record.is_done for record in doubtful), "the outcomes are known")
    stage.power_off(leader, follower)
    await stage.sleep(200)


async def _power_lost_while_eligible(stage: Stage) -> None:
    leader, follower, laggard, _ = stage.others(stage.controller())
    await stage.create_topic("orders", [leader, follower, laggard], flush_mode="async")
    writer = await stage.writer()
    await stage.leave_behind(writer, "orders", laggard)
    stage.slow_disk(follower, 200)
    await stage.acked(writer.send_many("orders", 20))
    stage.cut(leader, follower)
    stage.power_off(follower)
    await stage.wait_until(lambda: stage.in_sync("orders") == (leader,), "the leader is the only in-sync replica")
    await stage.running(follower)
    stage.crash(leader)
    await stage.sleep(1_000)


SCENARIOS: Final = (
    Scenario(
        name="all-lose-power",
        title="A data center loses power right after acknowledgements (JetStream synced every two minutes)",
        source="NATS #7564; Jepsen on NATS 2.12.1",
        safeguard=(
            "a replica reports its flushed offset, so with flush.mode=sync an acknowledgement waits for fdatasync"
        ),
        ablation="fsync-before-ack",
        expected=frozenset({"lost-write"}),
        play=_all_lose_power,
    ),
    Scenario(
        name="one-power-failure",
        title=("A minority is offline, another node loses power, and together they outvote the node with all records"),
        source="Jepsen on NATS 2.12.1 (#7567): one power failure and a partition lose acknowledged records",
        safeguard="reported records are on the replica's disk, so any ISR member can become the leader",
        ablation="fsync-before-ack",
        expected=frozenset({"lost-write"}),
        play=_one_power_failure,
        options=StageOptions(settings=SHORT_WAITS),
    ),
    Scenario(
        name="failed-fsync",
        title="fsync fails once, and the retry succeeds without writing the data",
        source="Rebello et al., ATC 2020; PostgreSQL's fsync errors of 2018",
        safeguard="after a failed fsync, the data is treated as lost and the log directory goes offline",
        ablation="failed-fsync-stops",
        expected=frozenset({"lost-write"}),
        play=partial(_sync_fails, path="orders"),
        options=StageOptions(settings={"data.journal_bytes": 0}),
    ),
    Scenario(
        name="failed-journal-fsync",
        title="fsync of the journal fails once, and the retry succeeds without writing the entries",
        source="Rebello et al., ATC 2020",
        safeguard="after a failed fsync of the journal, its round is not acknowledged and the directory goes offline",
        ablation="failed-fsync-stops",
        expected=frozenset({"lost-write"}),
        play=partial(_sync_fails, path=".journal"),
    ),
    Scenario(
        name="unclean-restart",
        title="A follower loses its page cache in a power failure, rejoins without noticing, and is elected",
        source="KIP-966 and KAFKA-18635 (unclean shutdown detection); Redpanda on fsync in Kafka",
        safeguard=(
            "a broker that shut down uncleanly is elected only after those that shut down cleanly, and only "
            "if it synced its writes"
        ),
        ablation="unclean-restart-detection",
        expected=frozenset({"lost-write"}),
        play=_power_lost_while_eligible,
        options=StageOptions(brokers=5, settings=SHORT_WAITS),
    ),
)
