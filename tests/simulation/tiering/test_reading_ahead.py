"""The blocks ahead of a reader share requests to the store, but not their damage."""

import pytest
from support.sim.tiered_cluster import play_tiered

from logcluster.broker.tiering import reader, upload
from logcluster.model.errors import RemoteDataDamaged, RemoteStorageUnavailable
from logcluster.wire.status import error_from_detail
from logcluster_sim.tiering.store import StoreClient

BLOCK_COUNT = 20
SETTINGS = {"data.segment_bytes_max": BLOCK_COUNT * 1_300}


@pytest.fixture(autouse=True)
def requests(monkeypatch):
    """Each record is a block. Collects the number of blocks in each request for blocks."""
    monkeypatch.setattr(upload, "BLOCK_SIZE_BYTES", 1)
    counts, get_range = [], StoreClient.get_range

    async def counting(self, name, position, size_bytes):
        if name.endswith(".segment") and size_bytes > 1_200:
            counts.append(size_bytes // 1_200)
        return await get_range(self, name, position, size_bytes)

    monkeypatch.setattr(StoreClient, "get_range", counting)
    return counts


async def read_block(cluster, offset):
    """The offset of the block that a fetch returns, or the type of its error."""
    answer = (await cluster.fetch(offset, max_wait_ms=10_000))["t"]
    return type(error_from_detail(answer.error)) if answer.HasField("error") else int.from_bytes(answer.batches[:8])


def test_a_sequential_reader_loads_each_block_once_and_four_with_a_request(requests):
    async def script(cluster):
        await cluster.fill(BLOCK_COUNT + 1)
        assert [await read_block(cluster, offset) for offset in range(BLOCK_COUNT)] == list(range(BLOCK_COUNT))

    play_tiered(script, settings=SETTINGS)
    assert requests == [1, 3, 4, 4, 4, 4]


def test_the_next_block_is_read_ahead_if_the_cache_has_no_room_for_four(requests, monkeypatch):
    monkeypatch.setattr(reader, "_ENTRY_SIZE_BYTES", 200_000)

    async def script(cluster):
        await cluster.fill(BLOCK_COUNT + 1)
        assert await read_block(cluster, 3) == 3
        await cluster.world.sleep_ms(500)

    play_tiered(script, settings={**SETTINGS, "tiering.cache_bytes_max": 1 << 20})
    assert requests == [1, 1]


@pytest.mark.parametrize("damaged_offset", [4, 6])
def test_a_damaged_block_does_not_fail_the_others_of_its_request(damaged_offset):
    async def script(cluster):
        await cluster.fill(BLOCK_COUNT + 1)
        path = cluster.segment_at(0)
        cluster.bucket.objects[path] = cluster.bucket.objects[path].replace(b"%04dx" % damaged_offset, b"wrong")
        return [await read_block(cluster, offset) for offset in range(10)]

    expected = [RemoteDataDamaged if offset == damaged_offset else offset for offset in range(10)]
    assert play_tiered(script, settings=SETTINGS) == expected


def test_a_failed_request_is_not_repeated_for_each_of_its_blocks_and_is_no_damage(requests):
    async def script(cluster):
        await cluster.fill(BLOCK_COUNT + 1)
        assert await read_block(cluster, 3) == 3
        await cluster.world.sleep_ms(500)
        requests.clear()
        with cluster.outage("denied"):
            assert await read_block(cluster, 4) == 4
            await cluster.world.sleep_ms(500)
            assert await read_block(cluster, 14) == RemoteStorageUnavailable
            assert requests == [4]
        await cluster.world.sleep_ms(2_000)
        assert await read_block(cluster, 14) == 14

    play_tiered(script, settings=SETTINGS)
