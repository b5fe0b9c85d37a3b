"""Scenarios in which one broker, with a wrong clock or outdated settings, would delete acknowledged records."""

from __future__ import annotations

from typing import Final

from logcluster_sim.ablations.deletions import EARLY
from logcluster_sim.retention import wait_for_retention
from logcluster_sim.scenarios.scenario import Scenario
from logcluster_sim.scenarios.stage import ADMIN, Stage, StageOptions

HOUR_MS: Final = 3_600_000
CHECKPOINT_MS: Final = 6_000
"""After this long, a crash no longer makes records younger."""
SETTINGS: Final = {"broker.retention_check_interval_ms": 100}
OPTIONS: Final = StageOptions(settings=SETTINGS)


async def _fill(stage: Stage, replicas: list[int], retention_ms: int) -> None:
    await stage.create_topic("orders", replicas, retention_ms=retention_ms, min_insync_replicas=1)
    await stage.send(await stage.writer(), "orders", 3)


def _expect_records(stage: Stage, node: int) -> None:
    start_offset = stage.replica(node, "orders").log.log_start_offset
    stage.expect(start_offset == 0, "expired-early", f"node-{node} has deleted the records below {start_offset}")


async def _follower_is_first(stage: Stage) -> None:
    leader, follower = stage.others(stage.controller())
    await _fill(stage, [leader, follower], 1_000)
    stage.machine(follower).clock.skew_ms = 900  # too little to be outvoted
    stage.findings += await wait_for_retention(stage.world)


async def _leader_with_old_settings(stage: Stage) -> None:
    leader, follower = stage.others(stage.controller())
    await _fill(stage, [leader, follower], 5_000)
    stage.isolate(leader)
    stage.cut(leader, ADMIN)
    await stage.wait_until(lambda: stage.leader_of("orders") == follower, "the follower is the leader")
    await stage.ask(lambda client: client.admin.alter_topic("orders", {"retention.ms": str(HOUR_MS)}))
    await stage.sleep(5_200)
    _expect_records(stage, leader)


async def _default_is_lowered(stage: Stage) -> None:
    leader = stage.controller()
    await stage.create_topic("orders", [leader, *stage.others(leader)], queue_group="billing")
    await stage.send(await stage.writer(), "orders", 3)
    await stage.ask(lambda client: client.admin.alter_settings({"log.retention.ms": 100}))
    await stage.sleep(1_500)
    _expect_records(stage, leader)


async def _clock_jumps(stage: Stage) -> None:
    leader = stage.controller()
    await _fill(stage, [leader, *stage.others(leader)], HOUR_MS)
    stage.machine(leader).clock.skew_ms = 12 * HOUR_MS
    await stage.sleep(2_500)
    _expect_records(stage, leader)


