"""Clusters of each release become clusters of this version. The releases come from the repository's history.

The previous release is upgraded node by node while clients write and read. Older ones are stopped first.
"""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from compatibility.recorded_releases import RELEASES, Release
from e2e_support import ROOT, run_cli

import logcluster
from chaos.releases import take_release, why_no_release
from logcluster.client.client import Client
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN
from logcluster.model.errors import LogClusterError, NotReady
from logcluster.model.rights import Acl, AclOperation, ResourceType
from logcluster.testing import Cluster
from logcluster.testing.devcluster import processes
from logcluster.testing.devcluster.layout import Settings
from logcluster.testing.devcluster.processes import ProcessState

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900)]

TOPIC = "orders"
RESULTS = "results"
PARTITIONS = 3
GROUP_SETTINGS = {"queue.delivery.count.limit": "3"}
READY_TIMEOUT_MS = 180_000
SNAPSHOTS = {"quorum": {"snapshot_interval_entries": 10, "trailing_entries": 0}}
"""A node that was away for a few entries gets a snapshot, of whichever version leads."""
FEW_PARTITIONS = {section: {"partitions": 3} for section in ("groups", "transactions", "queues")}
*OLDER, PREVIOUS = RELEASES
BEFORE_GATEWAYS = {"amqp_port": None, "mqtt_port": None, "sqs_port": None}
UNKNOWN_SETTINGS: dict[str, Settings] = {
    "0.1.0": {"listeners": {**BEFORE_GATEWAYS, "kafka_port": None}, "security": {"secret_file": None}},
    "0.2.0": {"listeners": BEFORE_GATEWAYS},
}


def code_of(release: Release, folder: Path) -> Path:
    if why := why_no_release(release.commit):
        pytest.skip(f"THE UPGRADE IS NOT TESTED: {why}")
    return take_release(folder, release.commit)


