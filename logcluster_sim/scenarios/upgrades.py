"""Scenarios of clusters in which nodes run two different versions."""

from __future__ import annotations

from typing import Final

from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN
from logcluster_sim.scenarios.scenario import Scenario
from logcluster_sim.scenarios.stage import Stage, StageOptions

OLD: Final = FEATURE_LEVEL_MIN
NEW: Final = FEATURE_LEVEL_MAX


async def _replace(stage: Stage, node: int, feature_level_max: int) -> None:
    """Stop a node's process and start one of another version on its disk."""
    stage.crash(node)
    stage.machine(node).feature_level_max = feature_level_max
    await stage.running(node)


async def _upgraded_too_soon(stage: Stage) -> None:
    first, second, last = stage.others()
    await stage.create_topic("orders", stage.others())
    writer = await stage.writer()
    # Once there and back: while one node is old, every node may be.
    for node, version in ((first, NEW), (second, NEW), (first, OLD), (first, NEW)):
        await _replace(stage, node, version)
        await stage.wait_until(lambda: len(stage.in_sync("orders")) == 3, "all replicas are in sync")
        await stage.send(writer, "orders", 3)
    if stage.controller() == last:
        await _replace(stage, last, OLD)  # the new version is to have the say, and to wait all the same
    await stage.sleep(500)
    stage.expect(stage.image.feature_level == OLD, "script-raised-too-soon", f"node-{last} supports only level {OLD}")
    await _replace(stage, last, NEW)
    await stage.wait_until(lambda: stage.image.feature_level == NEW, "the feature level rises automatically")
    await stage.wait_until(lambda: len(stage.in_sync("orders")) == 3, "all replicas are in sync")
    # Too late: the old version is refused, and the others go on.
    stage.crash(first)
    stage.machine(first).feature_level_max = OLD
    stage.start(first)
    await stage.wait_until(lambda: stage.machine(first).last_failure is not None, "the node with the old version exits")
    await stage.send(writer, "orders", 3)
    stage.expect(not stage.machine(first).is_active, "script-old-version-is-back", f"node-{first} is a member")
    await stage.wait_until(lambda: stage.machine(first).state == "down", "the node is down")
    stage.crash(first)
    stage.machine(first).feature_level_max = NEW


SCENARIOS: Final = (
    Scenario(
        name="upgraded-too-soon",
        title="During a rolling upgrade, the first upgraded node writes records that the old nodes cannot read",
        source="KIP-584",
        safeguard="new record types are written only when every broker and voter supports them",
        ablation="feature-level-of-all",
        expected=frozenset({"feature-level-unknown"}),
        play=_upgraded_too_soon,
        options=StageOptions(feature_level_max=OLD),
    ),
)
