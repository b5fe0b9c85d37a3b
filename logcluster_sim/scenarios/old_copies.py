"""Scenarios in which a node returns with an old copy of its disk, such as a restored snapshot (P1, ADR 66)."""

from __future__ import annotations

from functools import partial
from typing import Final

from logcluster_sim.scenarios.scenario import Scenario
from logcluster_sim.scenarios.stage import Stage, StageOptions

_SOURCE: Final = "KIP-966; a machine restored from a snapshot"
_LOSS: Final = frozenset({"lost-write", "committed-record-lost"})
_NO_CHECKPOINTS: Final = StageOptions(settings={"data.checkpoint_interval_ms": 600_000})
"""Replicas then forget their high watermark in a crash, so that no refusal to truncate hides a wrong election."""
_WAITS_BRIEFLY: Final = StageOptions(brokers=5, settings={**_NO_CHECKPOINTS.settings, "broker.torn_log_wait_ms": 300})
_MANY_CHECKPOINTS: Final = StageOptions(brokers=5, settings={"data.checkpoint_interval_ms": 100})


async def _outage(stage: Stage, *, is_clean_copy: bool = False) -> tuple[int, int]:
    """Leave both replicas down, the first with half of the records. Returns them."""
    old, intact = stage.others(stage.controller())
    await stage.create_topic("orders", [old, intact])
    writer = await stage.writer()
    await stage.send(writer, "orders", 3)
    if is_clean_copy:
        await stage.machine(old).stop()
    copy = stage.machine(old).copy_disk()
    await stage.running(old)
    await stage.wait_until(lambda: len(stage.in_sync("orders")) == 2, "both replicas are in sync")
    await stage.send(writer, "orders", 3)
    await stage.sleep(400)
    stage.crash(old, intact)
    stage.machine(old).restore_disk(copy)
    return old, intact


async def _returns_first(stage: Stage, *, is_clean_copy: bool = False, restarts_cleanly: bool = False) -> None:
    old, intact = await _outage(stage, is_clean_copy=is_clean_copy)
    await stage.running(old)
    if restarts_cleanly:
        await stage.machine(old).stop()
        await stage.running(old)
    await stage.sleep(4_000)
    await stage.running(intact)


async def _outage_of_three(stage: Stage, *, third_has_more: bool) -> int:
    """Let an old copy return beside a replica that is not eligible. Returns the other eligible one, which is down."""
    old, absent, third = stage.others(stage.controller())[:3]
    await stage.create_topic("orders", [old, absent, third])
    writer = await stage.writer()
    await stage.send(writer, "orders", 3)
    copies = {node: stage.machine(node).copy_disk() for node in (old, absent)}
    if third_has_more:
        await stage.send(writer, "orders", 3)
    stage.crash(third)
    await stage.wait_until(lambda: third not in stage.in_sync("orders"), "the third replica is not eligible")
    if not third_has_more:
        await stage.send(writer, "orders", 3)
    await stage.sleep(400)
    stage.crash(old, absent)
    for node in (old, absent) if third_has_more else (old,):
        stage.machine(node).restore_disk(copies[node])
    await stage.running(third)
    await stage.wait_until(lambda: stage.leader_of("orders") is None, "the partition has no leader")
    await stage.running(old)
    await stage.sleep(2_000)
    return absent


async def _eligible_replica_is_late(stage: Stage, *, third_has_more: bool) -> None:
    await stage.running(await _outage_of_three(stage, third_has_more=third_has_more))


async def _is_elected(stage: Stage) -> None:
    """With `min.insync.replicas=1`, only the last replica to fail is eligible, and it waits for nobody."""
    old, intact = stage.others(stage.controller())[:2]
    await stage.create_topic("orders", [old, intact], min_insync_replicas=1)
    writer = await stage.writer()
    await stage.send(writer, "orders", 3)
    copy = stage.machine(old).copy_disk()
    await stage.send(writer, "orders", 3)
    await stage.sleep(400)
    stage.crash(intact)
    await stage.wait_until(lambda: intact not in stage.in_sync("orders"), "the intact replica is not eligible")
    stage.excuse_leaders("orders")
    stage.crash(old)
    stage.machine(old).restore_disk(copy)
    await stage.wait_until(lambda: stage.leader_of("orders") is None, "the partition has no leader")
    await stage.running(old)
    await stage.wait_until(lambda: stage.leader_of("orders") == old, "the old copy leads")
    await stage.running(intact)
    await stage.sleep(2_000)


async def _voter_returns(stage: Stage) -> None:
    old, _ = stage.others(stage.controller())
    copy = stage.machine(old).copy_disk()
    await stage.create_topic("orders", stage.others())
    stage.crash(old)
    stage.machine(old).restore_disk(copy, with_quorum=True)
    await stage.running(old)
    await stage.sleep(1_000)
    node = stage.machine(old).node
    stored = None if node is None or node.controller is None else node.controller.committed.topic_by_name("orders")
    stage.expect(stored is not None, "script-voter-behind", "the voter's log lacks a committed topic")


