"""Scenarios of compacted topics, in which the latest value of each key must survive."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from logcluster.client.client import Client
from logcluster.record.header import iterate_headers
from logcluster_sim.scenarios.scenario import Scenario
from logcluster_sim.scenarios.stage import Stage, StageOptions

TOPIC: Final = "profiles"
KEY_COUNT: Final = 7
SEGMENT_SIZE_BYTES: Final = 2_000
GRACE_MS: Final = 400
CONFIG: Final = {
    "cleanup.policy": "compact",
    "delete.retention.ms": str(GRACE_MS),
    "min.cleanable.dirty.ratio": "0.1",
    "min.insync.replicas": "1",
}


class Profiles:
    """The clients of a compacted topic, and the expected latest value of each key."""

    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self._count = 0
        self.newest: dict[bytes | None, bytes | None] = {}

    async def create(self, *replicas: int) -> None:
        """Create the topic; the first replica leads."""

        async def create(client: Client) -> None:
            await client.admin.create_topic(TOPIC, assignments=[list(replicas)], config=CONFIG)

        await self._stage.ask(create)
        await self._stage.wait_until(
            lambda: all(self._stage.log_is_there(node, TOPIC) for node in replicas), f"{TOPIC} exists"
        )

    async def update(self, count: int) -> None:
        """Write as many values, each when the one before is acknowledged."""

        async def write(client: Client) -> None:
            async with client.producer(linger_ms=0) as producer:
                for _ in range(count):
                    key, value = b"user-%d" % (self._count % KEY_COUNT), b"%d" % self._count * 40
                    await producer.send(TOPIC, value, key=key)
                    self.newest[key] = value
                    self._count += 1

        await self._stage.ask(write)

    async def write(self, key: bytes, value: bytes | None) -> None:
        """Give one key a value, or delete it."""

        async def write(client: Client) -> None:
            async with client.producer(linger_ms=0) as producer:
                await producer.send(TOPIC, value, key=key)

        await self._stage.ask(write)
        if value is None:
            del self.newest[key]
        else:
            self.newest[key] = value

    async def compacted(self, *nodes: int) -> None:
        """Wait until the logs of these nodes hold little more than the newest values."""
        stage = self._stage
        await stage.wait_until(
            lambda: all(stage.replica(node, TOPIC).log.size_bytes < 4 * SEGMENT_SIZE_BYTES for node in nodes),
            "the logs are compacted",
        )

    async def offsets(self) -> dict[bytes | None, int]:
        """The offset at which a consumer finds the latest value of each key."""

        async def read(client: Client) -> dict[bytes | None, int]:
            async with client.consumer(TOPIC, start="earliest", until="end") as consumer:
                return {record.key: record.offset async for record in consumer}

        return await self._stage.ask(read)

    async def look(self) -> None:
        """Read everything from the start, as somebody new does."""

        async def read(client: Client) -> dict[bytes | None, bytes | None]:
            async with client.consumer(TOPIC, start="earliest", until="end") as consumer:
                return {record.key: record.value async for record in consumer}  # the last one counts

        found = {key: value for key, value in (await self._stage.ask(read)).items() if value is not None}
        self._stage.expect(
            found == self.newest,
            "script-value-lost",
            f"{len(found)} keys were read; keys are missing or have outdated values",
        )


async def _end_compacted_away(stage: Stage) -> None:
    first, second = stage.others(stage.controller())
    profiles = Profiles(stage)
    await profiles.create(first, second)
    await profiles.update(100)
    await profiles.compacted(first, second)
    await profiles.look()
    stage.crash(first)
    await stage.wait_until(lambda: stage.leader_of(TOPIC) == second, "the second replica is the leader")
    await profiles.update(60)
    await profiles.compacted(second)
    await profiles.look()
    await stage.running(first)
    await stage.wait_until(lambda: len(stage.in_sync(TOPIC)) == 2, "both replicas are in sync again")
    stage.power_off(second)
    await stage.wait_until(lambda: stage.leader_of(TOPIC) == first, "the first replica is the leader again")
    await profiles.look()
    await stage.running(second)
    for node in (first, second):
        log = stage.replica(node, TOPIC).log
        stage.expect(log.failure is None and log.segment_count > 1, "script-log-damaged", f"node-{node}: {log}")


async def _merge_interrupted(stage: Stage) -> None:
    first, second = stage.others(stage.controller())
    profiles = Profiles(stage)
    await profiles.create(first, second)
    await profiles.update(100)
    await profiles.compacted(first, second)
    stage.crash_at(second, "storage.segment.mark_deleted.after_rename", power_loss=True)
    await profiles.update(60)
    await stage.wait_until(lambda: stage.machine(second).node is None, "the power fails while segments are merged")
    await stage.running(second)
    await stage.wait_until(lambda: len(stage.in_sync(TOPIC)) == 2, "both replicas are in sync again")
    stage.crash(first)
    await stage.wait_until(lambda: stage.leader_of(TOPIC) == second, "the second replica is the leader")
    await profiles.look()
    await stage.running(first)


async def _deletion_missed(stage: Stage) -> None:
    first, second = stage.others(stage.controller())
    profiles = Profiles(stage)
    await profiles.create(first, second)
    await profiles.write(b"gone", b"x" * 40)
    await profiles.update(20)
    stage.crash(first)
    await stage.wait_until(lambda: stage.leader_of(TOPIC) == second, "the second replica is the leader")
    await profiles.write(b"gone", None)
    for _ in range(3):
        await profiles.update(60)
        await profiles.compacted(second)
        await stage.sleep(2 * GRACE_MS)
    await profiles.look()
    await stage.running(first)
    await stage.wait_until(lambda: len(stage.in_sync(TOPIC)) == 2, "both replicas are in sync again")
    stage.crash(second)
    await stage.wait_until(lambda: stage.leader_of(TOPIC) == first, "the first replica is the leader again")
    await profiles.look()
    await stage.running(second)


async def _replacement_given_up(stage: Stage) -> None:
    first, second = stage.others(stage.controller())
    profiles = Profiles(stage)
    await profiles.create(first, second)
    await profiles.write(b"replaced", b"old")
    await profiles.update(KEY_COUNT)
    surviving = dict(profiles.newest)
    stage.crash(second)
    await profiles.write(b"replaced", b"new")
    await profiles.update(60)
    await profiles.compacted(first)
    stage.crash(first)
    await stage.running(second)
    await stage.wait_until(lambda: stage.leader_of(TOPIC) is None, "the partition has no leader")
    await stage.ask(lambda client: client.admin.elect_leaders([(TOPIC, 0)], unclean=True))
    await stage.running(first)
    await stage.wait_until(lambda: len(stage.in_sync(TOPIC)) == 2, "both replicas are in sync again")
    stage.crash(second)
    await stage.wait_until(lambda: stage.leader_of(TOPIC) == first, "the first replica is the leader again")
    profiles.newest = surviving
    await profiles.look()


def _raise_first_record(stage: Stage, node: int) -> None:
    """Flip the bit that moves the first record of the log, which has an even offset, into the gap after it."""
    disk, path = stage.machine(node).disk, stage.replica(node, TOPIC).log.files.segments.segments[0].path
    position = next(position for position, header in iterate_headers(disk.content(path)) if header.record_count)
    disk.flip_bit(path, 8 * (position + 7))


async def _rot_moves_a_record(stage: Stage) -> None:
    leader, follower, newcomer = stage.others()
    profiles = Profiles(stage)
    await profiles.create(leader, follower, newcomer)
    await profiles.update(10)
    await profiles.write(b"rare", b"x" * 40)
    await profiles.update(100)
    await profiles.compacted(leader, follower)
    await stage.sleep(500)  # for the last pass, which would find the damage first
    offsets = await profiles.offsets()
    stage.crash(newcomer)
    stage.machine(newcomer).wipe()
    _raise_first_record(stage, leader)
    await stage.running(newcomer)
    await stage.sleep(2_000)
    await stage.wait_until(lambda: len(stage.in_sync(TOPIC)) == 3, "all replicas are in sync again")
    for node in (leader, follower, newcomer):
        data = stage.replica(node, TOPIC).log.read(10, size_bytes_max=1, end_offset=11).data
        stage.expect(b"rare" in data, "script-record-moved", f"node-{node} lacks the record at its offset")
    stage.expect(await profiles.offsets() == offsets, "script-record-moved", "a consumer finds other offsets")


OPTIONS: Final = StageOptions(
    settings={
        "broker.compaction_check_interval_ms": 50,
        "data.segment_bytes_max": SEGMENT_SIZE_BYTES,
        "data.checkpoint_interval_ms": 50,
    }
)

SCENARIOS: Final = (
    Scenario(
        name="end-compacted-away",
        title="Compaction removes the last batch of a segment, and the segment's end offset is lost",
        source="KAFKA-17076",
        safeguard="compaction keeps the header of a segment's last batch even if it removes all its records",
        ablation="compaction-keeps-ends",
        expected=frozenset({"core-check", "restart-lost-records"}),
        play=_end_compacted_away,
        options=OPTIONS,
    ),
    Scenario(
        name="merge-interrupted",
        title="The power fails while compaction merges segments, and their records appear in the log twice",
        source="etcd #14685 and #17780; Kafka's LogLoader on unfinished swaps",
        safeguard="a marker file lists the segments that a merged segment replaces, and the next startup removes them",
        ablation="merges-are-finished",
        expected=frozenset({"restart-lost-records"}),
        play=_merge_interrupted,
        options=OPTIONS,
    ),
    Scenario(
        name="deletion-missed",
        title=("A key is deleted while a replica is offline, and the replica returns after the tombstone has expired"),
        source="Cassandra's gc_grace_seconds",
        safeguard="tombstones are kept while a replica is out of sync",
        ablation="tombstones-wait-for-replicas",
        expected=frozenset({"script-value-lost"}),
        play=_deletion_missed,
        options=OPTIONS,
    ),
    Scenario(
        name="replacement-given-up",
        title="After an unclean election, a follower truncates a key's new value, and has compacted the old one away",
        source="compaction assumes that committed records stay",
        safeguard="a follower that must truncate compacted records fetches the whole log again",
        ablation="compacted-log-is-refetched",
        expected=frozenset({"script-value-lost"}),
        play=_replacement_given_up,
        options=OPTIONS,
    ),
    Scenario(
        name="rot-moves-a-record",
        title="A flipped bit moves a record into a gap of a compacted log, and a new replica copies it there",
        source="the checksum of a Kafka batch excludes its base offset",
        safeguard="fillers keep the offsets in a segment contiguous, so that every reader notices a moved batch",
        ablation="gaps-are-filled",
        expected=frozenset({"script-record-moved"}),
        play=_rot_moves_a_record,
        options=replace(OPTIONS, settings={**OPTIONS.settings, "data.tail_cache_bytes_max": 0}),
    ),
)
