"""The cache of values from the object store."""

import asyncio

import pytest

from logcluster.broker.tiering.cache import ERROR_MS, UNUSED_MS, LoadingCache
from logcluster.model.errors import RemoteStorageUnavailable
from logcluster.runtime.scope import TaskScope


class Bench:
    """A cache with room for four values, and its clock."""

    def __init__(self, scope):
        self.now_ms, self.loads, self.error = 0, [], None
        self._scope = scope
        self.cache = LoadingCache(40, clock=self, scope=scope, on_loaded=lambda: None)

    def monotonic_ms(self):
        return self.now_ms

    def _loader(self, key):
        async def load():
            self.loads.append(key)
            if self.error is not None:
                raise self.error
            return key.upper()

        return load

    def get(self, key, size_bytes=10):
        return self.cache.get(key, size_bytes, self._loader(key))

    def prefetch(self, keys):
        return self.cache.prefetch([(key, 10, self._loader(key)) for key in keys])

    async def settle(self):
        while self._scope.task_count:
            await asyncio.sleep(0)


@pytest.fixture
async def bench():
    async with TaskScope("test") as scope:
        yield Bench(scope)


async def test_more_readers_than_the_cache_holds_load_each_value_once(bench):
    waiting = list("abcdefghij")
    for _ in range(6):
        waiting = [key for key in waiting if bench.get(key) != key.upper()]
        await bench.settle()
        assert bench.cache.size_bytes <= 40
    assert not waiting
    assert bench.loads == list("abcdefghij")


async def test_reading_ahead_leaves_room_for_values_that_are_needed_now(bench):
    for key in "abcd":
        bench.prefetch(key)
    bench.get("x")
    await bench.settle()
    assert bench.loads == ["a", "b", "x"]


async def test_values_that_share_a_request_are_read_ahead_together_or_not_at_all(bench):
    assert [bench.prefetch(keys) for keys in ("abc", "de")] == [False, True]
    await bench.settle()
    assert bench.loads == ["d", "e"]


async def test_values_that_nobody_comes_back_for_give_way(bench):
    for key in "abcd":
        bench.get(key)
    await bench.settle()
    bench.now_ms += UNUSED_MS
    bench.get("x", 1_000)
    await bench.settle()
    assert bench.get("x") == "X"


async def test_an_error_is_repeated_briefly_and_blocks_no_other_load(bench):
    bench.error = RemoteStorageUnavailable()
    for key in "abcd":
        bench.get(key)
    await bench.settle()
    bench.error = None
    for _ in range(2):
        with pytest.raises(RemoteStorageUnavailable):
            bench.get("d")
    bench.get("x")
    bench.now_ms += ERROR_MS
    assert bench.get("d") is None
    await bench.settle()
    assert (bench.get("d"), bench.get("x")) == ("D", "X")


async def test_values_that_were_read_ahead_do_not_block_the_large_one_before_them(bench):
    bench.prefetch("b")
    bench.get("a", 35)
    await bench.settle()
    assert (bench.get("a", 35), bench.get("b")) == ("A", "B")
