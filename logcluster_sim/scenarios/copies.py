"""Scenarios in which jobs are finished and deleted while a backup or a standby is copying them (P1, P7)."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final

from logcluster.apps.backup import create_backup, restore_backup
from logcluster.apps.backup.manifest import DATA
from logcluster.apps.backup.state.sections import WriteSection
from logcluster.apps.standby import ClusterSource, follow, promote
from logcluster.apps.standby.source import Fetched, SourceCut, Wanted
from logcluster.client.client import Client
from logcluster.model.errors import BackupRefused, NotReady
from logcluster_sim.ablations import ABLATIONS
from logcluster_sim.scenarios.scenario import Scenario, Script
from logcluster_sim.scenarios.stage import Stage, StageOptions
from logcluster_sim.standby.store import MemoryStore

JOBS: Final = "jobs"
RESULTS: Final = "results"
GROUP: Final = "workers"
DELETION_MS: Final = 6_000
"""Longer than a leader takes to delete finished jobs."""
Action = Callable[[], Awaitable[None]]


class _Shop:
    """Writes jobs and turns them into results."""

    def __init__(self, stage: Stage, client: Client) -> None:
        self.stage, self.client = stage, client
        self._acknowledged_ms: dict[bytes, int] = {}

    async def add_job(self) -> None:
        job = b"%d" % len(self._acknowledged_ms)
        async with self.client.producer() as producer:
            await producer.send(JOBS, job)
        self._acknowledged_ms[job] = self.client._open().clock.now_ms()
        await self.stage.sleep(10)

    async def finish_jobs(self) -> None:
        await _work(self.client)

    async def finish_and_delete_jobs(self) -> None:
        await self.finish_jobs()
        await self.client.admin.delete_records({(JOBS, 0): None})

    async def finish_and_delete_queue(self) -> None:
        await self.finish_jobs()
        await self.client.admin.delete_topic(JOBS)

    async def judge(self, copy: Client, cut_time_ms: int, finding: str) -> None:
        """Every job from before the cut has a result, once the workers of the other cluster have caught up."""
        await self.stage.sleep(300)
        if JOBS in await copy.admin.list_topics():
            await _work(copy)
        async with copy.consumer(RESULTS, start="earliest", until="end") as records:
            results = {record.value async for record in records}
        lost = [job for job, at_ms in self._acknowledged_ms.items() if at_ms < cut_time_ms and job not in results]
        self.stage.expect(not lost, finding, f"the jobs {lost} are gone, and have no result")


async def _work(client: Client) -> None:
    async with client.producer() as producer, client.queue(JOBS, group=GROUP) as queue:
        while jobs := await queue.read(10, timeout_ms=1_000):
            await producer.send_many(RESULTS, [job.value for job in jobs])
            await queue.ack(jobs)


@asynccontextmanager
async def _two_clusters(stage: Stage) -> AsyncIterator[tuple[_Shop, Client]]:
    """A shop with one waiting job, and a client of an empty cluster."""
    world, other = stage.world, await stage.second_cluster()
    async with world.connect(world.driver) as client, other.connect(world.driver) as copy:
        config = {"queue.group": GROUP, "queue.delete.finished": "true", "queue.delete.delay.ms": 0}
        await client.admin.create_topic(JOBS, partitions=1, config=config)
        await client.admin.create_topic(RESULTS, partitions=1)
        shop = _Shop(stage, client)
        await shop.add_job()
        yield shop, copy


class _SlowStore(MemoryStore):
    """Calls `meanwhile` while its files are listed, which a backup does after each cut and before it copies."""

    meanwhile: Action | None = None

    async def files(self, folder: str) -> AsyncIterator[tuple[str, int]]:
        if folder == DATA and self.meanwhile is not None:
            await self.meanwhile()
        async for file in super().files(folder):
            yield file


async def _back_up(shop: _Shop, copy: Client, meanwhile: Action) -> None:
    store = _SlowStore()
    await create_backup(shop.client, store)
    await shop.add_job()
    store.meanwhile = meanwhile
    try:
        facts = await create_backup(shop.client, store)
    except BackupRefused as error:
        shop.stage.find("backup-failed", error.message, "liveness")
        return
    await restore_backup(copy, store)
    await shop.judge(copy, facts.time_ms, "backup-work-lost")


async def _jobs_finish_during_a_backup(stage: Stage) -> None:
    async with _two_clusters(stage) as (shop, copy):

        async def go_on_working() -> None:
            await shop.finish_jobs()
            await stage.sleep(DELETION_MS)
            await shop.add_job()

        await _back_up(shop, copy, go_on_working)


async def _queue_goes_during_a_backup(stage: Stage) -> None:
    async with _two_clusters(stage) as (shop, copy):

        async def delete_once() -> None:
            if JOBS in await shop.client.admin.list_topics():
                await shop.finish_and_delete_queue()

        await _back_up(shop, copy, delete_once)


class _FailingSource(ClusterSource):
    """Is lost before it has delivered any result. It calls `after_cut` once."""

    after_cut: Action | None = None

    async def cut(self, write_section: WriteSection) -> SourceCut:
        cut = await super().cut(write_section)
        action, self.after_cut = self.after_cut, None
        if action is not None:
            await action()
        return cut

    async def fetch(self, leader_id: int, wanted: Sequence[Wanted], *, wait_ms: int) -> list[Fetched]:
        return [
            Fetched(one.partition, error=NotReady()) if one.partition.topic == RESULTS else one
            for one in await super().fetch(leader_id, wanted, wait_ms=wait_ms)
        ]


async def _catch_up(stage: Stage, *, delete: Callable[[_Shop], Awaitable[None]], is_after_cut: bool = False) -> None:
    async with _two_clusters(stage) as (shop, copy):
        await follow(copy, ClusterSource(shop.client), once=True)
        await shop.add_job()
        source = _FailingSource(shop.client)
        if is_after_cut:
            source.after_cut = partial(delete, shop)
        else:
            await delete(shop)
        with suppress(NotReady):
            await follow(copy, source, once=True, timeout_ms=1_000)
        promotion = await promote(copy, None)
        await shop.judge(copy, promotion.cut_time_ms or 0, "standby-work-skipped")


def scenario_of(name: str, title: str, ablation: str, play: Script) -> Scenario:
    """Return a scenario on one broker, for an ablation of the catalogue."""
    return Scenario(
        name=name,
        title=title,
        source=ABLATIONS[ablation].source,
        safeguard=ABLATIONS[ablation].safeguard,
        ablation=ablation,
        expected=ABLATIONS[ablation].expected,
        play=play,
        options=StageOptions(brokers=1),
    )


SCENARIOS: Final = (
    scenario_of(
        "jobs-finish-during-a-backup",
        "The jobs of every cut are finished and deleted before a slow backup has copied them",
        "backup-holds-records",
        _jobs_finish_during_a_backup,
    ),
    scenario_of(
        "queue-goes-during-a-backup",
        "A queue is emptied and deleted after the cut, so the backup has neither its jobs nor their results",
        "backup-takes-new-cut",
        _queue_goes_during_a_backup,
    ),
    scenario_of(
        "standby-deletes-jobs-early",
        "A standby that is catching up deletes jobs before it has their results",
        "standby-start-waits",
        partial(_catch_up, delete=_Shop.finish_and_delete_jobs),
    ),
    scenario_of(
        "standby-deletes-a-queue-early",
        "A standby that is catching up deletes a queue before it has the results of its jobs",
        "standby-topic-deletion-waits",
        partial(_catch_up, delete=_Shop.finish_and_delete_queue),
    ),
    scenario_of(
        "standby-seals-a-gap",
        "A standby seals a cut whose waiting jobs were deleted before it copied them",
        "standby-gap-needs-cut",
        partial(_catch_up, delete=_Shop.finish_and_delete_jobs, is_after_cut=True),
    ),
)
