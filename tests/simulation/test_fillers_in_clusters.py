"""Brokers write fillers only when no rollback is possible, and then also into the gaps that they already have."""

from dataclasses import replace

from logcluster.core.metadata.feature_levels import FILLERS_LEVEL
from logcluster.record.header import iterate_headers
from logcluster.sim.scenarios import SCENARIOS
from logcluster.sim.scenarios.compaction import OPTIONS, TOPIC, Profiles
from logcluster.storage.fillers import is_filler


def has_fillers(stage, node):
    path = stage.replica(node, TOPIC).log.files.segments.segments[0].path
    return any(is_filler(header) for _, header in iterate_headers(stage.machine(node).disk.content(path)))


def test_gaps_are_filled_when_the_feature_level_is_raised():
    async def script(stage):
        profiles = Profiles(stage)
        await profiles.create(0, 1, 2)
        await profiles.update(100)
        await profiles.compacted(0, 1, 2)
        for node in range(3):
            seen.append([has_fillers(stage, one) for one in range(3)])
            stage.crash(node)
            stage.machine(node).feature_level_max = FILLERS_LEVEL
            await stage.running(node)
            await stage.wait_until(lambda: len(stage.in_sync(TOPIC)) == 3, "all replicas are in sync")
        await stage.wait_until(lambda: stage.image.feature_level == FILLERS_LEVEL, "the level is raised")
        await stage.sleep(1_000)
        seen.append([has_fillers(stage, one) for one in range(3)])
        await profiles.look()

    seen = []
    options = replace(OPTIONS, feature_level_max=FILLERS_LEVEL - 1)
    assert replace(SCENARIOS["rot-moves-a-record"], play=script, options=options).run(ablated=False) == []
    assert seen == [[False] * 3] * 3 + [[True] * 3]