async def _voter_outvotes(stage: Stage) -> None:
    intact = stage.controller()
    old, behind = stage.others(intact)
    copy = stage.machine(old).copy_disk()
    stage.crash(behind)
    await stage.create_topic("orders", [intact, old])
    await stage.send(await stage.writer(), "orders", 3)
    stage.crash(intact, old)
    stage.machine(old).restore_disk(copy, with_quorum=True)
    stage.start(old, behind)
    await stage.sleep(1_500)
    await stage.running(intact, old, behind)


async def _voter_elects_running_voter(stage: Stage) -> None:
    intact = stage.controller()
    old, behind = stage.others(intact)
    copy = stage.machine(old).copy_disk()
    stage.isolate(behind)
    await stage.create_topic("orders", [intact, old])
    await stage.send(await stage.writer(), "orders", 3)
    await stage.sleep(3_000)
    stage.crash(intact, old)
    stage.machine(old).restore_disk(copy, with_quorum=True)
    stage.heal()
    stage.start(old)
    await stage.sleep(2_000)
    await stage.running(intact, old)


SCENARIOS: Final = (
    Scenario(
        name="old-copy-returns-first",
        title="After an outage, a broker starts from a snapshot and is elected, and the intact replica truncates",
        source=_SOURCE,
        safeguard="after an unclean stop, a replica leads only when its log has been compared with the other ones",
        ablation="unverified-log-waits",
        expected=_LOSS,
        play=_returns_first,
        options=_NO_CHECKPOINTS,
    ),
    Scenario(
        name="old-copy-of-stopped-broker",
        title="The old copy has the marker of an earlier clean shutdown, and is trusted for it",
        source=_SOURCE,
        safeguard="a clean-shutdown marker counts only if it names the broker's latest registration",
        ablation="marker-is-latest",
        expected=_LOSS,
        play=partial(_returns_first, is_clean_copy=True),
        options=_NO_CHECKPOINTS,
    ),
    Scenario(
        name="old-copy-restarts-cleanly",
        title="A broker with an old copy is restarted while it waits, and its clean shutdown makes it trusted",
        source=_SOURCE,
        safeguard="the clean-shutdown marker records that logs were still unverified",
        ablation="doubt-survives-shutdown",
        expected=_LOSS,
        play=partial(_returns_first, restarts_cleanly=True),
        options=_NO_CHECKPOINTS,
    ),
    Scenario(
        name="old-copy-outlasts-the-wait",
        title="An old copy is elected beside a replica that was out of sync, because the intact replica is late",
        source=_SOURCE,
        safeguard="the wait for an absent replica ends only if two others were in sync until the end",
        ablation="absent-replica-is-awaited",
        expected=_LOSS,
        play=partial(_eligible_replica_is_late, third_has_more=False),
        options=_WAITS_BRIEFLY,
    ),
    Scenario(
        name="old-copy-beside-third-replica",
        title="Both eligible replicas are old copies, and erase the records of one that is not eligible",
        source=_SOURCE,
        safeguard="a replica whose log continues the best eligible one is elected in its place",
        ablation="longer-log-leads",
        expected=_LOSS,
        play=partial(_eligible_replica_is_late, third_has_more=True),
        options=_WAITS_BRIEFLY,
    ),
    Scenario(
        name="old-copy-is-elected",
        title="An old copy leads, and the intact replica truncates committed records when it returns",
        source=_SOURCE,
        safeguard="a follower refuses to truncate below its high watermark unless an election was unclean",
        ablation="truncation-refused",
        expected=frozenset({"lost-write"}),
        play=_is_elected,
        options=_MANY_CHECKPOINTS,
    ),
    Scenario(
        name="old-copy-keeps-leading",
        title="An old copy stays the leader, although the replica that refuses to follow it has all records",
        source=_SOURCE,
        safeguard="the controller deposes a leader that lacks the committed records of a follower",
        ablation="refusal-deposes-leader",
        expected=frozenset({"no-convergence"}),
        play=_is_elected,
        options=_MANY_CHECKPOINTS,
    ),
    Scenario(
        name="old-copy-of-voter",
        title="A voter returns with fewer entries than it had acknowledged, and the leader never sends them again",
        source="etcd's panic 'tocommit is out of range'; a machine restored from a snapshot",
        safeguard="a leader stops counting the entries that a voter has lost, and sends them again",
        ablation="voter-is-repaired",
        expected=frozenset({"script-voter-behind"}),
        play=_voter_returns,
    ),
    Scenario(
        name="old-copy-outvotes",
        title="After an outage, an old copy of a voter elects one that was behind, and committed metadata is lost",
        source="Raft paper §5.4.1, which assumes that a disk never goes back",
        safeguard="for a few seconds after its start, a voter campaigns only with the pre-votes of all voters",
        ablation="restart-awaits-voters",
        expected=frozenset({"raft-leader-completeness"}),
        play=_voter_outvotes,
    ),
    Scenario(
        name="old-copy-elects-running-voter",
        title="An old copy of a voter elects one that was cut off and has not restarted",
        source="nats-server issue 7567",
        safeguard="the pre-vote of a voter that has just started counts only together with those of all others",
        ablation="restarted-vote-needs-all",
        expected=frozenset({"raft-leader-completeness"}),
        play=_voter_elects_running_voter,
    ),
)
