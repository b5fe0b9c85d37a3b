"""Brokers use their journals only when every node can replay one, and keep records across changes of `flush.mode`."""

from dataclasses import replace

from logcluster_sim.faults.disk_map import DiskMap
from logcluster_sim.scenarios import SCENARIOS
from logcluster_sim.scenarios.stage import StageOptions


def findings(script, **options):
    options = StageOptions(settings={"data.checkpoint_interval_ms": 600_000}, **options)
    return replace(SCENARIOS["all-lose-power"], play=script, options=options).run(ablated=False)


def has_entries(stage):
    return [any(DiskMap(stage.machine(node).disk).journal_entries()) for node in range(3)]


def test_small_appends_go_through_the_journal():
    async def script(stage):
        await stage.create_topic("orders", [0, 1, 2])
        await stage.send(await stage.writer(), "orders", 3)
        seen.extend(has_entries(stage))

    seen = []
    assert findings(script) == []
    assert seen == [True] * 3


def test_a_synced_record_makes_the_unsynced_ones_before_it_durable():
    async def script(stage):
        await stage.create_topic("orders", [0, 1, 2])
        writer = await stage.writer()
        for mode in ("async", "sync"):
            await stage.send(writer, "orders", 3)
            await stage.ask(lambda client, mode=mode: client.admin.alter_topic("orders", {"flush.mode": mode}))
            await stage.sleep(200)
        await stage.send(writer, "orders")
        stage.power_off(0, 1, 2)
        await stage.running(0, 1, 2)
        await stage.wait_until(lambda: len(stage.in_sync("orders")) == 3, "all replicas are in sync")
        ends.extend(stage.log_end(node, "orders") for node in range(3))

    ends = []
    assert (findings(script), ends) == ([], [7] * 3)
