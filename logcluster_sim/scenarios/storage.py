"""Disk scenarios: corruption, torn tails, lost files, and data deleted because the metadata did not list it (P8).

The underlying studies found the same mistakes repeatedly: corruption mistaken for the end of a log, corruption copied
to other replicas, and absence from the metadata treated as a deletion.
"""

from __future__ import annotations

from typing import Final

from logcluster.storage.checkpoints import LEADER_EPOCHS_FILE, is_marked_torn
from logcluster_sim.faults.disk_map import DiskMap
from logcluster_sim.retention import wait_for_retention
from logcluster_sim.scenarios.scenario import Scenario
from logcluster_sim.scenarios.stage import SHORT_WAITS, OffScript, Stage, StageOptions

RECORD_SIZE_BYTES: Final = 300
SCRUB_REPAIR_MS: Final = 7_000
SCRUBBING: Final = StageOptions(settings={"scrub.enabled": True, "scrub.interval_ms": 1_000})


def _segment(stage: Stage, node: int, topic: str) -> str:
    """Path of the first segment of a topic's only partition."""
    for path in DiskMap(stage.machine(node).disk).segment_paths():
        if path.split("/")[-2].startswith(f"{topic}-"):
            return path
    raise OffScript(f"node-{node} has no segment of {topic}")


def flip_a_bit(stage: Stage, node: int, topic: str, *, record: int) -> bytes:
    """Damage one record in the middle of a log whose records have all the same size; returns some bytes of it."""
    disk = stage.machine(node).disk
    path = _segment(stage, node, topic)
    size_bytes = int.from_bytes(disk.content(path)[8:12]) + 12
    position = record * size_bytes + size_bytes - 50
    disk.flip_bit(path, 8 * position)
    for journal, entry in DiskMap(disk).journal_entries():  # or a restart would repair the record
        is_of_segment = entry.key.topic_id.hex() in path and entry.base_offset == 0
        if is_of_segment and 0 <= position - entry.position < len(entry.data):
            disk.flip_bit(journal, 8 * entry.extent[-1])
    return disk.content(path)[position - 20 : position + 20]


async def _rot_in_the_middle(stage: Stage) -> None:
    leader, follower, laggard, _ = stage.others(stage.controller())
    await stage.create_topic("orders", [leader, follower, laggard])
    writer = await stage.writer(compression="none")
    await stage.leave_behind(writer, "orders", laggard)
    await stage.send(writer, "orders", 10, size_bytes=RECORD_SIZE_BYTES)
    stage.crash(leader)
    await stage.wait_until(lambda: stage.leader_of("orders") == follower, "the follower is the leader")
    stage.crash(follower)
    flip_a_bit(stage, follower, "orders", record=3)
    await stage.running(follower)
    await stage.sleep(500)
    await stage.running(leader)
    await stage.sleep(500)


async def _rot_after_power_loss(stage: Stage) -> None:
    intact, corrupt = stage.others(stage.controller())
    await stage.create_topic("orders", [corrupt, intact])
    writer = await stage.writer(compression="none")
    await stage.send(writer, "orders", 10, size_bytes=RECORD_SIZE_BYTES)
    stage.power_off(intact, corrupt)
    flip_a_bit(stage, corrupt, "orders", record=3)
    await stage.running(corrupt)
    await stage.sleep(500)
    stage.power_off(corrupt)  # the next recovery finds nothing to truncate
    await stage.running(corrupt)
    await stage.sleep(2_000)
    await stage.running(intact)
    await stage.wait_until(lambda: len(stage.in_sync("orders")) == 2, "both replicas are in sync")
    disk, directory = stage.machine(corrupt).disk, stage.replica(corrupt, "orders").log.directory
    await stage.wait_until(lambda: not is_marked_torn(disk, directory), "the log no longer counts as torn")


async def _rot_spreads(stage: Stage) -> None:
    leader, follower, newcomer = stage.others()
    await stage.create_topic("orders", [leader, follower, newcomer])
    writer = await stage.writer(compression="none")
    await stage.send(writer, "orders", 10, size_bytes=RECORD_SIZE_BYTES)
    stage.crash(newcomer)
    stage.machine(newcomer).wipe()
    damage = flip_a_bit(stage, leader, "orders", record=3)
    await stage.running(newcomer)
    await stage.wait_until(lambda: newcomer in stage.in_sync("orders"), "the new replica is in sync")
    copied = stage.machine(newcomer).disk.content(_segment(stage, newcomer, "orders"))
    stage.expect(damage not in copied, "script-damage-copied", "the new replica has stored the corrupt record")


async def _rot_unread(stage: Stage) -> None:
    replicas = stage.others()
    await stage.create_topic("orders", replicas)
    writer = await stage.writer(compression="none")
    await stage.send(writer, "orders", 10, size_bytes=RECORD_SIZE_BYTES)
    for record, node in enumerate(replicas):  # the leader first
        damage = flip_a_bit(stage, node, "orders", record=record + 3)
        await stage.sleep(SCRUB_REPAIR_MS)
        stored = stage.machine(node).disk.content(_segment(stage, node, "orders"))
        stage.expect(damage not in stored, "script-damage-stays", f"node-{node} still has the corrupt record")


