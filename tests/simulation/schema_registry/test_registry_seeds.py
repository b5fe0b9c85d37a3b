"""Several instances of the registry under crashes, pauses and cuts, judged by what their clients were told."""

import asyncio
import itertools
import json
from functools import partial

import pytest
from support.sim.registries import Instance, record

from logcluster.apps.schema_registry.store import Store
from logcluster.client.client import Client
from logcluster_sim.world import World, WorldOptions

SUBJECTS = ("a", "b", "c")


def fields_of(body):
    return {field["name"]: "default" in field for field in json.loads(body["schema"])["fields"]}


class Run:
    def __init__(self, seed, faults, requests):
        self.world = World(seed, WorldOptions(brokers=3))
        self.random = self.world.stream("test")
        self.faults = faults
        self.requests = requests
        self.ids = []
        self.acknowledged = []

    async def main(self):
        await self.world.start()
        self.instances = [Instance(self.world, f"registry-{number}") for number in range(3)]
        clients = [self.world.driver.spawn(self.client(number), name=f"client-{number}") for number in range(4)]
        while self.faults and not all(task.done() for task in clients):
            await self.world.sleep_ms(self.random.randint(50, 500))
            await self.fault(self.random.choice(self.faults))
        for task in clients:
            await task
        await self.world.sleep_ms(5_000)
        await self.judge()

    async def fault(self, kind):
        world, instance = self.world, self.random.choice(self.instances)
        node = self.random.choice(list(world.nodes.values()))
        duration_ms = self.random.choice((20, 500, 4_000))
        if kind == "kill":
            instance.kill()
            instance.start()
        elif kind == "pause":
            await instance.process.block(duration_ms)
        elif kind == "crash":
            node.keep_down = True
            node.crash(power_loss=self.random.random() < 0.5)
            await world.sleep_ms(duration_ms)
            node.start()
            await world.wait(lambda: node.is_active, timeout_ms=60_000, what="the broker is back")
        else:
            # Either one instance misses a broker's responses, or a broker is cut off from all but the instances.
            others = [one.process.name for one in world.nodes.values() if one is not node]
            for target in [instance.name] if kind == "mute" else others:
                world.cut(node.process.name, target)
            await world.sleep_ms(duration_ms)
            world.heal_all()

    async def ask(self, method, target, body=None):
        reply = await self.random.choice(self.instances).request(method, target, body)
        if reply is not None and reply.status >= 500:
            assert self.faults and reply.code != 500, reply
            return None
        return reply

    async def client(self, number):
        for count in range(self.requests):
            await self.world.sleep_ms(self.random.randint(0, 40))
            if self.random.random() < 0.25:
                await self.register_and_remove(f"short-{number}-{count}")
                continue
            subject = self.random.choice(SUBJECTS)
            body = record(
                *(name + self.random.choice(("", "?", "?")) for name in sorted(self.random.sample("uvwxy", 2)))
            )
            if (schema_id := await self.register(subject, body)) is None:
                continue
            self.acknowledged.append((subject, schema_id))
            # A leader that was deposed without noticing may serve an old state.
            if not {"isolate", "crash"} & set(self.faults) and (
                seen := await self.ask("POST", f"/subjects/{subject}", body)
            ):
                assert seen.value.get("id") == schema_id, "a client did not read its own write"

    async def register(self, subject, body):
        reply = await self.ask("POST", f"/subjects/{subject}/versions", body)
        if reply is None or reply.code == 409:
            return None
        self.ids.append((reply.value["id"], json.loads(body["schema"])))
        return reply.value["id"]

    async def register_and_remove(self, subject):
        if await self.register(subject, record("x", name=subject.replace("-", "_"))):
            for query in ("", "?permanent=true"):
                if (reply := await self.ask("DELETE", f"/subjects/{subject}{query}")) is None:
                    return
                assert "isolate" in self.faults or reply.value == [1], "a retried delete met its own effect"

    async def judge(self):
        self.instances.append(Instance(self.world, "registry-new"))
        views = [(await instance.request("GET", "/schemas")).value for instance in self.instances]
        assert all(view == views[0] for view in views), "the instances disagree"
        stored = views[0]
        pairs = self.ids + [(one["id"], json.loads(one["schema"])) for one in stored]
        for (first_id, first), (second_id, second) in itertools.combinations(pairs, 2):
            assert (first_id == second_id) == (first == second), "ids and schemas do not correspond"
        assert set(self.acknowledged) <= {(one["subject"], one["id"]) for one in stored}, "a version was lost"
        for subject in SUBJECTS:
            versions = [one for one in stored if one["subject"] == subject]
            assert [one["version"] for one in versions] == list(range(1, len(versions) + 1))
            assert len({one["id"] for one in versions}) == len(versions), "a schema was registered twice"
            for old, new in itertools.pairwise(map(fields_of, versions)):
                assert all(has_default or name in old for name, has_default in new.items()), "compatibility is broken"
        assert len(self.acknowledged) >= self.requests // 2, "too little was acknowledged"


def play(seed, faults=(), requests=8):
    run = Run(seed, faults, requests)
    run.world.run(run.main)


ALL = ("kill", "pause", "crash", "mute", "isolate")


def test_the_invariants_hold_under_faults():
    play(1, ALL, requests=4)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2, 8))
@pytest.mark.parametrize("faults", [ALL, ("kill", "pause", "mute")], ids=["all", "instances"])
def test_the_invariants_hold_in_longer_runs(seed, faults):
    play(seed, faults, requests=12)


def play_races():
    """Every instance registers a schema in each subject at the same moment."""
    run = Run(1, (), requests=0)

    async def race():
        for subject in SUBJECTS:
            bodies = [record(f"{name}?") for name in "uvw"]
            for reply in await asyncio.gather(*map(partial(register, subject), run.instances, bodies, strict=False)):
                run.acknowledged.append((subject, reply.value["id"]))

    def register(subject, instance, body):
        return instance.request("POST", f"/subjects/{subject}/versions", body)

    async def main():
        await run.main()
        await race()
        await run.judge()

    run.world.run(main)


@pytest.fixture
def without_fencing(monkeypatch):
    producer, numbers = Client.producer, itertools.count()

    def with_own_id(self, **options):
        return producer(self, **{**options, "transactional_id": f"unfenced-{next(numbers)}"})

    monkeypatch.setattr(Client, "producer", with_own_id)


@pytest.mark.long
def test_the_check_at_the_own_offset_is_safe_by_itself(without_fencing):
    play_races()


def test_writers_that_neither_fence_nor_check_are_detected(without_fencing, monkeypatch):
    async def skip(*_):
        pass

    monkeypatch.setattr(Store, "_verify", skip)
    with pytest.raises(AssertionError, match=r"do not correspond|was lost|own write|own effect"):
        play_races()


@pytest.mark.long
def test_readers_that_do_not_catch_up_are_detected(monkeypatch):
    async def last_known(self, **_):
        return self._log.state

    monkeypatch.setattr(Store, "read", last_known)
    with pytest.raises(AssertionError, match=r"own write|own effect"):
        play(1)
