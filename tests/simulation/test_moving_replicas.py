"""Brokers during a move, in virtual time: throttles, write latency, and the state that follows a replica.

A failing seed is looked into with `logcluster sim run --moves --seed N --duration-ms 4000 --shrink`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from sizes import sized

from logcluster.client.client import Client
from logcluster.client.context import ClientOptions
from logcluster.model.ids import TopicIdPartition
from logcluster.node.components.coordinator_store import CoordinatorStore
from logcluster.record.batch import validate_batch
from logcluster.record.builder import build_batch
from logcluster_sim.run import RunOptions, run_seed
from logcluster_sim.world import World, WorldOptions

VALUE = b"v" * 5_000
OFFSETS = "__consumer_offsets"
RATE = 100_000
Script = Callable[[World, Client], Awaitable[Any]]


def play(script: Script, **settings: int) -> Any:
    world = World(1, WorldOptions(brokers=3, settings=settings))

    async def main() -> Any:
        await world.start()
        async with world.connect(world.driver) as client:
            return await script(world, client)

    return world.run(main)


async def create(world: World, client: Client, topic: str, replicas: list[int], *, records: int = 0) -> None:
    await client.admin.create_topic(topic, partitions=1, replication_factor=len(replicas))
    await move(world, client, {topic: replicas})
    async with client.producer(compression="none") as producer:
        for _ in range(records):
            await producer.send(topic, VALUE)


async def move(world: World, client: Client, targets: dict[str, list[int]], throttle: int = 0) -> int:
    """Move the first partition of these topics; returns the milliseconds that it took."""
    began_ms = world.now_ms
    keyed = {(topic, 0): target for topic, target in targets.items()}
    results = await client.admin.move_partitions(keyed, throttle_bytes_per_second=throttle)
    assert [result.error for result in results] == [None] * len(targets)
    return await until_moved(world, targets) - began_ms


async def until_moved(world: World, targets: dict[str, list[int]]) -> int:
    deadline_ms = world.now_ms + 30_000
    images = lambda: [node.node.loader.image for node in world.nodes.values() if node.node is not None]  # noqa: E731
    while not all(
        (one := image.topic_by_name(topic).partitions[0]).move is None and list(one.replicas) == target
        for image in images()
        for topic, target in targets.items()
    ):
        assert world.now_ms < deadline_ms, "the move did not end"
        await world.sleep_ms(20)
    return world.now_ms


@pytest.mark.parametrize(
    ("sources", "targets"), [((1, 1), (2, 0)), ((1, 2), (0, 0))], ids=["one-sender", "one-receiver"]
)
def test_moves_share_their_throttle_on_each_broker(sources: tuple[int, int], targets: tuple[int, int]) -> None:
    async def script(world: World, client: Client) -> int:
        for topic, source in zip("ab", sources, strict=True):
            await create(world, client, topic, [source], records=30)
        return await move(world, client, {"a": [targets[0]], "b": [targets[1]]}, RATE)

    assert 2_700 <= play(script) <= 3_400  # 300 kB


def test_a_throttled_replica_joins_under_writes_without_delaying_them() -> None:
    async def script(world: World, client: Client) -> tuple[int, int]:
        await create(world, client, "moved", [1, 2], records=30)
        await create(world, client, "neighbor", [1, 0])
        moving = world.driver.spawn(move(world, client, {"moved": [1, 0]}, RATE), name="move")
        slowest_ms = 0
        async with client.producer(compression="none", linger_ms=0) as producer:
            while not moving.done():
                for topic in ("moved", "neighbor"):
                    began_ms = world.now_ms
                    await producer.send(topic, VALUE)
                    slowest_ms = max(slowest_ms, world.now_ms - began_ms)
                await world.sleep_ms(80)
        return moving.result(), slowest_ms

    moved_ms, slowest_ms = play(script)
    assert 2_000 <= moved_ms <= 5_000  # the writes take half of the throttle
    assert slowest_ms < 100


def test_a_new_throttle_applies_at_once() -> None:
    async def script(world: World, client: Client) -> int:
        await create(world, client, "a", [1], records=10)
        await client.admin.move_partitions({("a", 0): [2]}, throttle_bytes_per_second=10)
        await world.sleep_ms(1_000)
        assert world.nodes[2].node.replicas.partition("a", 0).log.size_bytes == 0
        began_ms = world.now_ms
        await client.admin.throttle_moves(0)
        return await until_moved(world, {"a": [2]}) - began_ms

    assert play(script) < 300


@pytest.mark.parametrize("log_start_offset", [2, 3], ids=["between-batches", "inside-a-batch"])
def test_a_new_replica_knows_the_producers_of_deleted_records(log_start_offset: int) -> None:
    def write(world: World, node_id: int, producer_id: int) -> Any:
        batch = build_batch([(5, None, b"v", [])] * 2, producer_id=producer_id, producer_epoch=0, base_sequence=0)
        leadership = world.nodes[node_id].node.replicas.partition("a", 0).require_leader()
        appended = leadership.append(batch, validate_batch(batch, size_bytes_max=1_000), acks_all=True)
        return appended.base_offset, appended.is_duplicate

    async def script(world: World, client: Client) -> None:
        await create(world, client, "a", [1])
        assert [write(world, 1, 70), write(world, 1, 71)] == [(0, False), (2, False)]
        await world.sleep_ms(100)
        await client.admin.delete_records({("a", 0): log_start_offset})
        await move(world, client, {"a": [2]})
        assert [write(world, 2, 70), write(world, 2, 71)] == [(0, True), (2, True)]
        world.nodes[2].crash()
        world.nodes[2].start()
        await client.admin.list_offsets("a", "latest")
        assert [write(world, 2, 70), write(world, 2, 71)] == [(0, True), (2, True)]

    play(script)


def test_a_coordinator_store_follows_its_replica() -> None:
    def stored_keys(world: World, node_id: int) -> int | None:
        node = world.nodes[node_id].node
        shard = TopicIdPartition(node.loader.image.topic_ids[OFFSETS], 0)
        position = node.components.require(CoordinatorStore).store.shard_store.position(shard)
        return None if position is None else position.key_count

    async def script(world: World, client: Client) -> None:
        await create(world, client, "a", [1], records=1)
        async with client.consumer("a", group="g", start="earliest") as consumer:
            await anext(aiter(consumer))
            await consumer.commit()
        await move(world, client, {OFFSETS: [0, 1]})
        await world.sleep_ms(1_000)
        key_count = stored_keys(world, 0)
        assert key_count and stored_keys(world, 2) is None
        await move(world, client, {OFFSETS: [0, 2]})
        await world.sleep_ms(1_000)
        assert [stored_keys(world, node_id) for node_id in range(3)] == [key_count, None, key_count]

    play(script, **{"groups.partitions": 1})


def test_an_idle_client_outlives_all_the_brokers_that_it_started_with(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("logcluster.client.metadata._IDLE_REFRESH_MS", 1_000)
    world = World(1, WorldOptions(brokers=3))
    process = world.process("idle")

    async def work() -> None:
        async with world.connect(process, options=ClientOptions(follows_brokers=True)) as client:
            client._open().connections._bootstrap = (world.nodes[0].client_endpoint,)
            del client._open().cache.brokers[2]  # as if it joined later
            await world.sleep_ms(1_100)
            for old in (world.nodes[0], world.nodes[1]):
                world.cut(process.name, old.name)
            assert await client.admin.list_topics() == {}

    async def main() -> None:
        await world.start()
        await process.spawn(work(), name="work")

    world.run(main)


@pytest.mark.timeout(300)
@pytest.mark.parametrize("seed", sized(small=[2], medium=[4], long=(5, 7)))
def test_seeds_with_moves_pass(seed: int) -> None:
    result = run_seed(RunOptions(seed=seed, moves=True, duration_ms=4_000))
    assert result.passed, [str(finding) for finding in result.findings]
    assert result.probes["controller.move.completed"] and result.probes["replication.removal.deleted"]
