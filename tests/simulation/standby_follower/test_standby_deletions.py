"""A standby keeps every job until it has a sealed cut with the job's result."""

import asyncio
from itertools import count

import pytest
from support.sim.backups import FINISHING, send, start_of, values_of, work
from support.sim.standby_pair import deny_handover, play

from logcluster.apps.standby import ClusterSource
from logcluster.apps.standby.source import Fetched
from logcluster.model import errors

OLD = [b"old %d" % number for number in range(3)]


async def follow_jobs(east, west):
    await east.admin.create_topic("results", partitions=1)
    await east.admin.create_topic("jobs", partitions=1, config=FINISHING)
    await send(east.client, "jobs", OLD)
    await west.follow_once(east)


def withhold(monkeypatch, topics):
    """The source does not deliver the records of these topics, for as long as they are in the set."""
    fetch = ClusterSource.fetch

    async def without(self, leader_id, wanted, *, wait_ms):
        return [
            Fetched(one.partition, error=errors.NotReady()) if one.partition.topic in topics else one
            for one in await fetch(self, leader_id, wanted, wait_ms=wait_ms)
        ]

    monkeypatch.setattr(ClusterSource, "fetch", without)


@pytest.mark.parametrize("deletion", ["records", "topic", "topic and name"])
def test_a_deletion_waits_for_the_results(deletion, monkeypatch):
    async def script(east, west):
        await follow_jobs(east, west)
        await send(east.client, "jobs", [b"new"])
        await work(east.client, 4)
        await send(east.client, "jobs", [b"newest"])
        await (
            east.admin.delete_records({("jobs", 0): 4}) if deletion == "records" else east.admin.delete_topic("jobs")
        )
        if deletion == "topic and name":
            await east.admin.create_topic("jobs", partitions=1)
        withhold(monkeypatch, {"results"})
        with pytest.raises(errors.NotReady):
            await west.follow_once(east, timeout_ms=1_000)
        await west.promote()
        await work(west.client, 3)
        assert await values_of(west.client, "results") == OLD

    play(script)


def test_a_cut_whose_jobs_were_deleted_before_they_were_copied_is_not_sealed(monkeypatch):
    async def script(east, west):
        await follow_jobs(east, west)
        await send(east.client, "jobs", [b"new"])
        cut, calls = ClusterSource.cut, count()

        async def cut_and_finish(self, write_section):
            taken = await cut(self, write_section)
            if not next(calls):
                await work(east.client, 4)
                await east.admin.delete_records({("jobs", 0): 4})
            return taken

        monkeypatch.setattr(ClusterSource, "cut", cut_and_finish)
        await west.follow_once(east)
        assert next(calls) == 2
        assert await west.logs() == await east.logs()

    play(script)


def test_the_source_keeps_finished_jobs_until_they_are_copied(monkeypatch):
    async def script(east, west):
        await follow_jobs(east, west)
        withhold(monkeypatch, slow := set())
        async with west.following(east, interval_ms=2_000):
            slow.add("jobs")
            await send(east.client, "jobs", [b"new"])
            await work(east.client, 4)
            await east.world.sleep_ms(12_000)
            assert await start_of(east.client, "jobs") == 3
            slow.clear()
            await east.world.sleep_ms(8_000)
            assert await start_of(east.client, "jobs") == 4

    play(script)


def test_a_cut_is_sealed_although_each_has_a_topic_that_is_deleted_before_it_is_copied(monkeypatch):
    async def script(east, west):
        await follow_jobs(east, west)
        cut, numbers = ClusterSource.cut, count()

        async def cut_with_a_reply(self, write_section):
            name = f"replies-{next(numbers)}"
            await east.admin.create_topic(name, partitions=1)
            await send(east.client, name, [b"reply"])
            taken = await cut(self, write_section)
            await east.admin.delete_topic(name)
            return taken

        monkeypatch.setattr(ClusterSource, "cut", cut_with_a_reply)
        assert (await west.follow_once(east)).warnings == ("topic 'replies-1' was deleted before it was copied",)
        assert await west.logs() == await east.logs()

    play(script)


def test_a_planned_promotion_outlasts_topics_that_come_and_go(monkeypatch):
    async def script(east, west):
        await follow_jobs(east, west)
        freeze, numbers = ClusterSource.freeze, count()

        async def churn_and_freeze(self, topics, *arguments, **options):
            number = next(numbers)
            await east.admin.delete_topic(f"replies-{number}", missing_ok=True)
            await east.admin.create_topic(f"replies-{number + 1}", partitions=1)
            await asyncio.sleep(0.1)
            await freeze(self, topics, *arguments, **options)

        monkeypatch.setattr(ClusterSource, "freeze", churn_and_freeze)
        promotion = await west.promote(east)
        assert promotion.is_planned and "may accept new topics" in str(promotion.warnings)
        assert await values_of(west.client, "jobs") == OLD

    deny_handover(monkeypatch)
    play(script)
