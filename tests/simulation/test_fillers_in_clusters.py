"""Brokers fill the gaps that a release before 0.14.0 left open."""

from dataclasses import replace

from support.open_gaps import open_gaps

from logcluster.record.header import iterate_headers
from logcluster.storage.fillers import is_filler
from logcluster_sim.scenarios import SCENARIOS
from logcluster_sim.scenarios.compaction import OPTIONS, TOPIC, Profiles


def has_fillers(stage, node):
    path = stage.replica(node, TOPIC).log.files.segments.segments[0].path
    return any(is_filler(header) for _, header in iterate_headers(stage.machine(node).disk.content(path)))


def test_open_gaps_are_filled_after_an_upgrade():
    async def script(stage):
        profiles = Profiles(stage)
        with open_gaps():
            await profiles.create(0, 1, 2)
            await profiles.update(100)
            await profiles.compacted(0, 1, 2)
            seen.append([has_fillers(stage, one) for one in range(3)])
            stage.crash(0, 1, 2)
        await stage.running(0, 1, 2)
        await stage.wait_until(lambda: len(stage.in_sync(TOPIC)) == 3, "all replicas are in sync")
        await stage.sleep(10_000)
        seen.append([has_fillers(stage, one) for one in range(3)])
        await profiles.look()

    seen = []
    assert replace(SCENARIOS["rot-moves-a-record"], play=script, options=OPTIONS).run(ablated=False) == []
    assert seen == [[False] * 3, [True] * 3]
