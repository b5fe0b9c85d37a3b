"""A serving node frees reference cycles that have reached the oldest generation."""

from __future__ import annotations

import asyncio
import gc
import weakref
from contextlib import nullcontext
from unittest.mock import AsyncMock, MagicMock

import pytest

from logcluster.cli.serve import program
from logcluster.runtime import old_garbage


class Connection:
    def __init__(self) -> None:
        self.cycle = self


@pytest.mark.parametrize(("new_blocks", "is_freed"), [(0, True), (2 * old_garbage.NEW_BLOCKS_MAX, False)])
async def test_old_cycles_are_freed_unless_the_heap_is_large(monkeypatch, new_blocks: int, is_freed: bool) -> None:
    async def tick(_delay_ms: int) -> None:
        await asyncio.sleep(0)

    async def serving() -> None:
        await tick(0)
        _heap = [object() for _ in range(new_blocks)]
        connection = Connection()
        gc.collect()
        reference = weakref.ref(connection)
        del connection
        for _ in range(3):
            await tick(0)
        assert (reference() is None) == is_freed

    node = MagicMock(wait_ended=serving, shut_down=AsyncMock())
    monkeypatch.setattr(program, "Node", lambda *_, **__: node)
    monkeypatch.setattr(program, "SystemClock", lambda: MagicMock(sleep_ms=tick, monotonic_ms=int))
    monkeypatch.setattr(program.process, "tune_garbage_collector", lambda: None)
    monkeypatch.setattr(asyncio.get_running_loop(), "add_signal_handler", lambda *_: None)
    monkeypatch.setattr(program, "following_pools", MagicMock(return_value=nullcontext()))
    await program.serve(MagicMock())
    program.following_pools.assert_called_once_with(node)
    node.shut_down.assert_awaited_once()


async def test_longer_pauses_come_less_often() -> None:
    clock = MagicMock(sleep_ms=AsyncMock(side_effect=[None, None, None, EOFError]))
    clock.monotonic_ms.side_effect = [0, 1, 0, 40, 0, 9_000]
    with pytest.raises(EOFError):
        await old_garbage.collect_periodically(clock)
    assert [call.args[0] for call in clock.sleep_ms.await_args_list] == [30_000, 30_000, 80_000, 120_000]


@pytest.mark.parametrize(("pause_ms", "collection_count"), [(20, 6), (200, 2)])
async def test_a_growing_heap_is_collected_while_the_pauses_are_short(monkeypatch, pause_ms, collection_count) -> None:
    """A tail cache with small batches holds over a million blocks, few of which the collector visits."""
    heap = MagicMock(blocks=0, now_ms=0, collection_count=0)

    async def grow(_delay_ms: int) -> None:
        heap.blocks += old_garbage.NEW_BLOCKS_MAX // 2
        if heap.blocks > 3 * old_garbage.NEW_BLOCKS_MAX:
            raise EOFError

    def collect() -> None:
        heap.now_ms += pause_ms
        heap.collection_count += 1

    monkeypatch.setattr(old_garbage, "sys", MagicMock(getallocatedblocks=lambda: heap.blocks))
    monkeypatch.setattr(old_garbage, "gc", MagicMock(collect=collect))
    with pytest.raises(EOFError):
        await old_garbage.collect_periodically(MagicMock(sleep_ms=grow, monotonic_ms=lambda: heap.now_ms))
    assert heap.collection_count == collection_count
