"""What released versions wrote opens whole (`tests/compatibility`)."""

from __future__ import annotations

import asyncio
import tarfile
import time
from pathlib import Path

import pytest
from compatibility import stored_data, stored_moves, stored_state
from compatibility.recorded_releases import RELEASES, Release

from chaos.releases import unpack
from logcluster.client.client import Client
from logcluster.model.errors import AuthenticationFailed, TopicAuthorizationFailed
from logcluster.testing import Cluster

DATA = [(release, end) for release in RELEASES for end in ("stopped", "killed")]
STATE = [(release, end) for release, end in DATA if release.feature_level >= 2]
MOVES = [(release, end) for release, end in DATA if release.feature_level >= 3]
FOREVER_MS = 2**53
pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]


def cluster_on(archive_path: Path, directory: Path, cluster_id: str) -> Cluster:
    with tarfile.open(archive_path) as archive:
        unpack(archive, directory / "node-0")
    # Groups and transactional ids have been idle since the release, and must not expire.
    settings = {"groups": {"offsets_retention_ms": FOREVER_MS}, "transactions": {"id_expiration_ms": FOREVER_MS}}
    cluster = Cluster(brokers=1, directory=directory, settings=settings)
    cluster.cluster_id = cluster_id
    return cluster


@pytest.mark.small
@pytest.mark.parametrize(("release", "end"), DATA, ids=str)
async def test_data_of_a_release_opens_whole(release: Release, end: str, tmp_path: Path) -> None:
    expected = release.read(f"data-{end}.json")
    cluster = cluster_on(release.folder / f"data-{end}.tar.gz", tmp_path, stored_data.CLUSTER_ID)

    async with cluster, cluster.client() as client:
        assert await stored_data.read(client) == expected
        async with client.producer() as producer:
            ack = await producer.send("segments", b"written today")
        assert ack.offset == len(expected["topics"]["segments"]["records"]), "the log goes on where it ended"
        async with client.consumer("codecs", group="readers", max_records=1) as consumer:
            record = await anext(aiter(consumer))
        offsets = {partition: offset for _, partition, offset in expected["groups"]["readers"]}
        assert record.offset == offsets[record.partition], "the group goes on where it stopped"


@pytest.mark.small
@pytest.mark.parametrize(("release", "end"), STATE, ids=str)
async def test_unfinished_work_of_a_release_continues(release: Release, end: str, tmp_path: Path) -> None:
    expected = release.read(f"state-{end}.json")
    cluster = cluster_on(release.folder / f"state-{end}.tar.gz", tmp_path, stored_state.CLUSTER_ID)

    async with cluster, cluster.client(**stored_state.ADMIN) as client:
        assert await stored_state.read(client) == expected["lasting"]
        await check_rights(cluster)
        await check_open_transaction(client)
        await check_prepared_transactions(client)
        await check_queue(client)
        await check_schedules(client, expected["schedules"])


async def check_rights(cluster: Cluster) -> None:
    async with cluster.client(**stored_state.READER) as reader:
        assert await stored_state.values(reader, "payments") == ["committed", "committed later"]
        with pytest.raises(TopicAuthorizationFailed):
            await stored_state.values(reader, "jobs")
    with pytest.raises(AuthenticationFailed):
        async with cluster.client(user=stored_state.READER["user"], password="a wrong password") as stranger:
            await stranger.admin.list_topics()


async def check_open_transaction(client: Client) -> None:
    """Its timeout has passed: the coordinator aborts it, and read_committed consumers get past it."""
    async with client.consumer("unfinished", start="earliest", isolation="read_committed") as consumer:
        assert (await anext(aiter(consumer))).value == b"behind the open one"
    assert await stored_state.values(client, "unfinished", "read_uncommitted") == ["open", "behind the open one"]
    assert (await client.admin.transactions.describe("open"))[0].last_outcome == "abort"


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


@pytest.mark.small
@pytest.mark.parametrize(("release", "end"), MOVES, ids=str)
async def test_a_decommission_of_a_release_continues(release: Release, end: str, tmp_path: Path) -> None:
    with tarfile.open(release.folder / f"moves-{end}.tar.gz") as archive:
        unpack(archive, tmp_path)
    cluster = Cluster(brokers=1, directory=tmp_path)
    cluster.cluster_id = stored_moves.CLUSTER_ID

    async with cluster, cluster.client() as client, asyncio.timeout(120):
        await cluster.add()
        assert await stored_moves.read(client) == release.read(f"moves-{end}.json")
        await client.admin.throttle_moves(10**9)
        while not cluster.node(1).is_decommissioned:
            await asyncio.sleep(0.1)
        assert [*(await client.admin.describe_topic("moving")).partitions[0].replicas] == [0]
        async with client.consumer("moving", start="earliest", until="end") as consumer:
            assert [record.value async for record in consumer] == stored_moves.VALUES
