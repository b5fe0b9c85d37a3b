"""The data directories and backups of every release open whole, and their unfinished work continues."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from compatibility import stored_data, stored_election, stored_moves, stored_state
from compatibility.commands import ADMIN, run_command
from compatibility.recorded_releases import RELEASES
from support.released_data import ARCHIVES, Archive, cases, machine_after

from logcluster.client.client import Client
from logcluster.model.errors import AuthenticationFailed, TopicAuthorizationFailed
from logcluster.testing import Cluster

FOREVER_MS = 2**53
SETTINGS = {"groups": {"offsets_retention_ms": FOREVER_MS}, "transactions": {"id_expiration_ms": FOREVER_MS}}
"""Groups and transactional IDs have been idle since the release, and must not expire."""
SMALL = {
    *(f"{release}-{part}" for release in RELEASES for part in ("data-stopped", "state-killed")),
    "0.1.0-data-killed",
    "0.13.0-moves-killed",
    "0.14.0-data-unplugged",
}
BACKUPS = [archive for archive in ARCHIVES if archive.ending == "backup"]
pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]


def directories(kind: str) -> list[object]:
    return cases([archive for archive in ARCHIVES if archive.kind == kind and archive not in BACKUPS], small=SMALL)


@asynccontextmanager
async def cluster_on(archive: Archive, directory: Path) -> AsyncIterator[Cluster]:
    """A cluster whose broker 0 runs on the archive's data."""
    archive.unpack(directory / "node-0" if archive.kind in {"data", "state"} else directory)
    cluster = Cluster(brokers=1, directory=directory, settings=SETTINGS)
    cluster.cluster_id = f"stored-{archive.kind}"
    with machine_after(archive, directory):
        async with cluster:
            yield cluster


@pytest.mark.parametrize("archive", directories("data"))
async def test_data_of_a_release_opens_whole(archive: Archive, tmp_path: Path) -> None:
    expected = archive.facts

    async with cluster_on(archive, tmp_path) as cluster, cluster.client() as client:
        assert await stored_data.read(client) == expected
        async with client.producer() as producer:
            ack = await producer.send("segments", b"written today")
        assert ack.offset == len(expected["topics"]["segments"]["records"]), "the log goes on where it ended"
        async with client.consumer("codecs", group="readers", max_records=1) as consumer:
            record = await anext(aiter(consumer))
        offsets = {partition: offset for _, partition, offset in expected["groups"]["readers"]}
        assert record.offset == offsets[record.partition], "the group goes on where it stopped"


@pytest.mark.parametrize("archive", directories("state"))
async def test_unfinished_work_of_a_release_continues(archive: Archive, tmp_path: Path) -> None:
    async with cluster_on(archive, tmp_path) as cluster, cluster.client(**ADMIN) as client:
        assert await stored_state.read(client) == archive.facts["lasting"]
        await check_rights(cluster)
        await check_open_transaction(client)
        assert (await client.admin.transactions.describe("open"))[0].last_outcome == "abort"
        await check_prepared_transactions(client)
        await check_queue(client)
        await check_schedules(client, archive.facts["schedules"])


@pytest.mark.parametrize("archive", cases(BACKUPS))
async def test_an_incremental_backup_of_a_release_is_restored(archive: Archive, tmp_path: Path) -> None:
    archive.unpack(tmp_path)
    expected = archive.facts["lasting"]
    del expected["producer_ids"]

    async with Cluster(brokers=1, settings=SETTINGS) as cluster:
        async with cluster.client() as anonymous:
            await anonymous.admin.create_user(ADMIN["user"], ADMIN["password"])
        run_command(tmp_path, cluster, "backup", "restore", "backup")
        async with cluster.client(**ADMIN) as client:
            assert await stored_state.read_backed_up(client) == expected
            await check_rights(cluster)
            await check_open_transaction(client)
            await check_prepared_transactions(client)
            await check_queue(client)
            await check_schedules(client, archive.facts["schedules"])