async def _starts_with_wrong_clock(stage: Stage) -> None:
    leader = stage.others(stage.controller())[0]
    await _fill(stage, [leader], HOUR_MS // 4)
    await stage.sleep(CHECKPOINT_MS)
    stage.crash(leader)
    stage.machine(leader).clock.skew_ms = HOUR_MS // 2  # little enough to pass for the time that it was down
    with stage.counting_work():
        await stage.running(leader)
        await stage.wait_until(lambda: stage.log_is_there(leader, "orders"), "the broker leads again")
        await stage.sleep(1_500)


async def _only_broker_starts_ahead(stage: Stage) -> None:
    await _fill(stage, [0], HOUR_MS)
    await stage.sleep(CHECKPOINT_MS)
    stage.crash(0)
    stage.machine(0).clock.skew_ms = 12 * HOUR_MS
    await stage.running(0)
    await stage.wait_until(lambda: stage.log_is_there(0, "orders"), "the broker leads again")
    await stage.sleep(1_500)
    _expect_records(stage, 0)


async def _loses_first_segment(stage: Stage) -> None:
    damaged, intact = stage.others(stage.controller())
    await stage.create_topic("orders", [damaged, intact], segment_ms=1_000, min_insync_replicas=1)
    writer = await stage.writer()
    for _ in range(2):
        await stage.send(writer, "orders", 3)
        await stage.sleep(1_100)
    first_path = stage.replica(damaged, "orders").log.files.segments.segments[0].path
    await stage.machine(damaged).stop()
    stage.remove_file(damaged, first_path)
    await stage.running(damaged)
    await stage.wait_until(lambda: len(stage.in_sync("orders")) == 2, "both replicas are in sync")
    await stage.machine(intact).stop()
    await stage.running(intact)
    await stage.wait_until(lambda: len(stage.in_sync("orders")) == 2, "the intact replica follows")
    await stage.sleep(500)
    _expect_records(stage, intact)


async def _loses_directory(stage: Stage) -> None:
    damaged, intact = stage.others(stage.controller())
    await stage.create_topic("orders", [damaged, intact])
    await stage.send(await stage.writer(), "orders", 3)
    directory = stage.replica(damaged, "orders").log.directory
    for node in (intact, damaged):
        await stage.machine(node).stop()
    disk = stage.machine(damaged).disk
    for name in disk.list(directory):
        stage.remove_file(damaged, f"{directory}/{name}")
    disk.remove_tree(directory)
    await stage.running(damaged)
    await stage.sleep(2_000)
    stage.expect(stage.leader_of("orders") != damaged, "lost-write", "the replica without a log is the leader")
    await stage.running(intact)


async def _clock_is_corrected(stage: Stage) -> None:
    stage.crash(0)
    stage.machine(0).clock.skew_ms = -12 * HOUR_MS
    await stage.running(0)
    await stage.create_topic("orders", [0], retention_ms=HOUR_MS, message_timestamp_type="LogAppendTime")
    stage.machine(0).clock.skew_ms = 0
    await stage.send(await stage.writer(), "orders", 3)
    await stage.sleep(3_000)
    _expect_records(stage, 0)


SCENARIOS: Final = (
    Scenario(
        name="follower-expires-first",
        title="A follower applies retention by its own clock, and the next election spreads its log start",
        source="Kafka's replicas apply retention independently",
        safeguard="only the leader applies retention",
        ablation="retention-by-leader",
        expected=frozenset({"deleted-by-follower"}),
        play=_follower_is_first,
        options=OPTIONS,
    ),
    Scenario(
        name="retention-raised-meanwhile",
        title="An isolated leader deletes records by a retention that has since been raised",
        source="Gray and Cheriton, SOSP 1989 (leases)",
        safeguard="a broker that has lost the controller deletes nothing",
        ablation="deletion-needs-controller",
        expected=EARLY,
        play=_leader_with_old_settings,
        options=OPTIONS,
    ),
    Scenario(
        name="leader-clock-jumps",
        title="The leader's clock jumps half a day ahead, and retention empties the topic",
        source="TigerBeetle's fault-tolerant clock",
        safeguard="retention uses the cluster time",
        ablation="cluster-time",
        expected=EARLY,
        play=_clock_jumps,
        options=OPTIONS,
    ),
    Scenario(
        name="start-with-wrong-clock",
        title="A broker starts with a clock that is half an hour ahead, and retention empties its partitions",
        source="TigerBeetle's fault-tolerant clock",
        safeguard="a starting broker compares its clock with those of other machines",
        ablation="clocks-compared-at-start",
        expected=EARLY,
        play=_starts_with_wrong_clock,
        options=OPTIONS,
    ),
    Scenario(
        name="only-clock-jumps",
        title="The clock of the only broker jumps half a day ahead, and retention empties the topic",
        source="NTP's stepout threshold (RFC 5905)",
        safeguard="an unconfirmed jump is ignored for a grace period",
        ablation="clock-jump-grace",
        expected=EARLY,
        play=_clock_jumps,
        options=StageOptions(brokers=1, settings=SETTINGS),
    ),
    Scenario(
        name="only-broker-starts-ahead",
        title="The only broker boots with a clock that is half a day ahead, and retention empties the topic",
        source="NTP's panic threshold (RFC 5905)",
        safeguard="a broker checks its clock against the time of its last run",
        ablation="clock-checked-against-last-run",
        expected=EARLY,
        play=_only_broker_starts_ahead,
        options=StageOptions(brokers=1, settings=SETTINGS),
    ),
    Scenario(
        name="default-retention-lowered",
        title="An operator lowers the cluster's default retention, and a queue loses its waiting jobs",
        source="KIP-226 (dynamic broker configuration)",
        safeguard="a queue inherits no default that deletes more records",
        ablation="defaults-spare-queues",
        expected=EARLY,
        play=_default_is_lowered,
        options=OPTIONS,
    ),
    Scenario(
        name="first-segment-lost",
        title="A broker returns without its oldest segment, and as the leader makes its followers delete theirs",
        source="Ganesan et al., FAST 2017",
        safeguard="recovery tells lost segments from deleted ones",
        ablation="start-marker",
        expected=EARLY,
        play=_loses_first_segment,
    ),
    Scenario(
        name="partition-directory-lost",
        title="A broker returns from a clean shutdown without a partition's directory, and is elected at once",
        source="Ganesan et al., FAST 2017",
        safeguard="a clean shutdown vouches only for a data directory that still has all its logs",
        ablation="clean-stop-needs-all-logs",
        expected=frozenset({"lost-write"}),
        play=_loses_directory,
    ),
    Scenario(
        name="only-clock-corrected",
        title="A broker keeps stamping a wrong time after its clock was corrected, and then expires those records",
        source="Spanner's TrueTime (Corbett et al., OSDI 2012)",
        safeguard="while the clocks are in doubt, new data is stamped with the latest of them",
        ablation="stamps-by-latest-clock",
        expected=EARLY,
        play=_clock_is_corrected,
        options=StageOptions(brokers=1, settings={**SETTINGS, "node.clock_jump_grace_ms": 1_000}),
    ),
)
