"""Scenarios in which all disks stay full while clients keep working (P10)."""

from __future__ import annotations

import random
from contextlib import suppress
from itertools import count
from typing import Final

from logcluster.client.client import Client
from logcluster.client.group.coordinator import CoordinatorCalls
from logcluster.model.disk_space_level import DiskSpaceLevel
from logcluster.model.errors import CoordinatorNotAvailable, DiskFull, LeaderNotAvailable, LogClusterError
from logcluster.model.limits import KIB
from logcluster.wire.gen.logcluster.v1 import groups_pb2 as pb
from logcluster.wire.status import error_from_detail
from logcluster_sim.scenarios.scenario import Scenario
from logcluster_sim.scenarios.stage import Stage, StageOptions

RESERVE_BYTES: Final = 256 * KIB
DISK_BYTES: Final = 5 * RESERVE_BYTES
VALUE_BYTES: Final = 16 * KIB
METADATA_BYTES: Final = 4_000
BULK: Final = "bulk"
JOBS: Final = "jobs"
JOB_COUNT: Final = 20
KEY_COUNT: Final = 5
OPTIONS: Final = StageOptions(
    settings={
        "data.reserve_bytes": RESERVE_BYTES,
        "data.segment_bytes_max": RESERVE_BYTES // 4,
        "data.checkpoint_interval_ms": 500,
        "groups.partitions": 1,
        "queues.partitions": 1,
    }
)


