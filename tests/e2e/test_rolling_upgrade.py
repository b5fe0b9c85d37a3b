"""A cluster of each release becomes one of this version, node by node, while clients write and read.

The release is taken out of the repository's history and run as it was. What it wrote stays whole, no node stops at what
it does not know, and one node goes back and forward again while that is still possible.
"""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from compatibility.recorded_releases import RELEASES, Release
from e2e_support import ROOT, run_cli

from chaos.releases import for_release, take_release, why_no_release
from logcluster.client.client import Client
from logcluster.core.metadata.config_keys import ConfigKey
from logcluster.core.metadata.feature_levels import FEATURE_LEVEL_MAX, QUEUES_LEVEL
from logcluster.core.metadata.group_config import GROUP_CONFIG_KEYS
from logcluster.core.metadata.topic_config import CONFIG_KEYS
from logcluster.devcluster import processes
from logcluster.devcluster.layout import Settings
from logcluster.devcluster.processes import ProcessState
from logcluster.model.errors import InvalidConfig, LogClusterError, NotReady, UnsupportedVersion
from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900)]

TOPIC = "orders"
RESULTS = "results"
PARTITIONS = 3
GROUP_SETTINGS = {"queue.delivery.count.limit": "3"}
READY_TIMEOUT_MS = 180_000
SNAPSHOTS = {"quorum": {"snapshot_interval_entries": 10, "trailing_entries": 0}}
"""A node that was away for a few entries gets a snapshot, of whichever version leads."""
BELOW_THIS_LEVEL = [release for release in RELEASES if release.feature_level < FEATURE_LEVEL_MAX]


def cases(releases: list[Release]) -> list[Any]:
    """All are long, except the newest release and the newest one whose upgrade raises the feature level."""
    newest = (RELEASES[-1], BELOW_THIS_LEVEL[-1])
    return [pytest.param(one, marks=() if one in newest else pytest.mark.long, id=str(one)) for one in releases]


@pytest.fixture(scope="module", params=cases(RELEASES))
def recorded(request: pytest.FixtureRequest) -> Release:
    return request.param