async def check_rights(cluster: Cluster) -> None:
    async with cluster.client(**stored_state.READER) as reader:
        assert await stored_state.values(reader, "payments") == ["committed", "committed later"]
        with pytest.raises(TopicAuthorizationFailed):
            await stored_state.values(reader, "jobs")
    with pytest.raises(AuthenticationFailed):
        async with cluster.client(user=stored_state.READER["user"], password="a wrong password") as stranger:
            await stranger.admin.list_topics()


async def check_open_transaction(client: Client) -> None:
    """It is aborted, by its timeout or by the restore, and read_committed consumers get past it."""
    async with client.consumer("unfinished", start="earliest", isolation="read_committed") as consumer:
        assert (await anext(aiter(consumer))).value == b"behind the open one"
    assert await stored_state.values(client, "unfinished", "read_uncommitted") == ["open", "behind the open one"]


async def check_prepared_transactions(client: Client) -> None:
    tokens = {one.token.partition("#")[0]: one.token for one in await client.admin.transactions.prepared()}
    await client.resume(tokens["to-abort"]).abort()
    await client.resume(tokens["to-commit"]).commit()
    async with client.consumer("outbox", start="earliest", isolation="read_committed") as consumer:
        await anext(aiter(consumer))
    assert await stored_state.values(client, "outbox") == ["to-commit"]
    assert not await client.admin.transactions.prepared()


async def check_queue(client: Client) -> None:
    """Only the two unfinished jobs are delivered, and the failed one keeps its history."""
    jobs = {}
    async with client.queue("jobs", group="workers") as queue:
        async for delivery in queue:
            jobs[delivery.value] = delivery
            await delivery.ack()
            if len(jobs) == 2:
                break
    assert sorted(jobs) == [b"failed", b"in flight"]
    assert (jobs[b"failed"].failure_count, jobs[b"failed"].last_reason) == (1, "no connection")
    assert (await client.admin.queues.describe("workers")).partitions[0].depth == 0


async def check_schedules(client: Client, due_ms: dict[str, int]) -> None:
    """What has become due is delivered once, the rest still waits, and the cancelled record stays away."""
    waiting = {name: at_ms for name, at_ms in due_ms.items() if at_ms > time.time() * 1_000 + stored_state.SOON_MS}
    while sum((await client.admin.schedules.count("reminders")).values()) > len(waiting):
        await asyncio.sleep(0.1)
    assert {one.value.decode(): one.deliver_at_ms async for one in client.admin.schedules.list("reminders")} == waiting
    assert await stored_state.values(client, "reminders") == [name for name in due_ms if name not in waiting]


@pytest.mark.parametrize("archive", directories("moves"))
async def test_a_decommission_of_a_release_continues(archive: Archive, tmp_path: Path) -> None:
    async with cluster_on(archive, tmp_path) as cluster, cluster.client() as client, asyncio.timeout(120):
        await cluster.add()
        assert await stored_moves.read(client) == archive.facts
        await client.admin.throttle_moves(10**9)
        while not cluster.node(1).is_decommissioned:
            await asyncio.sleep(0.1)
        assert [*(await client.admin.describe_topic("moving")).partitions[0].replicas] == [0]
        async with client.consumer("moving", start="earliest", until="end") as consumer:
            assert [record.value async for record in consumer] == stored_moves.VALUES


@pytest.mark.parametrize("archive", directories("election"))
async def test_a_former_leader_follows_after_an_unclean_election_of_a_release(archive: Archive, tmp_path: Path) -> None:
    former_leader, leader = stored_election.FORMER_LEADER, stored_election.LEADER

    async with cluster_on(archive, tmp_path) as cluster, cluster.client() as client, asyncio.timeout(60):
        assert [await cluster.add(), await cluster.add()] == [former_leader, leader]
        while len((await client.admin.describe_topic("elected")).partitions[0].in_sync_replicas) < 2:
            await asyncio.sleep(0.1)
        await cluster.stop(leader)
        assert await stored_election.read(client) == archive.facts