async def _rot_in_every_copy(stage: Stage) -> None:
    replicas = stage.others(stage.controller())
    await stage.create_topic("orders", replicas, min_insync_replicas=1)
    writer = await stage.writer(compression="none")
    await stage.send(writer, "orders", 10, size_bytes=RECORD_SIZE_BYTES)
    for record, node in enumerate(replicas):
        flip_a_bit(stage, node, "orders", record=record + 3)
    await stage.sleep(SCRUB_REPAIR_MS)
    is_serving = len(stage.in_sync("orders")) == len(replicas)
    stage.expect(is_serving, "script-last-copy-dropped", "a replica was given up although no other is intact")
    if is_serving:
        flip_a_bit(stage, replicas[0], "orders", record=3)  # restores the bit, so that every record can be read


async def _absence_is_no_deletion(stage: Stage) -> None:
    replicas = stage.others()
    await stage.create_topic("orders", replicas)
    writer = await stage.writer()
    await stage.send(writer, "orders", 5)
    stage.crash(*replicas)
    await stage.running(*replicas)


async def _tail_torn(stage: Stage) -> None:
    leader, follower = stage.others(stage.controller())
    await stage.create_topic("orders", [leader, follower])
    writer = await stage.writer(compression="none")
    await stage.send(writer, "orders", 3, size_bytes=RECORD_SIZE_BYTES)
    hasty = await stage.writer("hasty", acks=1, compression="none")
    for node in (leader, follower):
        stage.slow_disk(node, 5_000)
    await stage.send(hasty, "orders", 2, size_bytes=RECORD_SIZE_BYTES)
    await stage.wait_until(lambda: stage.log_end(follower, "orders") == 5, "both replicas have written five records")
    for node in (leader, follower):
        stage.power_off(node, loses="first")
        stage.slow_disk(node, 0.2)
    await stage.running(leader, follower)


async def _write_torn(stage: Stage) -> None:
    leader, _ = stage.others(stage.controller())
    await stage.create_topic("orders", [leader])
    writer = await stage.writer(compression="none")
    await stage.send(writer, "orders", 3)
    stage.slow_disk(leader, 5_000)
    hasty = await stage.writer("hasty", acks=1, compression="none")
    await stage.send(hasty, "orders", size_bytes=4_000)
    stage.power_off(leader, loses="torn")
    stage.slow_disk(leader, 0.2)
    await stage.running(leader)


async def _epochs_lost(stage: Stage) -> None:
    first, second = stage.others(stage.controller())
    await stage.create_topic("orders", [first, second])
    writer = await stage.writer(acks=1)
    await stage.send(writer, "orders", 3)
    await stage.wait_until(lambda: stage.log_end(second, "orders") == 3, "both replicas have three records")
    stage.cut(first, second)
    await stage.send(writer, "orders", 2)
    stage.crash(first)
    await stage.wait_until(lambda: stage.leader_of("orders") == second, "the second replica is the leader")
    await stage.send(writer, "orders", 4)
    disk = stage.machine(first).disk
    directory = _segment(stage, first, "orders").rpartition("/")[0]
    if disk.exists(f"{directory}/{LEADER_EPOCHS_FILE}"):  # it may not have been written yet
        disk.remove(f"{directory}/{LEADER_EPOCHS_FILE}")
        disk.sync_dir(directory)
    stage.join(first, second)
    await stage.running(first)
    await stage.wait_until(lambda: len(stage.in_sync("orders")) == 2, "both replicas are in sync again")


async def _clock_ahead(stage: Stage) -> None:
    leader, follower = stage.others(stage.controller())
    await stage.create_topic("orders", [leader, follower], retention_ms=1_000, segment_ms=200)
    writer = await stage.writer()
    ahead = writer.send("orders", timestamp_ms=stage.machine(leader).clock.now_ms() + 30 * 60_000)
    await stage.acked([ahead])
    for _ in range(4):
        await stage.sleep(150)
        await stage.send(writer, "orders")
    stage.findings += await wait_for_retention(stage.world)


async def _backfill(stage: Stage) -> None:
    leader, follower = stage.others(stage.controller())
    await stage.create_topic("orders", [leader, follower], retention_ms=5_000, segment_ms=200)
    writer = await stage.writer()
    await stage.acked([writer.send("orders", timestamp_ms=stage.machine(leader).clock.now_ms() - 30 * 86_400_000)])
    await stage.sleep(4_000)
    start_offset = stage.replica(leader, "orders").log.log_start_offset
    stage.expect(start_offset == 0, "expired-early", f"the records below {start_offset} are deleted")
    stage.findings += await wait_for_retention(stage.world)


