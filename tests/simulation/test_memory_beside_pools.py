"""Memory that no pool counts: caches, the free heap, and the buffers of a load."""

import asyncio
from unittest import mock

from support.sim.teams import with_teams

from logcluster.broker.leases import deduplication
from logcluster.config.pools import PoolsSection
from logcluster.model.header_names import MESSAGE_ID_HEADER
from logcluster.model.limits import MIB
from logcluster.node import memory
from logcluster.node.components.queues import Queues
from logcluster.record.builder import build_batch
from logcluster.runtime.loop_budget import LoopBudget


def test_all_disk_pools_are_listed():
    """One that counted as memory would be so large that the caches never shrank."""
    assert {name for name, size in PoolsSection().sizes().items() if size >= 1_024 * MIB} <= memory.DISK_POOLS


@with_teams()
async def test_caches_and_the_heap_shrink_only_while_the_pools_are_crowded(teams):
    node = teams.nodes[0].node
    pools = node.context.pools
    caches = node.context.logs.tail_cache, node.components.require(Queues).host.environment.memory
    values = [bytes([number]) * 10_000 for number in range(10)]
    await teams.ann.admin.create_topic("jobs", partitions=1)
    async with teams.ann.producer(compression="none") as producer:
        for value in values:
            await producer.send("jobs", value)
    groups = [teams.ann.leases("jobs", group=f"group-{number}") for number in range(8)]
    for group in groups:
        await group.receive(wait_ms=5_000)
    sizes = [cache.size_bytes for cache in caches]
    for cache in caches:
        cache.resize(cache.size_bytes)

    async def add(name, size_bytes):
        pools[name].add("carl", size_bytes)
        await teams.world.sleep_ms(3 * memory.INTERVAL_MS)
        return [cache.size_bytes_max for cache in caches], release.call_count

    async def crowd():
        async with memory.following_pools(node):
            assert await add("mqtt_queued", 8_000 * MIB) == await add("mqtt_sessions", 200 * MIB) == (sizes, 0)
            assert await add("groups", 400 * MIB) == ([size // 4 for size in sizes], 1)
            assert all(0 < cache.size_bytes <= cache.size_bytes_max for cache in caches)
            assert await add("groups", -400 * MIB) == (sizes, 2)

    with mock.patch.object(memory, "release_free_memory", wraps=memory.release_free_memory) as release:
        await teams.on(0, crowd())
    for group in groups:
        assert [lease.value for lease in await group.receive(9, wait_ms=5_000)] == values[1:]


@with_teams()
async def test_message_ids_are_decoded_for_one_partition_at_a_time_and_in_turns(teams):
    context = teams.nodes[0].node.context
    data = build_batch([(0, None, b"", [(MESSAGE_ID_HEADER, b"id")])] * 2_000)
    decoder, visits = deduplication._Decoder(context.disk, context.turns), []

    async def load():
        async with asyncio.TaskGroup() as tasks:
            for _ in range(3):
                tasks.create_task(decoder.visit(data, lambda _: visits.append(decode.call_count)))

    with (
        mock.patch.object(deduplication, "_records_in", wraps=deduplication._records_in) as decode,
        mock.patch.object(LoopBudget, "next", autospec=True, side_effect=LoopBudget.next) as next_turn,
    ):
        await teams.on(0, load())
    assert visits == [1] * 2_000 + [2] * 2_000 + [3] * 2_000
    assert next_turn.call_count >= 9
