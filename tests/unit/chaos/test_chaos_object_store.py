"""The object store of a run: its faults, and the checks that make a run fail."""

import asyncio
import random
from types import SimpleNamespace

import pytest

from chaos.interfaces import FaultFailed
from chaos.kinds import KINDS, ActiveFault
from chaos.object_store import FaultProxy, dummy_environment, request
from chaos.object_store.run_store import RunStore, wait_until_stored
from chaos.runner import Run
from chaos.scenario import DIRECTORY, ScenarioError, load, parse
from chaos.targets.processes import ProcessTarget


class Admin:
    """One topic, whose deletion removes all objects but `kept`."""

    def __init__(self, names=(), kept=()):
        self.admin, self.names, self.kept = self, list(names), list(kept)

    async def list_topics(self):
        return ["t"]

    async def delete_topic(self, topic):
        self.names = self.kept

    async def describe_replicas(self, topics):
        """Two partitions of 100 bytes, with a follower each."""
        remote = SimpleNamespace(size_bytes=100)
        return [SimpleNamespace(partition=n // 2, is_leader=n % 2 == 0, remote=remote) for n in range(4)]


@pytest.fixture
def store():
    with FaultProxy() as proxy:
        yield RunStore(proxy)


async def finish(store, admin):
    store._some_names = lambda: admin.names
    return await store.finish(admin, timeout_s=0)


async def fail(store, failure):
    active = ActiveFault(None, None, [], {"failure": failure}, random.Random(1), store=store)
    await KINDS["store-failure"].begin(active)
    return active.undo[0]


async def test_a_store_failure_must_meet_a_request(store):
    heal = await fail(store, "403")
    assert (await asyncio.to_thread(request, store.proxy.endpoint, "GET", "/x"))[0] == 403
    await heal()
    await (await fail(store, "503"))()
    assert store.proxy.fault is None
    assert await finish(store, Admin(["a"])) == ["no request met the store's failure '503'"]


async def test_an_unknown_store_failure_is_refused(store):
    with pytest.raises(FaultFailed, match=r"must be one of 'slow', .* not 403"):
        await fail(store, 403)


async def test_the_bucket_must_have_been_used_and_must_become_empty(store):
    assert await finish(store, Admin(["a", "b"])) == []
    assert await finish(store, Admin()) == ["nothing was uploaded to the store"]
    assert await finish(store, Admin(["a", "b"], kept=["b"])) == ["0 s after the topics were deleted, the store has b"]


async def test_a_topic_must_outgrow_the_disks_without_counting_followers():
    assert await wait_until_stored(Admin(), "t", size_bytes=199, timeout_s=0) == 200
    with pytest.raises(FaultFailed, match="of t reached the store"):
        await wait_until_stored(Admin(), "t", size_bytes=200, timeout_s=0)


def test_the_dummy_environment_keeps_no_credentials_or_proxies():
    real = {"AWS_SESSION_TOKEN": "real", "AWS_ACCESS_KEY_ID": "real", "GOOGLE_X": "real", "https_proxy": "real"}
    environment = dummy_environment("http://127.0.0.1:1", {**real, "HOME": "/h"})
    assert "real" not in environment.values()
    assert (environment["HOME"], environment["AWS_EC2_METADATA_DISABLED"]) == ("/h", "true")


async def test_tiered_storage_says_that_it_needs_seaweedfs(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(FaultFailed, match=r"cannot run tiered-storage: .*needs `weed`"):
        await Run(load("tiered-storage"), ProcessTarget(), tmp_path, seed=1).execute()


@pytest.mark.parametrize(
    ("setting", "problem"), [("object_store", "store-failure requires"), ("disk_mib_max", "outgrow-disks requires")]
)
def test_a_scenario_needs_a_store_and_small_disks_to_use_them(setting, problem):
    text = (DIRECTORY / "tiered-storage.toml").read_text().replace(f"\n{setting} =", "\n# ")
    with pytest.raises(ScenarioError, match=problem):
        parse(text, where="test")
