"""The end of a simulated world: whatever is suspended in it is closed there, and no error is left for later."""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from logcluster_sim.world import World


def test_a_client_that_is_opened_in_a_generator_at_the_end_leaves_no_error_behind(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = World(1)
    left: list[object] = []
    monkeypatch.setattr(sys, "unraisablehook", left.append)

    @asynccontextmanager
    async def client() -> AsyncIterator[object]:
        async with world.connect(world.driver) as opened:
            yield opened

    async def wait_for_it() -> None:
        async with client():
            pytest.fail("no node was started")

    async def main() -> None:
        world.driver.spawn(wait_for_it(), name="client")
        await world.sleep_ms(50)

    world.run(main)
    assert not left