SCENARIOS: Final = (
    Scenario(
        name="rot-in-the-middle",
        title=("One bit flips in the middle of a log, and the rest of the log is truncated as if it were a torn tail"),
        source="NATS #7549; Alagappan et al., FAST 2018 (protocol-aware recovery)",
        safeguard=(
            "corruption in the middle of a log takes the replica out of service until it has fetched the log again"
        ),
        ablation="middle-corruption-quarantine",
        expected=frozenset({"lost-write"}),
        play=_rot_in_the_middle,
        options=StageOptions(brokers=5, settings=SHORT_WAITS),
    ),
    Scenario(
        name="rot-after-power-loss",
        title="After a power loss, corruption is truncated as a torn write, and the shortened replica is elected",
        source="Alagappan et al., FAST 2018 (protocol-aware recovery); KIP-966",
        safeguard="a replica that truncated a torn write waits for the other eligible replicas before it leads",
        ablation="torn-log-waits",
        expected=frozenset({"lost-write"}),
        play=_rot_after_power_loss,
        options=StageOptions(settings={"data.checkpoint_interval_ms": 600_000}),
    ),
    Scenario(
        name="rot-spreads",
        title="A leader's disk is corrupted, and a new follower copies the corrupt data",
        source="Ganesan et al., FAST 2017 (eight systems, Kafka among them)",
        safeguard="a replica verifies every batch that it serves or receives from the leader",
        ablation="replica-checksum",
        # The client checks every batch, too, so that it is never given what was copied.
        expected=frozenset({"script-damage-copied"}),
        play=_rot_spreads,
        options=StageOptions(settings={"data.tail_cache_bytes_max": 0}),
    ),
    Scenario(
        name="rot-unread",
        title="Records that nobody reads are corrupted on one replica after another, until no intact copy is left",
        source="Bairavasundaram et al., FAST 2008 (silent data corruption)",
        safeguard="a background scrub reads every log, and has a damaged replica copied again",
        ablation="scrub",
        expected=frozenset({"script-damage-stays"}),
        play=_rot_unread,
        options=SCRUBBING,
    ),
    Scenario(
        name="rot-in-every-copy",
        title="Two replicas are corrupted in different records, and one discards its log to copy the other",
        source="Alagappan et al., FAST 2018 (protocol-aware recovery)",
        safeguard="the scrub gives up a replica only after another in-sync replica has verified its whole log",
        ablation="scrub-verifies-peers",
        expected=frozenset({"script-last-copy-dropped"}),
        play=_rot_in_every_copy,
        options=SCRUBBING,
    ),
    Scenario(
        name="absence-is-no-deletion",
        title=(
            "A node loads metadata that does not list a stream yet, treats the stream as orphaned and deletes its data"
        ),
        source="NATS #7556",
        safeguard="a log is deleted only for a committed deletion, never because it is absent from the metadata",
        ablation="deletion-by-tombstone",
        expected=frozenset({"lost-write"}),
        play=_absence_is_no_deletion,
    ),
    Scenario(
        name="torn-tail",
        title=(
            "A power loss keeps the last write but not the previous one; every replica treats that as "
            "corruption and stalls"
        ),
        source="Pillai et al., OSDI 2014; the other side of NATS #7549",
        safeguard="after a power loss, invalid data above the recovery point is truncated as a torn tail",
        ablation="torn-tail-is-cut",
        expected=frozenset({"partition-not-writable", "partition-not-readable"}),
        play=_tail_torn,
        options=StageOptions(settings={"data.journal_bytes": 0}),  # it would restore the first unsynced write
    ),
    Scenario(
        name="torn-write",
        title="A power loss tears a record, and the readable part is accepted as the whole record",
        source="Pillai et al., OSDI 2014; Ganesan et al., FAST 2017",
        safeguard=(
            "recovery verifies every batch above the recovery point and truncates the log at the first incomplete one"
        ),
        ablation="recovery-checksum",
        expected=frozenset({"partition-not-readable"}),
        play=_write_torn,
    ),
    Scenario(
        name="epochs-lost",
        title="The leader epoch file is lost when a directory is replaced, and the replica continues without it",
        source="KAFKA-15608",
        safeguard="derived files are rebuilt from the batches of the log, and never trusted alone",
        ablation="epochs-are-rebuilt",
        expected=frozenset({"log-divergence"}),
        play=_epochs_lost,
    ),
    Scenario(
        name="clock-ahead",
        title="One record with a future timestamp blocks retention until the disk is full",
        source="Redpanda #9820; KAFKA-6482 and KIP-937",
        safeguard="a segment ages from the time at which the cluster stored it, not from its timestamps",
        ablation="retention-by-append-time",
        expected=frozenset({"retention-stopped"}),
        play=_clock_ahead,
        options=StageOptions(settings={"broker.retention_check_interval_ms": 200}),
    ),
    Scenario(
        name="old-timestamps",
        title="Records with last month's timestamps are acknowledged, and deleted at the next retention check",
        source="Kafka's retention by record timestamps (KIP-33)",
        safeguard="a segment ages from the time at which the cluster stored it, not from its timestamps",
        ablation="retention-by-append-time",
        expected=frozenset({"expired-early"}),
        play=_backfill,
        options=StageOptions(settings={"broker.retention_check_interval_ms": 200}),
    ),
)