@pytest.fixture(scope="module")
def previous(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return code_of(PREVIOUS, tmp_path_factory.mktemp("release"))


@contextmanager
def version(folder: Path) -> Iterator[None]:
    """Nodes that are started in this block run the code of that folder."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(processes, "logcluster", SimpleNamespace(__file__=str(folder / "logcluster" / "__init__.py")))
        yield


@asynccontextmanager
async def cluster_of(code: Path, settings: Settings, *, brokers: int = 3) -> AsyncIterator[Cluster]:
    async with AsyncExitStack() as stack:
        with version(code):
            cluster = Cluster(brokers=brokers, settings=settings, ready_timeout_ms=READY_TIMEOUT_MS)
            await stack.enter_async_context(cluster)
        yield cluster


class Traffic:
    """A writer numbers its records by partition, a queue worker copies them in transactions, and a reader follows."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self.acked: list[list[int]] = [[] for _ in range(PARTITIONS)]
        self.read: list[list[int]] = [[] for _ in range(PARTITIONS)]

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Write and read during the block; an error of either fails it."""
        is_over = asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._write(is_over))
            readers = [tasks.create_task(self._follow()), tasks.create_task(self._work())]
            try:
                yield
            finally:
                is_over.set()
            async with asyncio.timeout(120):
                # A queue may reorder records that it delivers again, but none may be missing or repeated.
                while list(map(sorted, self.read)) != self.acked:
                    await asyncio.sleep(0.05)
            for reader in readers:
                reader.cancel()

    async def _write(self, is_over: asyncio.Event) -> None:
        number = 0
        async with self._client.producer(delivery_timeout_ms=180_000) as producer:
            while not is_over.is_set():
                sent = [producer.send(TOPIC, b"%d" % number, partition=index) for index in range(PARTITIONS)]
                for ack in await asyncio.gather(*sent):
                    self.acked[ack.partition].append(number)
                number += 1
                await asyncio.sleep(0.005)

    async def _work(self) -> None:
        async with (
            self._client.producer(transactional_id="copier") as producer,
            self._client.queue(TOPIC, group="copiers") as queue,
        ):
            async for deliveries in queue.batches():
                # A restart may abort the transaction. Its records are then delivered again.
                with suppress(LogClusterError):
                    async with producer.transaction() as transaction:
                        for one in deliveries:
                            transaction.send_nowait(RESULTS, one.value, partition=one.partition)
                        await transaction.ack(deliveries)

    async def _follow(self) -> None:
        async with self._client.consumer(RESULTS, start="earliest", isolation="read_committed") as consumer:
            async for record in consumer:
                self.read[record.partition].append(int(record.value or b""))

    async def has_moved_on(self) -> None:
        """Wait until every partition has taken and given more."""
        before = [len(numbers) for numbers in self.read]
        while any(len(numbers) < count + 5 for numbers, count in zip(self.read, before, strict=True)):
            await asyncio.sleep(0.02)


async def replace(cluster: Cluster, broker_id: int, folder: Path) -> None:
    """Stop a node and start that version of it."""
    await cluster.stop(broker_id)
    with version(folder):
        await cluster.start(broker_id)


def raised_beyond(cluster: Cluster, level: int) -> bool:
    """Has any controller raised the feature level above this one?"""
    lines = [line for broker_id in cluster.broker_ids for line in cluster.logs(broker_id).splitlines()]
    return any(json.loads(line)["feature_level"] > level for line in lines if "feature_level_raised" in line)


async def wait_for_level(client: Client, level: int) -> None:
    # The dry run reports the current level; the controller raises it by itself.
    async with asyncio.timeout(120):
        while (await client.admin.upgrade_cluster(validate_only=True)).feature_level < level:
            await asyncio.sleep(0.1)


async def stored_numbers(client: Client) -> list[list[int]]:
    stored: list[list[int]] = [[] for _ in range(PARTITIONS)]
    async with client.consumer(TOPIC, start="earliest", until="end") as consumer:
        async for record in consumer:
            stored[record.partition].append(int(record.value or b""))
    return stored


async def test_a_cluster_is_upgraded_node_by_node_under_load(previous: Path) -> None:
    level = PREVIOUS.feature_level
    async with cluster_of(previous, {**SNAPSHOTS, **FEW_PARTITIONS}) as cluster, cluster.client() as client:
        for topic in (TOPIC, RESULTS):
            await client.admin.create_topic(topic, partitions=PARTITIONS, replication_factor=3)
        await client.admin.alter_topic(TOPIC, {"retention.ms": 10**9})
        traffic = Traffic(client)
        async with traffic.running():
            for broker_id, folder in ((0, ROOT), (0, previous), (0, ROOT), (1, ROOT)):
                await traffic.has_moved_on()
                await replace(cluster, broker_id, folder)
            await traffic.has_moved_on()
            await client.admin.alter_group_config("workers", set=GROUP_SETTINGS)
            assert not raised_beyond(cluster, level), "node 2 still runs the release"
            await replace(cluster, 2, ROOT)
            await wait_for_level(client, FEATURE_LEVEL_MAX)
            await traffic.has_moved_on()
            await cluster.stop(1)
            with version(previous), pytest.raises(NotReady, match="too old for"):
                await cluster.start(1)
            await traffic.has_moved_on()
            await replace(cluster, 1, ROOT)
        assert all(cluster.state(broker_id) is ProcessState.RUNNING for broker_id in cluster.broker_ids)
        stored = await stored_numbers(client)
        assert stored == traffic.acked == [list(range(len(numbers))) for numbers in stored]
        assert (await client.admin.describe_config(TOPIC))["retention.ms"].value == str(10**9)
        settings = await client.admin.describe_group_config("workers")
        assert {key: entry.value for key, entry in settings.items() if not entry.is_default} == GROUP_SETTINGS


async def test_a_broker_of_the_release_is_refused_once_the_level_has_risen(previous: Path) -> None:
    """It is no voter, so it never sees an entry that would stop it: the refusal has to."""
    async with cluster_of(ROOT, {}, brokers=4) as cluster:
        await cluster.stop(3)
        with version(previous), pytest.raises(NotReady, match=r"error: node 3 runs a version .* too old for this"):
            await cluster.start(3)
        await replace(cluster, 3, ROOT)


async def test_a_broker_does_not_join_the_release_while_it_is_held_at_an_older_level(previous: Path) -> None:
    async with cluster_of(previous, {"cluster": {"auto_upgrade": False}}, brokers=4) as cluster:
        with pytest.raises(NotReady, match=r"(?s)runs the cluster at feature level 1.*stop all nodes"):
            await replace(cluster, 3, ROOT)
        await cluster.processes.stop()
        for broker_id in cluster.broker_ids:
            await cluster.start(broker_id, wait=False)
        await cluster.wait_ready()


async def write_numbers(cluster: Cluster, numbers: range) -> None:
    async with cluster.client() as client, client.producer(delivery_timeout_ms=180_000) as producer:
        await asyncio.gather(
            *(producer.send(TOPIC, b"%d" % one, partition=index) for one in numbers for index in range(PARTITIONS))
        )


def files_of(cluster: Cluster, broker_id: int) -> dict[Path, tuple[int, int]]:
    folder = cluster.node(broker_id).data_directory
    return {path: (path.stat().st_size, path.stat().st_mtime_ns) for path in (folder, *folder.rglob("*"))}


async def wait_for_exit(cluster: Cluster, broker_ids: list[int]) -> int:
    async with asyncio.timeout(120):
        while not (exited := [one for one in broker_ids if cluster.state(one) is ProcessState.STOPPED]):
            await asyncio.sleep(0.05)
    return exited[0]


@pytest.mark.parametrize("release", OLDER, ids=str)
async def test_an_older_cluster_is_upgraded_by_stopping_it(release: Release, tmp_path: Path, monkeypatch) -> None:
    """One broker is absent, and the leader of the quorum is killed during the migration."""
    code = code_of(release, tmp_path)
    async with cluster_of(code, UNKNOWN_SETTINGS.get(release.version, {})) as cluster:
        async with cluster.client() as client:
            await client.admin.create_topic(TOPIC, partitions=PARTITIONS, replication_factor=3)
        await write_numbers(cluster, range(50))

        await cluster.stop(2)
        untouched = files_of(cluster, 2)
        with pytest.raises(NotReady, match=r"(?s)is running a release before 0\.14\.0.*stop all nodes"):
            await cluster.start(2)
        assert files_of(cluster, 2) == untouched
        await write_numbers(cluster, range(50, 100))

        await cluster.processes.stop([0, 1])
        with monkeypatch.context() as patch:
            patch.setenv("LOGCLUSTER_FAILPOINTS", "controller.migration.after_propose=crash")
            for broker_id in (0, 1):
                await cluster.start(broker_id, wait=False)
            leader_id = await wait_for_exit(cluster, [0, 1])
        assert "failpoint_hit" in cluster.logs(leader_id)
        await cluster.kill(1 - leader_id)
        for broker_id in (0, 1):
            await cluster.start(broker_id, wait=False)
        await cluster.wait_ready([0, 1])
        await write_numbers(cluster, range(100, 150))

        async with cluster.client() as client:
            assert await stored_numbers(client) == [list(range(150))] * PARTITIONS
            assert (await client.admin.upgrade_cluster(validate_only=True)).feature_level == FEATURE_LEVEL_MIN
            with version(code), pytest.raises(NotReady, match=r"newer than this program|too old for"):
                await cluster.start(2)
            await cluster.start(2)
            await wait_for_level(client, FEATURE_LEVEL_MAX)
            await cluster.stop(0)
            await write_numbers(cluster, range(150, 200))
            assert await stored_numbers(client) == [list(range(200))] * PARTITIONS


async def test_metadata_is_not_migrated_while_an_older_broker_is_running(tmp_path: Path) -> None:
    code = code_of(OLDER[-1], tmp_path)
    async with cluster_of(code, {}, brokers=4) as cluster:
        voters = [0, 1, 2]
        await cluster.processes.stop(voters)
        for broker_id in voters:
            await cluster.start(broker_id, wait=False)
        assert "node 3 is running a release before 0.14.0" in cluster.logs(await wait_for_exit(cluster, voters))
        await cluster.processes.stop(voters)
        with version(code):
            for broker_id in voters:
                await cluster.start(broker_id, wait=False)
        await cluster.wait_ready()


OLD_CLIENT = """
import asyncio, json, os, sys, types
from functools import partial
from pathlib import Path

import logcluster
from compatibility import stored_state
from logcluster.devcluster import processes  # its place in the release

assert not logcluster.__file__.startswith(sys.argv[1] + "/logcluster/")
processes.logcluster = types.SimpleNamespace(__file__=sys.argv[1] + "/logcluster/__init__.py")

async def main():
    print(json.dumps(await stored_state.write(Path(sys.argv[2]), "killed")), flush=True)
    os._exit(0)

asyncio.run(main())
"""


def test_the_client_of_the_release_works_with_this_broker(previous: Path, tmp_path: Path) -> None:
    """It runs the program that wrote the release's recorded data, and must see what it saw then."""
    finished = subprocess.run(
        [sys.executable, "-c", OLD_CLIENT, ROOT, tmp_path],
        cwd=previous,
        env={**os.environ, "PYTHONPATH": f"{previous}:{ROOT / 'tests'}"},
        capture_output=True,
        text=True,
        check=False,
    )

    assert finished.returncode == 0, finished.stderr
    assert f'"feature_level": {FEATURE_LEVEL_MAX}' in (tmp_path / "node-0" / "node.log").read_text()
    assert repeatable(json.loads(finished.stdout)) == repeatable(PREVIOUS.read("state-killed.json"))


def repeatable(contents: dict[str, Any]) -> object:
    """Without the ids, times and partitions that differ from run to run."""
    return {
        name: len(found) if name in {"prepared", "producer_ids"} else found
        for name, found in contents["lasting"].items()
    }


async def test_a_level_that_is_raised_by_hand_waits_for_the_command() -> None:
    by_hand = {"cluster": {"auto_upgrade": False}}
    async with Cluster(brokers=1, settings=by_hand, ready_timeout_ms=READY_TIMEOUT_MS) as cluster:
        newest = FEATURE_LEVEL_MAX
        for arguments, before, after in (
            (["--dry-run"], FEATURE_LEVEL_MIN, newest),
            ([], newest, newest),
            ([], newest, newest),
        ):
            shown = await asyncio.to_thread(
                run_cli, "cluster", "upgrade", *arguments, "-o", "json", bootstrap=cluster.bootstrap, timeout_s=300
            )
            assert shown.returncode == 0, shown.stderr
            told = json.loads(shown.stdout)
            assert (told["feature_level"], told["feature_level_next"]) == (before, after)


@pytest.mark.long
@pytest.mark.parametrize(("brokers", "has_users"), [(1, False), (1, True), (4, True)])
async def test_a_node_refuses_to_lock_out_anonymous_clients(previous: Path, brokers: int, has_users: bool) -> None:
    """The last of four nodes is no voter. `127.1` counts as beyond loopback."""
    async with cluster_of(previous, {}, brokers=brokers) as cluster:
        last = brokers - 1
        plan = cluster.node(last)
        as_node = partial(cluster.client, user="__node", password_file=plan.secret_path)
        rule = Acl.allow("User:*", AclOperation.ALL, ResourceType.TOPIC, "*")
        async with as_node() as client:
            await client.admin.create_topic(TOPIC, partitions=1)
            if has_users:
                await client.admin.create_acls([rule])
                await client.admin.create_user("root", "a password")

        async def serve(*options: str) -> subprocess.CompletedProcess[str]:
            config = ["--config", str(plan.config_path), '--set=listeners.host="127.1"']
            return await asyncio.to_thread(run_cli, "serve", *config, *options, timeout_s=READY_TIMEOUT_MS / 1000)

        def files() -> dict[Path, tuple[int, int]]:
            return {path: (path.stat().st_mtime_ns, path.stat().st_mode) for path in plan.data_directory.rglob("*")}

        checked = await serve("--check")
        assert (checked.returncode, "set security.open = true" in checked.stdout) == (2, True), checked.stdout
        assert (await serve("--check", "--set=security.require_authentication=true")).returncode == 0
        await cluster.stop(last)
        before = files()
        assert "without security.open" in (await serve()).stderr
        if has_users:
            assert "allow User:anonymous all on every topic" in (await serve("--set=security.open=true")).stderr
        assert files() == before

        if brokers == 1:
            with version(previous):
                await cluster.start(last)
        if has_users:
            async with as_node() as client:
                await client.admin.create_acls([rule._replace(principal="User:anonymous")])
        if brokers == 1:
            await cluster.stop(last)
        settings = {"listeners": {"host": "127.1"}, "security": {"open": True}}
        cluster.processes.write_configs(cluster_id=cluster.cluster_id, settings=settings)
        await cluster.start(last)
        async with logcluster.connect(f"{plan.host}:{plan.ports.grpc}") as client:
            assert TOPIC in await client.admin.list_topics()
        assert (await serve("--check", "--set=security.open=false")).returncode == 0, "it may be closed from now on"