@pytest.fixture(scope="module")
def release(recorded: Release, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Where the code of the release is."""
    if why := why_no_release(recorded.commit):
        pytest.skip(f"THE UPGRADE IS NOT TESTED: {why}")
    return take_release(tmp_path_factory.mktemp("release"), recorded.commit)


def settings_for(recorded: Release, settings: Settings) -> Settings:
    if recorded.feature_level == 1:
        return for_release(settings)
    few_partitions = {section: {"partitions": 3} for section in ("groups", "transactions", "queues")}
    return for_release({**settings, **few_partitions}, recorded.commit)


@contextmanager
def version(folder: Path) -> Iterator[None]:
    """Nodes that are started in this block run the code of that folder."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(processes, "logcluster", SimpleNamespace(__file__=str(folder / "logcluster" / "__init__.py")))
        yield


class Traffic:
    """One writer that numbers its records by partition, and one reader that follows.

    With `through_queue`, a queue worker copies each record to a second topic in a transaction, and the reader follows
    that topic instead.
    """

    def __init__(self, client: Client, *, through_queue: bool) -> None:
        self._client = client
        self._through_queue = through_queue
        self.acked: list[list[int]] = [[] for _ in range(PARTITIONS)]
        self.read: list[list[int]] = [[] for _ in range(PARTITIONS)]

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Write and read during the block; an error of either fails it."""
        is_over = asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._write(is_over))
            readers = [tasks.create_task(self._follow())]
            if self._through_queue:
                readers.append(tasks.create_task(self._work()))
            try:
                yield
            finally:
                is_over.set()
            async with asyncio.timeout(120):
                # A queue may reorder records that it delivers again, but none may be missing or repeated.
                while (list(map(sorted, self.read)) if self._through_queue else self.read) != self.acked:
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
        topic, isolation = (RESULTS, "read_committed") if self._through_queue else (TOPIC, "read_uncommitted")
        async with self._client.consumer(topic, start="earliest", isolation=isolation) as consumer:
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


def defaults_above(keys: Mapping[str, ConfigKey], level: int) -> dict[str, str]:
    """The settings that a cluster at this feature level does not have yet."""
    return {key.name: key.default for key in keys.values() if key.level_of(key.default) > level}


async def check_newer_settings_are_refused(client: Client, level: int) -> None:
    # The other messages are those of the old node, if it is the controller.
    compact = {"cleanup.policy": "compact"} if level == 1 else {}
    for name, value in {**defaults_above(CONFIG_KEYS, level), **compact}.items():
        with pytest.raises(InvalidConfig, match=r"feature level|unknown topic setting|not there yet"):
            await client.admin.alter_topic(TOPIC, {name: value})
    for name, value in defaults_above(GROUP_CONFIG_KEYS, level).items():
        with pytest.raises(
            (InvalidConfig, UnsupportedVersion),
            match=r"feature level|unknown group|no settings of|support group settings",
        ):
            await client.admin.alter_group_config("workers", set={name: value})


async def test_a_cluster_is_upgraded_node_by_node_under_load(recorded: Release, release: Path) -> None:
    level = recorded.feature_level
    with version(release):
        cluster = await Cluster(
            brokers=3, settings=settings_for(recorded, SNAPSHOTS), ready_timeout_ms=READY_TIMEOUT_MS
        ).__aenter__()
    try:
        async with cluster.client() as client:
            for topic in (TOPIC, RESULTS):
                await client.admin.create_topic(topic, partitions=PARTITIONS, replication_factor=3)
            await client.admin.alter_topic(TOPIC, {"retention.ms": 10**9})
            if level >= QUEUES_LEVEL:
                await wait_for_level(client, level)
            traffic = Traffic(client, through_queue=level >= QUEUES_LEVEL)
            async with traffic.running():
                for broker_id, folder in ((0, ROOT), (0, release), (0, ROOT), (1, ROOT)):
                    await traffic.has_moved_on()
                    await replace(cluster, broker_id, folder)
                await traffic.has_moved_on()
                assert not raised_beyond(cluster, level), "node 2 still runs the release"
                await check_newer_settings_are_refused(client, level)
                await replace(cluster, 2, ROOT)
                await wait_for_level(client, FEATURE_LEVEL_MAX)
                await client.admin.alter_topic(TOPIC, {"retention.ms": 10**9, **defaults_above(CONFIG_KEYS, level)})
                await client.admin.alter_group_config("workers", set=GROUP_SETTINGS)
                await traffic.has_moved_on()
                if level < FEATURE_LEVEL_MAX:
                    await cluster.stop(1)
                    with version(release), pytest.raises(NotReady, match=r"newer than this program|too old for"):
                        await cluster.start(1)
                else:
                    await replace(cluster, 1, release)
                await traffic.has_moved_on()
                await replace(cluster, 1, ROOT)
            assert all(cluster.state(broker_id) is ProcessState.RUNNING for broker_id in cluster.broker_ids)
            stored: list[list[int]] = [[] for _ in range(PARTITIONS)]
            async with client.consumer(TOPIC, start="earliest", until="end") as consumer:
                async for record in consumer:
                    stored[record.partition].append(int(record.value or b""))
            assert stored == traffic.acked == [list(range(len(numbers))) for numbers in stored]
            assert (await client.admin.describe_config(TOPIC))["retention.ms"].value == str(10**9)
            settings = await client.admin.describe_group_config("workers")
            assert {key: entry.value for key, entry in settings.items() if not entry.is_default} == GROUP_SETTINGS
    finally:
        await cluster.__aexit__(None, None, None)


@pytest.mark.parametrize("recorded", cases(BELOW_THIS_LEVEL), indirect=True)
async def test_a_broker_of_the_release_is_refused_once_the_level_has_risen(recorded: Release, release: Path) -> None:
    """It is no voter, so it never sees an entry that would stop it: the refusal has to."""
    async with (
        Cluster(brokers=4, settings=settings_for(recorded, {}), ready_timeout_ms=READY_TIMEOUT_MS) as cluster,
        cluster.client() as client,
    ):
        await wait_for_level(client, FEATURE_LEVEL_MAX)
        await cluster.stop(3)
        with (
            version(release),
            pytest.raises(NotReady, match=r"error: node 3 runs a version .* too old for this cluster"),
        ):
            await cluster.start(3)
        await replace(cluster, 3, ROOT)


OLD_CLIENT = """
import asyncio, json, os, sys, types
from pathlib import Path

import logcluster, {module}
from logcluster.devcluster import processes

assert not logcluster.__file__.startswith(sys.argv[1] + "/logcluster/")
processes.logcluster = types.SimpleNamespace(__file__=sys.argv[1] + "/logcluster/__init__.py")

async def main():
    print(json.dumps(await {module}.write(Path(sys.argv[2]), is_killed=True)), flush=True)
    os._exit(0)

asyncio.run(main())
"""


def test_the_client_of_a_release_works_with_this_broker(recorded: Release, release: Path, tmp_path: Path) -> None:
    """It runs the program that wrote the release's recorded data, and must see what it saw then."""
    kind = "state" if recorded.feature_level >= QUEUES_LEVEL else "data"
    finished = subprocess.run(
        [sys.executable, "-c", OLD_CLIENT.format(module=f"stored_{kind}"), ROOT, tmp_path],
        cwd=release,
        env={**os.environ, "PYTHONPATH": f"{release}:{ROOT / 'tests' / 'compatibility'}"},
        capture_output=True,
        text=True,
        check=False,
    )

    assert finished.returncode == 0, finished.stderr
    assert f'"feature_level": {FEATURE_LEVEL_MAX}' in (tmp_path / "node-0" / "node.log").read_text()
    assert repeatable(json.loads(finished.stdout)) == repeatable(recorded.read(f"{kind}-killed.json"))


def repeatable(contents: dict[str, Any]) -> object:
    """Without the ids, times and partitions that differ from run to run."""
    if "topics" in contents:
        return {name: sorted(str(one[3:]) for one in topic["records"]) for name, topic in contents["topics"].items()}
    return {
        name: len(found) if name in {"prepared", "producer_ids"} else found
        for name, found in contents["lasting"].items()
    }


async def test_a_level_that_is_raised_by_hand_waits_for_the_command() -> None:
    by_hand = {"cluster": {"auto_upgrade": False}}
    async with Cluster(brokers=1, settings=by_hand, ready_timeout_ms=READY_TIMEOUT_MS) as cluster:
        newest = FEATURE_LEVEL_MAX
        for arguments, before, after in ((["--dry-run"], 1, newest), ([], newest, newest), ([], newest, newest)):
            shown = await asyncio.to_thread(
                run_cli, "cluster", "upgrade", *arguments, "-o", "json", bootstrap=cluster.bootstrap, timeout_s=300
            )
            assert shown.returncode == 0, shown.stderr
            told = json.loads(shown.stdout)
            assert (told["feature_level"], told["feature_level_next"]) == (before, after)
