"""Work that begins before anybody waits for it: it goes on in a task as if it had begun there."""

from __future__ import annotations

import asyncio

import pytest

from logcluster.runtime.eager_task import EagerTask


async def test_work_that_waits_for_nothing_is_done_at_once() -> None:
    seen: list[str] = []

    async def work() -> None:
        seen.append("worked")

    assert EagerTask(work()).is_done
    assert seen == ["worked"]


async def test_the_rest_is_done_where_it_is_awaited() -> None:
    ready: asyncio.Future[str] = asyncio.get_running_loop().create_future()
    seen: list[str] = []

    async def work() -> None:
        seen.append("begun")
        seen.append(await ready)
        await asyncio.sleep(0)
        with pytest.raises(ValueError, match="no such"):
            await failing()
        seen.append("done")

    async def failing() -> None:
        await asyncio.sleep(0)
        raise ValueError("no such thing")

    begun = EagerTask(work())
    assert not begun.is_done
    assert seen == ["begun"]
    rest = asyncio.ensure_future(begun.rest())
    asyncio.get_running_loop().call_later(0.001, ready.set_result, "given")
    await rest
    assert seen == ["begun", "given", "done"]


async def test_errors_and_cancellation_are_those_of_the_work() -> None:
    seen: list[str] = []

    async def stubborn() -> None:
        try:
            await asyncio.sleep(60)
        except asyncio.CancelledError:
            seen.append("cancelled")
            await asyncio.sleep(0)
            raise KeyError("on the way out") from None

    rest = asyncio.ensure_future(EagerTask(stubborn()).rest())
    await asyncio.sleep(0)
    rest.cancel()
    with pytest.raises(KeyError, match="on the way out"):
        await rest
    assert seen == ["cancelled"]

    async def broken() -> None:
        raise LookupError("at once")

    with pytest.raises(LookupError, match="at once"):
        EagerTask(broken())


@pytest.mark.parametrize("is_awaited", [False, True])
async def test_work_that_nobody_goes_on_with_is_closed(is_awaited: bool) -> None:
    seen: list[str] = []

    async def work() -> None:
        try:
            await asyncio.sleep(60)
        finally:
            seen.append("closed")

    begun = EagerTask(work())
    if is_awaited:
        rest = asyncio.ensure_future(begun.rest())
        rest.cancel()  # before its first step
        with pytest.raises(asyncio.CancelledError):
            await rest
        del rest
        await asyncio.sleep(0)  # the step that the error began knows it until it ends
    del begun
    assert seen == ["closed"]
