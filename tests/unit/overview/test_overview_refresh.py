"""When recurring requests are repeated."""

from __future__ import annotations

import asyncio
from collections import Counter
from types import SimpleNamespace

import pytest

from logcluster.apps.overview.refresh import DENIED_PAUSE_MS, Fact, Rotation
from logcluster.client.admin.topics import list_topics
from logcluster.client.metadata_cache import MetadataCache
from logcluster.model.errors import BrokerNotAvailable, GroupAuthorizationFailed
from logcluster.runtime.scope import TaskScope
from logcluster.wire.gen.logcluster.v1 import metadata_pb2


class Clock:
    at_ms = 0

    def monotonic_ms(self):
        return self.at_ms


@pytest.mark.parametrize(
    ("error", "value", "is_repeated"),
    [(BrokerNotAvailable("down"), 1, True), (GroupAuthorizationFailed("no"), None, False)],
)
async def test_a_failure_keeps_the_value_and_a_denial_drops_it_and_is_not_repeated(error, value, is_repeated):
    answers, clock = [1, error, 3], Clock()

    async def ask():
        if isinstance(answer := answers.pop(0), Exception):
            raise answer
        return answer

    async with TaskScope("test") as scope:
        fact = Fact(scope, clock, timeout_ms=60_000)

        async def refresh():
            fact.expire()
            fact.refresh(ask)
            await fact.settled()

        await refresh()
        await refresh()
        assert (fact.value, fact.current, fact.error) == (value, None, error)
        await refresh()
        assert (fact.value == 3) == is_repeated
        if not is_repeated:
            clock.at_ms += DENIED_PAUSE_MS
            await refresh()
            assert fact.value == 3


async def test_a_request_that_began_before_a_change_is_repeated():
    state, has_read, may_answer = ["old"], asyncio.Event(), asyncio.Event()

    async def ask():
        seen = state[0]
        has_read.set()
        await may_answer.wait()
        return seen

    async with TaskScope("test") as scope:
        fact = Fact(scope, Clock(), timeout_ms=60_000)
        fact.refresh(ask)
        await has_read.wait()
        state[0] = "new"
        fact.expire()
        may_answer.set()
        await fact.settled()
        assert fact.value == "new"


async def test_busy_names_are_asked_about_more_often_but_no_name_starves():
    asked, clock, names = Counter(), Clock(), [f"{kind}-{number}" for kind in ("busy", "idle") for number in range(60)]

    async def ask(name):
        asked[name] += 1
        if name == "idle-0":
            raise GroupAuthorizationFailed("no")
        return name

    rotation = Rotation(ask, clock, timeout_ms=60_000, is_busy=lambda name: name.startswith("busy"))
    for _ in range(100):
        clock.at_ms += 5_000
        await rotation.run_round(names, 10)
    assert asked.pop("idle-0") == 1
    idle, busy = ([count for name, count in asked.items() if name.startswith(kind)] for kind in ("idle", "busy"))
    assert min(idle) >= 3
    assert min(busy) >= 2 * max(idle)

    await rotation.run_round(["busy-1"], 10)
    assert list(rotation.readings) == ["busy-1"]


async def test_a_long_list_of_topics_is_decoded_in_several_turns():
    names, pauses = [f"t{number:04}" for number in range(1_000)], []

    async def ask(_method, _request):
        return metadata_pb2.GetMetadataResponse(topics=[metadata_pb2.Topic(name=name) for name in reversed(names)])

    async def sleep_ms(delay_ms):
        pauses.append(delay_ms)

    context = SimpleNamespace(clock=SimpleNamespace(sleep_ms=sleep_ms), cache=MetadataCache())
    calls = SimpleNamespace(ask=ask, context=context)
    assert list(await list_topics(calls, include_internal=True)) == names
    assert len(pauses) >= 3