class SmallDisks:
    """A cluster whose disks have a fixed size, and the clients that fill them."""

    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self._random = random.Random(stage.world.seed)
        self.newest: dict[bytes | None, bytes | None] = {}

    async def begin(self, **config: str) -> None:
        """Limit the disks, and create the topics and the coordinators' logs."""
        stage = self._stage
        for node in stage.others():
            stage.machine(node).disk.capacity_bytes = DISK_BYTES

        async def create(client: Client) -> None:
            await client.admin.create_topic(BULK, partitions=1, config=config)
            await client.admin.create_topic(JOBS, partitions=1)
            async with client.producer() as producer:
                await producer.send_many(JOBS, [(None, b"job")] * JOB_COUNT)

        await stage.ask(create)
        await self.commit("first")
        await stage.sleep(1_000)  # for the ballast

    def room(self) -> DiskSpaceLevel:
        """The level of the fullest disk."""
        nodes = (self._stage.machine(node).node for node in self._stage.others())
        return max(node.logs.space.room for node in nodes if node is not None)

    def free_bytes(self) -> int:
        """The free space on the fullest disk."""
        return min(self._stage.machine(node).disk.free_bytes("/") for node in self._stage.others())

    async def fill(self) -> None:
        """Write values for a few keys until they are refused."""

        async def write(client: Client) -> None:
            with suppress(DiskFull, LeaderNotAvailable):
                async with client.producer(linger_ms=0, compression="none") as producer:
                    for number in count():
                        key, value = b"%d" % (number % KEY_COUNT), self._random.randbytes(VALUE_BYTES)
                        await producer.send(BULK, value, key=key)
                        self.newest[key] = value

        await self._stage.ask(write)

    async def commit(self, *groups: str) -> LogClusterError | None:
        """Commit a large offset for each group. Returns the error that ended the series, if any."""

        async def commit(client: Client) -> None:
            calls = CoordinatorCalls(client._open())
            for group in groups:
                request = pb.CommitOffsetsRequest(group=group, member_epoch=-1)
                metadata = self._random.randbytes(METADATA_BYTES // 2).hex()
                request.offsets.add(topic=JOBS, partition=0, offset=1, metadata=metadata)
                response = await calls.call(group, lambda stub: stub.CommitOffsets, request, timeout_ms=3_000)
                if response.results[0].error.code:
                    raise error_from_detail(response.results[0].error)

        try:
            await self._stage.ask(commit)
        except LogClusterError as error:
            return error
        return None

    async def acknowledge_jobs(self) -> None:
        """Take every job, and wait until its acknowledgement is stored."""

        async def work(client: Client) -> None:
            async with client.queue(JOBS, group="workers") as queue:
                jobs = aiter(queue)
                for _ in range(JOB_COUNT):
                    await (await anext(jobs)).ack()

        await self._stage.ask(work)

    async def read(self) -> dict[bytes | None, bytes | None]:
        """The latest value of each key."""

        async def read(client: Client) -> dict[bytes | None, bytes | None]:
            async with client.consumer(BULK, start="earliest", until="end") as consumer:
                return {record.key: record.value async for record in consumer}

        return await self._stage.ask(read)


async def _commits_fill_the_reserve(stage: Stage) -> None:
    disks = SmallDisks(stage)
    await disks.begin()
    await disks.fill()
    await disks.acknowledge_jobs()
    for attempt in range(3):
        # Each group is new, so compaction frees nothing.
        error = await disks.commit(*(f"group-{attempt}-{number}" for number in range(RESERVE_BYTES // 2_000)))
        stage.expect(
            disks.free_bytes() >= RESERVE_BYTES // 4,
            "script-reserve-used-up",
            f"commits have left {disks.free_bytes()} bytes free",
        )
        stage.expect(
            isinstance(error, CoordinatorNotAvailable) and "broker_id" in error.facts,
            "script-refusal-unclear",
            f"the commits ended with {error!r}",
        )
        stage.power_off(*stage.others())
        await stage.running(*stage.others())
    stage.expect(await disks.read() == disks.newest, "script-value-lost", "the full disks serve other records")
    offsets = await stage.ask(lambda client: client.admin.groups.offsets("first"))
    stage.expect(len(offsets) == 1, "script-value-lost", f"the first group has the offsets {offsets}")
    await stage.ask(lambda client: client.admin.groups.delete("first"))
    await stage.ask(lambda client: client.admin.delete_topic(BULK))
    await stage.wait_until(lambda: disks.room() is DiskSpaceLevel.PLENTY, "the deletion has made room")
    stage.expect(await disks.commit("last") is None, "script-disks-stay-full", "commits are still refused")


async def _compacted_topic_fills_the_disks(stage: Stage) -> None:
    disks = SmallDisks(stage)
    await disks.begin(**{"cleanup.policy": "compact"})
    await disks.fill()
    await stage.sleep(20_000)  # longer than the interval of compaction
    stage.expect(
        disks.room() is DiskSpaceLevel.PLENTY,
        "script-disks-stay-full",
        f"{disks.free_bytes()} bytes are free, although the topic has only {KEY_COUNT} keys",
    )
    stage.power_off(*stage.others())
    await stage.running(*stage.others())
    stage.expect(await disks.read() == disks.newest, "script-value-lost", "a key lacks its latest value")


async def _commits_outgrow_the_reserve(stage: Stage) -> None:
    disks = SmallDisks(stage)
    await disks.begin()
    await disks.fill()
    error = await disks.commit(*["billing"] * (3 * RESERVE_BYTES // METADATA_BYTES))
    stage.expect(error is None, "script-disks-stay-full", f"the commits of one group ended with {error!r}")
    await stage.ask(lambda client: client.admin.delete_topic(BULK))


SCENARIOS: Final = (
    Scenario(
        name="commits-fill-the-reserve",
        title="All disks are full, and offset commits use up the space that deletions and restarts need",
        source="etcd's NOSPACE alarm, which admits only reads and deletions",
        safeguard="coordinators refuse new state when half of the reserve is used",
        ablation="reserve-from-internal-topics",
        expected=frozenset({"script-reserve-used-up", "reserve-taken"}),
        play=_commits_fill_the_reserve,
        options=OPTIONS,
    ),
    Scenario(
        name="commits-outgrow-the-reserve",
        title="All disks are full, and a group's commits stop although only its latest one is needed",
        source="a log cleaner that needs free space in order to free space",
        safeguard="internal topics are compacted within the reserve",
        ablation="compaction-on-full-disks",
        expected=frozenset({"script-disks-stay-full"}),
        play=_commits_outgrow_the_reserve,
        options=OPTIONS,
    ),
    Scenario(
        name="compacted-topic-fills-the-disks",
        title="A compacted topic with few keys fills all disks, and they stay full",
        source="a log cleaner that needs free space in order to free space",
        safeguard="on a full disk, compaction closes the active segments and works within the reserve",
        ablation="compaction-on-full-disks",
        expected=frozenset({"script-disks-stay-full"}),
        play=_compacted_topic_fills_the_disks,
        options=OPTIONS,
    ),
)
