"""Scenarios in which brokers have fewer file descriptors than they could use (P8, P10)."""

from __future__ import annotations

from typing import Final

from logcluster_sim.faults.disk_map import DiskMap
from logcluster_sim.scenarios.scenario import Scenario
from logcluster_sim.scenarios.stage import Stage, StageOptions
from logcluster_sim.simulated_node import OTHER_DESCRIPTORS_MAX

SEGMENTS_OPEN_MAX: Final = 2
PARTITIONS: Final = SEGMENTS_OPEN_MAX + OTHER_DESCRIPTORS_MAX + 6
SEGMENT_BYTES: Final = 2_048


async def _write_everywhere(stage: Stage, topic: str, partitions: int) -> None:
    writer = await stage.writer(topic)
    for _ in range(2):  # the second record goes through the journal, so its segment stays unsynced
        await stage.acked([sent for number in range(partitions) for sent in writer.send_many(topic, 1, number)])


async def _more_partitions_than_descriptors(stage: Stage) -> None:
    await stage.create_placed_topic("wide", PARTITIONS, 3)
    await _write_everywhere(stage, "wide", PARTITIONS)
    for node in stage.others():
        disk = stage.machine(node).disk
        has_room = disk.descriptors_max is not None and disk.descriptor_count < disk.descriptors_max
        stage.expect(has_room, "script-descriptors-used-up", f"node-{node} has no descriptor left for a connection")
    stage.power_off(*stage.others())
    await stage.sleep(200)


async def _descriptors_run_out(stage: Stage) -> None:
    nodes = stage.others()
    await stage.create_topic("orders", nodes)
    await stage.create_topic("new", nodes)
    writer = await stage.writer(compression="none")
    await stage.send(writer, "orders")
    limits = {node: stage.machine(node).disk.descriptors_max for node in nodes}
    for node in nodes:
        stage.machine(node).disk.descriptors_max = 0  # so the spare ones do not help
    sent = [writer.send(topic, size_bytes=SEGMENT_BYTES) for topic in ("orders", "orders", "new")]
    await stage.sleep(3_000)
    for node in nodes:
        machine = stage.machine(node)
        is_serving = machine.starts == 1 and machine.node is not None and machine.node.logs.failure is None
        stage.expect(is_serving, "script-broker-stopped", f"node-{node} took EMFILE for a failed disk")
        machine.disk.descriptors_max = limits[node]
    await stage.acked(sent)


async def _write_back_fails_while_closed(stage: Stage) -> None:
    node, *_ = stage.others(stage.controller())
    await stage.create_placed_topic("wide", 2 * SEGMENTS_OPEN_MAX, 3)
    await stage.create_topic("orders", [node], min_insync_replicas=1)
    await stage.send(await stage.writer(), "orders", 5)
    await _write_everywhere(stage, "wide", 2 * SEGMENTS_OPEN_MAX)
    disk = stage.machine(node).disk
    disk.fail_write_back(next(path for path in DiskMap(disk).segment_paths() if "/orders-" in path))
    await stage.sleep(12_000)  # checkpoints sync the segment, and then drop the journal's copy
    stage.power_off(node)
    await stage.sleep(200)


SCENARIOS: Final = (
    Scenario(
        name="more-partitions-than-descriptors",
        title="Every replica keeps a file open, until no descriptor is left",
        source="Kafka's operations guide, on file descriptor limits",
        safeguard="a bounded number of segments is kept open",
        ablation="open-segments-bounded",
        expected=frozenset({"script-descriptors-used-up"}),
        play=_more_partitions_than_descriptors,
        options=StageOptions(segments_open_max=SEGMENTS_OPEN_MAX),
    ),
    Scenario(
        name="descriptors-run-out",
        title="EMFILE counts as a failed disk, on all brokers at once",
        source="Kafka's handling of I/O errors in a log directory (KIP-112)",
        safeguard="running out of descriptors or memory refuses a request, or postpones a step",
        ablation="exhaustion-is-no-failure",
        expected=frozenset({"script-broker-stopped"}),
        play=_descriptors_run_out,
        options=StageOptions(settings={"data.segment_bytes_max": SEGMENT_BYTES}),
    ),
    Scenario(
        name="write-error-of-a-closed-file",
        title="A write-back fails while its file is closed, and the sync of a new descriptor succeeds",
        source="PostgreSQL's fsync errors of 2018",
        safeguard="a file with unsynced data is pinned before its descriptor is closed",
        ablation="unsynced-file-pinned",
        expected=frozenset({"durability-gap"}),
        play=_write_back_fails_while_closed,
        options=StageOptions(segments_open_max=SEGMENTS_OPEN_MAX, settings={"data.checkpoint_interval_ms": 5_000}),
    ),
)
